//! What a group replicates, as this crate sees it: an effect for every committed command.

use bytes::Bytes;
use dag_types::{LogId, Write};
use storage::state::{Row, StateError, StateRead};
use thiserror::Error;

/// Gives the effect of a committed command.
///
/// Same view, position and command give the same effect on every copy and for ever: no clock, no
/// randomness, nothing from outside. A leader also computes the effects of commands that may never commit, so
/// computing one must leave no trace.
pub trait Machine: Send + Sync + 'static {
    /// The effect of a command. `view` holds the effects of everything before it.
    ///
    /// A command that is refused is `Ok` with a reply that says so. `Err` is a fault: nothing is
    /// written, the group stops, the copy is Failed.
    fn apply(
        &self,
        view: &dyn StateRead,
        at: LogId,
        command: &Bytes,
    ) -> Result<Effect, MachineFault>;

    /// Whether several commands may share an entry. Not where a machine takes the entry's index for an id.
    fn takes_rounds(&self) -> bool {
        false
    }

    /// The same as [`Machine::apply`] for a command of a round, which has its own position: `at` and `part`.
    fn apply_part(
        &self,
        _view: &dyn StateRead,
        _at: LogId,
        _part: u32,
        _command: &Bytes,
    ) -> Result<Effect, MachineFault> {
        Err(MachineFault::new("this group takes one command an entry"))
    }

    /// The same for a command that a salvage replays after [`Machine::jump`], when its numbers may no longer match.
    fn apply_after_jump(
        &self,
        view: &dyn StateRead,
        (at, part): (LogId, u32),
        command: &Bytes,
        _jump: Jump,
    ) -> Result<Effect, MachineFault> {
        if part == 0 {
            self.apply(view, at, command)
        } else {
            self.apply_part(view, at, part, command)
        }
    }

    /// Announces the writes of the committed entries up to `last`, just before they are stored as one batch.
    fn storing(&self, _last: LogId, _writes: &[Write]) {}

    /// The first bytes of the keys whose changes are journaled for backups. If there are any, [`Machine::digest`] may
    /// be called for every entry, and must be cheap.
    fn journaled_tables(&self) -> &'static [u8] {
        &[]
    }

    /// The bodies that a command may store, as rows whose values are slices of it. It decides where bytes lie on
    /// the disk, never what a command does.
    fn bodies(&self, _command: &Bytes) -> Vec<Row> {
        Vec::new()
    }

    /// A digest of the content, equal on all copies that hold the same; computed where a digest
    /// mark is applied.
    fn digest(&self, view: &dyn StateRead) -> Result<[u8; 16], MachineFault>;

    /// Whether commands need a mount of their lineage and term. Databases do; the control group,
    /// which decides about lineages, does not. The same for all copies of a group, for ever.
    fn needs_mount(&self) -> bool {
        true
    }

    /// Lets counters jump over the numbers that lost entries may have given out, in the first copy of a
    /// generation: as many rows as fit a batch, behind `done`, which is empty at first. Gives the writes, and
    /// how far it is; none: it is over.
    fn jump(
        &self,
        _view: &dyn StateRead,
        _random: u32,
        _done: Bytes,
    ) -> Result<(Vec<Write>, Option<Bytes>), MachineFault> {
        Ok((Vec::new(), None))
    }

    /// Completes [`Machine::jump`] once the rest of the old log has been applied, in batches of the same kind.
    fn mark_replayed(
        &self,
        _view: &dyn StateRead,
        _done: Bytes,
    ) -> Result<(Vec<Write>, Option<Bytes>), MachineFault> {
        Ok((Vec::new(), None))
    }

    /// Whether the command touches a few rows only, so that applying it is a matter of
    /// microseconds. It decides where the work is done, never what it does.
    fn is_brief(&self, _command: &Bytes) -> bool {
        false
    }
}

/// What a salvage knows about a command that it replays after the counters have jumped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Jump {
    /// An earlier entry is missing.
    pub follows_loss: bool,
}

/// What a command changes and answers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Effect {
    /// Changes, in order; later ones win.
    pub writes: Vec<Write>,
    /// The answer to the proposer.
    pub reply: Bytes,
}

/// A machine that cannot go on: its state or a command is not what it must be.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{detail}")]
pub struct MachineFault {
    /// What is wrong, for the operator who reseeds the copy.
    pub detail: String,
}

impl MachineFault {
    /// A fault with these words.
    pub fn new(detail: impl Into<String>) -> Self {
        Self { detail: detail.into() }
    }
}

impl From<StateError> for MachineFault {
    fn from(error: StateError) -> Self {
        Self::new(error.to_string())
    }
}
