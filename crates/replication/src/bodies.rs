//! Connects a copy's log with its state, so that both use one body file.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_format::envelope::Envelope;
use storage::body_file::BodyFile;
use storage::log::{BodyConsumer, LogEntry};
use storage::state::Row;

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
        match Envelope::decode(&entry.payload) {
            Ok(Envelope { body, .. }) if entry.kind == KIND_NORMAL => {
                body.commands().iter().flat_map(|command| self.machine.bodies(command)).collect()
            }
            _ => Vec::new(),
        }
    }

    fn offer(&self, file: &Arc<BodyFile>, bodies: Vec<(Bytes, BodyPointer)>) {
        if let Some(copy) = self.copy.upgrade() {
            copy.state().offer_bodies(file, bodies);
        }
    }
}
