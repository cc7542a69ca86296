//! Two servers and a witness, for the tests. The secret of a machine's token repeats its node ID.

use alloc::vec;
use alloc::vec::Vec;

use crate::layout::{Kind, Layout, Machine, Purpose, Terms};
use crate::ledger::Ledger;
use crate::message::{PublicKeys, Request};
use crate::token::Token;

pub const NOW: u64 = 1_800_000_000;
pub const VALIDITY: u64 = 900;

pub fn machine(name: &str, id: u64, kind: Kind, address: &str) -> Machine {
    Machine { name: name.into(), id, kind: kind.into(), address: address.into(), site: "a".into() }
}

pub fn layout() -> Layout {
    let nodes = vec![
        machine("n1", 1, Kind::Server, "192.0.2.1"),
        machine("n2", 2, Kind::Server, "192.0.2.2"),
        machine("w", 3, Kind::Witness, "192.0.2.3"),
    ];
    Layout { nodes, domain: "example.org".into(), ..Layout::default() }
}

pub fn terms() -> Vec<Terms> {
    layout().nodes.iter().map(|node| layout().terms(node, Purpose::Founding, false)).collect()
}

pub fn ledger() -> Ledger {
    let mut ledger = Ledger::default();
    let mut count = 0;
    let secret = || {
        count += 1;
        [count; 32]
    };
    ledger.invite(&terms(), &[], NOW, VALIDITY, secret).unwrap();
    ledger
}

/// The token of n2.
pub fn token() -> Token {
    ledger().invitations()[1].token([192, 0, 2, 1].into(), [5; 32])
}

pub fn confirmation(secret: u8, newcomer: u8) -> Request {
    Request { secret: vec![secret; 32], nonce: vec![newcomer; 32], keys: None }
}

pub fn claim(secret: u8, newcomer: u8) -> Request {
    let key = || [4].into_iter().chain([newcomer; 64]).collect();
    let keys = PublicKeys { node: key(), gateway: key(), operator: key(), mail: key() };
    Request { keys: Some(keys), ..confirmation(secret, newcomer) }
}
