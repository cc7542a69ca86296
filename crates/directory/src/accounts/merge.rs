//! Takes over the later changes from the directory of a site that was lost.
//!
//! Every field of an account, every app password, domain and forward keeps the value with the greater [`Stamp`].
//! Merging is idempotent and commutative, so each node sends all rows of its old copy, in any order and as often as
//! it is restarted. Where a rule has to choose, it denies access:
//!
//! - A removed account stays removed unless it was created again later.
//! - An account whose mailbox is not listed is skipped, so that nothing returns after a purge.
//! - An account whose mailbox only the lost site has deleted is disabled if the mailbox stays live, as it does
//!   before DAG version 4.
//! - If both sites have changed the send-as grants of a mailbox, only those remain that both have.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault};
use dag_types::{MailboxId, StateView};

use super::feed;
use super::history::{self, History};
use super::order::{APP_PASSWORDS_MAX, MergeAccounts, Merged};
use super::record::{
    ACCOUNTS, AccountRecord, AppPassword, DOMAINS, DomainRecord, FORWARDS, Field, ForwardRecord,
    Stamp, Target, key, page, row,
};
use super::release::{Departures, owner};
use super::routing::is_grants;
use super::scripts::ScriptRecord;
use crate::apply::Verdict;
use crate::query;
use crate::report::{self, ChangeKind, UnmergedChange};
use crate::response::Outcome;
use crate::table::{SCRIPTS, SENDING, Table};

const ROWS_PER_ORDER: usize = 500;

/// Reads an old copy, one order at a time.
#[derive(Debug, Clone)]
pub struct Reader {
    /// The tables that are left. The last one is being read.
    tables: Vec<Table>,
    after: Bytes,
}

impl Default for Reader {
    fn default() -> Self {
        Self { tables: Table::ALL.into(), after: Bytes::new() }
    }
}

impl Reader {
    /// The next order, which is never empty.
    pub fn next_order<V: StateView>(
        &mut self,
        old: &V,
    ) -> Result<Option<MergeAccounts>, Fault<V::Error>> {
        while let Some(&table) = self.tables.last() {
            let mut order = MergeAccounts::default();
            let (after, mut next) = (&self.after, None);
            match table {
                Table::Accounts => {
                    (order.accounts, next) = page(old, ACCOUNTS, after, ROWS_PER_ORDER)?
                }
                Table::Domains => {
                    (order.domains, next) = page(old, DOMAINS, after, ROWS_PER_ORDER)?
                }
                Table::Forwards => {
                    (order.forwards, next) = page(old, FORWARDS, after, ROWS_PER_ORDER)?
                }
                Table::Scripts => {
                    (order.scripts, next) = page(old, SCRIPTS, after, ROWS_PER_ORDER)?
                }
                Table::Sending => {
                    (order.sending, next) = page(old, SENDING, after, ROWS_PER_ORDER)?
                }
                // `crate::merge` reads these.
                Table::Mailboxes | Table::Stamps | Table::PurgedAddresses => {}
                Table::Addresses
                | Table::Counts
                | Table::Moves
                | Table::Feed
                | Table::Report
                | Table::Releases
                | Table::Shares
                | Table::Histories => {}
            }
            if next.is_none() {
                self.tables.pop();
            }
            self.after = next.unwrap_or_default();
            if order != MergeAccounts::default() {
                return Ok(Some(order));
            }
        }
        Ok(None)
    }
}

