//! What version 2 of the DAG writes: bodies in files, entries without them, rounds.

use bytes::Bytes;
use dag_format::body::{self, BodyPointer};
use dag_format::envelope::{self, Body, Envelope};
use dag_format::log::{EntryRecord, LogRecord, SplitBody, entry_record_bytes};
use dag_format::record::{self, Place};
use dag_types::{ActivationId, Lineage};

use super::{chain, hex, id, show};

const BODY: &str = "f68647496120626f6479";
const POINTER: &str = "010700000000000000001000000000000006000000a3d1c9d7";
/// The record's payload.
pub const SPLIT_ENTRY: &str = "0300000000000000090000000000000001636861696e2d6f662d7369787465656e \
    0100000002000000010700000000000000001000000000000006000000a3d1c9d772657374";
pub const ROUND: &str =
    "0401050000000000000006060606060606060606060606060606020000000200000004000000646f74686973";

#[test]
fn a_body_and_its_pointer_are_written_and_read_as_ever() {
    let (mut file, mut encoded) = (Vec::new(), Vec::new());
    let pointer = body::append(&mut file, 7, 4096, b"a body");
    pointer.encode(&mut encoded);
    assert_eq!([show(&file), show(&encoded)], [BODY, POINTER]);
    assert_eq!(BodyPointer::decode(&encoded), Ok(pointer));
    assert!(pointer.matches(b"a body") && !pointer.matches(b"a bodx"));
}

#[test]
fn a_split_entry_is_written_and_read_as_ever() {
    let bodies = vec![SplitBody { gap: 2, pointer: BodyPointer::decode(&hex(POINTER)).unwrap() }];
    let entry = EntryRecord { id: id(3, 9), kind: 1, chain: chain(), payload: b"rest" };
    let (split, mut written) = (LogRecord::SplitEntry(entry, bodies.clone()), Vec::new());
    split.encode(Place::default(), &mut written);
    assert_eq!(written.len(), entry_record_bytes(10, &bodies));
    let record = record::read(&written, Place::default()).unwrap();
    assert_eq!((record.kind, record.payload), (9, &hex(SPLIT_ENTRY)[..]));
    assert_eq!(LogRecord::decode(record), Ok(split));
}

#[test]
fn a_round_is_written_and_read_as_ever() {
    let lineage = Lineage { epoch: 5, activation: ActivationId([6; 16]) };
    let round = Envelope { lineage, body: Body::Round(["do", "this"].map(Bytes::from).into()) };
    let encoded = round.encode();
    assert_eq!(show(&encoded), ROUND);
    assert_eq!(Envelope::decode(&encoded), Ok(round));
    assert_eq!(envelope::weight(&encoded), 2);
    assert!((0..encoded.len()).all(|cut| Envelope::decode(&encoded.slice(..cut)).is_err()));
}
