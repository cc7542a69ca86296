//! Whether the rows that a database has of a mailbox belong there.
//!
//! A directory that continues from an older state can forget a move. The mailbox is then listed in its former database,
//! which may still have it sealed, while its target has the mail that arrived since. Those rows are a *stray*. No
//! move may purge them, and they go only after they have been merged into the listed mailbox.

use dag_types::change::Fault;
use dag_types::{DatabaseId, Generation, MailboxId, StateView};

use crate::{moves, query, stamps};

/// What a database has recorded about the moves of a mailbox whose rows are complete.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MoveMarks {
    /// The ID of the attempt that brought the rows, or 0.
    pub move_id: u64,
    /// The number of the last attempt that sealed or opened the mailbox, here or in its source. It is 0 if there was
    /// none since the mailbox was created or restored from the backup.
    pub attempt: u64,
    /// Whether it is sealed.
    pub is_sealed: bool,
}

/// What has to be done about those rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// Nothing. They belong here, or are still being created, restored or moved.
    Settled,
    /// They came by a forgotten move, and the mailbox has been purged in its former database.
    Purged,
    /// The mailbox is listed here, and sealed by a move that the directory has forgotten.
    Sealed,
    /// The mailbox is listed in that other database.
    Stray(DatabaseId),
}

/// Decides by a directory in this `generation`, which must have been read after the `marks`.
pub fn placement<V: StateView>(
    view: &V,
    generation: Generation,
    (database, mailbox): (DatabaseId, MailboxId),
    marks: MoveMarks,
) -> Result<Placement, Fault<V::Error>> {
    let is_old = marks.attempt != 0 && Generation::of_move(marks.attempt) < generation;
    let Some(listed) = query::by_id(view, mailbox)?.filter(|it| it.confirmed) else {
        let is_purged = is_old && stamps::of(view, &mailbox.0)?.was_purged();
        return Ok(if is_purged { Placement::Purged } else { Placement::Settled });
    };
    let moving = moves::of(view, &mailbox.0)?;
    if listed.database() == database {
        let is_sealed = marks.is_sealed && Generation::of_move(marks.attempt) < generation;
        return Ok(if is_sealed && moving.is_none() {
            Placement::Sealed
        } else {
            Placement::Settled
        });
    }
    let is_moving = moving.is_some_and(|moving| {
        let is_own =
            moving.move_id == marks.move_id || Generation::of_move(marks.move_id) == generation;
        moving.from == database.0 || (moving.to == database.0 && marks.move_id != 0 && is_own)
    });
    Ok(if is_moving { Placement::Settled } else { Placement::Stray(listed.database()) })
}