/// `reports` turns on the rules of DAG version 4, with which a domain or a forward that gives way is added to the
/// [report](crate::report).
pub(crate) fn merge<V: StateView>(
    change: &mut Change<'_, V>,
    order: &MergeAccounts,
    reports: bool,
) -> Verdict<V::Error> {
    let mut merged = Merged::default();
    let ranked = |at: Stamp| if order.ignores_eras { Stamp { era: 0, ..at } } else { at };
    for old in &order.domains {
        let at = |record: &DomainRecord| ranked(record.at);
        merged.taken += u64::from(take_later(change, (DOMAINS, &old.id), old, at)?);
        merged.has_reported |= reports && report_domain(change, old, order)?;
    }
    for old in &order.sending {
        merged.taken += u64::from(take_later(change, (SENDING, &old.id), old, |it| ranked(it.at))?);
    }
    for old in &order.scripts {
        merged.taken += u64::from(take_later(change, (SCRIPTS, &old.id), old, |it| ranked(it.at))?);
        let now: ScriptRecord = row(&*change, SCRIPTS, &old.id)?.unwrap_or_default();
        if now.text != old.text && is_from_lost_site(order, old.at, None) {
            let entry = UnmergedChange::new(MailboxId::NIL, ChangeKind::Script);
            let number = old.text.is_some().into();
            let text = if old.text.is_some() { old.name.clone() } else { now.name };
            report::add(change, UnmergedChange { text, number, ..entry })?;
            merged.has_reported = true;
        }
    }
    let departures = Departures::since(&*change, &order.owners)?;
    for old in &order.forwards {
        let mut losers = Vec::new();
        let adopted = departures.adopt(&*change, old, &mut losers)?;
        // The lost site did not forward the mail of a mailbox that it never knew.
        let known = order.owners.iter().find(|it| it.address == old.source);
        let captures = reports && known.is_none() && owner(&*change, &old.source)?.is_some();
        let id = &adopted.as_ref().unwrap_or(old).id;
        let history = History::of(&*change, FORWARDS, &old.id)?;
        let is_here = row(&*change, FORWARDS, &old.id)?.as_ref() == Some(old);
        let ended = known.map(|it| History::ended_forwards(&*change, &it.mailbox)).transpose()?;
        let is_ended = ended.is_some_and(|it| it.has_forward(old));
        let is_unknown = !is_here
            && !is_ended
            && !history.has_forward(old)
            && (*id == old.id || !History::of(&*change, FORWARDS, id)?.has_forward(old));
        // A forward that names another person's address is reported even if an earlier pass has taken it.
        let is_foreign = captures || !losers.is_empty();
        let is_reported = reports
            && (is_from_lost_site(order, old.at, Some(is_unknown))
                || (is_foreign && is_from_lost_site(order, old.at, None)));
        if let Some(adopted) = adopted.as_ref().filter(|_| !captures && !is_ended) {
            let is_moved = adopted.id != old.id;
            let current: ForwardRecord = row(&*change, FORWARDS, id)?.unwrap_or_default();
            // The old row did not replace a forward that the lost site still had.
            let is_live_there = owner(&*change, &current.source)?.is_some_and(|here| {
                let mut owners = order.owners.iter().filter(|it| it.mailbox == here.mailbox);
                owners.any(|it| it.forwards.has_forward(&current))
            });
            if is_live_there && is_moved && current.was_promoted && !old.is_present() {
                continue;
            }
            let is_changed_here = ranked(current.origin()) > ranked(adopted.origin())
                || (current.origin().ms >= order.parted_ms && !current.id.is_empty());
            if reports
                && is_changed_here
                && is_from_lost_site(order, old.at, Some(is_unknown))
                && [adopted, &current].iter().any(|it| is_grants(&it.source))
            {
                merged.has_reported |= keep_common_grants(change, &current, adopted)?;
                continue;
            }
            if take_forward(change, (adopted, is_moved), &history, ranked)? {
                merged.taken += 1;
                let is_other = is_live_there || current.was_promoted != adopted.was_promoted;
                if reports
                    && is_other
                    && current.is_present()
                    && current.change_id() != old.change_id()
                {
                    report::add_forward(change, &current.source, &current, false)?;
                    merged.has_reported = true;
                }
            }
        }
        // What this site has purged or renamed is no conflict.
        let wanted = adopted.as_ref().map(|it| if losers.is_empty() { it } else { old });
        let now: ForwardRecord = row(&*change, FORWARDS, id)?.unwrap_or_default();
        if let Some(wanted) = wanted.filter(|it| is_reported && it.targets != now.targets) {
            // A marker has no source.
            let mut named = adopted.iter().chain([&now]).map(|it| &it.source);
            let source = named.find(|it| !it.is_empty()).unwrap_or(&old.source);
            report::add_forward(change, source, wanted, wanted.is_present() && is_foreign)?;
            merged.has_reported = true;
        } else {
            losers.retain(|it| !merged.conflicts.contains(it));
            merged.conflicts.append(&mut losers);
        }
    }
    for old in &order.accounts {
        merge_account(change, old, (order, reports), &mut merged)?;
    }
    Ok(Ok(Outcome::Merged(merged)))
}

