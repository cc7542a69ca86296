//! What was done for each person, and what must therefore hold after the merge. It uses none of the merge's code.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | O1 | A password opens another person's mailbox, a mailbox has another person's message, or a disabled account is enabled. |
//! | O2 | An acknowledged message is there twice, or is gone without an expunge or a purge that no hold forbids, and without a report. |
//! | O3 | A second user reads a message that was closed to them at a site, although the other site did not open it. |
//! | O4 | A hold is off that nobody has lifted, or its mail is purged without a report of the hold. |
//! | O5 | The directory and a database disagree on a mailbox's addresses or its deletion. |
//! | O6 | A forward that was set for one person applies to another, or a list loses a member without a report. |
//! | O7 | A subscription is lost, or the serving site's purge is undone. |

use std::collections::{BTreeMap, BTreeSet};

use dag_api::mailbox::v1 as api;
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::{self, FORWARDS, ForwardRecord};
use directory::report::{self, ChangeKind, UnmergedChange};
use mailbox::{query, rights};

use crate::lost_site::Side;
use crate::shape::mailbox_databases;
use crate::world::World;

/// So few that the sites collide.
pub(super) const ADDRESSES: [&str; 6] = [
    "a@example.org",
    "b@example.org",
    "c@example.org",
    "d@example.org",
    "e@example.org",
    "f@example.org",
];
/// The second user.
pub(super) const READER: &str = "reader";
/// More rows than any list has here.
const ALL: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Common,
    Lost,
    Serving,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Deed {
    Stored(String),
    Moved(String),
    Expunged { key: String, is_held: bool },
    Held(MailboxId),
    Lifted(MailboxId),
    Disabled(MailboxId),
    Subscribed(MailboxId),
    Purged(MailboxId),
}

pub struct Mail {
    pub owner: MailboxId,
    pub place: Place,
}

/// A person is known by the ID of the mailbox that was created for them.
#[derive(Default)]
pub struct Ledger {
    pub persons: Vec<MailboxId>,
    pub passwords: BTreeMap<String, MailboxId>,
    /// For whom each private target and each list was set.
    pub forwards: BTreeMap<String, MailboxId>,
    /// Every message that was sent, by its key.
    pub mail: BTreeMap<String, Mail>,
    pub deeds: BTreeSet<(Place, Deed)>,
    /// Each step with its outcome.
    pub log: Vec<String>,
}

/// What a site has at one moment.
#[derive(Default)]
pub struct Snapshot {
    pub entries: BTreeMap<MailboxId, Entry>,
    pub mailboxes: BTreeMap<MailboxId, Mailbox>,
    pub report: Vec<UnmergedChange>,
    pub forwards: Vec<ForwardRecord>,
}

/// A mailbox in the directory.
pub struct Entry {
    pub database: DatabaseId,
    pub addresses: Vec<String>,
    pub is_deleted: bool,
}

/// A mailbox in its database.
#[derive(Default)]
pub struct Mailbox {
    pub is_deleted: bool,
    pub is_held: bool,
    pub folders: Vec<Folder>,
    pub messages: BTreeMap<String, Placement>,
    pub addresses: Vec<String>,
    /// The keys of its messages and recoverable items.
    pub keys: BTreeSet<String>,
    pub doubled: Vec<String>,
}

pub struct Folder {
    pub id: u32,
    /// The second user can read it.
    pub is_open: bool,
    pub is_subscribed: bool,
}

pub struct Placement {
    pub folder: u32,
    pub uid: u32,
}

impl Snapshot {
    /// Reads the side's active copies, or its newest ones where it has none.
    pub(super) fn of(world: &World, side: &Side) -> Self {
        let rows = |database| {
            let active = side.serving(world, database).map(|node| vec![node]);
            let nodes = active.unwrap_or_else(|| side.nodes.clone()).into_iter();
            let groups = nodes.filter_map(|node| world.nodes[&node].group(database));
            groups.max_by_key(|group| group.status().applied).expect("a copy").view()
        };
        let (mut snapshot, directory) = (Self::default(), rows(DatabaseId::DIRECTORY));
        let view = View(&*directory);
        for record in directory::query::all(&view).expect("mailboxes") {
            let (database, is_deleted) = (record.database(), !record.is_live());
            let addresses = record.texts().map(str::to_owned).collect();
            let entry = Entry { database, addresses, is_deleted };
            snapshot.entries.extend(record.confirmed.then_some((record.id(), entry)));
        }
        snapshot.report = report::page(&view, &[], ALL).expect("a report").changes;
        snapshot.forwards = accounts::page(&view, FORWARDS, &[], ALL).expect("forwards").0;
        for rows in mailbox_databases().map(rows) {
            let view = View(&*rows);
            for id in query::list_mailboxes(&view, None, ALL).expect("mailboxes").items {
                snapshot.mailboxes.insert(id.id, Mailbox::read(&view, id.id).expect("a mailbox"));
            }
        }
        snapshot
    }

