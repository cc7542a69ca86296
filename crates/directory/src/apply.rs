//! The transitions of the directory.

use alloc::format;
use alloc::string::{String, ToString};

use dag_types::change::{Applied, Change, Digest, Fault, decode, read, read_digest};
use dag_types::request::{self, Seen};
use dag_types::{DatabaseId, Generation, LogId, StateView};

use super::alter::{self, add_to_count};
use super::command::{Command, Confirm, Order, Reserve};
use super::record::{MailboxCount, MailboxKey, MailboxRecord, address_key, count_key, mailbox_key};
use super::response::{
    AddressTaken, BeingMade, InvalidAddress, NoDatabase, NoMailbox, Outcome, Rejection,
    RequestIdReused, Reservation, Response, TakenOver,
};
use super::{accounts, holds, merge, moves, placing, query, report, stamps};
use crate::address::Address;

/// How long a reservation belongs to its request alone. Longer than any request is worked on.
pub const RESERVED_MS: u64 = 60_000;

/// The effect of one entry of the directory's log. The same input gives the same output, for ever.
pub fn apply<V: StateView>(
    view: &V,
    at: LogId,
    command: &Command,
) -> Result<Applied<Response>, Fault<V::Error>> {
    let mut change = Change::new(view);
    let order = command.order.as_ref().ok_or(Fault::UnknownCommand)?;
    if command.stamp.is_some() {
        mark_orphans(&mut change, Generation::of_term(at.term))?;
    }
    let mut verdict = match order {
        Order::Reserve(order) => reserve(&mut change, command.at_ms, order)?,
        Order::Confirm(order) => confirm(&mut change, order)?,
        Order::Retire(order) => alter::retire(&mut change, order)?,
        Order::Forget(order) => alter::forget(&mut change, order)?,
        Order::ChangeAddresses(order) => alter::change_addresses(&mut change, order)?,
        Order::Move(order) => moves::begin(&mut change, order)?,
        Order::Claim(order) => moves::claim(&mut change, at, order)?,
        Order::Relocate(order) => moves::relocate(&mut change, order)?,
        Order::EndMove(order) => moves::end(&mut change, order)?,
        Order::Place(order) => placing::place(&mut change, command.at_ms, order)?,
        Order::SetAccounts(order) => accounts::set_accounts(&mut change, command.at_ms, order)?,
        Order::SetDomains(order) => accounts::set_domains(&mut change, order)?,
        Order::SetForwards(order) => {
            accounts::set_forwards(&mut change, order, command.stamp.is_some())?
        }
        Order::MergeAccounts(order) => {
            accounts::merge::merge(&mut change, order, command.stamp.is_some())?
        }
        Order::MergeMailboxes(order) => merge::merge(&mut change, command.at_ms, order)?,
        Order::ReportChanges(order) => report::add_all(&mut change, order)?,
        Order::DismissReport(order) => report::dismiss(&mut change, order)?,
        Order::SetHolds(order) => holds::set(&mut change, order)?,
        Order::ConfirmHolds(order) => holds::confirm(&mut change, order)?,
        Order::IndexShares(order) => crate::shares::index(&mut change, order)?,
        Order::SetScript(order) => accounts::scripts::set(&mut change, order)?,
        Order::SetSending(order) => accounts::sending::set(&mut change, order)?,
        Order::Join(order) => accounts::release::join(&mut change, order)?,
        Order::RestoreReleases(order) => accounts::release::restore(&mut change, order)?,
    };
    if command.stamp.is_some() && verdict.is_ok() {
        let conflicts = match &mut verdict {
            Ok(Outcome::MergedMailboxes(merged)) => Some(&mut merged.conflicts),
            _ => None,
        };
        accounts::release::apply(&mut change, conflicts)?;
    }
    if let Some(stamp) = command.stamp.filter(|_| !matches!(order, Order::MergeMailboxes(_))) {
        stamps::note(&mut change, stamp)?;
    }
    if command.stamp.is_some() {
        accounts::history::note(&mut change, matches!(order, Order::MergeMailboxes(_)))?;
    }
    match verdict {
        Ok(outcome) => change.finish(outcome.into()),
        // What was changed before the refusal is not.
        Err(rejection) => Change::new(view).finish(rejection.into()),
    }
}

