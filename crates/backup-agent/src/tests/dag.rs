//! A DAG in memory. Its databases run the real state machine, have two copies, and respond in very small pages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup_rules::DagTime;
use backup_rules::Kind;
use bytes::Bytes;
use dag_api::admin::v1::{
    BackupDigest, BackupFindings, BackupProgress, BackupRow, BackupToken, BodyChunk,
    DescribeDagResponse, ListDigestsResponse, ReadBodiesResponse, ReadChangesResponse,
    ReadRowsResponse, ReportBackupRequest, ReportBackupResponse,
};
use dag_types::{DagId, DatabaseId, LogId, MailboxId, Millis, NodeId, Write};
use directory::MailboxRecord as Listed;
use futures::FutureExt as _;
use futures::future::ready;
use mailbox::backup::{owner_of, sum};
use mailbox::command::{
    Content, CreateMailbox, DeleteMailbox, Deliver, Expunge, Parsed, PurgeMailbox, Recipient,
    Sweep, UidRange, id_bytes,
};
use mailbox::map_view::MapView;
use mailbox::{Command, Operation, Outcome, keys};
use prost::Message as _;

use crate::lock;
use crate::source::{Overview, Reply, Source, View};

pub const DB1: DatabaseId = DatabaseId(16);
pub const DB2: DatabaseId = DatabaseId(17);
pub const PASSIVE: NodeId = NodeId(2);
const PAGE_ROWS: usize = 7;
const CHUNK_BYTES: usize = 1 << 20;

#[derive(Default)]
pub struct State {
    pub overview: Overview,
    /// The state of each database after each entry.
    logs: BTreeMap<DatabaseId, Vec<Arc<MapView>>>,
    /// No cursor from before this restart is accepted.
    pub restarts: u64,
    pub down: BTreeSet<DatabaseId>,
    /// The time that DB1 needs for a token.
    pub delay: Duration,
    /// This node sends bodies with wrong content.
    pub rotten: Option<NodeId>,
    /// This body is damaged on every copy.
    pub lost: Option<&'static str>,
    /// The journal leaves out the rows of this mailbox.
    pub overlooked: Option<MailboxId>,
    /// Unless it is set, the nodes agree with `agent_clock`.
    pub time: Option<DagTime>,
    pub agent_clock: Arc<AtomicU64>,
    pub report: Option<BackupProgress>,
    /// What a drill or a verification has reported, until the agent has repaired it.
    pub findings: Option<BackupFindings>,
}

#[derive(Clone, Default)]
pub struct Dag(Arc<Mutex<State>>);

pub fn id(name: &str) -> MailboxId {
    MailboxId(keys::hash_id(name))
}

