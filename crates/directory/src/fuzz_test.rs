//! Entries that nobody wrote: one that can be read never stops a copy, because it would stop all.

use std::vec;
use std::vec::Vec;

use bytes::Bytes;
use dag_types::LogId;
use dag_types::change::Fault;
use fuzzing::{Target, all, kind};
use prost::Message;
use recorded::State;

use crate::{Command, Confirm, Order, Reserve};

const NOW: u64 = 1_700_000_000_000;

fn sixteen(byte: u64) -> Bytes {
    vec![byte as u8; 16].into()
}

#[test]
fn an_entry_of_the_directory_that_can_be_read_never_stops_a_copy() {
    let reserve = |request: &str, address: &str| {
        Order::Reserve(Reserve {
            request_id: request.into(),
            address: address.into(),
            mailbox: sixteen(5),
            database: 0,
            candidates: vec![16, 17],
        })
    };
    let confirm = Order::Confirm(Confirm { request_id: "r1".into(), mailbox: sixteen(5) });
    let addresses = vec!["ann@example.org".into(), "cat@example.org".into()];
    let placed = crate::PlacedMailbox { mailbox: sixteen(6), addresses, ..Default::default() };
    let place = Order::Place(crate::Place { database: 17, mailboxes: vec![placed] });
    let mut orders =
        vec![reserve("r1", "ann@example.org"), confirm, reserve("r2", "bob@example.org"), place];
    orders.extend(crate::accounts::scene::samples(sixteen(5)));
    orders.extend(crate::merge::tests::samples(sixteen(5)));
    orders.push(Order::Forget(crate::Forget { mailbox: sixteen(6) }));
    let mut state = State::default();
    let mut samples = Vec::new();
    for order in orders {
        let command = Command {
            at_ms: NOW,
            stamp: Some(dag_types::Stamp { era: 1, ms: NOW }),
            order: Some(order),
        };
        let applied = crate::apply(&state, LogId::default(), &command).expect("no fault");
        state.write(applied.writes);
        samples.push(command.encode_to_vec());
    }
    let words: [&[u8]; 3] = [b"@", b"\xc3\x9f", b"r1"];
    let target = Target { name: "directory entry", samples, words: &words, longest: 2_000 };
    fuzzing::run(target, |bytes| {
        let Ok(command) = Command::decode(bytes) else { return 0 };
        let applied = match crate::apply(&state, LogId::default(), &command) {
            Ok(applied) => applied,
            Err(Fault::UnknownCommand) if command.order.is_none() => return 1,
            Err(fault) => panic!("{fault}"),
        };
        let mut after = state.clone();
        after.write(applied.writes);
        after.check_digest();
        let order = command.order.map_or(0, |order| kind(&order));
        let outcome = applied.response.outcome.map(|outcome| match outcome {
            crate::Outcome::Rejected(rejected) => rejected.reason.map_or(0, |reason| kind(&reason)),
            other => kind(&other),
        });
        all(&[order, outcome.unwrap_or(0)])
    });
}