    pub fn owner(&self, address: &str) -> Option<MailboxId> {
        let has = |entry: &Entry| entry.addresses.iter().any(|it| it == address);
        self.entries.iter().find(|(_, entry)| has(entry)).map(|(id, _)| *id)
    }

    pub fn has(&self, key: &str) -> bool {
        self.mailboxes.values().any(|mailbox| mailbox.keys.contains(key))
    }
}

impl Mailbox {
    fn read(view: &View<'_>, id: MailboxId) -> Result<Self, ReadFault> {
        let Some(found) = query::get_mailbox(view, id)? else { return Ok(Self::default()) };
        let (is_deleted, is_held) = (found.deleted.is_some(), found.settings.litigation_hold);
        let mut mailbox =
            Self { is_deleted, is_held, addresses: found.addresses, ..Self::default() };
        let key = |email| -> Result<String, ReadFault> {
            let text = query::get_email(view, id, email)?.expect("an email").message_id;
            Ok(text.trim_matches(['<', '>']).trim_end_matches("@sim").to_owned())
        };
        for query::Folder { id: folder, subscribed, .. } in
            query::list_folders(view, id, None, ALL)?.items
        {
            let is_open = query::rights_of(view, id, folder, &[READER.into()])? & rights::READ != 0;
            mailbox.folders.push(Folder { id: folder, is_open, is_subscribed: subscribed });
            for it in query::list_messages(view, id, folder, &Default::default(), None, ALL)?.items
            {
                let key = key(it.email_id)?;
                mailbox.messages.insert(key.clone(), Placement { folder, uid: it.uid });
                mailbox.doubled.extend(mailbox.keys.replace(key));
            }
        }
        for item in query::list_items(view, id, None, ALL)?.items {
            mailbox.keys.insert(key(item.email_id)?);
        }
        Ok(mailbox)
    }

    pub fn folder(&self, id: u32) -> Option<&Folder> {
        self.folders.iter().find(|folder| folder.id == id)
    }

    fn is_open(&self, folder: u32) -> Option<bool> {
        self.folder(folder).map(|folder| folder.is_open)
    }
}

impl Ledger {
    pub fn name(&self, id: MailboxId) -> String {
        self.persons.iter().position(|it| *it == id).map_or("-".into(), |at| format!("P{at}"))
    }

    pub fn acknowledged(&self) -> impl Iterator<Item = &String> {
        self.mail.keys().filter(|key| self.anybody(|| Deed::Stored((*key).clone())))
    }

    fn did(&self, place: Place, deed: Deed) -> bool {
        self.deeds.contains(&(place, deed))
    }

    fn anybody(&self, deed: impl Fn() -> Deed) -> bool {
        [Place::Common, Place::Lost, Place::Serving].into_iter().any(|it| self.did(it, deed()))
    }

    /// O5.
    pub fn disagreements(&self, merged: &Snapshot) -> Vec<String> {
        let state = |addresses: &Vec<String>, is_deleted: bool| {
            (addresses.iter().cloned().collect::<BTreeSet<_>>(), is_deleted)
        };
        let differs = |id: &MailboxId| {
            let listed = merged.entries.get(id).map(|it| state(&it.addresses, it.is_deleted));
            let stored = merged.mailboxes.get(id).map(|it| state(&it.addresses, it.is_deleted));
            (listed != stored).then(|| {
                format!("O5: {} is listed as {listed:?} and stored as {stored:?}", self.name(*id))
            })
        };
        self.persons.iter().filter_map(differs).collect()
    }

    /// Takes the snapshots at the parting, of the lost and the serving site before the merge, and after it.
    pub fn check(&self, snapshots: [&Snapshot; 4], logins: &[api::Account]) -> Vec<String> {
        let (merged, none) = (snapshots[3], Mailbox::default());
        let mut found = self.disagreements(merged);
        for api::Account { mailbox_id, password_hash, disabled, .. } in logins {
            match self.passwords.get(password_hash).filter(|it| it.to_string() == *mailbox_id) {
                None => found.push(format!("O1: {password_hash} opens another person's mailbox")),
                Some(id) if !disabled && self.anybody(|| Deed::Disabled(*id)) => {
                    found.push(format!("O1: {} is enabled again", self.name(*id)));
                }
                Some(_) => {}
            }
        }
        for (id, mailbox) in &merged.mailboxes {
            let foreign = mailbox.keys.iter().filter(|key| self.mail[*key].owner != *id);
            found.extend(foreign.map(|key| format!("O1: {} has {key}", self.name(*id))));
            found.extend(mailbox.doubled.iter().map(|key| format!("O2: {key} is there twice")));
        }
        for ForwardRecord { source, targets, .. } in &merged.forwards {
            for ends in targets.iter().flat_map(|it| [[source, &it.folded], [&it.folded, source]]) {
                if self.forwards.get(ends[0]).is_some_and(|id| merged.owner(ends[1]) != Some(*id)) {
                    found.push(format!("O6: {} belongs to {} now", ends[0], ends[1]));
                }
            }
        }
        for &id in &self.persons {
            let states = snapshots.map(|it| it.mailboxes.get(&id).unwrap_or(&none));
            let mut broken = self.check_mail(id, states, &merged.report);
            broken.extend(self.check_folders(id, states));
            broken.extend(self.check_lists(id, snapshots));
            let is_purged =
                [Place::Common, Place::Serving].map(|it| self.did(it, Deed::Purged(id)));
            if is_purged.contains(&true) && merged.entries.contains_key(&id) {
                broken.push("O7: the purge is undone".into());
            }
            found.extend(broken.into_iter().map(|what| format!("{what} ({})", self.name(id))));
        }
        found
    }