/// Whether a value of the old copy may have been set after the sites parted. `is_unknown` tells whether this site's
/// history lacks its change. The time decides only where there is no history, because the lost site's clock may have
/// been behind, and `parted_ms` is only a lower bound.
fn is_from_lost_site(order: &MergeAccounts, at: Stamp, is_unknown: Option<bool>) -> bool {
    is_unknown.map_or(at.ms >= order.parted_ms, |it| it && order.parted_ms != u64::MAX)
}

/// Returns whether the old row was taken. `history` is that of the address which it had in the old copy. Released
/// versions have no history, no `set_at` and no `rewrites`, so only `at` decides for them.
fn take_forward<V: StateView>(
    change: &mut Change<'_, V>,
    (old, is_moved): (&ForwardRecord, bool),
    history: &History,
    ranked: impl Fn(Stamp) -> Stamp,
) -> Result<bool, Fault<V::Error>> {
    let current: ForwardRecord = row(&*change, FORWARDS, &old.id)?.unwrap_or_default();
    let (there, here) = (ranked(old.origin()), ranked(current.origin()));
    // A move raises `at` above the row at the new address, which must not decide between two operators' changes.
    let mut old = old.clone();
    if old.set_at.is_some() && there < here && history.has_forward(&old) {
        return Ok(false);
    }
    if is_moved
        && there > here
        && history.has_forward(&current)
        && ranked(current.at) > ranked(old.at)
    {
        old.at = current.at;
    }
    let at = |it: &ForwardRecord| (ranked(it.at), ranked(it.origin()), it.rewrites);
    take_later(change, (FORWARDS, &old.id), &old, at)
}

/// A user on only one list was either added by that site or withdrawn by the other, and the rows do not tell which.
/// Returns whether it has reported any.
fn keep_common_grants<V: StateView>(
    change: &mut Change<'_, V>,
    here: &ForwardRecord,
    old: &ForwardRecord,
) -> Result<bool, Fault<V::Error>> {
    let lists = |record: &ForwardRecord, user: &Target| {
        record.targets.iter().any(|it| it.folded == user.folded)
    };
    let (targets, mut dropped): (Vec<_>, Vec<_>) =
        here.targets.iter().cloned().partition(|it| lists(old, it));
    dropped.extend(old.targets.iter().filter(|it| !lists(here, it)).cloned());
    // A repeated merge then leaves the grants alone that an operator has given again.
    history::supersede_forward(change, old)?;
    let source = if targets.is_empty() { String::new() } else { here.source.clone() };
    let at = here.at.after(old.at).after(here.at);
    let common = ForwardRecord { id: here.id.clone(), source, targets, at, ..Default::default() };
    change.put(key(FORWARDS, &common.id), &common);
    if dropped.is_empty() {
        return Ok(false);
    }
    // A marker has no source.
    let source = if here.is_present() { &here.source } else { &old.source };
    let dropped = ForwardRecord { targets: dropped, ..ForwardRecord::default() };
    report::add_forward(change, source, &dropped, false).map(|()| true)
}

/// Returns whether a change that this site never saw has given way.
fn report_domain<V: StateView>(
    change: &mut Change<'_, V>,
    old: &DomainRecord,
    order: &MergeAccounts,
) -> Result<bool, Fault<V::Error>> {
    let now: DomainRecord = row(&*change, DOMAINS, &old.id)?.unwrap_or_default();
    let is_unknown =
        !History::of(&*change, DOMAINS, &old.id)?.has(Field::Exists(old.is_present()), old.at);
    if old.is_present() == now.is_present() || !is_from_lost_site(order, old.at, Some(is_unknown)) {
        return Ok(false);
    }
    // A marker has no name.
    let text = if old.is_present() { old.name.clone() } else { now.name };
    let entry = UnmergedChange::new(MailboxId::NIL, ChangeKind::Domain);
    report::add(change, UnmergedChange { text, number: old.is_present().into(), ..entry })?;
    Ok(true)
}

