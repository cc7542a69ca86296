//! A mailbox database, a simple agent that saves it, and what each restore point must contain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use backup_target::{Memory, Target};
use bytes::Bytes;
use dag_types::{DagId, DatabaseId, LogId, MailboxId, Millis, Write};
use directory::MailboxRecord;
use futures::StreamExt as _;
use fuzzing::Dice;
use jiff::Timestamp;
use mailbox::backup::{RowSum, body_of, page};
use mailbox::command::{
    Append, Content, CreateFolder, CreateMailbox, Expunge, FlagAction, Parsed, StoreFlags,
    UidRange, id_bytes,
};
use mailbox::keys::{BodyDigest, table};
use mailbox::map_view::MapView;
use mailbox::{Command, Operation, Outcome};
use prost::Message as _;

use crate::{
    Config, DatabaseState, Error, Key, Kind, MailboxEntry, MailboxRef, ObjectName, PointHeader,
    Repository, SavedMailbox, SegmentWriter, millis, timestamp,
};

pub const ANN: MailboxId = MailboxId([0xa1; 16]);
pub const BEN: MailboxId = MailboxId([0xb2; 16]);
pub const CAT: MailboxId = MailboxId([0xc3; 16]);
pub const DAG: DagId = DagId([0xd4; 16]);
pub const DATABASE: DatabaseId = DatabaseId(16);
pub const INBOX: u32 = 1;

pub type Rows = BTreeMap<Bytes, Bytes>;

/// The time of a point. The first is at 2027-02-08T23:59:30Z, so that the fourth is on the next day.
pub fn time_of(number: u64) -> Timestamp {
    timestamp(1_802_131_160_000 + number * 10_000)
}

pub fn header(number: u64) -> PointHeader {
    let complete = time_of(number) - Duration::from_secs(1);
    let (name, complete_until) = ("DB1".to_owned(), Some(complete));
    PointHeader {
        missing_bodies: 0,
        incomplete_mailboxes: Vec::new(),
        time: time_of(number),
        dag: DAG,
        dag_version: 3,
        directory_complete_until: complete,
        databases: vec![DatabaseState { id: DATABASE, name, is_holding: false, complete_until }],
    }
}

pub fn address(id: MailboxId) -> String {
    format!("user{:02x}@example.org", id.0[0])
}

pub fn hash(body: &[u8]) -> BodyDigest {
    blake3::hash(body).into()
}

/// Bytes that cannot be compressed.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

pub fn referenced(rows: &Rows) -> BTreeSet<BodyDigest> {
    rows.iter().filter_map(|(key, value)| Some(body_of(key, value).unwrap()?.digest)).collect()
}

pub fn is_segment(name: &ObjectName) -> bool {
    matches!(name.kind, Kind::Segment { .. })
}

/// What a restore point contains.
#[derive(Debug, Clone, Default)]
pub struct Truth {
    pub mailboxes: BTreeMap<MailboxRef, (MailboxEntry, Rows)>,
    pub directory: Rows,
}

#[derive(Clone)]
pub struct World {
    pub target: Memory,
    pub key: Key,
    pub repository: Repository,
    pub view: MapView,
    pub commands: u64,
    pub listed: BTreeSet<MailboxId>,
    pub bodies: BTreeMap<BodyDigest, Bytes>,
    /// By number, from 0, which is empty.
    pub truths: Vec<Truth>,
    pub last: Option<ObjectName>,
    /// The mailboxes that enter again in the next round, and whether they then need a base.
    pub entering: BTreeMap<MailboxId, bool>,
    /// Whether new bodies go ahead, under the previous number.
    pub sends_ahead: bool,
}

impl World {
    pub async fn new() -> Self {
        let (target, key) = (Memory::new(), Key::generate());
        target.set_clock(time_of(0));
        let config = Config::new(time_of(0));
        let repository = Repository::create(Arc::new(target.clone()), key.clone(), config).await;
        Self {
            target,
            key,
            repository: repository.unwrap(),
            view: MapView::default(),
            commands: 0,
            listed: BTreeSet::new(),
            bodies: BTreeMap::new(),
            truths: vec![Truth::default()],
            last: None,
            entering: BTreeMap::new(),
            sends_ahead: false,
        }
    }