    /// O2 and O4.
    fn check_mail(
        &self,
        id: MailboxId,
        states: [&Mailbox; 4],
        report: &[UnmergedChange],
    ) -> Vec<String> {
        let messages = |kind| -> u64 {
            let entries = report.iter().filter(|it| it.mailbox == id.0[..] && it.kind() == kind);
            entries.map(|it| it.number).sum()
        };
        let reported = messages(ChangeKind::MissingMessage);
        let [_, lost, serving, merged] = states;
        // The serving site can have lifted only a hold that it knew of.
        let lost_holds = lost.is_held
            && (self.did(Place::Lost, Deed::Held(id))
                || !self.did(Place::Serving, Deed::Lifted(id)));
        let is_gone = |key: &&String| {
            let expunged =
                |is_held| self.anybody(|| Deed::Expunged { key: (*key).clone(), is_held });
            // A purge covers only the mail that its site had.
            let place = self.mail[*key].place;
            let is_purged = match place {
                Place::Common => self.anybody(|| Deed::Purged(id)),
                place => self.did(place, Deed::Purged(id)),
            };
            let is_held = lost_holds && lost.keys.contains(*key)
                || serving.is_held && serving.keys.contains(*key);
            let may_be_gone =
                is_purged || expunged(false) || expunged(true) && self.anybody(|| Deed::Lifted(id));
            match (is_held || !may_be_gone, expunged(false) || expunged(true)) {
                (false, _) => false,
                (true, false) => !merged.messages.contains_key(*key),
                (true, true) => !merged.keys.contains(*key),
            }
        };
        let own = self.acknowledged().filter(|key| self.mail[*key].owner == id);
        let (gone, mut found) = (own.filter(is_gone).collect::<Vec<_>>(), Vec::new());
        if gone.len() as u64 > reported {
            found.push(format!("O2: {gone:?} are gone, and {reported} are reported"));
        }
        let is_purged = self.did(Place::Serving, Deed::Purged(id));
        let is_excused =
            is_purged && (lost.keys.is_empty() || messages(ChangeKind::PurgedHold) > 0);
        if (serving.is_held || lost_holds && !is_excused) && !merged.is_held {
            found.push("O4: the hold is off".into());
        }
        found
    }

    /// O3, and the subscriptions of O7. Only the folders of the common past have the same IDs everywhere.
    fn check_folders(
        &self,
        id: MailboxId,
        [common, lost, serving, merged]: [&Mailbox; 4],
    ) -> Vec<String> {
        let mut found = Vec::new();
        for (key, _) in
            merged.messages.iter().filter(|it| merged.is_open(it.1.folder) == Some(true))
        {
            let moved = |place| self.did(place, Deed::Moved(key.clone()));
            // If both sites have moved a message, it stays where the serving one has put it.
            for (name, here, there, is_moved_there) in [
                ("lost", lost, serving, moved(Place::Serving)),
                ("serving", serving, lost, moved(Place::Lost) && !moved(Place::Serving)),
            ] {
                let Some(&Placement { folder, .. }) = here.messages.get(key) else { continue };
                let is_opened_there =
                    (common.is_open(folder), there.is_open(folder)) == (Some(false), Some(true));
                if here.is_open(folder) == Some(false) && !is_opened_there && !is_moved_there {
                    found.push(format!("O3: {key} was closed at the {name} site"));
                }
            }
        }
        for folder in
            common.folders.iter().filter(|_| !self.did(Place::Serving, Deed::Subscribed(id)))
        {
            if let [Some(there), Some(now)] = [lost, merged].map(|it| it.folder(folder.id))
                && there.is_subscribed != now.is_subscribed
            {
                found.push(format!("O7: the subscription of folder {} is not merged", folder.id));
            }
        }
        found
    }

    /// The lists of O6. Each has one member.
    fn check_lists(
        &self,
        id: MailboxId,
        [_, lost, serving, merged]: [&Snapshot; 4],
    ) -> Vec<String> {
        let is_reported = merged
            .report
            .iter()
            .any(|it| it.mailbox == id.0[..] && it.kind() == ChangeKind::Account);
        let is_excused = is_reported || self.anybody(|| Deed::Purged(id));
        let has = |it: &Snapshot, list: &String| it.forwards.iter().any(|it| it.source == *list);
        let own = self.forwards.iter().filter(|(_, member)| **member == id && !is_excused);
        own.filter(|(list, _)| (has(lost, list) || has(serving, list)) && !has(merged, list))
            .map(|(list, _)| format!("O6: {list} has lost its member"))
            .collect()
    }
}