/// Returns whether the old row was taken.
fn take_later<V: StateView, M: prost::Message + Default, R: Ord>(
    change: &mut Change<'_, V>,
    (table, id): (u8, &[u8]),
    old: &M,
    at: impl Fn(&M) -> R,
) -> Result<bool, Fault<V::Error>> {
    let rank = |record: &M| (at(record), record.encode_to_vec());
    let current: Option<M> = row(&*change, table, id)?;
    let is_later = current.is_none_or(|current| rank(old) > rank(&current));
    if is_later {
        change.put(key(table, id), old);
    }
    Ok(is_later)
}

fn merge_account<V: StateView>(
    change: &mut Change<'_, V>,
    old: &AccountRecord,
    (order, has_version_4): (&MergeAccounts, bool),
    merged: &mut Merged,
) -> Result<(), Fault<V::Error>> {
    let Some(id) = MailboxId::from_slice(&old.mailbox) else { return Ok(()) };
    let Some(mailbox) = query::by_id(&*change, id)?.filter(|mailbox| mailbox.confirmed) else {
        merged.unlisted.extend(old.is_present().then(|| old.mailbox.clone()));
        return Ok(());
    };
    let ranked = |it: AccountRecord| if order.ignores_eras { it.without_eras() } else { it };
    let (sent, old) = (old, &ranked(old.clone()));
    let current = row(&*change, ACCOUNTS, &old.mailbox)?.map(ranked);
    let mut new = current.as_ref().map_or_else(|| old.clone(), |current| join(current, old));
    if let Some(current) = current.as_ref().filter(|_| has_version_4) {
        keep_operators_block(&mut new, [current, old]);
        drop_former_app_passwords(&mut new, [current, old]);
    }
    let history = History::of(&*change, ACCOUNTS, &old.mailbox)?;
    // The merge of a fork drops the eras, so the history may have a stamp in either form.
    let is_unknown = |field: Field<'_>, at| {
        let has_sent = sent.stamps().any(|(it, at)| it == field && history.has(field, at));
        has_version_4.then(|| !has_sent && !history.has(field, at))
    };
    // Only its time tells whether the lost site has replaced a value of this site without having seen it.
    let own_since = order.parted_ms.max(order.continued_ms);
    let is_own = |_: Field<'_>, at: Stamp| Some(at.ms >= own_since);
    let is_overruled = current.as_ref().is_some_and(|current| {
        has_version_4 && own_since != 0 && has_given_way(current, &new, order, is_own)
    });
    if is_overruled || has_given_way(old, &new, order, is_unknown) {
        merged.conflicts.push(old.mailbox.clone());
    }
    let is_deleted_there = !new.deletions.is_multiple_of(2)
        && new.deletions > current.as_ref().map_or(0, |current| current.deletions);
    if is_deleted_there && mailbox.is_live() {
        new.disabled = true;
        new.disabled_at = Stamp::default().after(new.disabled_at);
    }
    if current.as_ref() != Some(&new) {
        if new.is_present() {
            let known = current.map_or(0, |current| current.version);
            new.version = known.max(old.version).saturating_add(1);
        }
        feed::note(change, &old.mailbox)?;
        change.put(key(ACCOUNTS, &old.mailbox), &new);
        merged.taken += 1;
    }
    Ok(())
}

/// The later value of each field. If both are present, the result has the version of `current`.
fn join(current: &AccountRecord, old: &AccountRecord) -> AccountRecord {
    if !current.is_present() || !old.is_present() {
        let rank = |record: &AccountRecord| (record.existence_at, !record.is_present());
        return if rank(old) > rank(current) { old.clone() } else { current.clone() };
    }
    let AccountRecord {
        mailbox: _,
        version: _,
        existence_at,
        password_hash,
        password_at,
        source_hash,
        source_at,
        disabled,
        disabled_at,
        services,
        services_at,
        networks,
        networks_at,
        app_entries: _,
        apps_forgotten_at,
        deletions,
        groups,
        groups_at,
    } = old;
    let mut new = current.clone();
    new.existence_at = current.existence_at.max(*existence_at);
    take((&mut new.password_at, &mut new.password_hash), (*password_at, password_hash));
    take((&mut new.source_at, &mut new.source_hash), (*source_at, source_hash));
    take((&mut new.disabled_at, &mut new.disabled), (*disabled_at, disabled));
    take((&mut new.services_at, &mut new.services), (*services_at, services));
    take((&mut new.networks_at, &mut new.networks), (*networks_at, networks));
    if let Some(at) = groups_at {
        take((new.groups_at.get_or_insert_default(), &mut new.groups), (*at, groups));
    }
    new.deletions = current.deletions.max(*deletions);
    new.apps_forgotten_at = current.apps_forgotten_at.max(*apps_forgotten_at);
    new.app_entries = join_app_entries(current, old);
    new.tidy_app_entries();
    new
}

