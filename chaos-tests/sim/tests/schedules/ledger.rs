//! The rules of `sim::parted_sites` find outcomes that are made wrong by hand.

use dag_api::mailbox::v1::Account;
use dag_types::{DatabaseId, MailboxId};
use directory::report::{ChangeKind, UnmergedChange};
use sim::parted_sites::ledger::{
    Deed, Entry, Folder, Ledger, Mail, Mailbox, Place, Placement, Snapshot,
};

const ANN: MailboxId = MailboxId([1; 16]);
const BOB: MailboxId = MailboxId([2; 16]);
const LOST: usize = 1;
const SERVING: usize = 2;
const MERGED: usize = 3;

struct Outcome {
    ledger: Ledger,
    snapshots: [Snapshot; 4],
    login: Account,
}

/// Ann has one message in a private folder, and Bob has none.
fn snapshot() -> Snapshot {
    let mut snapshot = Snapshot::default();
    for id in [ANN, BOB] {
        let addresses = vec![format!("{id}@example.org")];
        let folders = vec![Folder { id: 1, is_open: false, is_subscribed: false }];
        let mut mailbox = Mailbox { folders, addresses: addresses.clone(), ..Mailbox::default() };
        if id == ANN {
            mailbox.messages.insert("m".into(), Placement { folder: 1, uid: 1 });
            mailbox.keys.insert("m".into());
        }
        snapshot.mailboxes.insert(id, mailbox);
        snapshot
            .entries
            .insert(id, Entry { database: DatabaseId(16), addresses, is_deleted: false });
    }
    snapshot
}

impl Outcome {
    fn correct() -> Self {
        let ledger = Ledger {
            persons: vec![ANN, BOB],
            passwords: [("secret".into(), ANN)].into(),
            mail: [("m".into(), Mail { owner: ANN, place: Place::Common })].into(),
            deeds: [(Place::Common, Deed::Stored("m".into()))].into(),
            ..Ledger::default()
        };
        let (mailbox_id, password_hash) = (ANN.to_string(), "secret".into());
        let login = Account { mailbox_id, password_hash, ..Account::default() };
        Self { ledger, snapshots: [(); 4].map(|()| snapshot()), login }
    }

    fn mailbox(&mut self, snapshot: usize, id: MailboxId) -> &mut Mailbox {
        self.snapshots[snapshot].mailboxes.get_mut(&id).unwrap()
    }

    fn note(&mut self, place: Place, deed: Deed) {
        self.ledger.deeds.insert((place, deed));
    }

    fn report(&mut self, kind: ChangeKind) {
        let change = UnmergedChange { number: 1, ..UnmergedChange::new(ANN, kind) };
        self.snapshots[MERGED].report.push(change);
    }

    fn findings(&self) -> Vec<String> {
        self.ledger.check(self.snapshots.each_ref(), std::slice::from_ref(&self.login))
    }

    #[track_caller]
    fn breaks_only(&self, rule: &str) {
        let found = self.findings();
        assert!(matches!(&found[..], [one] if one.starts_with(rule)), "{found:?}");
    }

    #[track_caller]
    fn is_accepted(&self) {
        assert_eq!(self.findings(), [""; 0]);
    }
}

#[test]
fn o1_finds_a_strangers_password_or_message_and_a_lifted_block() {
    Outcome::correct().is_accepted();
    let faults: [fn(&mut Outcome); 3] = [
        |it| it.login.mailbox_id = BOB.to_string(),
        |it| it.mailbox(MERGED, BOB).keys = ["m".into()].into(),
        |it| it.note(Place::Lost, Deed::Disabled(ANN)),
    ];
    for fault in faults {
        let mut outcome = Outcome::correct();
        fault(&mut outcome);
        outcome.breaks_only("O1");
    }
}

#[test]
fn o3_finds_a_message_that_no_site_has_opened() {
    let mut outcome = Outcome::correct();
    for snapshot in [SERVING, MERGED] {
        outcome.mailbox(snapshot, ANN).folders[0].is_open = true;
    }
    outcome.is_accepted();
    // The folder was open before, and the lost site has closed it.
    outcome.mailbox(0, ANN).folders[0].is_open = true;
    outcome.breaks_only("O3");
}

#[test]
fn o4_finds_a_hold_of_either_site_that_is_off() {
    for snapshot in [LOST, SERVING] {
        let mut outcome = Outcome::correct();
        outcome.mailbox(snapshot, ANN).is_held = true;
        outcome.breaks_only("O4");
        outcome.mailbox(MERGED, ANN).is_held = true;
        outcome.is_accepted();
    }
}

#[test]
fn o4_finds_a_purged_hold_that_is_not_reported() {
    let mut outcome = Outcome::correct();
    outcome.mailbox(LOST, ANN).is_held = true;
    outcome.note(Place::Serving, Deed::Purged(ANN));
    for snapshot in &mut outcome.snapshots[SERVING..] {
        snapshot.entries.remove(&ANN);
        snapshot.mailboxes.remove(&ANN);
    }
    outcome.report(ChangeKind::MissingMessage);
    outcome.breaks_only("O4");
    outcome.report(ChangeKind::PurgedHold);
    outcome.is_accepted();
}

#[test]
fn o5_finds_a_mailbox_that_differs_from_its_entry() {
    let faults: [fn(&mut Mailbox); 2] = [|it| it.addresses.clear(), |it| it.is_deleted = true];
    for fault in faults {
        let mut outcome = Outcome::correct();
        fault(outcome.mailbox(MERGED, BOB));
        outcome.breaks_only("O5");
    }
}
