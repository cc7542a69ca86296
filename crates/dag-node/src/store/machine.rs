//! The pure machines as `replication` runs them: bytes in, effect out, over a copy's state.

use std::sync::Arc;

use active_manager::control;
use bytes::Bytes;
use dag_types::{DatabaseId, LogId, MailboxId, Write};
use prost::Message as _;
use replication::{Effect, Jump, Machine, MachineFault};
use storage::state::{Row, StateRead};

use crate::store::watchers::Watchers;

mod view;

pub use view::{ReadFault, View};

/// A mailbox database.
#[derive(Debug, Clone)]
pub struct MailboxMachine {
    /// Which one.
    pub database: DatabaseId,
    /// Who is told of its changes.
    pub watchers: Arc<Watchers>,
}

/// The directory.
#[derive(Debug, Clone, Copy)]
pub struct DirectoryMachine;

/// The control group.
#[derive(Debug, Clone, Copy)]
pub struct ControlMachine;

impl Machine for MailboxMachine {
    fn apply(
        &self,
        view: &dyn StateRead,
        at: LogId,
        command: &Bytes,
    ) -> Result<Effect, MachineFault> {
        self.apply_part(view, at, 0, command)
    }

    fn takes_rounds(&self) -> bool {
        true
    }

    fn apply_part(
        &self,
        view: &dyn StateRead,
        at: LogId,
        part: u32,
        command: &Bytes,
    ) -> Result<Effect, MachineFault> {
        let command = mailbox::Command::decode_from(command.clone()).map_err(fault)?;
        let applied = mailbox::apply_part(&View(view), at, part, &command).map_err(fault)?;
        Ok(Effect { writes: applied.writes, reply: applied.response.encode_to_bytes() })
    }

    fn apply_after_jump(
        &self,
        view: &dyn StateRead,
        (at, part): (LogId, u32),
        command: &Bytes,
        jump: Jump,
    ) -> Result<Effect, MachineFault> {
        let command = mailbox::Command::decode_from(command.clone()).map_err(fault)?;
        let applied = mailbox::salvage::replay(&View(view), (at, part), command, jump.follows_loss)
            .map_err(fault)?;
        Ok(Effect { writes: applied.writes, reply: applied.response.encode_to_bytes() })
    }

    fn storing(&self, _last: LogId, writes: &[Write]) {
        self.watchers.touch(self.database, writes);
    }

    fn journaled_tables(&self) -> &'static [u8] {
        &mailbox::keys::OF_MAILBOXES
    }

    fn bodies(&self, command: &Bytes) -> Vec<Row> {
        mailbox::command::bodies(command)
    }

    fn digest(&self, view: &dyn StateRead) -> Result<[u8; 16], MachineFault> {
        mailbox::query::database_digest(&View(view)).map_err(fault)
    }

    fn jump(
        &self,
        view: &dyn StateRead,
        random: u32,
        done: Bytes,
    ) -> Result<(Vec<Write>, Option<Bytes>), MachineFault> {
        let done = MailboxId::from_slice(&done);
        let (writes, done) =
            mailbox::lost_numbers::jump(&View(view), random, done).map_err(fault)?;
        Ok((writes, done.map(|mailbox| Bytes::copy_from_slice(&mailbox.0))))
    }

    fn mark_replayed(
        &self,
        view: &dyn StateRead,
        done: Bytes,
    ) -> Result<(Vec<Write>, Option<Bytes>), MachineFault> {
        let done = MailboxId::from_slice(&done);
        let (writes, done) =
            mailbox::lost_numbers::mark_replayed(&View(view), done).map_err(fault)?;
        Ok((writes, done.map(|mailbox| Bytes::copy_from_slice(&mailbox.0))))
    }

    fn is_brief(&self, command: &Bytes) -> bool {
        mailbox::command::is_brief(command)
    }
}

impl Machine for DirectoryMachine {
    fn apply(
        &self,
        view: &dyn StateRead,
        at: LogId,
        command: &Bytes,
    ) -> Result<Effect, MachineFault> {
        let command: directory::Command =
            dag_types::change::read_command(command.clone()).map_err(fault)?;
        let applied = directory::apply(&View(view), at, &command).map_err(fault)?;
        Ok(Effect { writes: applied.writes, reply: applied.response.encode_to_vec().into() })
    }

    fn journaled_tables(&self) -> &'static [u8] {
        &directory::record::BACKED_UP
    }

    fn digest(&self, view: &dyn StateRead) -> Result<[u8; 16], MachineFault> {
        let digest = directory::digest(&View(view)).map_err(fault)?;
        Ok(digest.0.to_be_bytes())
    }
}

impl Machine for ControlMachine {
    fn apply(
        &self,
        view: &dyn StateRead,
        at: LogId,
        command: &Bytes,
    ) -> Result<Effect, MachineFault> {
        let command: control::Command =
            dag_types::change::read_command(command.clone()).map_err(fault)?;
        let applied = control::apply(&View(view), at, &command).map_err(fault)?;
        Ok(Effect { writes: applied.writes, reply: applied.response.encode_to_vec().into() })
    }

    fn digest(&self, view: &dyn StateRead) -> Result<[u8; 16], MachineFault> {
        let digest = control::digest(&View(view)).map_err(fault)?;
        Ok(digest.0.to_be_bytes())
    }

    /// The control group decides about lineages, so its own entries cannot stand under a mount.
    fn needs_mount(&self) -> bool {
        false
    }
}

fn fault(error: impl std::fmt::Display) -> MachineFault {
    MachineFault::new(error.to_string())
}

/// What applies a database's commands.
pub fn machine(database: DatabaseId, watchers: &Arc<Watchers>) -> Arc<dyn Machine> {
    match database {
        DatabaseId::CONTROL => Arc::new(ControlMachine),
        DatabaseId::DIRECTORY => Arc::new(DirectoryMachine),
        _ => Arc::new(MailboxMachine { database, watchers: watchers.clone() }),
    }
}