    /// Ann and Ben, who each get a message in every one of so many rounds.
    pub async fn with_rounds(rounds: u64) -> Self {
        let mut world = Self::new().await;
        world.create(ANN);
        world.create(BEN);
        world.rounds(rounds).await;
        world
    }

    pub async fn rounds(&mut self, rounds: u64) {
        for _ in 0..rounds {
            for id in [ANN, BEN] {
                self.append(id, format!("Subject: {id} {}\r\n\r\n", self.commands).as_bytes());
            }
            self.round().await;
        }
    }

    pub fn number(&self) -> u64 {
        self.truths.len() as u64 - 1
    }

    pub fn truth(&self, number: u64) -> &Truth {
        &self.truths[number as usize]
    }

    pub fn run(&mut self, operation: impl Into<Operation>) -> Outcome {
        self.commands += 1;
        let now = Millis(millis(time_of(self.number())));
        let command = Command::new(format!("request-{}", self.commands), now, operation.into());
        let applied = mailbox::apply(&self.view, LogId { term: 1, index: self.commands }, &command);
        let applied = applied.unwrap();
        self.view.write(applied.writes);
        let outcome = applied.response.outcome.unwrap();
        assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
        outcome
    }

    pub fn create(&mut self, id: MailboxId) {
        self.run(CreateMailbox::new(id, vec![address(id)]));
        self.listed.insert(id);
    }

    pub fn create_folder(&mut self, id: MailboxId, parent: u32, name: &str) {
        self.run(CreateFolder::new(id, parent, name));
    }

    pub fn append(&mut self, id: MailboxId, body: &[u8]) {
        self.append_to(id, INBOX, body);
    }

    pub fn append_to(&mut self, id: MailboxId, folder: u32, body: &[u8]) {
        let body = Bytes::copy_from_slice(body);
        self.bodies.insert(hash(&body), body.clone());
        let content = Content::new(body, 0, Parsed::default());
        self.run(Append { mailbox_id: id_bytes(id), folder, content, ..Append::default() });
    }

    pub fn flag(&mut self, id: MailboxId, uid: u32, system_flags: u32) {
        self.run(StoreFlags {
            mailbox_id: id_bytes(id),
            folder: INBOX,
            uids: vec![UidRange::new(uid, uid)],
            action: FlagAction::Add as i32,
            system_flags,
            ..StoreFlags::default()
        });
    }

    pub fn expunge(&mut self, id: MailboxId, uid: u32) {
        self.flag(id, uid, mailbox::flags::DELETED);
        let uids = vec![UidRange::new(uid, uid)];
        self.run(Expunge { mailbox_id: id_bytes(id), folder: INBOX, uids, ..Expunge::default() });
    }

    /// Saves what has changed, and returns the segment's name.
    pub async fn round(&mut self) -> ObjectName {
        let number = self.number() + 1;
        self.target.set_clock(time_of(number));
        let mut writer = self.repository.segment_writer(self.last).unwrap();
        let (before, mut truth) = (self.truth(number - 1).clone(), Truth::default());
        for id in self.listed.clone() {
            let state = self.save(&mut writer, id, before.mailboxes.get(&id.into())).await;
            truth.mailboxes.insert(id.into(), state);
            let (mailbox, address) = (id_bytes(id), address(id));
            let record = MailboxRecord { mailbox, address, confirmed: true, ..Default::default() };
            truth
                .directory
                .insert([&[0x11], &id.0[..]].concat().into(), record.encode_to_vec().into());
        }
        for mailbox in before.mailboxes.keys().filter(|it| !truth.mailboxes.contains_key(it)) {
            writer.remove_mailbox(*mailbox);
        }
        writer.add_directory_rows(difference(&before.directory, &truth.directory));
        let objects = writer.finish(header(number)).unwrap();
        self.repository.put_all(&objects).await.unwrap();
        self.truths.push(truth);
        *self.last.insert(objects.last().unwrap().name)
    }

