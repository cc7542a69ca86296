//! Creates, changes and removes accounts.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault};
use dag_types::{MailboxId, StateView};

use super::order::{
    APP_PASSWORDS_MAX, AccountChange, DomainChange, Effect, Expectation, ItemResult, ItemResults,
    Refusal, SetAccounts,
};
use super::record::{ACCOUNTS, AccountRecord, AppPassword, Stamp, account, key, page, row};
use super::reservation::{self, Home};
use super::{feed, names};
use crate::apply::Verdict;
use crate::query;
use crate::record::MailboxRecord;
use crate::response::Outcome;

pub(crate) fn set_accounts<V: StateView>(
    change: &mut Change<'_, V>,
    now_ms: u64,
    order: &SetAccounts,
) -> Verdict<V::Error> {
    let mut results = ItemResults::default();
    for item in &order.changes {
        let result = set_account(change, now_ms, order, item, &mut results.added_domains)?;
        results.items.push(result.unwrap_or_else(ItemResult::from));
    }
    Ok(Ok(Outcome::Items(results)))
}

/// Notes that a mailbox is deleted or undeleted. A merge that does not repeat a deletion disables the account.
pub(crate) fn retire<V: StateView>(
    change: &mut Change<'_, V>,
    mailbox: &[u8],
    is_deleted: bool,
) -> Result<(), Fault<V::Error>> {
    if let Some(mut account) = account(&*change, mailbox)? {
        feed::note(change, mailbox)?;
        if account.deletions.is_multiple_of(2) == is_deleted {
            account.deletions = account.deletions.wrapping_add(1);
            change.put(key(ACCOUNTS, mailbox), &account);
        }
    }
    Ok(())
}

/// Removes the account of a mailbox that leaves the directory.
pub(crate) fn forget<V: StateView>(
    change: &mut Change<'_, V>,
    mailbox: &[u8],
) -> Result<(), Fault<V::Error>> {
    if let Some(account) = account(&*change, mailbox)? {
        feed::note(change, mailbox)?;
        change.put(key(ACCOUNTS, mailbox), &marker(&account, Stamp::default()));
    }
    Ok(())
}

/// The removals of the accounts whose mailboxes expired before the horizon.
pub fn expired<V: StateView>(
    view: &V,
    horizon_ms: u64,
) -> Result<Vec<AccountChange>, Fault<V::Error>> {
    let mut removals = Vec::new();
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let rows: Vec<AccountRecord>;
        (rows, next) = page(view, ACCOUNTS, &after, usize::MAX)?;
        for account in rows.into_iter().filter(AccountRecord::is_present) {
            let id = MailboxId::from_slice(&account.mailbox).unwrap_or_default();
            let mailbox = query::by_id(view, id)?;
            if mailbox.is_some_and(|it| (1..horizon_ms).contains(&it.deleted_until_ms)) {
                removals.push(AccountChange {
                    mailbox: account.mailbox,
                    expected_version: account.version,
                    remove: true,
                    ..AccountChange::default()
                });
            }
        }
    }
    Ok(removals)
}

fn marker(removed: &AccountRecord, stamp: Stamp) -> AccountRecord {
    let existence_at = stamp.after(removed.changed_at());
    AccountRecord { mailbox: removed.mailbox.clone(), existence_at, ..AccountRecord::default() }
}

