//! A copy becomes the first of a new generation of its group, offline.
//!
//! The group lost its majority, so nobody can say any more which of the last entries of its log were
//! agreed to. All of them are applied: keeping a write that nobody was told of is allowed, losing one
//! that somebody was told of is not. What comes of it is a state that ends where the log ended, with
//! the new copy as the only member.
//!
//! ```text
//!  agreed to, as some copy knows │ counters jump │ the rest of the log │ end
//! ```
//! Where entries may be lost, clients know numbers that they gave out: UIDs, for example. Counters jump over
//! them, and do it before the rest of the log, because a lost leader may have given the numbers of this rest
//! to something else.

use std::collections::BTreeMap;

use bytes::Bytes;
use dag_format::chain;
use dag_types::{Chain, LogId, NodeId, ReplicaId, Write};
use storage::log::CopyLog;
use storage::log::remains::SalvagedEntry;
use storage::state::salvage::write_bounded;
use storage::state::{self, Position, StateStore};

use crate::bodies::mark_gap;
use crate::machine::{Jump, Machine, MachineFault};
use crate::offload::caught;
use crate::replay::{Replay, decode};
use crate::rows;
use crate::state_machine::effect_of;
use crate::types::{Member, RaftMembership, StoredMembership, raft_log_id};

/// That entries may be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loss {
    /// The last entry that any copy knows to be committed; none: what this log knows.
    pub committed: Option<LogId>,
    /// How far counters jump; drawn once for the new generation.
    pub random: u32,
    /// Whether every node knows the rows of [`Machine::mark_replayed`].
    pub marks_replayed: bool,
}

/// Applies the rest of a log to a state that is of the same copy and is used by nobody else, and
/// makes the new copy its only member. Gives where the state ends now; it is not flushed.
pub fn level(
    machine: &dyn Machine,
    log: &CopyLog,
    state: &dyn StateStore,
    (replica, node): (ReplicaId, NodeId),
    mut loss: Option<Loss>,
) -> Result<Position, MachineFault> {
    let end = log.bounds().last.map_or(0, |last| last.index + 1);
    let marks_replayed = loss.is_some_and(|loss| loss.marks_replayed);
    loop {
        let from = state::applied(state)?.map_or(0, |(at, _)| at.index + 1);
        let agreed = |loss: &Loss| {
            loss.committed.max(log.committed()).map_or(0, |committed| committed.index + 1).min(end)
        };
        if let Some(loss) = loss.take_if(|loss| from >= agreed(loss)) {
            jump(machine, state, loss.random)?;
        }
        if from >= end {
            break;
        }
        let to = loss.as_ref().map_or(end, agreed);
        let mut replay = Replay::between(from, to);
        while !replay.is_done() {
            replay.apply_next(machine, log, state)?;
        }
    }
    if marks_replayed {
        write_batches(state, |done| machine.mark_replayed(state, done))?;
    }
    sole_member(state, (replica, node))
}

/// The same for a state without a log: that of a snapshot.
pub fn begin_with(
    machine: &dyn Machine,
    state: &dyn StateStore,
    copy: (ReplicaId, NodeId),
    random: u32,
) -> Result<Position, MachineFault> {
    jump(machine, state, random)?;
    write_batches(state, |done| machine.mark_replayed(state, done))?;
    sole_member(state, copy)
}

/// Applies what is left of a log to a salvaged state, and lets the counters jump. Gives the number of entries that are
/// missing or could not be applied.
///
/// `is_exact`: the state has every row. Only then, and only up to the first missing entry, does a command give out the
/// numbers that clients were told, so the jump comes before anything else is applied.
pub fn level_salvaged(
    machine: &dyn Machine,
    entries: impl Iterator<Item = Result<SalvagedEntry, MachineFault>>,
    state: &dyn StateStore,
    loss: Loss,
    mut is_exact: bool,
) -> Result<u64, MachineFault> {
    let (mut lost, mut random) = (0, Some(loss.random));
    for salvaged in entries {
        let SalvagedEntry { entry, chain, has_bad_bodies } = salvaged?;
        let before = state::applied(state)?;
        let (next, link) = before.map_or((0, Chain::START), |(at, link)| (at.index + 1, link));
        let id = entry.id;
        lost += id.index - next;
        is_exact &= id.index == next
            && (has_bad_bodies || chain::next(link, id, entry.kind, &entry.payload) == chain);
        let is_agreed = loss.committed.is_some_and(|committed| id.index <= committed.index);
        if let Some(random) = random.take_if(|_| !(is_exact && is_agreed)) {
            jump(machine, state, random)?;
        }
        let jumped = random.is_none().then_some(Jump { follows_loss: lost > 0 });
        let effect = caught(|| effect_of(machine, state, &decode(entry)?, is_exact, jumped));
        let mut writes = effect.map_err(MachineFault::new).flatten().unwrap_or_else(|fault| {
            tracing::warn!(entry = %id, %fault, "a salvage skips an entry that cannot be applied");
            (lost, is_exact) = (lost + 1, false);
            Vec::new()
        });
        if has_bad_bodies {
            writes.iter_mut().for_each(mark_gap);
        }
        writes.push(state::applied_write(id, chain));
        write_bounded(state, writes)?;
    }
    if let Some(random) = random {
        jump(machine, state, random)?;
    }
    if loss.marks_replayed {
        write_batches(state, |done| machine.mark_replayed(state, done))?;
    }
    Ok(lost)
}

/// Makes a copy the only member of its group. Gives where the state ends.
pub fn sole_member(
    state: &dyn StateStore,
    (replica, node): (ReplicaId, NodeId),
) -> Result<Position, MachineFault> {
    let position = state::applied(state)?.ok_or_else(|| {
        MachineFault::new("the copy is empty, so the database cannot be reformed from it")
    })?;
    let members = BTreeMap::from([(replica.0, Member::copy(node))]);
    let members = RaftMembership::from(members);
    let stored = StoredMembership::new(Some(raft_log_id(position.0)), members);
    state.write(vec![rows::membership_write(&stored)])?;
    Ok(position)
}

fn jump(machine: &dyn Machine, state: &dyn StateStore, random: u32) -> Result<(), MachineFault> {
    write_batches(state, |done| machine.jump(state, random, done))
}

fn write_batches(
    state: &dyn StateStore,
    batch: impl Fn(Bytes) -> Result<(Vec<Write>, Option<Bytes>), MachineFault>,
) -> Result<(), MachineFault> {
    let mut done = Some(Bytes::new());
    while let Some(behind) = done {
        let (writes, next) = batch(behind)?;
        state.write(writes)?;
        done = next;
    }
    Ok(())
}
