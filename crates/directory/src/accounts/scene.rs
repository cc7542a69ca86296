//! A directory in memory for the tests of accounts.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::LogId;
use recorded::State;

use super::merge::Reader;
use super::routing::{self, Resolution, Spelling};
use super::*;
use crate::address::Address;
use crate::{Command, Order, Outcome, query};

pub(crate) const ANN: &str = "ann@a.example";
pub(crate) const BOB: &str = "bob@a.example";

#[derive(Clone)]
pub(crate) struct Site {
    pub state: State,
    pub now: Stamp,
    pub unmerged_before: Stamp,
    /// The DAG has version 4, so commands have stamps.
    pub has_stamps: bool,
    /// Where its commands are in the log.
    pub at: LogId,
    /// The rows that the last order wrote.
    pub written: usize,
}

pub(crate) fn user(address: &str) -> AccountChange {
    AccountChange {
        address: address.into(),
        mailbox: record::name_id(address),
        domain: address.rsplit_once('@').unwrap().1.into(),
        ..AccountChange::default()
    }
}

pub(crate) fn password(address: &str, hash: &str) -> AccountChange {
    AccountChange { password_hash: Some(hash.into()), ..user(address) }
}

pub(crate) fn app(address: &str, name: &str, hash: &str) -> AccountChange {
    let add_app_passwords = vec![NewAppPassword { name: name.into(), hash: hash.into() }];
    AccountChange { add_app_passwords, ..user(address) }
}

pub(crate) fn without_app(address: &str, name: &str) -> AccountChange {
    AccountChange { remove_app_passwords: vec![name.into()], ..user(address) }
}

pub(crate) fn target(address: &str) -> Target {
    Target { address: address.into(), folded: address.to_ascii_lowercase() }
}

pub(crate) fn forwarding(source: &str, targets: &[&str]) -> ForwardChange {
    let targets = targets.iter().map(|address| target(address)).collect();
    ForwardChange { source: source.into(), targets, expect: 0 }
}

fn accounts_order(stamp: Stamp, changes: Vec<AccountChange>) -> SetAccounts {
    let candidates = vec![16, 17];
    let preferred = candidates.clone();
    SetAccounts { stamp, changes, add_domains: true, candidates, preferred, ..Default::default() }
}

/// One order of each kind, for a directory that has this mailbox.
pub(crate) fn samples(mailbox: Bytes) -> Vec<Order> {
    let stamp = Stamp { era: 1, ms: 9 };
    let by_id = AccountChange { address: String::new(), mailbox, ..app(ANN, "phone", "x") };
    let made = AccountChange { is_mailbox_made: true, database: 16, ..password(BOB, "y") };
    let mut site = Site::with(&[ANN]);
    site.forward("@a.example", &[ANN]);
    let mut reader = Reader::default();
    let merges = core::iter::from_fn(|| reader.next_order(&site.state).unwrap());
    let domains = vec![DomainChange { name: "b.example".into(), remove: false, is_synced: true }];
    let forwards = vec![forwarding("x@b.example", &["y@b.example", ANN])];
    let mut orders = vec![
        Order::SetAccounts(accounts_order(stamp, vec![by_id, password(BOB, "y"), made])),
        Order::SetDomains(SetDomains { stamp, changes: domains }),
        Order::SetForwards(SetForwards { stamp, changes: forwards, add_domains: false }),
    ];
    let subject = "@a.example".into();
    let record = super::sending::SendingRecord { subject, limit: Some(5), ..Default::default() };
    orders.push(Order::SetSending(super::sending::SetSending { record, stamp }));
    orders.extend(merges.map(Order::MergeAccounts));
    orders
}

impl Site {
    /// A site on which these users have the password `first`.
    pub fn with(users: &[&str]) -> Self {
        let mut site = Self {
            state: State::default(),
            now: Stamp { era: 0, ms: 1_000 },
            unmerged_before: Stamp::default(),
            has_stamps: false,
            at: LogId::default(),
            written: 0,
        };
        for address in users {
            assert_eq!(site.set(password(address, "first")), Ok(Effect::Created));
        }
        site
    }