    async fn save(
        &mut self,
        writer: &mut SegmentWriter,
        id: MailboxId,
        before: Option<&(MailboxEntry, Rows)>,
    ) -> (MailboxEntry, Rows) {
        let rows: Rows = page(&self.view, id, &[], usize::MAX).unwrap().into_iter().collect();
        let entering = self.entering.remove(&id).or(before.is_none().then_some(false));
        let before = before.filter(|_| entering.is_none());
        let entry = MailboxEntry {
            mailbox: id.into(),
            database: DATABASE,
            digest: RowSum::of(&rows).digest(),
            messages: rows.keys().filter(|key| key[0] == table::MESSAGE).count() as u64,
            size_bytes: referenced(&rows).iter().map(|it| self.bodies[it].len() as u64).sum(),
            entered: before.map_or(writer.number(), |(entry, _)| entry.entered),
            needs_base: before.map_or(entering == Some(true), |(entry, _)| entry.needs_base),
            complete_until: None,
        };
        if before.map(|(entry, _)| *entry) != Some(entry) {
            writer.set_mailbox(entry);
        }
        if entering == Some(true) {
            return (entry, rows);
        }
        let old = before.map(|(_, rows)| rows.clone()).unwrap_or_default();
        writer.add_rows(id.into(), difference(&old, &rows)).unwrap();
        for hash in &referenced(&rows) - &referenced(&old) {
            if self.sends_ahead {
                let mut ahead = self.repository.body_writer(writer.number() - 1);
                ahead.add(&hash, &self.bodies[&hash]).unwrap();
                let (object, locations) = ahead.finish();
                self.repository.put(&object).await.unwrap();
                writer.add_location(id.into(), &hash, &locations[0].1);
            } else if !writer.share_body(id.into(), &hash) {
                writer.add_body(id.into(), &hash, &self.bodies[&hash]).unwrap();
            }
            self.repository.put_all(&writer.take_ready()).await.unwrap();
        }
        (entry, rows)
    }

    /// Writes a base at the latest point, and returns the name of its head.
    pub async fn base(&self, id: MailboxId) -> ObjectName {
        let (entry, rows) = &self.truth(self.number()).mailboxes[&id.into()];
        let mut writer = self.repository.base_writer(self.last.unwrap(), entry).unwrap();
        writer.add_rows(rows.clone()).unwrap();
        for hash in writer.missing_bodies() {
            writer.add_body(&hash, &self.bodies[&hash]).unwrap();
        }
        let objects = writer.finish().unwrap();
        self.repository.put_all(&objects).await.unwrap();
        objects.last().unwrap().name
    }

    /// Writes a `dag/` object at the latest point, and returns the name of its head.
    pub async fn dag(&self) -> ObjectName {
        let truth = self.truth(self.number());
        let mut writer = self.repository.dag_writer(self.last.unwrap()).unwrap();
        truth.mailboxes.values().for_each(|(entry, _)| writer.add_mailbox(*entry));
        writer.add_directory_rows(truth.directory.clone());
        let objects = writer.finish(format!("at {}", self.number()).as_bytes()).unwrap();
        self.repository.put_all(&objects).await.unwrap();
        objects.last().unwrap().name
    }

    pub async fn rollups(&self, spans: &[u64]) {
        for range in self.repository.due_rollups(spans, 0) {
            self.repository.write_rollup(range).await.unwrap();
        }
    }

    /// Random changes and objects of every kind, in so many rounds. Large objects have several parts.
    pub async fn random(seed: u64, rounds: u64) -> Self {
        let (mut world, mut dice) = (Self::new().await, Dice::new(seed, "world"));
        world.repository = world.repository.with_object_bytes(6 << 10);
        let ids = [ANN, BEN, CAT];
        ids.into_iter().for_each(|id| world.create(id));
        for _ in 0..rounds {
            for _ in 0..dice.below(5) {
                let (id, uid) = (ids[dice.below(3)], 1 + dice.below(6) as u32);
                match dice.below(20) {
                    // Few different bodies, so that they are shared, and return after their deletion.
                    0..9 => world.append(id, &noise(dice.below(6) as u64, 700 * dice.below(3))),
                    9..12 => world.flag(id, uid, mailbox::flags::SEEN),
                    12..17 => world.expunge(id, uid),
                    17 => drop(world.entering.insert(id, dice.below(2) == 0)),
                    _ if world.listed.remove(&id) => {}
                    _ => drop(world.listed.insert(id)),
                }
            }
            world.sends_ahead = dice.below(4) == 0;
            world.round().await;
            for id in world.listed.clone().into_iter().filter(|_| dice.below(6) == 0) {
                world.base(id).await;
            }
            if dice.below(6) == 0 {
                world.dag().await;
            }
            world.rollups(&[3, 9]).await;
        }
        world
    }