/// If an operator has disabled an account at one site and a sync at the other, that sync's record is dropped, because
/// it would let the next sync lift both blocks. A sync writes its record and its block with one stamp.
fn keep_operators_block(new: &mut AccountRecord, sides: [&AccountRecord; 2]) {
    for [operator, sync] in [sides, [sides[1], sides[0]]] {
        if [&*new, operator, sync].iter().all(|it| it.disabled)
            && operator.disabled_at != sync.disabled_at
            && operator.disabled_at > operator.source_at
            && sync.disabled_at == sync.source_at
            && new.source_at == sync.source_at
        {
            new.source_hash.clone_from(&operator.source_hash);
            new.source_at = Stamp::default().after(new.source_at);
        }
    }
}

/// An account that one site has created again gets no app password that the other site has added to the former one.
fn drop_former_app_passwords(new: &mut AccountRecord, sides: [&AccountRecord; 2]) {
    for [former, latest] in [sides, [sides[1], sides[0]]] {
        if former.existence_at < latest.existence_at {
            new.app_entries.clone_from(&latest.app_entries);
        }
    }
}

fn take<T: Clone + Ord>((at, value): (&mut Stamp, &mut T), old: (Stamp, &T)) {
    if old > (*at, &*value) {
        *at = old.0;
        value.clone_from(old.1);
    }
}

fn join_app_entries(current: &AccountRecord, old: &AccountRecord) -> Vec<AppPassword> {
    let mut entries = Vec::new();
    for (own, other) in [(current, old), (old, current)] {
        let is_known_there = |entry: &&AppPassword| {
            entry.at >= other.apps_forgotten_at
                || other.app_entries.iter().any(|known| known.name == entry.name)
        };
        entries.extend(own.app_entries.iter().filter(is_known_there).cloned());
    }
    // The latest first, and a marker before a password with the same stamp.
    entries.sort_by(|left, right| {
        (right.at, &left.hash, &left.name).cmp(&(left.at, &right.hash, &right.name))
    });
    let mut kept: Vec<AppPassword> = Vec::new();
    for mut entry in entries {
        if kept.iter().all(|known| known.name != entry.name) {
            if kept.iter().filter(|known| known.is_present()).count() >= APP_PASSWORDS_MAX {
                entry.hash.clear();
            }
            kept.push(entry);
        }
    }
    kept
}

/// Whether `old` has a change from after the sites parted that `new` does not have.
fn has_given_way(
    old: &AccountRecord,
    new: &AccountRecord,
    order: &MergeAccounts,
    is_unknown: impl Fn(Field<'_>, Stamp) -> Option<bool>,
) -> bool {
    if !old.is_present() || !new.is_present() {
        let is_unknown = old.stamps().filter_map(|(field, at)| is_unknown(field, at)).max();
        return old.is_present() != new.is_present()
            && is_from_lost_site(order, old.changed_at(), is_unknown);
    }
    let is_replaced = |entry: &AppPassword| {
        let now = new.app_entries.iter().find(|known| known.name == entry.name);
        now.map_or("", |known| known.hash.as_str()) != entry.hash
    };
    let fields = [
        (
            Field::Password(&old.password_hash),
            old.password_at,
            old.password_hash != new.password_hash,
        ),
        (Field::Disabled(old.disabled), old.disabled_at, old.disabled != new.disabled),
        (Field::Services(&old.services), old.services_at, old.services != new.services),
        (Field::Networks(&old.networks), old.networks_at, old.networks != new.networks),
    ];
    let apps =
        old.app_entries.iter().map(|it| (Field::App(&it.name, &it.hash), it.at, is_replaced(it)));
    let groups = old.groups_at.map(|at| (Field::Groups(&old.groups), at, old.groups != new.groups));
    fields
        .into_iter()
        .chain(groups)
        .chain(apps)
        .any(|(field, at, differs)| differs && is_from_lost_site(order, at, is_unknown(field, at)))
}