/// Marks the unfinished reservations, once in each new generation.
fn mark_orphans<V: StateView>(
    change: &mut Change<'_, V>,
    generation: Generation,
) -> Result<(), Fault<V::Error>> {
    let key = count_key(DatabaseId::DIRECTORY.0);
    let own: MailboxCount = change.pending_or_before(&key, "a count")?;
    if generation > Generation::FIRST && own.orphans_marked_in != generation.0 {
        for record in query::all(change.before())?.into_iter().filter(|record| !record.confirmed) {
            change
                .put(mailbox_key(&record.mailbox), &MailboxRecord { is_orphaned: true, ..record });
        }
        change.put(key, &MailboxCount { orphans_marked_in: generation.0, ..own });
    }
    Ok(())
}

/// The content digest of the directory's state.
pub fn digest<V: StateView>(view: &V) -> Result<Digest, Fault<V::Error>> {
    read_digest(view)
}

/// Outer: a fault. Inner: what the caller gets.
pub(super) type Verdict<E> = Result<Result<Outcome, Rejection>, Fault<E>>;

fn reserve<V: StateView>(
    change: &mut Change<'_, V>,
    now_ms: u64,
    order: &Reserve,
) -> Verdict<V::Error> {
    let address = match Address::parse(&order.address) {
        Ok(address) => address,
        Err(problem) => {
            let problem = problem.to_string();
            return Ok(Err(Rejection::InvalidAddress(InvalidAddress { problem })));
        }
    };
    if !request::is_request_id(&order.request_id) || order.mailbox.len() != 16 {
        return Ok(Err(Rejection::RequestIdReused(RequestIdReused {})));
    }
    // The proposed id is random and the candidates grow, so neither says what was asked for.
    let content = format!("{}\n{}", address.as_str(), order.database);
    match request::seen(change.before(), &order.request_id, content.as_bytes())? {
        Seen::New => reserve_anew(change, now_ms, order, &address, &content),
        Seen::Reused => Ok(Err(Rejection::RequestIdReused(RequestIdReused {}))),
        Seen::Replay(first) => {
            let first: Reservation = decode("a remembered answer", first)?;
            let record = read(change.before(), &mailbox_key(&first.mailbox), "a mailbox")?;
            Ok(repeated(&order.request_id, record))
        }
    }
}

/// The answer to a reservation that was made before, as it stands now.
fn repeated(request_id: &str, record: Option<MailboxRecord>) -> Result<Outcome, Rejection> {
    match record {
        None => Err(Rejection::NoMailbox(NoMailbox {})),
        Some(record) if record.request_id != request_id => Err(Rejection::TakenOver(TakenOver {})),
        Some(record) => Ok(Outcome::Reserved(reservation(&record, true))),
    }
}

fn reserve_anew<V: StateView>(
    change: &mut Change<'_, V>,
    now_ms: u64,
    order: &Reserve,
    address: &Address,
    content: &str,
) -> Verdict<V::Error> {
    let mut known = query::by_address(&*change, address)?;
    let is_orphaned = |record: &MailboxRecord| record.is_orphaned && !record.confirmed;
    if let Some(gone) = known.take_if(|record| is_gone(record, now_ms) || is_orphaned(record)) {
        alter::forget_record(change, &gone)?;
    }
    let record = match take_over(known, now_ms, order) {
        Err(rejection) => return Ok(Err(rejection)),
        Ok(Some(mut record)) => {
            // Its database was removed since.
            if !order.candidates.contains(&record.database)
                && let Some(database) = choose_database(change.before(), order)?
            {
                add_to_count(change, record.database, -1)?;
                add_to_count(change, database, 1)?;
                record.database = database;
            }
            record
        }
        Ok(None) => {
            let Some(database) = choose_database(change.before(), order)? else {
                return Ok(Err(Rejection::NoDatabase(NoDatabase {})));
            };
            add_to_count(change, database, 1)?;
            let key = MailboxKey { mailbox: order.mailbox.clone() };
            change.put(address_key(address), &key);
            MailboxRecord {
                mailbox: order.mailbox.clone(),
                database,
                address: shown(&order.address),
                confirmed: false,
                request_id: order.request_id.clone(),
                reserved_at_ms: now_ms,
                ..MailboxRecord::default()
            }
        }
    };
    change.put(mailbox_key(&record.mailbox), &record);
    let answer = reservation(&record, false);
    request::remember(change, now_ms, &order.request_id, content.as_bytes(), &answer)?;
    Ok(Ok(Outcome::Reserved(answer)))
}