    /// Another handle, which knows only what the target has.
    pub async fn open(&self) -> Repository {
        self.open_trusting(None).await
    }

    pub async fn open_trusting(&self, until: Option<Timestamp>) -> Repository {
        Repository::open(Arc::new(self.target.clone()), self.key.clone(), until).await.unwrap()
    }

    /// Stores an object as somebody without the key can.
    pub async fn plant(&self, name: &str, content: &[u8]) {
        self.target.put(name, Bytes::copy_from_slice(content)).await.unwrap();
    }

    pub fn segment(&self, number: u64) -> ObjectName {
        self.repository.point_info(number).unwrap().segment
    }

    /// Reads a mailbox with all its bodies. Whatever is returned must be right.
    pub async fn read(
        &self,
        repository: &Repository,
        number: u64,
        id: MailboxId,
    ) -> Result<SavedMailbox, Error> {
        let point = repository.point(number).await?;
        let truth = self.truth(number);
        assert_eq!(point.header, header(number));
        assert_eq!(point.directory_rows, truth.directory, "the directory at {number}");
        let entries: Vec<_> = truth.mailboxes.values().map(|(entry, _)| entry).collect();
        assert_eq!(
            point.mailboxes.values().collect::<Vec<_>>(),
            entries,
            "the entries at {number}"
        );
        let saved = repository.mailbox(&point, id).await?;
        assert_eq!(saved.rows(), &truth.mailboxes[&id.into()].1, "the rows of {id} at {number}");
        self.read_bodies(repository, &saved, referenced(saved.rows())).await?;
        Ok(saved)
    }

    pub async fn read_bodies(
        &self,
        repository: &Repository,
        saved: &SavedMailbox,
        hashes: BTreeSet<BodyDigest>,
    ) -> Result<(), Error> {
        let bodies: Vec<_> = repository.bodies(&saved.bodies, hashes.clone()).collect().await;
        assert!(bodies.iter().map(|body| &body.hash).eq(&hashes));
        for body in bodies {
            assert_eq!(body.content?, self.bodies[&body.hash]);
        }
        Ok(())
    }

    /// The mailboxes that can be restored at a point while nothing is lost.
    pub fn protected(&self, number: u64) -> Vec<MailboxId> {
        let has_base = |entry: &MailboxEntry| {
            let bases = self.repository.bases(entry.mailbox);
            bases.iter().any(|it| (entry.entered..=number).contains(&it.name.kind.point().unwrap()))
        };
        let entries = self.truth(number).mailboxes.values().map(|(entry, _)| entry);
        entries.filter(|it| !it.needs_base || has_base(it)).map(|it| it.mailbox.id).collect()
    }
}

fn difference(old: &Rows, new: &Rows) -> Vec<Write> {
    let gone = old.keys().filter(|key| !new.contains_key(*key));
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
    let puts = changed.map(|(key, value)| Write::Put { key: key.clone(), value: value.clone() });
    gone.map(|key| Write::Delete { key: key.clone() }).chain(puts).collect()
}

impl crate::SavedMailbox {
    /// The bodies that its rows reference, each once, in the order in which they are fastest to read.
    pub fn body_hashes(&self) -> Vec<BodyDigest> {
        let bodies = self.rows().iter().filter_map(|(key, value)| body_of(key, value).ok()?);
        self.bodies.in_stored_order(bodies.map(|body| body.digest))
    }
}
