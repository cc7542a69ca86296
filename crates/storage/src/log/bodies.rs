//! Takes the bodies out of a batch's entries and puts them into the log's body files.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_format::log::SplitBody;

use super::job::Stamped;
use super::types::LogEntry;
use crate::body_file::{BodyFault, BodyFile, BodyFolder, BodyRules};
use crate::state::Row;

/// A shorter body stays in its entry: a record never grows by being split.
const BODY_BYTES_MIN: usize = 64;

/// Who will store the bodies of a log's entries. Called from the log thread.
pub trait BodyConsumer: Send + Sync + 'static {
    /// The rows that an entry's bodies would become; each value is a slice of the payload, in its order.
    fn bodies_of(&self, entry: &LogEntry) -> Vec<Row>;
    /// Tells where they are durable; see [`crate::state::StateStore::offer_bodies`].
    fn offer(&self, file: &Arc<BodyFile>, bodies: Vec<(Bytes, BodyPointer)>);
}

/// The body files of a log. Each opening begins a new one.
pub(super) struct LogBodies {
    rules: BodyRules,
    next_number: u64,
    pub(super) current: Option<Arc<BodyFile>>,
    /// The last entry that needs each file.
    pub(super) needed_through: BTreeMap<u64, u64>,
}

impl LogBodies {
    pub(super) fn new(rules: BodyRules, session: u64) -> Self {
        Self { rules, next_number: session << 32, current: None, needed_through: BTreeMap::new() }
    }

    /// Makes the bodies of a batch durable and notes their places in its entries, where they are enough.
    pub(super) fn split(
        &mut self,
        folder: BodyFolder<'_>,
        consumer: &dyn BodyConsumer,
        mut entries: Vec<&mut Stamped>,
    ) -> io::Result<()> {
        let payloads = entries.iter().map(|stamped| stamped.entry.payload.len());
        if payloads.sum::<usize>() < self.rules.batch_bytes_min {
            return Ok(());
        }
        let mut found = Vec::new();
        for (number, Stamped { entry, .. }) in entries.iter().enumerate() {
            let bodies = with_gaps(&entry.payload, consumer.bodies_of(entry));
            found.extend(bodies.map(|(gap, row)| (number, gap, row)));
        }
        let bodies: Vec<&[u8]> = found.iter().map(|(_, _, (_, body))| &body[..]).collect();
        if bodies.iter().map(|body| body.len()).sum::<usize>() < self.rules.batch_bytes_min {
            return Ok(());
        }
        let (file, pointers) = self.append(folder, &bodies)?;
        let needed = self.needed_through.entry(file.number()).or_default();
        let mut offers = Vec::with_capacity(found.len());
        for ((number, gap, (key, _)), pointer) in found.into_iter().zip(pointers) {
            entries[number].bodies.push(SplitBody { gap, pointer });
            *needed = entries[number].entry.id.index.max(*needed);
            offers.push((key, pointer));
        }
        consumer.offer(&file, offers);
        Ok(())
    }

    fn append(
        &mut self,
        folder: BodyFolder<'_>,
        bodies: &[&[u8]],
    ) -> io::Result<(Arc<BodyFile>, Vec<BodyPointer>)> {
        loop {
            if let Some(file) = &self.current {
                if file.open_bytes() >= Some(self.rules.file_bytes) {
                    file.seal();
                }
                if let Some(pointers) = file.append(bodies)? {
                    return Ok((file.clone(), pointers));
                }
            }
            self.next_number += 1;
            self.current = Some(Arc::new(folder.create(self.next_number)?));
        }
    }

    /// Ends the current file, and returns the greatest number in use. `last` is the last entry that was written: what
    /// only truncated entries needed goes with it.
    pub(super) fn close_files(&mut self, last: Option<u64>) -> u64 {
        if let Some(file) = self.current.take() {
            file.seal();
        }
        self.needed_through
            .values_mut()
            .for_each(|needed| *needed = last.unwrap_or(0).min(*needed));
        self.next_number
    }

    /// Gives the files that no entry behind `purged` needs.
    pub(super) fn retire(&mut self, purged: u64) -> Vec<u64> {
        let old = self.needed_through.extract_if(.., |_, last| *last <= purged);
        let old: Vec<u64> = old.map(|(number, _)| number).collect();
        if let Some(file) = self.current.take_if(|file| old.contains(&file.number())) {
            file.seal();
        }
        old
    }
}

/// The bodies that can be taken out of a payload, each with the bytes between it and the one before.
fn with_gaps(payload: &[u8], bodies: Vec<Row>) -> impl Iterator<Item = (u32, Row)> {
    let mut rest = payload;
    bodies.into_iter().filter(|(_, body)| body.len() >= BODY_BYTES_MIN).filter_map(
        move |(key, body)| {
            let gap = body.as_ptr().addr().checked_sub(rest.as_ptr().addr())?;
            rest = rest.get(gap + body.len()..)?;
            Some((gap as u32, (key, body)))
        },
    )
}

/// What is left of a payload without its bodies.
pub(super) fn without(mut payload: &[u8], bodies: &[SplitBody]) -> Vec<u8> {
    let mut rest = Vec::with_capacity(payload.len() - dag_format::log::body_bytes(bodies));
    for body in bodies {
        let (gap, behind) = payload.split_at(body.gap as usize);
        rest.extend_from_slice(gap);
        payload = &behind[body.pointer.bytes as usize..];
    }
    rest.extend_from_slice(payload);
    rest
}

/// Puts a payload together again; `read` gives its bodies.
pub(super) fn join(
    mut rest: &[u8],
    bodies: &[SplitBody],
    read: impl Iterator<Item = Bytes>,
) -> Bytes {
    let mut payload = Vec::with_capacity(rest.len() + dag_format::log::body_bytes(bodies));
    for (body, bytes) in bodies.iter().zip(read) {
        let (gap, behind) = rest.split_at(body.gap as usize);
        payload.extend_from_slice(gap);
        payload.extend_from_slice(&bytes);
        rest = behind;
    }
    payload.extend_from_slice(rest);
    payload.into()
}

/// Puts a payload together with zeroes for the bodies that cannot be read, and says what is wrong with the first.
pub(super) fn join_readable(
    folder: BodyFolder<'_>,
    rest: &[u8],
    bodies: &[SplitBody],
) -> io::Result<(Bytes, Option<String>)> {
    let (mut read, mut bad_body) = (Vec::new(), None);
    for SplitBody { pointer, .. } in bodies {
        read.push(match folder.read(*pointer, 0..usize::MAX) {
            Ok(body) => body,
            Err(BodyFault::Disk(error)) => return Err(error),
            Err(fault @ (BodyFault::Damaged { .. } | BodyFault::Unreadable { .. })) => {
                bad_body.get_or_insert(fault.to_string());
                vec![0; pointer.bytes as usize].into()
            }
        });
    }
    Ok((join(rest, bodies, read.into_iter()), bad_body))
}
