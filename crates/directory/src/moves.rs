//! Mailboxes that move to another database.
//!
//! ```text
//!  Move ──► Claim, again by whoever carries it on ──► Relocate ──► EndMove
//!   └── cancelled: Claim says so, what was begun is undone ──────────┘
//! ```
//! Several nodes may believe that they carry a move on. Only the last one to claim it can end it, so a
//! mailbox never comes to live where rows of it are missing.

use alloc::vec::Vec;

use dag_types::change::{Change, Fault, read, read_table};
use dag_types::{Generation, LogId, StateView};

use super::alter::add_to_count;
use super::apply::Verdict;
use super::command::{Claim, EndMove, Move, Relocate};
use super::record::{FormerHome, MOVES, MailboxRecord, MoveRecord, mailbox_key, move_key};
use super::response::{NoMailbox, NotMoving, Outcome, Rejection};

/// All moves that are not over.
pub fn all<V: StateView>(view: &V) -> Result<Vec<MoveRecord>, Fault<V::Error>> {
    read_table(view, MOVES, "a move")
}

/// The move of a mailbox.
pub fn of<V: StateView>(view: &V, mailbox: &[u8]) -> Result<Option<MoveRecord>, Fault<V::Error>> {
    read(view, &move_key(mailbox), "a move")
}

pub(super) fn begin<V: StateView>(change: &mut Change<'_, V>, order: &Move) -> Verdict<V::Error> {
    let record: Option<MailboxRecord> =
        read(change.before(), &mailbox_key(&order.mailbox), "a mailbox")?;
    let Some(record) = record.filter(MailboxRecord::is_live) else {
        return Ok(Err(Rejection::NoMailbox(NoMailbox {})));
    };
    let known = of(change.before(), &order.mailbox)?;
    // A move that had begun cannot go on without its database.
    let is_over = |moving: &MoveRecord| {
        !order.snapshot.is_empty() && moving.snapshot.is_empty() && !moving.is_relocated
    };
    let moving = match known.filter(|moving| !is_over(moving)) {
        Some(mut moving) if order.database == 0 => {
            moving.is_cancelled = !moving.is_relocated;
            moving
        }
        Some(moving) if moving.to == order.database && !moving.is_cancelled => moving,
        Some(moving) => return Ok(Err(Rejection::Moving((&moving).into()))),
        None if order.database == 0 || order.database == record.database => {
            return Ok(Ok(Outcome::Moving(MoveRecord {
                mailbox: order.mailbox.clone(),
                from: record.database,
                to: record.database,
                ..MoveRecord::default()
            })));
        }
        None => MoveRecord {
            mailbox: order.mailbox.clone(),
            from: record.database,
            to: order.database,
            snapshot: order.snapshot.clone(),
            node: order.node,
            ..MoveRecord::default()
        },
    };
    change.put(move_key(&order.mailbox), &moving);
    Ok(Ok(Outcome::Moving(moving)))
}

pub(super) fn claim<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &Claim,
) -> Verdict<V::Error> {
    let Some(mut moving) = of(change.before(), &order.mailbox)? else {
        return Ok(Err(Rejection::NotMoving(NotMoving {})));
    };
    let is_later = order.expected != 0 && order.expected != moving.move_id;
    if is_later {
        return Ok(Err(Rejection::NotMoving(NotMoving {})));
    }
    if order.expected == 0 {
        // Lost entries give their places to others only in a later generation.
        moving.attempt = Generation::of_term(at.term).move_number(at.index);
    }
    moving.move_id = order.move_id;
    moving.messages = order.messages;
    moving.copied = order.copied;
    moving.trouble.clone_from(&order.trouble);
    change.put(move_key(&order.mailbox), &moving);
    Ok(Ok(Outcome::Moving(moving)))
}

pub(super) fn relocate<V: StateView>(
    change: &mut Change<'_, V>,
    order: &Relocate,
) -> Verdict<V::Error> {
    let moving = of(change.before(), &order.mailbox)?;
    let moving = moving.filter(|moving| moving.move_id == order.move_id && !moving.is_cancelled);
    let key = mailbox_key(&order.mailbox);
    let record: Option<MailboxRecord> = read(change.before(), &key, "a mailbox")?;
    let Some((mut moving, mut record)) = moving.zip(record) else {
        return Ok(Err(Rejection::NotMoving(NotMoving {})));
    };
    if !moving.is_relocated {
        add_to_count(change, record.database, -1)?;
        add_to_count(change, moving.to, 1)?;
        if order.at_ms != 0 {
            let homes = &mut record.former_homes;
            homes.push(FormerHome { database: record.database, until_ms: order.at_ms });
            if homes.len() > FormerHome::KEPT {
                homes.remove(0);
                homes[0].database = 0;
            }
        }
        record.database = moving.to;
        moving.is_relocated = true;
        change.put(key, &record);
        change.put(move_key(&order.mailbox), &moving);
    }
    Ok(Ok(Outcome::Moving(moving)))
}

pub(super) fn end<V: StateView>(change: &mut Change<'_, V>, order: &EndMove) -> Verdict<V::Error> {
    let moving = of(change.before(), &order.mailbox)?;
    match moving.filter(|moving| moving.move_id == order.move_id) {
        Some(moving) => {
            change.delete(move_key(&order.mailbox));
            Ok(Ok(Outcome::Moving(moving)))
        }
        None => Ok(Err(Rejection::NotMoving(NotMoving {}))),
    }
}

#[cfg(test)]
#[path = "moves_test.rs"]
mod tests;