impl Dag {
    pub fn new(number: u8) -> Self {
        let dag = Self::default();
        dag.state().overview =
            Overview { dag: DagId([number; 16]), version: 4, ..Overview::default() };
        for (database, name) in [(DB1, "DB1"), (DB2, "DB2")] {
            dag.state().overview.databases.insert(database, (name.into(), Kind::Ordinary));
        }
        dag.state().logs =
            [DatabaseId::DIRECTORY, DB1, DB2].map(|it| (it, vec![Arc::default()])).into();
        dag
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    fn current(&self, database: DatabaseId) -> Arc<MapView> {
        self.state().logs[&database].last().expect("a log has a first state").clone()
    }

    fn write(&self, database: DatabaseId, writes: Vec<Write>) {
        let mut view = (*self.current(database)).clone();
        view.write(writes);
        self.state().logs.entry(database).or_default().push(Arc::new(view));
    }

    fn run(&self, database: DatabaseId, operation: impl Into<Operation>) {
        let index = self.state().logs[&database].len() as u64;
        let command =
            Command::new(format!("request-{index}"), Millis(1_000 + index), operation.into());
        let applied = mailbox::apply(&*self.current(database), LogId { term: 1, index }, &command);
        let applied = applied.expect("the state is sound");
        assert!(!matches!(applied.response.outcome, Some(Outcome::Rejected(_))), "{applied:?}");
        self.write(database, applied.writes);
    }

    fn listing_key(name: &str) -> Bytes {
        [&[0x11][..], &id(name).0].concat().into()
    }

    fn home(&self, name: &str) -> DatabaseId {
        let listed = self.current(DatabaseId::DIRECTORY).rows()[&Self::listing_key(name)].clone();
        Listed::decode(listed).expect("it was encoded").database()
    }

    /// Creates a mailbox, and lists it there even if it was listed elsewhere.
    pub fn create(&self, name: &str, database: DatabaseId) {
        let address = format!("{name}@example.org");
        self.run(database, CreateMailbox::new(id(name), vec![address.clone()]));
        let (mailbox, database) = (id_bytes(id(name)), database.0);
        let listed = Listed { mailbox, database, address, confirmed: true, ..Listed::default() };
        let (key, value) = (Self::listing_key(name), listed.encode_to_vec().into());
        self.write(DatabaseId::DIRECTORY, vec![Write::Put { key, value }]);
    }

    pub fn deliver(&self, name: &str, body: &str) {
        let database = self.home(name);
        let delivery_id = format!("delivery-{}", self.state().logs[&database].len());
        let recipients = vec![Recipient::new(format!("{name}@example.org"), id(name))];
        let content = Content::new(Bytes::copy_from_slice(body.as_bytes()), 0, Parsed::default());
        self.run(database, Deliver { delivery_id, recipients, content, ..Deliver::default() });
    }

    /// Removes a message from the INBOX, and its body from the database.
    pub fn expunge(&self, name: &str, uid: u32) {
        let (database, uids) = (self.home(name), vec![UidRange::new(uid, uid)]);
        self.run(
            database,
            Expunge { mailbox_id: id_bytes(id(name)), folder: 1, uids, ..Expunge::default() },
        );
        self.run(database, Sweep { before_ms: 1_000_000, limit: 100, ..Sweep::default() });
    }

    /// Writes a row of a table that only a later release knows.
    pub fn write_unknown_row(&self, name: &str) {
        let key = [&[0x7e][..], &id(name).0, b"key"].concat().into();
        self.write(self.home(name), vec![Write::Put { key, value: "value".into() }]);
    }

    pub fn purge(&self, name: &str) {
        self.run(self.home(name), DeleteMailbox::new(id(name)));
        self.run(self.home(name), PurgeMailbox::new(id(name)));
        self.write(DatabaseId::DIRECTORY, vec![Write::Delete { key: Self::listing_key(name) }]);
    }

    /// The rows of a mailbox in the database that lists it.
    pub fn rows(&self, name: &str) -> BTreeMap<Bytes, Bytes> {
        let mut rows = self.current(self.home(name)).rows().clone();
        rows.retain(|key, _| owner_of(key) == Some(id(name)));
        rows
    }

    fn dag_id(&self) -> Bytes {
        Bytes::copy_from_slice(&self.state().overview.dag.0)
    }

    fn reach(&self, database: DatabaseId) -> anyhow::Result<()> {
        ensure!(!self.state().down.contains(&database), "it is down");
        Ok(())
    }
}

impl Source for Dag {
    fn overview(&self) -> Reply<'_, Overview> {
        ready(Ok(self.state().overview.clone())).boxed()
    }

    fn token(&self, database: DatabaseId) -> Reply<'_, BackupToken> {
        let token = BackupToken {
            dag_id: self.dag_id(),
            database_id: database.0,
            ..BackupToken::default()
        };
        let delay = if database == DB1 { self.state().delay } else { Duration::ZERO };
        let token = self.reach(database).map(|()| token);
        tokio::time::sleep(delay).map(|()| token).boxed()
    }

    fn copies(&self, _: DatabaseId) -> Vec<NodeId> {
        vec![PASSIVE, NodeId(1)]
    }

    fn open(&self, node: NodeId, token: BackupToken) -> Reply<'_, Arc<dyn View>> {
        let (database, state) = (DatabaseId(token.database_id), self.state());
        let (log, restarts) = (state.logs[&database].clone(), state.restarts);
        ready(Ok(Arc::new(Copy { dag: self.clone(), node, database, log, restarts }) as _)).boxed()
    }

    fn time(&self) -> Reply<'_, DagTime> {
        let state = self.state();
        let now_ms = state.agent_clock.load(Ordering::SeqCst);
        ready(Ok(state.time.unwrap_or(DagTime { agreed_ms: now_ms, steady_ms: now_ms }))).boxed()
    }

    fn describe(&self) -> Reply<'_, DescribeDagResponse> {
        ready(Ok(DescribeDagResponse { dag_id: self.dag_id(), ..Default::default() })).boxed()
    }

    fn report(&self, report: ReportBackupRequest) -> Reply<'_, ReportBackupResponse> {
        let (mut state, repaired) =
            (self.state(), report.progress.as_ref().map(|it| it.repaired_serial));
        state.findings.take_if(|findings| Some(findings.serial) == repaired);
        state.report = report.progress;
        ready(Ok(ReportBackupResponse { backup: None, findings: state.findings.clone() })).boxed()
    }
}

struct Copy {
    dag: Dag,
    node: NodeId,
    database: DatabaseId,
    log: Vec<Arc<MapView>>,
    restarts: u64,
}

impl Copy {
    fn view(&self) -> &MapView {
        self.log.last().expect("a log has a first state")
    }

