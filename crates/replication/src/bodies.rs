//! Connects a copy's log with its state, so that both use one body file and each can stand in for the other.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_format::envelope::Envelope;
use dag_types::{Write, gap};
use storage::body_file::BodyFile;
use storage::log::{BodyConsumer, CopyLog, LogEntry};
use storage::state::{Family, Row};

use crate::copy_store::OpenCopy;
use crate::machine::Machine;
use crate::wire::KIND_NORMAL;

pub(crate) struct StateBodies {
    pub machine: Arc<dyn Machine>,
    /// The copy holds the log, which holds this.
    pub copy: Weak<OpenCopy>,
}

impl BodyConsumer for StateBodies {
    fn bodies_of(&self, entry: &LogEntry) -> Vec<Row> {
        bodies_of(&*self.machine, entry)
    }

    fn offer(&self, file: &Arc<BodyFile>, bodies: Vec<(Bytes, BodyPointer)>) {
        if let Some(copy) = self.copy.upgrade() {
            copy.state().offer_bodies(file, bodies);
        }
    }
}

fn bodies_of(machine: &dyn Machine, entry: &LogEntry) -> Vec<Row> {
    match Envelope::decode(&entry.payload) {
        Ok(Envelope { body, .. }) if entry.kind == KIND_NORMAL => {
            body.commands().iter().flat_map(|command| machine.bodies(command)).collect()
        }
        _ => Vec::new(),
    }
}

/// The bodies of an entry as rows, without those that a damaged log has replaced by zeroes.
pub fn readable_bodies(
    machine: &dyn Machine,
    entry: &LogEntry,
) -> impl Iterator<Item = Row> + use<> {
    bodies_of(machine, entry).into_iter().filter(|(_, body)| !is_zeroes(body))
}

/// Searches a log for a body, from the entry `from` on.
pub(crate) fn find_body(
    machine: &dyn Machine,
    log: &CopyLog,
    from: u64,
    key: &[u8],
) -> Option<Bytes> {
    let entries = (from..).map_while(|index| log.read_stored(index, index + 1, 0).ok()?.pop());
    let mut bodies = entries.flat_map(|stored| readable_bodies(machine, &stored.entry));
    bodies.find(|(found, _)| found == key).map(|(_, body)| body)
}

/// Replaces the zeroes that stand for an unreadable body.
pub(crate) fn mark_gap(write: &mut Write) {
    if let Write::Put { key, value } = write
        && Family::of(key) == Family::Bodies
        && !value.is_empty()
        && is_zeroes(value)
    {
        *value = gap::value(key);
    }
}

fn is_zeroes(body: &[u8]) -> bool {
    body.iter().all(|byte| *byte == 0)
}
