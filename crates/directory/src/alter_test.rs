//! Mailboxes that change after they were made.

use std::vec;
use std::vec::Vec;

use dag_types::MailboxId;

use super::*;
use crate::apply::tests::{Directory, NOW, id};
use crate::{Confirm, Order, Reserve};

impl Directory {
    fn make(&mut self, address: &str, mailbox: u8) -> Outcome {
        let request_id = std::format!("{address} {mailbox}").replace(' ', "-");
        let reserved = self.run(Order::Reserve(Reserve {
            request_id: request_id.clone(),
            address: address.into(),
            mailbox: id(mailbox),
            database: 16,
            candidates: vec![16, 17],
        }));
        match reserved {
            Outcome::Reserved(_) => {
                self.run(Order::Confirm(Confirm { request_id, mailbox: id(mailbox) }))
            }
            refused => refused,
        }
    }

    fn found(&self, address: &str) -> Option<u8> {
        let found = query::by_address(&self.state, &Address::parse(address).unwrap()).unwrap();
        found.filter(MailboxRecord::is_live).map(|record| record.mailbox[0])
    }

    fn counts(&self) -> [u64; 2] {
        [16, 17].map(|database| query::count(&self.state, DatabaseId(database)).unwrap())
    }
}

fn with_ann() -> Directory {
    let mut directory = Directory::new();
    assert!(matches!(directory.make("Ann@Example.org", 1), Outcome::Confirmed(_)));
    directory
}

fn change(add: &[&str], remove: &[&str]) -> Order {
    let texts = |texts: &[&str]| -> Vec<String> { texts.iter().map(|&text| text.into()).collect() };
    Order::ChangeAddresses(ChangeAddresses {
        mailbox: id(1),
        add: texts(add),
        remove: texts(remove),
    })
}

#[test]
fn a_deleted_mailbox_is_not_found_and_keeps_its_addresses_until_its_time_is_over() {
    let mut directory = with_ann();
    let retire = |kept_until_ms| {
        Order::Retire(Retire { mailbox: id(1), kept_until_ms, only_if_deleted: false })
    };
    directory.run(retire(NOW + 5));
    assert_eq!(directory.found("ann@example.org"), None);
    let refused = directory.make("ann@example.org", 2);
    let Outcome::Rejected(refused) = refused else { panic!("{refused:?}") };
    assert!(matches!(refused.reason, Some(Rejection::Deleted(_))));
    directory.run(retire(0));
    assert_eq!(directory.found("ann@example.org"), Some(1));
    directory.run(retire(NOW + 5));
    directory.now = NOW + 5;
    assert!(matches!(directory.make("ann@example.org", 2), Outcome::Confirmed(_)));
    assert_eq!(directory.found("ann@example.org"), Some(2));
    assert_eq!(directory.counts(), [1, 0]);
    assert!(matches!(directory.rejection(retire(0)), Rejection::NoMailbox(_)));
}

#[test]
fn a_forgotten_mailbox_leaves_nothing() {
    let mut directory = with_ann();
    directory.run(change(&["sales@example.org"], &[]));
    for _ in 0..2 {
        directory.run(Order::Forget(Forget { mailbox: id(1) }));
        assert_eq!(directory.counts(), [0, 0]);
    }
    assert_eq!(directory.found("sales@example.org"), None);
    assert_eq!(query::by_id(&directory.state, MailboxId([1; 16])).unwrap(), None);
    assert!(matches!(directory.make("sales@example.org", 2), Outcome::Confirmed(_)));
}

#[test]
fn a_mailbox_has_the_addresses_that_it_was_given_and_always_one() {
    let mut directory = with_ann();
    directory.make("ben@example.org", 2);
    for _ in 0..2 {
        let Outcome::Altered(altered) = directory.run(change(&["Sales@EXAMPLE.org"], &[])) else {
            panic!("not changed")
        };
        assert_eq!(altered.addresses, ["Ann@example.org", "Sales@example.org"]);
    }
    assert_eq!(directory.found("sales@example.org"), Some(1));
    let taken = directory.rejection(change(&["BEN@example.org"], &[]));
    assert!(matches!(taken, Rejection::AddressTaken(_)));
    assert!(matches!(
        directory.rejection(change(&["no address"], &[])),
        Rejection::InvalidAddress(_)
    ));
    directory.run(change(&[], &["ann@example.org"]));
    assert_eq!(directory.found("ann@example.org"), None);
    let last = directory.rejection(change(&[], &["sales@example.org"]));
    assert!(matches!(last, Rejection::LastAddress(_)));
    assert_eq!(directory.found("sales@example.org"), Some(1));
    directory.run(change(&["new@example.org"], &["sales@example.org"]));
    assert_eq!(directory.found("new@example.org"), Some(1));
}