    pub fn order(&mut self, order: Order) -> Outcome {
        self.now.ms += 10;
        let command = Command {
            at_ms: self.now.ms,
            stamp: self.has_stamps.then_some(self.now),
            order: Some(order),
        };
        let applied = crate::apply(&self.state, self.at, &command).unwrap();
        self.written = applied.writes.len();
        self.state.write(applied.writes);
        applied.response.outcome.unwrap()
    }

    pub fn items(&mut self, order: Order) -> Vec<ItemResult> {
        let Outcome::Items(results) = self.order(order) else { panic!("not a batch") };
        results.items
    }

    /// One order, which may leave reservations.
    pub fn step(&mut self, changes: Vec<AccountChange>) -> Vec<ItemResult> {
        let unmerged_before = self.unmerged_before;
        let order = SetAccounts {
            unmerged_before,
            marks_domains: self.has_stamps,
            ..accounts_order(self.now, changes)
        };
        self.items(Order::SetAccounts(order))
    }

    /// Both orders, as a node sends them.
    pub fn set(&mut self, change: AccountChange) -> Result<Effect, Refusal> {
        let mut result = self.step(vec![change.clone()]).remove(0);
        if result.effect() == Effect::Reserved {
            let ItemResult { mailbox, database, .. } = result;
            let made = AccountChange { mailbox, database, is_mailbox_made: true, ..change };
            result = self.step(vec![made]).remove(0);
        }
        verdict(&result)
    }

    pub fn forward(&mut self, source: &str, targets: &[&str]) -> Effect {
        self.try_forward(source, targets).unwrap()
    }

    pub fn try_forward(&mut self, source: &str, targets: &[&str]) -> Result<Effect, Refusal> {
        let changes = vec![forwarding(source, targets)];
        let order = SetForwards { stamp: self.now, changes, add_domains: true };
        verdict(&self.items(Order::SetForwards(order))[0])
    }

    pub fn domain(&mut self, name: &str, remove: bool) -> Effect {
        let changes = vec![DomainChange { name: name.into(), remove, is_synced: false }];
        self.items(Order::SetDomains(SetDomains { stamp: self.now, changes }))[0].effect()
    }

    pub fn mailbox(&self, address: &str) -> Option<crate::MailboxRecord> {
        query::by_address(&self.state, &Address::parse(address).unwrap()).unwrap()
    }

    pub fn account(&self, address: &str) -> Option<AccountRecord> {
        account(&self.state, &self.mailbox(address)?.mailbox).unwrap()
    }

    pub fn app_names(&self, address: &str) -> Vec<String> {
        self.account(address).unwrap().app_passwords().map(|it| it.name.to_string()).collect()
    }

    pub fn resolve(&self, address: &str) -> Resolution {
        let spelling = Spelling { delimiters: "+", other_forms: &|_| Vec::new() };
        routing::resolve(&self.state, &target(address), &spelling).unwrap()
    }

    pub fn merge(&mut self, old: &Site, parted_ms: u64) -> Merged {
        let mut total = Merged::default();
        let (mut reader, finder) =
            (Reader::default(), release::OwnerReader::new(&old.state).unwrap());
        while let Some(order) = reader.next_order(&old.state).unwrap() {
            let named = if self.has_stamps { &order.forwards[..] } else { &[] };
            let owners = finder.owners(&old.state, named).unwrap();
            let order = Order::MergeAccounts(MergeAccounts { parted_ms, owners, ..order });
            let Outcome::Merged(merged) = self.order(order) else { panic!("not a merge") };
            total.taken += merged.taken;
            total.conflicts.extend(merged.conflicts);
            total.unlisted.extend(merged.unlisted);
        }
        self.state.check_digest();
        total
    }

    /// Whether any row has this text.
    pub fn mentions(&self, text: &str) -> bool {
        let rows = dag_types::StateView::scan(&self.state, &[0], &[0xff], usize::MAX).unwrap();
        let has = |bytes: &Bytes| bytes.windows(text.len()).any(|it| it == text.as_bytes());
        rows.iter().any(|(key, value)| has(key) || has(value))
    }
}

fn verdict(result: &ItemResult) -> Result<Effect, Refusal> {
    if result.effect() == Effect::Refused { Err(result.refusal()) } else { Ok(result.effect()) }
}
