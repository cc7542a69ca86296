//! Real commands change a mailbox, and restore points are taken between them.

use backup::RowChange;
use dag_types::{LogId, MailboxId};
use mailbox::command::{
    Append, Content, CopyMessages, CreateFolder, CreateMailbox, DeleteFolder, Expunge,
    MoveMessages, Parsed, Transfer, UidRange, id_bytes,
};
use mailbox::map_view::MapView;
use mailbox::records::MailboxSettings;
use mailbox::{Command, Operation, Outcome};

use super::*;
use crate::saved::rows::Rows;

const ID: MailboxId = MailboxId([7; 16]);
const INBOX: u32 = 1;
const WORK: u32 = 2;
const TRASH: u32 = 3;
/// Every command takes a second.
const SECOND: u64 = 1_000;

struct Store {
    view: MapView,
    /// The rows of the last point.
    saved: Option<MapView>,
    commands: u64,
}

impl Store {
    fn new() -> Self {
        let mut store = Self { view: MapView::default(), saved: None, commands: 0 };
        let settings = MailboxSettings { retention_ms: 3_600 * SECOND, ..Default::default() };
        let create = CreateMailbox::new(ID, vec!["ann@example.org".into()]);
        store.run(CreateMailbox { settings: Some(settings), ..create });
        store.run(CreateFolder::new(ID, 0, "Work"));
        store.run(CreateFolder::new(ID, 0, "Trash"));
        store
    }

    fn now(&self) -> Millis {
        Millis(self.commands * SECOND)
    }

    fn run(&mut self, operation: impl Into<Operation>) {
        self.commands += 1;
        let command = Command::new(format!("r{}", self.commands), self.now(), operation.into());
        let at = LogId { term: 1, index: self.commands };
        let applied = mailbox::apply(&self.view, at, &command).unwrap();
        assert!(!matches!(applied.response.outcome, Some(Outcome::Rejected(_))), "{applied:?}");
        self.view.write(applied.writes);
    }

    /// A message is known by its size. All have `\Seen` and `\Deleted`.
    fn append(&mut self, folder: u32, size: usize) {
        let content = Content::new(vec![b'x'; size].into(), 0, Parsed::default());
        let (mailbox_id, system_flags) = (id_bytes(ID), flags::SEEN | flags::DELETED);
        let append = Append { mailbox_id, folder, content, system_flags, ..Append::default() };
        self.run(Append { internal_date_ms: 5, ..append });
    }

    fn expunge(&mut self, folder: u32, uid: u32) {
        let uids = vec![UidRange::new(uid, uid)];
        self.run(Expunge { mailbox_id: id_bytes(ID), folder, uids, ..Expunge::default() });
    }

