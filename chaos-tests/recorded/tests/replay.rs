//! Today's machines do with the commands of released versions exactly what those versions did.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::File;
use std::io::Read as _;
use std::ops::Bound;
use std::path::Path;

use active_manager::control;
use bytes::{Buf as _, Bytes};
use dag_types::change::read_command;
use dag_types::{DagVersion, LogId, StateView, Write};
use mailbox::command::version_in;
use mailbox::{Fault, MailboxView};
use prost::Message as _;
use recorded::{Machine, RowChange, Rows, Step, digest};

/// Each released version of the DAG, and the newest version of mailbox commands that its nodes read.
const RELEASED: [(u32, u32); 4] = [(1, 4), (2, 10), (3, 11), (4, 12)];
/// The releases that were recorded. Version 2 also wrote every command of version 1, so its recording holds both.
const RECORDED: &[(u32, u32)] = RELEASED.split_at(1).1;

#[derive(Default)]
struct State(Rows);

impl State {
    fn rows(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
        let rows = self.0.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to.max(from))));
        rows.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

macro_rules! view {
    ($view:ident, $error:ty) => {
        impl $view for State {
            type Error = $error;

            fn get(&self, key: &[u8]) -> Result<Option<Bytes>, $error> {
                Ok(self.0.get(key).cloned())
            }

            fn scan(
                &self,
                from: &[u8],
                to: &[u8],
                limit: usize,
            ) -> Result<Vec<(Bytes, Bytes)>, $error> {
                Ok(self.rows(from, to, limit))
            }
        }
    };
}
view!(StateView, Infallible);
view!(MailboxView, Fault);

fn steps(version: u32) -> Vec<Step> {
    let name = format!("version-{version}.gz");
    let file = File::open(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(file).read_to_end(&mut bytes).unwrap();
    let mut bytes = Bytes::from(bytes);
    let next = || bytes.has_remaining().then(|| Step::decode_length_delimited(&mut bytes).unwrap());
    std::iter::from_fn(next).collect()
}

/// Returns the command as text, its bytes when it is encoded again, and its writes.
fn apply(state: &State, step: &Step) -> (String, Vec<u8>, Vec<Write>) {
    let at = LogId { term: step.term, index: step.index };
    match step.machine() {
        Machine::Mailbox => {
            let command = mailbox::Command::decode_from(step.command.clone()).unwrap();
            let writes = mailbox::apply(state, at, &command).unwrap().writes;
            (format!("{command:?}"), command.encode_to_vec(), writes)
        }
        Machine::Control => {
            let command: control::Command = read_command(step.command.clone()).unwrap();
            let writes = control::apply(state, at, &command).unwrap().writes;
            (format!("{command:?}"), command.encode_to_vec(), writes)
        }
        Machine::Directory => {
            let command: directory::Command = read_command(step.command.clone()).unwrap();
            let writes = directory::apply(state, at, &command).unwrap().writes;
            (format!("{command:?}"), command.encode_to_vec(), writes)
        }
    }
}

#[test]
fn a_command_of_a_released_version_writes_the_rows_that_it_wrote_then() {
    RECORDED.iter().for_each(|(version, _)| replay(*version));
}

fn replay(version: u32) {
    let steps = steps(version);
    let machines: BTreeSet<Machine> = steps.iter().map(Step::machine).collect();
    assert!(steps.len() > 1_000 && machines.len() == 3, "{} steps of {machines:?}", steps.len());
    for test in steps.chunk_by(|one, next| one.test == next.test) {
        let mut state = State::default();
        for (number, step) in test.iter().enumerate() {
            step.prepared.iter().for_each(|change| change.clone().apply_to(&mut state.0));
            let (command, encoded, writes) = apply(&state, step);
            let place = format!("version {version}, step {number} of {}", step.test);
            assert!(encoded == step.command, "{place}: {command} is now encoded differently");
            assert!(
                digest(&writes) == step.written,
                "{place}: {command} now writes other rows: {writes:#?}\nReleased versions are \
                 frozen. Give the changed rule, field or stored text a new command version."
            );
            writes.iter().for_each(|write| RowChange::from(write).apply_to(&mut state.0));
        }
    }
}

#[test]
fn a_dag_of_a_released_version_gets_no_newer_mailbox_command() {
    let (dag, readable) = RELEASED[RELEASED.len() - 1];
    assert_eq!(version_in(DagVersion(dag)), readable);
    let sweep = mailbox::command::Sweep::default();
    assert_eq!(mailbox::Command::new("", dag_types::Millis(1), sweep.into()).version, readable);
}