/// Makes every check before the first write.
fn set_account<V: StateView>(
    change: &mut Change<'_, V>,
    now_ms: u64,
    order: &SetAccounts,
    item: &AccountChange,
    added_domains: &mut Vec<String>,
) -> Result<Result<ItemResult, Refusal>, Fault<V::Error>> {
    let home = match reservation::find(&*change, now_ms, item)? {
        Ok(home) => home,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let old = match &home {
        Home::Listed(mailbox) if item.expected_password_hash.is_some() && !mailbox.is_live() => {
            return Ok(Err(Refusal::NotFound));
        }
        Home::Listed(mailbox) => row(&*change, ACCOUNTS, &mailbox.mailbox)?,
        Home::Made(_) | Home::Missing(_) => None,
    };
    let mut with_domain = item.clone();
    if let (Some(groups), Home::Listed(mailbox) | Home::Made(mailbox)) =
        (&mut with_domain.groups, &home)
    {
        let suffix = super::record::group_suffix(&mailbox.address);
        groups.items.iter_mut().for_each(|name| name.push_str(&suffix));
    }
    let (mut effect, mut new) = match decide(old, &with_domain, order.stamp) {
        Ok(decided) => decided,
        Err(refusal) => return Ok(Err(refusal)),
    };
    if matches!(home, Home::Listed(_)) && renew_denials(&mut new, item, order) {
        effect = match effect {
            Effect::Unchanged if item.remove => Effect::Removed,
            Effect::Unchanged => Effect::Changed,
            effect => effect,
        };
    }
    let lacks_domain = effect == Effect::Created
        && names::lacks_domain(&*change, &item.domain, order.marks_domains)?;
    if lacks_domain && (!order.add_domains || item.domain.is_empty()) {
        return Ok(Err(Refusal::DomainNotHosted));
    }
    let mailbox = match home {
        Home::Listed(mailbox) => mailbox,
        Home::Made(_) | Home::Missing(_) if effect != Effect::Created => {
            return Ok(Ok(effect.into()));
        }
        Home::Made(mailbox) => {
            reservation::confirm(change, &mailbox);
            mailbox
        }
        Home::Missing(leftover) => {
            let reserved = reservation::reserve(change, now_ms, order, item, leftover)?;
            return Ok(reserved.map(|mailbox| result(Effect::Reserved, &mailbox, 0)));
        }
    };
    if lacks_domain {
        let is_synced = order.marks_domains && !new.source_hash.is_empty();
        let added = DomainChange { name: item.domain.clone(), remove: false, is_synced };
        names::set_domain(change, &added, order.stamp)?;
        added_domains.push(item.domain.clone());
    }
    if effect != Effect::Unchanged {
        feed::note(change, &mailbox.mailbox)?;
        new.mailbox = mailbox.mailbox.clone();
        change.put(key(ACCOUNTS, &mailbox.mailbox), &new);
    }
    Ok(Ok(result(effect, &mailbox, new.version)))
}

fn result(effect: Effect, mailbox: &MailboxRecord, version: u64) -> ItemResult {
    let database = mailbox.database;
    ItemResult { mailbox: mailbox.mailbox.clone(), database, version, ..effect.into() }
}

/// The row after the item. A state that was reached already passes every expectation, as the retry of a request must.
fn decide(
    old: Option<AccountRecord>,
    item: &AccountChange,
    stamp: Stamp,
) -> Result<(Effect, AccountRecord), Refusal> {
    let must_exist = item.expect() == Expectation::Existing || item.expected_version != 0;
    let old = match old {
        Some(old) if old.is_present() => old,
        Some(removed) if item.remove => return Ok((Effect::Unchanged, removed)),
        _ if must_exist => return Err(Refusal::NotFound),
        _ if item.remove => return Ok((Effect::Unchanged, AccountRecord::default())),
        removed => {
            let at = stamp.after(removed.unwrap_or_default().existence_at);
            return Ok((Effect::Created, changed(&created(at), item, at)?));
        }
    };
    let (effect, new) = if item.remove {
        (Effect::Removed, marker(&old, stamp))
    } else {
        (Effect::Changed, changed(&old, item, stamp)?)
    };
    if new == old {
        return Ok((Effect::Unchanged, old));
    }
    if item.expect() == Expectation::New {
        return Err(Refusal::Exists);
    }
    let is_other_password = |expected: &String| old.disabled || *expected != old.password_hash;
    if ![0, old.version].contains(&item.expected_version)
        || item.expected_password_hash.as_ref().is_some_and(is_other_password)
    {
        return Err(Refusal::Version);
    }
    Ok((effect, new))
}

/// See [`SetAccounts::unmerged_before`]. Returns whether a stamp was renewed.
fn renew_denials(account: &mut AccountRecord, item: &AccountChange, order: &SetAccounts) -> bool {
    if order.unmerged_before == Stamp::default() {
        return false;
    }
    let before = account.clone();
    let renew = |at: &mut Stamp| {
        if *at < order.unmerged_before {
            *at = order.stamp.max(order.unmerged_before).after(*at);
        }
    };
    if item.remove {
        renew(&mut account.existence_at);
        return *account != before;
    }
    if item.disabled == Some(true) {
        renew(&mut account.disabled_at);
    }
    for name in &item.remove_app_passwords {
        if account.app_entries.iter().all(|entry| entry.name != *name) {
            account.app_entries.push(AppPassword { name: name.clone(), ..AppPassword::default() });
        }
        let named = account.app_entries.iter_mut().filter(|entry| entry.name == *name);
        named.for_each(|entry| renew(&mut entry.at));
    }
    account.tidy_app_entries();
    *account != before
}

fn created(at: Stamp) -> AccountRecord {
    AccountRecord {
        version: at.ms.max(1),
        existence_at: at,
        password_at: at,
        source_at: at,
        disabled_at: at,
        services_at: at,
        networks_at: at,
        apps_forgotten_at: at,
        ..AccountRecord::default()
    }
}

fn changed(
    old: &AccountRecord,
    item: &AccountChange,
    stamp: Stamp,
) -> Result<AccountRecord, Refusal> {
    let mut new = old.clone();
    set((&mut new.password_hash, &mut new.password_at), item.password_hash.as_ref(), stamp);
    set((&mut new.source_hash, &mut new.source_at), item.source_hash.as_ref(), stamp);
    set((&mut new.disabled, &mut new.disabled_at), item.disabled.as_ref(), stamp);
    let services = item.services.as_ref().map(|list| &list.items);
    set((&mut new.services, &mut new.services_at), services, stamp);
    let networks = item.networks.as_ref().map(|list| &list.items);
    set((&mut new.networks, &mut new.networks_at), networks, stamp);
    if let Some(groups) = item.groups.as_ref().filter(|it| it.items != old.groups) {
        new.groups.clone_from(&groups.items);
        new.groups_at = Some(stamp.after(old.groups_at.unwrap_or(old.existence_at)));
    }
    change_app_passwords(&mut new, item, stamp)?;
    if new != *old {
        // The time keeps a version from returning with other content after changes were lost.
        new.version = old.version.saturating_add(1).max(stamp.ms);
    }
    Ok(new)
}

fn set<T: Clone + PartialEq>((value, at): (&mut T, &mut Stamp), wanted: Option<&T>, stamp: Stamp) {
    if let Some(wanted) = wanted.filter(|wanted| **wanted != *value) {
        value.clone_from(wanted);
        *at = stamp.after(*at);
    }
}

fn change_app_passwords(
    account: &mut AccountRecord,
    item: &AccountChange,
    stamp: Stamp,
) -> Result<(), Refusal> {
    if item.add_app_passwords.len() > APP_PASSWORDS_MAX {
        return Err(Refusal::AppPasswords);
    }
    for entry in &mut account.app_entries {
        let is_added = item.add_app_passwords.iter().any(|added| added.name == entry.name);
        let is_named = item.remove_app_passwords.contains(&entry.name);
        if !is_added && (is_named || item.replace_app_passwords) {
            set((&mut entry.hash, &mut entry.at), Some(&String::new()), stamp);
        }
    }
    for added in &item.add_app_passwords {
        match account.app_entries.iter_mut().find(|entry| entry.name == added.name) {
            Some(entry) => set((&mut entry.hash, &mut entry.at), Some(&added.hash), stamp),
            None => account.app_entries.push(AppPassword {
                name: added.name.clone(),
                hash: added.hash.clone(),
                at: stamp.after(account.apps_forgotten_at),
            }),
        }
    }
    account.tidy_app_entries();
    if account.app_passwords().count() > APP_PASSWORDS_MAX {
        return Err(Refusal::AppPasswords);
    }
    Ok(())
}