/// Whether a deleted mailbox cannot be brought back any more.
pub(super) fn is_gone(record: &MailboxRecord, now_ms: u64) -> bool {
    (1..=now_ms).contains(&record.deleted_until_ms)
}

/// What an address that is known already means for a new request: taken, or a reservation that
/// nobody finished in time.
fn take_over(
    known: Option<MailboxRecord>,
    now_ms: u64,
    order: &Reserve,
) -> Result<Option<MailboxRecord>, Rejection> {
    let Some(mut record) = known else {
        return Ok(None);
    };
    if record.confirmed {
        let live = record.is_live();
        let taken = AddressTaken { mailbox: record.mailbox, database: record.database };
        return Err(match live {
            true => Rejection::AddressTaken(taken),
            false => Rejection::Deleted(taken),
        });
    }
    let free_at = record.reserved_at_ms.saturating_add(RESERVED_MS);
    if now_ms < free_at {
        // A clock that was far ahead must not hold an address longer than a reservation lasts.
        let retry_after_ms = (free_at - now_ms).min(RESERVED_MS);
        return Err(Rejection::BeingMade(BeingMade { retry_after_ms }));
    }
    record.request_id = order.request_id.clone();
    record.reserved_at_ms = now_ms;
    Ok(Some(record))
}

/// The wanted database, or the one with the fewest mailboxes; the smallest number among equals.
fn choose_database<V: StateView>(
    view: &V,
    order: &Reserve,
) -> Result<Option<u64>, Fault<V::Error>> {
    if order.database != 0 {
        let known = order.candidates.contains(&order.database);
        return Ok(known.then_some(order.database));
    }
    let mut best: Option<(u64, u64)> = None;
    for &database in &order.candidates {
        let load = (query::count(view, DatabaseId(database))?, database);
        best = Some(best.map_or(load, |best| best.min(load)));
    }
    Ok(best.map(|(_, database)| database))
}

fn confirm<V: StateView>(change: &mut Change<'_, V>, order: &Confirm) -> Verdict<V::Error> {
    let key = mailbox_key(&order.mailbox);
    let Some(mut record) = read::<V, MailboxRecord>(change.before(), &key, "a mailbox")? else {
        return Ok(Err(Rejection::NoMailbox(NoMailbox {})));
    };
    if record.request_id != order.request_id {
        return Ok(Err(Rejection::TakenOver(TakenOver {})));
    }
    let replayed = record.confirmed;
    if !replayed {
        record.confirmed = true;
        change.put(key, &record);
    }
    Ok(Ok(Outcome::Confirmed(reservation(&record, replayed))))
}

fn reservation(record: &MailboxRecord, replayed: bool) -> Reservation {
    Reservation {
        mailbox: record.mailbox.clone(),
        database: record.database,
        replayed,
        confirmed: record.confirmed,
    }
}

/// The address as people see it: as it was written, with the domain in lower case.
pub(super) fn shown(address: &str) -> String {
    match address.rsplit_once('@') {
        Some((local, domain)) => format!("{local}@{}", domain.to_ascii_lowercase()),
        None => address.to_string(),
    }
}

#[cfg(test)]
#[path = "apply_test.rs"]
pub(crate) mod tests;
