//! Commands of released versions, and the rows that they must write for ever.
//!
//! Copies that run different releases apply the same log, and a new release replays the log of an old one. A
//! command that wrote other rows in a later release, even another word in a stored text, would make them diverge.
//!
//! The tests of the pure machines pass what they apply to [`record`]. When a version is released, `make recording`
//! keeps those steps in `version-N.gz`, and `tests/replay.rs` replays them from then on. A file of a released
//! version is never recorded again.

mod state;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use bytes::Bytes;
use dag_types::{LogId, Write};
use prost::{Enumeration, Message};

pub use state::State;

/// The state of a machine.
pub type Rows = BTreeMap<Bytes, Bytes>;

/// A test is recorded until it has taken so many steps, or until a command or the state is larger than this.
const STEPS_MAX: usize = 300;
const COMMAND_BYTES_MAX: usize = 64 << 10;
const ROWS_MAX: usize = 2_000;

/// Which machine applies a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum Machine {
    /// A mailbox database.
    Mailbox = 0,
    /// The control group.
    Control = 1,
    /// The directory.
    Directory = 2,
}

/// One applied command. A file is a sequence of these, each preceded by its length.
#[derive(Clone, PartialEq, Message)]
pub struct Step {
    /// The test that took it. Each test starts from an empty state.
    #[prost(string, tag = "1")]
    pub test: String,
    /// The machine that applied it.
    #[prost(enumeration = "Machine", tag = "2")]
    pub machine: i32,
    /// How the test changed the state since its last step, other than by commands.
    #[prost(message, repeated, tag = "3")]
    pub prepared: Vec<RowChange>,
    /// The term of the entry.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// The index of the entry.
    #[prost(uint64, tag = "5")]
    pub index: u64,
    /// The command as it is in the log.
    #[prost(bytes = "bytes", tag = "6")]
    pub command: Bytes,
    /// The [`digest`] of what it wrote.
    #[prost(fixed64, tag = "7")]
    pub written: u64,
}

/// A row that is set, or deleted.
#[derive(Clone, PartialEq, Message)]
pub struct RowChange {
    /// The row's key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Its new value; none if it is deleted.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
}

impl RowChange {
    /// Changes the row in `rows`.
    pub fn apply_to(self, rows: &mut Rows) {
        match self.value {
            Some(value) => rows.insert(self.key, value),
            None => rows.remove(&self.key),
        };
    }
}

impl From<&Write> for RowChange {
    fn from(write: &Write) -> Self {
        match write.clone() {
            Write::Put { key, value } => Self { key, value: Some(value) },
            Write::Delete { key } => Self { key, value: None },
        }
    }
}

/// A digest of one command's writes, whatever their order.
pub fn digest(writes: &[Write]) -> u64 {
    let encode = |write| RowChange::from(write).encode_length_delimited_to_vec();
    let mut encoded: Vec<Vec<u8>> = writes.iter().map(encode).collect();
    encoded.sort();
    let hash = blake3::hash(&encoded.concat());
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// The recording of the test that runs on one thread.
struct Recording {
    test: String,
    file: File,
    /// The state that a replay has after the last step.
    rows: Rows,
    steps: usize,
}

thread_local! {
    static RECORDING: RefCell<Option<Recording>> = RefCell::new(Recording::start());
}

/// Records that `command` wrote `writes` over the state `before`, if `HOLDFAST_RECORD` names a directory.
pub fn record(
    machine: Machine,
    before: &Rows,
    at: LogId,
    command: &impl Message,
    writes: &[Write],
) {
    RECORDING.with_borrow_mut(|slot| {
        let Some(recording) = slot else { return };
        let fits = command.encoded_len() <= COMMAND_BYTES_MAX && before.len() <= ROWS_MAX;
        if !fits || recording.steps == STEPS_MAX {
            *slot = None;
            return;
        }
        let step = Step {
            test: recording.test.clone(),
            machine: machine.into(),
            prepared: difference(&recording.rows, before),
            term: at.term,
            index: at.index,
            command: command.encode_to_vec().into(),
            written: digest(writes),
        };
        let encoded = step.encode_length_delimited_to_vec();
        recording.file.write_all(&encoded).expect("the recording is written");
        recording.steps += 1;
        let changes = step.prepared.into_iter().chain(writes.iter().map(RowChange::from));
        changes.for_each(|change| change.apply_to(&mut recording.rows));
    });
}

impl Recording {
    fn start() -> Option<Self> {
        let directory = std::env::var_os("HOLDFAST_RECORD")?;
        let test = std::thread::current().name()?.to_owned();
        let file = File::create_new(Path::new(&directory).join(&test));
        let file = file.expect("each test has a thread, and a new file, of its own");
        Some(Self { test, file, rows: Rows::new(), steps: 0 })
    }
}

fn difference(from: &Rows, to: &Rows) -> Vec<RowChange> {
    let deleted = from.keys().filter(|key| !to.contains_key(*key));
    let set = to.iter().filter(|(key, value)| from.get(*key) != Some(value)).map(|(key, _)| key);
    let change = |key: &Bytes| RowChange { key: key.clone(), value: to.get(key).cloned() };
    deleted.chain(set).map(change).collect()
}
