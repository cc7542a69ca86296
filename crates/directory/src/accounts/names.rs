//! Changes hosted domains and forwards.

use alloc::string::String;
use alloc::vec::Vec;

use dag_types::change::{Change, Fault};
use dag_types::{StateView, parking};

use super::order::{
    DomainChange, Effect, Expectation, ForwardChange, ItemResult, ItemResults, Refusal, SetDomains,
    SetForwards,
};
use super::record::{
    DOMAINS, DomainRecord, FORWARDS, ForwardRecord, Stamp, is_hosted, key, name_id, row,
};
use super::routing;
use crate::apply::Verdict;
use crate::response::Outcome;

/// After one order has looked at this many addresses in search of loops, it postpones its other items. Logins wait
/// while an order is applied.
const ADDRESSES_PER_ORDER: usize = 20_000;

/// Whether a domain has to be added for an account or a forward. With `knows_parking`, from DAG version 4, a parked
/// mailbox can have both without one.
pub(super) fn lacks_domain<V: StateView>(
    view: &V,
    domain: &str,
    knows_parking: bool,
) -> Result<bool, Fault<V::Error>> {
    Ok(!(knows_parking && domain == parking::DOMAIN || is_hosted(view, domain)?))
}

pub(crate) fn set_domains<V: StateView>(
    change: &mut Change<'_, V>,
    order: &SetDomains,
) -> Verdict<V::Error> {
    let mut results = ItemResults::default();
    for item in &order.changes {
        results.items.push(if item.name.is_empty() {
            Refusal::Invalid.into()
        } else {
            set_domain(change, item, order.stamp)?.into()
        });
    }
    Ok(Ok(Outcome::Items(results)))
}

pub(super) fn set_domain<V: StateView>(
    change: &mut Change<'_, V>,
    item: &DomainChange,
    stamp: Stamp,
) -> Result<Effect, Fault<V::Error>> {
    let id = name_id(&item.name);
    let old: DomainRecord = row(&*change, DOMAINS, &id)?.unwrap_or_default();
    let effect = match (old.is_present(), item.remove) {
        (true, true) => Effect::Removed,
        (false, false) => Effect::Created,
        (true, false) if old.is_synced && !item.is_synced => Effect::Changed,
        _ => return Ok(Effect::Unchanged),
    };
    let mut new = DomainRecord { id, at: stamp.after(old.at), ..DomainRecord::default() };
    if item.remove {
        super::sending::forget_domain(change, &item.name, stamp)?;
    } else {
        (new.name, new.is_synced) = (item.name.clone(), item.is_synced);
    }
    change.put(key(DOMAINS, &new.id), &new);
    Ok(effect)
}

pub(crate) fn set_forwards<V: StateView>(
    change: &mut Change<'_, V>,
    order: &SetForwards,
    knows_parking: bool,
) -> Verdict<V::Error> {
    let mut results = ItemResults::default();
    let mut visited = 0;
    for item in &order.changes {
        let result = set_forward(
            change,
            (order, knows_parking),
            item,
            &mut visited,
            &mut results.added_domains,
        )?;
        results.items.push(result);
    }
    Ok(Ok(Outcome::Items(results)))
}

fn set_forward<V: StateView>(
    change: &mut Change<'_, V>,
    (order, knows_parking): (&SetForwards, bool),
    item: &ForwardChange,
    visited: &mut usize,
    added_domains: &mut Vec<String>,
) -> Result<ItemResult, Fault<V::Error>> {
    let Some((_, domain)) = item.source.rsplit_once('@').filter(|(_, domain)| !domain.is_empty())
    else {
        return Ok(Refusal::Invalid.into());
    };
    let id = name_id(&item.source);
    let stored: Option<ForwardRecord> = row(&*change, FORWARDS, &id)?;
    let was_known = stored.is_some();
    let old = stored.unwrap_or_default();
    let is_retry = was_known && item.targets.is_empty();
    if item.expect() == Expectation::Existing && !old.is_present() && !is_retry {
        return Ok(Refusal::NotFound.into());
    }
    if old.targets == item.targets {
        return Ok(Effect::Unchanged.into());
    }
    if item.expect() == Expectation::New && old.is_present() {
        return Ok(Refusal::Exists.into());
    }
    let mut new = ForwardRecord { id, at: order.stamp.after(old.at), ..ForwardRecord::default() };
    if item.targets.is_empty() {
        change.put(key(FORWARDS, &new.id), &new);
        return Ok(Effect::Removed.into());
    }
    new.source.clone_from(&item.source);
    new.targets.clone_from(&item.targets);
    let lacks_domain = lacks_domain(&*change, domain, knows_parking)?;
    if lacks_domain && !order.add_domains {
        return Ok(Refusal::DomainNotHosted.into());
    }
    if *visited >= ADDRESSES_PER_ORDER {
        return Ok(Refusal::Postponed.into());
    }
    if let Some(refused) = routing::check(&*change, &new, visited)? {
        return Ok(refused);
    }
    if lacks_domain {
        let added = DomainChange { name: domain.into(), ..DomainChange::default() };
        set_domain(change, &added, order.stamp)?;
        added_domains.push(domain.into());
    }
    change.put(key(FORWARDS, &new.id), &new);
    Ok(if old.is_present() { Effect::Changed } else { Effect::Created }.into())
}