    /// The saved keys among these, in the order of the protocol.
    fn page<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
        token: &[u8],
    ) -> (Vec<BackupRow>, Bytes) {
        let is_directory = self.database == DatabaseId::DIRECTORY;
        let keys = keys.filter(|key| is_directory || owner_of(key).is_some());
        let keys: BTreeSet<_> = keys.map(|key| (owner_of(key), key)).collect();
        let start = token.try_into().map_or(0, usize::from_le_bytes);
        let row = |(_, key): &(_, &Bytes)| BackupRow {
            key: (*key).clone(),
            value: self.view().rows().get(*key).cloned(),
        };
        let next = Some(start + PAGE_ROWS).filter(|next| *next < keys.len());
        let next = next.map_or_else(Bytes::new, |next| next.to_le_bytes().to_vec().into());
        (keys.iter().skip(start).take(PAGE_ROWS).map(row).collect(), next)
    }

    fn chunk(&self, hash: Bytes, offset: usize) -> anyhow::Result<BodyChunk> {
        let Some(body) = self.view().rows().get(&keys::body(hash[..].try_into()?, 0)) else {
            return Ok(BodyChunk { hash, missing: true, ..BodyChunk::default() });
        };
        if self.dag.state().lost.is_some_and(|lost| body == lost) {
            return Ok(BodyChunk { hash, missing: true, damaged: true, ..BodyChunk::default() });
        }
        let mut data = body.slice(offset..body.len().min(offset + CHUNK_BYTES));
        if self.dag.state().rotten == Some(self.node) {
            data = vec![b'?'; data.len()].into();
        }
        let (size, offset, length) = (body.len() as u64, offset as u64, data.len() as u64);
        Ok(BodyChunk { hash, size, offset, length, data, ..BodyChunk::default() })
    }
}

fn is_among(mailboxes: &[Bytes], key: &[u8]) -> bool {
    mailboxes.is_empty() || owner_of(key).is_some_and(|id| mailboxes.contains(&id_bytes(id)))
}

impl View for Copy {
    fn cursor(&self) -> Bytes {
        format!("{} {}", self.restarts, self.log.len() - 1).into()
    }

    fn changes(&self, since: Bytes, page: Bytes) -> Reply<'_, ReadChangesResponse> {
        async move {
            let Some(index) = str::from_utf8(&since)?.strip_prefix(&format!("{} ", self.restarts))
            else {
                return Ok(ReadChangesResponse::default());
            };
            let (old, new) = (self.log[index.parse::<usize>()?].rows(), self.view().rows());
            let overlooked =
                self.dag.state().overlooked.filter(|_| self.database != DatabaseId::DIRECTORY);
            let keys = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
            let keys = keys.filter(|key| overlooked.is_none() || owner_of(key) != overlooked);
            let (rows, next_page_token) = self.page(keys, &page);
            Ok(ReadChangesResponse { accepted: true, rows, next_page_token })
        }
        .boxed()
    }

    fn digests(&self, mailboxes: Vec<Bytes>, _: Bytes) -> Reply<'_, ListDigestsResponse> {
        let keys = self.view().rows().keys().filter(|key| is_among(&mailboxes, key));
        let found: BTreeSet<MailboxId> = keys.filter_map(|key| owner_of(key)).collect();
        let digest = |mailbox| {
            let (sum, rows) = sum(self.view(), mailbox).expect("a map can be read");
            let record = self.view().rows().get(&keys::mailbox(mailbox)).cloned();
            BackupDigest {
                mailbox_id: id_bytes(mailbox),
                digest: sum.digest().to_vec().into(),
                rows,
                record,
            }
        };
        let digests = found.into_iter().map(digest).collect();
        ready(Ok(ListDigestsResponse { digests, next_page_token: Bytes::new() })).boxed()
    }

    fn rows(&self, mailboxes: Vec<Bytes>, page: Bytes) -> Reply<'_, ReadRowsResponse> {
        let keys = self.view().rows().keys().filter(|key| is_among(&mailboxes, key));
        let (rows, next_page_token) = self.page(keys, &page);
        ready(Ok(ReadRowsResponse { rows, next_page_token })).boxed()
    }

    fn bodies(&self, hashes: Vec<Bytes>, offset: u64) -> Reply<'_, ReadBodiesResponse> {
        async move {
            self.dag.reach(self.database)?;
            let chunk = self.chunk(hashes.first().context("no hash")?.clone(), offset as usize)?;
            let next_offset = Some(chunk.offset + chunk.length).filter(|end| *end < chunk.size);
            let (finished, next_offset) = (next_offset.is_none().into(), next_offset.unwrap_or(0));
            Ok(ReadBodiesResponse { chunks: vec![chunk], finished, next_offset })
        }
        .boxed()
    }
}
