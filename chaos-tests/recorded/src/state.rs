//! A state in memory for the tests of the control group and the directory.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use dag_types::change::{Digest, read_digest};
use dag_types::{LogId, StateView, Write};

use crate::Machine;

/// The rows of a machine.
#[derive(Default, Clone)]
pub struct State {
    rows: BTreeMap<Bytes, Bytes>,
}

impl State {
    /// Applies the writes of a command.
    pub fn write(&mut self, writes: Vec<Write>) {
        for write in writes {
            match write {
                Write::Put { key, value } => self.rows.insert(key, value),
                Write::Delete { key } => self.rows.remove(&key),
            };
        }
    }

    /// Writes what a command gave, and keeps the step for the recording of a release.
    pub fn write_step(
        &mut self,
        machine: Machine,
        at: LogId,
        command: &impl prost::Message,
        writes: Vec<Write>,
    ) {
        crate::record(machine, &self.rows, at, command, &writes);
        self.write(writes);
    }

    /// The kept digest must be the one that counting from nothing gives.
    pub fn check_digest(&self) {
        let others = self.rows.iter().filter(|(key, _)| key.as_ref() != [0x1f]);
        let counted = Digest::of_records(others.map(|(key, value)| (&key[..], &value[..])));
        assert_eq!(read_digest(self).unwrap(), counted);
    }

    /// Returns the number of rows.
    #[expect(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        self.rows.len()
    }
}

impl StateView for State {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        Ok(self.rows.get(key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Infallible> {
        let range = self.rows.range(Bytes::copy_from_slice(from)..Bytes::copy_from_slice(to));
        Ok(range.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}