    /// Takes a restore point.
    fn point<T>(&mut self, visit: impl FnOnce(&Visit<'_>) -> Result<T, Fault>) -> T {
        let changes = self.saved.replace(self.view.clone()).map(|saved| {
            let (before, after) = (saved.rows(), self.view.rows());
            let keys: std::collections::BTreeSet<_> = before.keys().chain(after.keys()).collect();
            let changes = keys.into_iter().map(|key| RowChange {
                key: key.clone(),
                before: before.get(key).cloned(),
                after: after.get(key).cloned(),
            });
            changes.filter(|change| change.before != change.after).collect::<Vec<_>>()
        });
        let (rows, time) = (Rows { view: &self.view, id: ID }, jiff::Timestamp::UNIX_EPOCH);
        visit(&Visit { number: 1, previous: 0, time, rows, changes: changes.as_deref() }).unwrap()
    }
}

fn transfer(folder: u32, uid: u32, to_folder: u32) -> Transfer {
    let uids = vec![UidRange::new(uid, uid)];
    Transfer { mailbox_id: id_bytes(ID), folder, uids, to_folder, ..Transfer::default() }
}

fn delete_folder(folder: u32) -> DeleteFolder {
    DeleteFolder { mailbox_id: id_bytes(ID), folder, expected_uid_validity: 0 }
}

/// The added, moved and removed messages of the next point.
fn next(store: &mut Store, timeline: &mut Timeline) -> [String; 3] {
    let Difference { added, moved, removed } = store.point(|visit| timeline.advance(visit));
    let name = |it: &Sighting| format!("{}/{}", it.place.path, it.message.size);
    [added, moved, removed].map(|all| all.iter().map(name).collect::<Vec<_>>().join(" "))
}

fn counted(census: Census) -> Vec<String> {
    let line = |folder: Original| {
        assert!(folder.messages.iter().all(|message| message.system_flags == flags::SEEN));
        let sizes: Vec<u64> = folder.messages.iter().map(|message| message.size).collect();
        format!("{} {sizes:?}", folder.path)
    };
    census.folders().into_iter().map(line).collect()
}

#[test]
fn a_move_is_no_removal_and_a_deleted_folder_is_one_before_its_rows_are_swept() {
    let (mut store, mut timeline) = (Store::new(), Timeline::default());
    (1..=3).for_each(|size| store.append(INBOX, size));
    assert_eq!(next(&mut store, &mut timeline), ["INBOX/1 INBOX/2 INBOX/3", "", ""]);
    store.run(MoveMessages { transfer: transfer(INBOX, 1, WORK) });
    store.append(WORK, 2);
    store.expunge(INBOX, 2);
    store.append(INBOX, 4);
    assert_eq!(next(&mut store, &mut timeline), ["INBOX/4", "Work/1 Work/2", ""]);
    store.expunge(INBOX, 3);
    store.run(delete_folder(WORK));
    assert_eq!(next(&mut store, &mut timeline), ["", "", "INBOX/3 Work/1 Work/2"]);
    assert_eq!(timeline.messages(), 1);
    store.view = MapView::default();
    assert_eq!(next(&mut store, &mut timeline), ["", "", "INBOX/4"]);
}

#[test]
fn a_message_counts_as_it_was_at_the_first_point_that_had_it() {
    let mut store = Store::new();
    (1..=3).for_each(|size| store.append(INBOX, size));
    store.run(CopyMessages { transfer: transfer(INBOX, 3, WORK) });
    let mut census = Census::new(store.now());
    store.point(|visit| census.advance(visit));
    // The first passes through the trash, and a point falls between the copy and the expunge of the second.
    store.run(MoveMessages { transfer: transfer(INBOX, 1, TRASH) });
    store.run(CopyMessages { transfer: transfer(INBOX, 2, WORK) });
    store.append(WORK, 4);
    store.point(|visit| census.advance(visit));
    store.expunge(TRASH, 1);
    store.expunge(INBOX, 2);
    store.run(delete_folder(WORK));
    store.point(|visit| census.advance(visit));
    // An earlier run of the restore has appended it again.
    store.append(INBOX, 1);
    store.point(|visit| census.advance(visit));
    assert_eq!(counted(census), ["INBOX [1, 2, 3]", "Work [3, 4]", "Trash []"]);
}

#[test]
fn a_message_that_no_point_had_in_a_folder_counts_if_it_was_expunged_since_the_time() {
    let mut store = Store::new();
    store.append(INBOX, 1);
    store.expunge(INBOX, 1);
    store.append(INBOX, 2);
    let mut census = Census::new(store.now());
    store.point(|visit| census.advance(visit));
    store.append(WORK, 3);
    store.expunge(WORK, 1);
    store.run(CreateFolder::new(ID, 0, "Brief"));
    store.append(TRASH + 1, 4);
    store.expunge(TRASH + 1, 1);
    store.run(delete_folder(TRASH + 1));
    store.point(|visit| census.advance(visit));
    assert_eq!(counted(census), ["INBOX [2]", "Work [3]", "Trash []", "Recovered [4]"]);
}

#[test]
fn a_folder_counts_with_the_rights_that_it_had_when_it_lost_a_message() {
    let mut store = Store::new();
    let share = |folder| mailbox::command::SetRights {
        mailbox_id: id_bytes(ID),
        folder,
        identifier: "bob".into(),
        action: mailbox::command::FlagAction::Add.into(),
        rights: mailbox::rights::READ,
    };
    store.append(INBOX, 1);
    store.append(WORK, 2);
    let mut census = Census::new(store.now());
    store.point(|visit| census.advance(visit));
    store.expunge(INBOX, 1);
    store.run(share(WORK));
    store.point(|visit| census.advance(visit));
    store.run(share(INBOX));
    store.expunge(WORK, 1);
    store.point(|visit| census.advance(visit));
    let rights: Vec<String> = census.folders().iter().map(|it| it.rights.to_string()).collect();
    assert_eq!(rights, ["", "bob r", ""]);
}
