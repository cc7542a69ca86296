//! Committed entries become state, a batch at a time.
//!
//! ```text
//! entries ─► envelope ─► machine.apply(overlay) ─┐
//!                        mount, digest mark      ├─► ONE atomic write ─► answers to proposers
//!                        membership              │
//!                        applied position, chain ┘
//! ```
//! - What an entry changed, and that it was applied, are written together or not at all, so a
//!   crash can only lose whole batches, which the log brings back.
//! - A command counts only under the mount it was proposed in: the last mount entry must be of the
//!   entry's own term and lineage. Everything else is answered with [`Reply::StaleMount`], on
//!   every copy alike, and changes nothing.
//! - An entry whose type or version is unknown, or a machine's fault, stops the group: nothing of
//!   the batch is written.
//! - An instance that was replaced by another (a rebuild) can no longer apply: each batch is
//!   fenced by the instance's number.
//!
//! A leader computes the effects of its own commands [ahead](crate::ahead), so that only the write is left here.
//!
//! Two openraft types meet here: the state machine that openraft drives, one per Raft instance,
//! and [`CopyState`], which outlives instances.

mod preparer;

use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dac::mount::{Mount, admit_entry, admit_mount};
use dag_format::envelope::{self, Body, Envelope};
use dag_format::links;
use dag_types::{Chain, Lineage, LogId, Mutant, NodeId, Write};
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{AsyncRuntime, EntryPayload, OptionalSend};
use storage::log::CopyLog;
use storage::state::{self, StateRead, StateStore};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::preparer::Preparer;
use crate::ahead::{PreparedEntries, PreparedEntry};
use crate::bodies::{find_body, mark_gap};
use crate::change_journal::{ChangeJournal, ChangeJournals, Cursor};
use crate::copy_store::OpenCopy;
use crate::event::Event;
use crate::fault::CopyFault;
use crate::log_store::{LogConsumer, LogStore};
use crate::machine::{Effect, Jump, Machine, MachineFault};
use crate::offload::Offload;
use crate::overlay::Overlay;
use crate::pinned::{PinnedView, PinnedViews};
use crate::replay::{is_placeholder, read_again};
use crate::rows;
use crate::snapshot::{Snapshot, SnapshotContent};
use crate::types::{
    Payload, RaftEntry, RaftLogId, Reply, SnapshotMeta, StoredMembership, Types, log_id,
    raft_log_id,
};
use crate::wire::KIND_NORMAL;
use crate::witness::SealKey;

/// Entries of one batch.
const BATCH_ENTRIES: usize = 256;
/// Payload bytes of one batch, unless a single entry is larger.
const BATCH_BYTES: usize = 1 << 20;

/// Commands of a batch that may be applied on the runtime's own thread, and payload bytes for each.
const BRIEF_COMMANDS: usize = 2;
const BRIEF_BYTES: usize = 64 << 10;
/// As many on a passive copy, which has no requests to take meanwhile, if its last batch took at most so long.
const PASSIVE_COMMANDS: usize = 64;
const PASSIVE_TOOK: Duration = Duration::from_millis(5);
/// After a batch that took longer, the next one may have to read the disk too, which would hold up every group.
const SLOW_TOOK: Duration = Duration::from_millis(25);

/// At the end of a digest mark's number: copies keep their state as it is there for a while.
/// Numbers are random otherwise, and their order decides which ones a copy remembers.
pub const KEEP_STATE: u64 = 0xff;
/// How long a kept state is kept after it was used last, and in all.
const KEPT_IDLE: Duration = Duration::from_secs(60);
const KEPT_MAX: Duration = Duration::from_secs(3600);

/// How long views of an old state may be held when a snapshot replaces it.
const USES_PATIENCE: Duration = Duration::from_secs(60);
/// How often that is looked at.
const USES_LOOK: Duration = Duration::from_millis(5);

/// A mount that took effect: from here on `node` serves the database, in this lineage, in the term
/// of `at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mounted {
    /// The lineage it was proposed in.
    pub lineage: Lineage,
    /// The node that serves.
    pub node: NodeId,
    /// Where its entry stands.
    pub at: LogId,
}

/// The digest of a copy's content at a mark; equal on all copies, or one of them is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestAt {
    /// Which comparison it belongs to.
    pub mark: u64,
    /// Where its entry stands.
    pub at: LogId,
    /// The machine's digest there.
    pub digest: [u8; 16],
}

/// The state of one copy, for one Raft instance after the other.
pub(crate) struct CopyState {
    /// None on a witness, which notes only its position and the members.
    machine: Option<Arc<dyn Machine>>,
    store: Arc<OpenCopy>,
    fault: Arc<CopyFault>,
    offload: Offload,
    /// What was applied last, beside the store for those who only want to look.
    seen: watch::Sender<Seen>,
    /// The state at the last mark that asked for it.
    kept: Mutex<Option<Kept>>,
    /// The views that backups read.
    pub pinned: PinnedViews,
    changes: Arc<ChangeJournal>,
    /// The instance that may apply. Held while a batch is applied.
    instance: Arc<tokio::sync::Mutex<u64>>,
    /// Used only under the fence.
    prepared: Mutex<PreparedEntries>,
    /// Wakes the [`Preparer`].
    appended: Notify,
}

/// A state as it was at a mark.
struct Kept {
    at: LogId,
    view: Arc<dyn StateRead>,
    since: Instant,
    used: Instant,
}

/// What the last batch left.
#[derive(Clone, Default)]
pub(crate) struct Seen {
    pub applied: Option<LogId>,
    pub mounted: Option<Mounted>,
    /// The mount before that one; none where it was applied before this start.
    pub mounted_before: Option<Mounted>,
    /// The last mount with its chain: what later mounts and entries are judged by.
    pub mount: Option<Mount>,
    pub membership: StoredMembership,
    pub seal_key: Option<SealKey>,
}

impl CopyState {
    /// Reads what was applied so far.
    pub fn open(
        machine: Option<Arc<dyn Machine>>,
        store: Arc<OpenCopy>,
        fault: Arc<CopyFault>,
        offload: Offload,
        journals: &Arc<ChangeJournals>,
    ) -> Result<Arc<Self>, MachineFault> {
        let seen = Seen::read(&*store.state())?;
        let seen = watch::Sender::new(seen);
        let instance = Arc::default();
        let kept = Mutex::default();
        let (prepared, appended) = Default::default();
        let tables = machine.as_ref().map(|it| it.journaled_tables()).unwrap_or_default();
        Ok(Arc::new(Self {
            machine,
            store,
            fault,
            offload,
            seen,
            kept,
            pinned: PinnedViews::default(),
            changes: Arc::new(journals.open(tables)),
            instance,
            prepared,
            appended,
        }))
    }

    fn is_leader(&self) -> bool {
        let own = self.fault.journal().replica.0;
        self.store.log().vote().is_some_and(|vote| vote.committed && vote.voted_for == own)
    }

    /// A command that panics while it is prepared leaves the entries before it intact.
    fn prepared(&self) -> MutexGuard<'_, PreparedEntries> {
        self.prepared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_log_only(&self) -> bool {
        self.machine.is_none()
    }

    /// The group's key. A copy may need it before it knows that its entry is committed.
    pub fn seal_key(&self) -> Option<SealKey> {
        let Seen { seal_key, applied, .. } = *self.seen.borrow();
        let next = applied.map_or(0, |applied| applied.index + 1);
        let unapplied =
            (next..).map_while(|index| self.store.log().read(index, index + 1, 0).ok()?.pop());
        let mut normal = unapplied.filter(|entry| entry.kind == KIND_NORMAL);
        seal_key.or_else(|| {
            normal.find_map(|entry| match Envelope::decode(&entry.payload).ok()?.body {
                Body::SealKey(key) => Some(SealKey(key)),
                _ => None,
            })
        })
    }

    pub fn mounted(&self) -> Option<Mounted> {
        self.seen.borrow().mounted
    }

    pub fn mounted_before(&self) -> Option<Mounted> {
        self.seen.borrow().mounted_before
    }

    pub fn applied(&self) -> Option<LogId> {
        self.seen.borrow().applied
    }

    /// To wait for entries to be applied.
    pub fn watch(&self) -> watch::Receiver<Seen> {
        self.seen.subscribe()
    }

    /// The last entry whose effects are on disk.
    pub fn flushed(&self) -> Option<LogId> {
        if Mutant::PurgePastFlushed.planted() {
            return self.applied();
        }
        self.store.flushed().map(|(at, _)| at)
    }

    /// The state as it is now.
    pub fn view(&self) -> Arc<dyn StateRead> {
        self.store.state().snapshot()
    }

    /// The state itself, which changes between reads.
    pub fn latest(&self) -> Arc<dyn StateRead> {
        self.store.state()
    }

    /// A body that the log has, but that is not applied yet.
    pub fn unapplied_body(&self, from: u64, key: &[u8]) -> Option<Bytes> {
        find_body(self.machine.as_deref()?, self.store.log(), from, key)
    }

    pub fn digest_marks(&self) -> Result<Vec<DigestAt>, MachineFault> {
        rows::marks(&*self.store.state())
    }

    /// The state as it was where the mark at this index was applied, as long as it is kept.
    pub fn kept_view(&self, index: u64) -> Option<Arc<dyn StateRead>> {
        let mut kept = self.kept();
        let kept = kept.as_mut().filter(|kept| kept.at.index == index)?;
        kept.used = Instant::now();
        Some(kept.view.clone())
    }

    /// Pins the state as it is now.
    pub fn pin_view(&self, id: u64) -> Result<Arc<PinnedView>, MachineFault> {
        let machine = self.machine.as_deref();
        let machine = machine.ok_or_else(|| MachineFault::new("a witness has no state"))?;
        self.pinned.pin(id, || self.view(), machine, self.changes.clone())
    }

    /// Lets go of the kept state and the pinned views that nobody has used for a while.
    pub fn expire_kept(&self) {
        self.pinned.expire();
        let mut kept = self.kept();
        let over =
            |kept: &mut Kept| kept.used.elapsed() >= KEPT_IDLE || kept.since.elapsed() >= KEPT_MAX;
        if kept.as_mut().is_some_and(over) {
            *kept = None;
        }
    }

    /// Lets go of everything that is kept of the state: its files are about to be replaced, or closed.
    pub fn forget_kept(&self) {
        *self.kept() = None;
        self.pinned.end_all();
        self.changes.clear();
    }

    fn kept(&self) -> MutexGuard<'_, Option<Kept>> {
        self.kept.lock().expect("no panic while held")
    }

    pub fn store(&self) -> &Arc<OpenCopy> {
        &self.store
    }

    /// The copy's log, as openraft reads and writes it.
    pub fn log_store<R>(self: &Arc<Self>) -> LogStore<R> {
        LogStore::new(self.store.log().clone(), self.clone(), self.fault.clone(), self.offload)
    }

    /// The state machine of a new instance; those before it apply nothing any more.
    pub async fn next_instance<R>(self: &Arc<Self>) -> StateMachine<R> {
        let mut current = self.instance.lock().await;
        *current += 1;
        *self.prepared() = PreparedEntries::default();
        StateMachine {
            copy: self.clone(),
            instance: *current,
            took: Duration::ZERO,
            log: self.log_store(),
        }
    }

    /// Applies all entries, in as many batches as they need. The caller holds the fence.
    fn apply_all(&self, entries: &[RaftEntry]) -> Result<Vec<Reply>, MachineFault> {
        let Some(last) = entries.last().map(|last| log_id(&last.log_id)) else {
            return Ok(Vec::new());
        };
        let (store, machine) = (self.store.state(), self.machine.as_deref());
        let mut replies = Vec::with_capacity(entries.len());
        while replies.len() < entries.len() {
            let rest = &entries[replies.len()..];
            let journal = Some(&*self.changes).filter(|journal| journal.is_recording());
            let prepared = self.prepared().take(self.applied(), &rest[0]);
            if let Some(PreparedEntry { entry, changes, reply }) = prepared {
                let (at, writes) = (log_id(&entry.log_id), changes.into_writes());
                if let Some(journal) = journal {
                    let start = cursor(machine, &*store, self.applied());
                    journal.record(Vec::from_iter(start), at, &writes);
                }
                store_batch(machine, self.store.log(), &*store, at, writes)?;
                replies.push(reply);
                self.seen.send_modify(|seen| seen.applied = Some(at));
                continue;
            }
            let before = self.seen.borrow().clone();
            let (more, seen) =
                apply_batch(machine, self.store.log(), &*store, before, rest, journal)?;
            replies.extend(more);
            self.seen.send_replace(seen);
        }
        if entries.last().is_some_and(keeps_state) {
            let now = Instant::now();
            *self.kept() = Some(Kept { at: last, view: self.view(), since: now, used: now });
        }
        Ok(replies)
    }

    /// Whether a batch takes less time than two changes of threads cost: then it is applied where
    /// it is found. A lonely client waits for those changes on every write.
    fn is_brief(&self, entries: &[RaftEntry], commands_max: usize) -> bool {
        entries.iter().map(commands).sum::<usize>() <= commands_max
            && entries.iter().all(|entry| self.is_brief_entry(entry))
    }

    fn is_brief_entry(&self, entry: &RaftEntry) -> bool {
        let EntryPayload::Normal(Payload(payload)) = &entry.payload else { return true };
        let Some(machine) = &self.machine else { return true };
        let is_brief = |command: &Bytes| command.len() <= BRIEF_BYTES && machine.is_brief(command);
        match Envelope::decode(payload).map(|envelope| envelope.body) {
            Ok(Body::DigestMark { .. }) | Err(_) => false,
            Ok(body) => body.commands().iter().all(is_brief),
        }
    }

    fn failed(&self, fault: impl std::fmt::Display) -> io::Error {
        self.fault.note(&fault.to_string());
        io::Error::other(fault.to_string())
    }

    /// Lets a witness go on behind entries that were committed without it. The caller holds the fence.
    fn skip_to(&self, meta: SnapshotMeta) -> Result<LogId, MachineFault> {
        let at = meta
            .last_log_id
            .as_ref()
            .map(log_id)
            .ok_or_else(|| MachineFault::new("no position arrived"))?;
        let (log, store) = (self.store.log(), self.store.state());
        // Its chain is its own, since it stores other bytes than the copies.
        let known = log.chain_at(at.index).filter(|_| log.id_at(at.index) == Some(at));
        let chain = known.unwrap_or(Chain::START);
        store.write(vec![
            state::applied_write(at, chain),
            rows::membership_write(&meta.last_membership),
        ])?;
        store.flush()?;
        log.set_flushed((at, chain));
        self.seen.send_replace(Seen::read(&*store)?);
        Ok(at)
    }

    /// Puts a received state in place of this one. The caller holds the fence.
    fn adopt(&self, fresh: Arc<dyn StateStore>) -> Result<LogId, MachineFault> {
        *self.prepared() = PreparedEntries::default();
        self.store.adopt(fresh)?;
        let seen = Seen::read(&*self.store.state())?;
        let applied = seen.applied.ok_or_else(|| MachineFault::new("an empty state arrived"))?;
        self.seen.send_replace(seen);
        Ok(applied)
    }
}

impl LogConsumer for CopyState {
    fn applied(&self) -> Option<LogId> {
        Self::applied(self)
    }

    fn note_appended(&self) {
        if self.is_leader() {
            self.appended.notify_one();
        }
    }
}

impl Seen {
    pub fn read(state: &dyn StateRead) -> Result<Self, MachineFault> {
        let (mounted, mount) = rows::mounted(state)?.unzip();
        Ok(Self {
            applied: state::applied(state)?.map(|(at, _)| at),
            mounted,
            mounted_before: None,
            mount,
            membership: rows::membership(state)?,
            seal_key: rows::seal_key(state)?,
        })
    }
}

/// Applies the first of these entries, as many as fit one batch and at least one, with one atomic
/// write. Returns a reply for each entry that was applied.
pub(crate) fn apply_batch(
    machine: Option<&dyn Machine>,
    log: &CopyLog,
    store: &dyn StateStore,
    seen: Seen,
    entries: &[RaftEntry],
    journal: Option<&ChangeJournal>,
) -> Result<(Vec<Reply>, Seen), MachineFault> {
    let expected = seen.applied.map_or(0, |applied| applied.index + 1);
    assert_eq!(entries[0].log_id.index, expected, "entries are applied in order, without a gap");
    // An entry with a bad body is a batch of its own. No row but that of the body depends on its bytes.
    let damaged = is_placeholder(&entries[0]).then(|| read_again(log, expected)).transpose()?;
    let whole = entries.iter().take(BATCH_ENTRIES).take_while(|it| !is_placeholder(it)).count();
    let entries = damaged.as_ref().map_or(&entries[..whole], |(it, _)| std::slice::from_ref(it));
    let view = Overlay::new(store, entries.iter().map(commands).sum());
    let mut batch = Batch { checks_mount: true, jump: None, machine, view, seen };
    let (mut replies, mut starts, mut before) = (Vec::new(), Vec::new(), batch.seen.applied);
    for entry in entries {
        starts.extend(journal.and_then(|_| cursor(machine, &batch.view, before)));
        replies.push(batch.apply(entry)?);
        before = Some(log_id(&entry.log_id));
        if batch.view.is_full() {
            break;
        }
    }
    let last = log_id(&entries[replies.len() - 1].log_id);
    let Batch { view, mut seen, .. } = batch;
    let mut writes = view.into_writes();
    if let Some((_, true)) = damaged {
        writes.iter_mut().for_each(mark_gap);
    }
    if let Some(journal) = journal {
        journal.record(starts, last, &writes);
    }
    store_batch(machine, log, store, last, writes)?;
    seen.applied = Some(last);
    Ok((replies, seen))
}

/// The cursor of a state that has applied `at`. A digest that cannot be read only leaves a gap in the journal.
fn cursor(
    machine: Option<&dyn Machine>,
    state: &dyn StateRead,
    at: Option<LogId>,
) -> Option<Cursor> {
    Some(Cursor { at: at?, digest: machine?.digest(state).ok()? })
}

/// Writes the effects of the committed entries up to `last` together with that position.
fn store_batch(
    machine: Option<&dyn Machine>,
    log: &CopyLog,
    store: &dyn StateStore,
    last: LogId,
    mut writes: Vec<Write>,
) -> Result<(), MachineFault> {
    let gone = || MachineFault::new(format!("the log does not know the chain at entry {last}"));
    let chain = log.chain_at(last.index).ok_or_else(gone)?;
    if let Some(machine) = machine {
        machine.storing(last, &writes);
    }
    writes.push(state::applied_write(last, chain));
    Ok(store.write(writes)?)
}

/// A batch while it is applied.
struct Batch<'a> {
    /// False only behind a part of a log that is lost, which may have held the mount.
    checks_mount: bool,
    /// A salvage has let the counters jump; see [`Machine::apply_after_jump`].
    jump: Option<Jump>,
    machine: Option<&'a dyn Machine>,
    view: Overlay<'a>,
    seen: Seen,
}

/// The writes of one entry, without the applied position.
pub(crate) fn effect_of(
    machine: &dyn Machine,
    store: &dyn StateStore,
    entry: &RaftEntry,
    checks_mount: bool,
    jump: Option<Jump>,
) -> Result<Vec<Write>, MachineFault> {
    let (view, seen) = (Overlay::new(store, commands(entry)), Seen::read(store)?);
    let mut batch = Batch { checks_mount, jump, machine: Some(machine), view, seen };
    batch.apply(entry)?;
    Ok(batch.view.into_writes())
}

impl Batch<'_> {
    fn apply(&mut self, entry: &RaftEntry) -> Result<Reply, MachineFault> {
        let at = log_id(&entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => Ok(Reply::Nothing),
            EntryPayload::Membership(members) => {
                let stored = StoredMembership::new(Some(entry.log_id), members.clone());
                self.view.write(rows::membership_write(&stored));
                self.seen.membership = stored;
                Ok(Reply::Nothing)
            }
            EntryPayload::Normal(Payload(payload)) => {
                let Some(machine) = self.machine else { return Ok(Reply::Nothing) };
                let envelope = Envelope::decode(payload)
                    .map_err(|error| MachineFault::new(format!("entry {at}: {error}")))?;
                self.apply_envelope(machine, at, envelope)
            }
        }
    }

    fn apply_envelope(
        &mut self,
        machine: &dyn Machine,
        at: LogId,
        envelope: Envelope,
    ) -> Result<Reply, MachineFault> {
        match envelope.body {
            Body::Command(_) | Body::Round(_)
                if self.checks_mount
                    && machine.needs_mount()
                    && !self.holds(at, envelope.lineage) =>
            {
                Ok(Reply::StaleMount { mounted: self.seen.mounted })
            }
            Body::Command(command) => {
                let effect = match self.jump {
                    Some(jump) => machine.apply_after_jump(&self.view, (at, 0), &command, jump),
                    None => machine.apply(&self.view, at, &command),
                };
                Ok(Reply::Commands(vec![self.take(at, effect)?]))
            }
            Body::Round(commands) => {
                let apply = |(part, command)| {
                    let effect = match self.jump {
                        Some(jump) => {
                            machine.apply_after_jump(&self.view, (at, part), &command, jump)
                        }
                        None => machine.apply_part(&self.view, at, part, &command),
                    };
                    self.take(at, effect)
                };
                parts().zip(commands).map(apply).collect::<Result<_, _>>().map(Reply::Commands)
            }
            Body::Mount { node, term, links } => {
                let chain = links::chain_of(envelope.lineage, &links)
                    .map_err(|error| MachineFault::new(format!("entry {at}: {error}")))?;
                Ok(self.mount(at, Mount { chain, node, term }))
            }
            Body::SealKey(key) => {
                self.view
                    .write(rows::seal_key_write(self.seen.seal_key.get_or_insert(SealKey(key))));
                Ok(Reply::Nothing)
            }
            Body::DigestMark { mark } => {
                let digest = machine.digest(&self.view)?;
                let writes = rows::mark_writes(&self.view, &DigestAt { mark, at, digest })?;
                writes.into_iter().for_each(|write| self.view.write(write));
                Ok(Reply::Digest(digest))
            }
        }
    }

    /// Writes what a command changes, and gives its answer.
    fn take(
        &mut self,
        at: LogId,
        effect: Result<Effect, MachineFault>,
    ) -> Result<Bytes, MachineFault> {
        let effect =
            effect.map_err(|fault| MachineFault::new(format!("apply entry {at}: {fault}")))?;
        effect.writes.into_iter().for_each(|write| self.view.write(write));
        Ok(effect.reply)
    }

    /// Whether a command proposed in this lineage and term counts.
    fn holds(&self, at: LogId, lineage: Lineage) -> bool {
        admit_entry(self.seen.mount.as_ref(), lineage, at.term).is_ok()
    }

    /// A mount of an older lineage, of a fork of this one, or of another term than the entry's
    /// own, has no effect.
    fn mount(&mut self, at: LogId, mount: Mount) -> Reply {
        if admit_mount(self.seen.mount.as_ref(), &mount, at.term).is_err() {
            return Reply::StaleMount { mounted: self.seen.mounted };
        }
        let mounted = Mounted { lineage: mount.chain.last(), node: mount.node, at };
        self.view.write(rows::mounted_write(&mounted, &mount.chain));
        self.seen.mounted_before = self.seen.mounted.replace(mounted);
        self.seen.mount = Some(mount);
        Reply::Mounted(mounted)
    }
}

/// What openraft drives: the state of a copy, for one instance.
pub(crate) struct StateMachine<R> {
    copy: Arc<CopyState>,
    instance: u64,
    /// How long the last batch took.
    took: Duration,
    log: LogStore<R>,
}

impl<R: AsyncRuntime> StateMachine<R> {
    /// The task that prepares entries for this instance. The control group has no use for one.
    pub fn preparer(&self) -> Option<Preparer> {
        let gains = self.copy.machine.as_ref().is_some_and(|machine| machine.needs_mount());
        gains.then(|| Preparer { copy: self.copy.clone(), instance: self.instance })
    }

    /// The fence; an error where another instance took over.
    async fn fence(&self) -> io::Result<tokio::sync::OwnedMutexGuard<u64>> {
        let current = self.copy.instance.clone().lock_owned().await;
        if *current == self.instance {
            Ok(current)
        } else {
            Err(io::Error::other("this Raft instance was replaced by another"))
        }
    }

    /// A fault, or a broken rule, fails the copy.
    fn well<T>(&self, done: Result<Result<T, MachineFault>, String>) -> io::Result<T> {
        match done {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(fault)) => Err(self.copy.failed(fault)),
            Err(broken) => Err(self.copy.failed(broken)),
        }
    }

    /// Takes the state away and waits until nobody uses it: its files are about to be replaced.
    async fn end_uses(&self) -> io::Result<()> {
        let store = self.copy.store();
        // In this order, so that no view of the old state can be pinned afterwards.
        store.take_away();
        self.copy.forget_kept();
        let mut patience = Instant::now() + USES_PATIENCE;
        while store.in_use() {
            // Taking space back is a use that ends by itself, however long it takes.
            if store.is_tidying() {
                patience = Instant::now() + USES_PATIENCE;
            } else if Instant::now() >= patience {
                return Err(self.copy.failed("views of the old state were held for too long"));
            }
            tokio::time::sleep(USES_LOOK).await;
        }
        Ok(())
    }

    async fn apply_and_answer(&mut self, batch: Vec<EntryResponder<Types<R>>>) -> io::Result<()> {
        let (entries, responders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let fence = self.fence().await?;
        let began = Instant::now();
        let copy = self.copy.clone();
        let is_passive = !entries.is_empty() && responders.iter().all(Option::is_none);
        let most = match self.took {
            took if took > SLOW_TOOK => 0,
            took if is_passive && took <= PASSIVE_TOOK => PASSIVE_COMMANDS,
            _ => BRIEF_COMMANDS,
        };
        if is_passive {
            copy.store.log().uncache_before(entries[0].log_id.index);
        }
        let is_prepared =
            self.took <= SLOW_TOOK && copy.prepared().are_brief(copy.applied(), &entries);
        let is_brief = is_prepared || copy.is_brief(&entries, most);
        let offload = if is_brief { Offload::InPlace } else { copy.offload };
        let applied = offload.run_caught(move || copy.apply_all(&entries)).await;
        drop(fence);
        self.took = began.elapsed();
        if !is_passive {
            self.copy.note_appended();
        }
        let replies = self.well(applied)?;
        for (responder, reply) in responders.into_iter().zip(replies) {
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        if let Some(last) = self.copy.applied() {
            self.copy.fault.journal().tell(Event::Applied { last, took: self.took });
        }
        Ok(())
    }
}

impl<R: AsyncRuntime> RaftStateMachine<Types<R>> for StateMachine<R> {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = PositionOnly<R>;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        let seen = self.copy.seen.borrow().clone();
        Ok((seen.applied.map(raft_log_id), seen.membership))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types<R>>, io::Error>> + Unpin + OptionalSend,
    {
        let entries: Vec<_> = entries.try_collect().await?;
        let end = entries.last().map_or(0, |(last, _)| last.log_id.index + 1);
        let mut chunk = Vec::new().into_iter();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (entry, responder) in entries {
            if chunk.len() == 0 && is_placeholder(&entry) {
                chunk = self.log.read_chunk(entry.log_id.index, end).await?.into_iter();
            }
            let entry = chunk.next().unwrap_or(entry);
            bytes += payload_bytes(&entry);
            let keeps = keeps_state(&entry);
            batch.push((entry, responder));
            if keeps || batch.len() >= BATCH_ENTRIES || bytes >= BATCH_BYTES {
                self.apply_and_answer(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }
        self.apply_and_answer(batch).await
    }

    async fn get_snapshot_builder(&mut self) -> PositionOnly<R> {
        PositionOnly { copy: self.copy.clone(), runtime: PhantomData }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotContent,
    ) -> Result<(), io::Error> {
        let fence = self.fence().await?;
        let (copy, offload) = (self.copy.clone(), self.copy.offload);
        let adopted = match snapshot {
            SnapshotContent::Received(fresh) => {
                self.end_uses().await?;
                offload.run_caught(move || copy.adopt(fresh)).await
            }
            SnapshotContent::PositionOnly if copy.is_log_only() => {
                let meta = meta.clone();
                offload.run_caught(move || copy.skip_to(meta)).await
            }
            _ => return Err(io::Error::other("only a received snapshot can be installed")),
        };
        drop(fence);
        let applied = self.well(adopted)?;
        assert_eq!(
            Some(applied),
            meta.last_log_id.as_ref().map(log_id),
            "a snapshot's position is the one that its own rows say"
        );
        self.copy.fault.journal().tell(Event::Installed { applied });
        Ok(())
    }

    /// The state as it is now: what a follower that lags behind the purged log is given.
    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        // A copy that was closed meanwhile has no state, which is no fault of it.
        let _fence = self.fence().await?;
        let view = self.copy.view();
        let seen = Seen::read(&*view).map_err(|fault| self.copy.failed(fault))?;
        Ok(seen.applied.map(|applied| Snapshot {
            meta: SnapshotMeta {
                last_log_id: Some(raft_log_id(applied)),
                last_membership: seen.membership,
            },
            snapshot: match self.copy.is_log_only() && !Mutant::EmptyStateSent.planted() {
                true => SnapshotContent::PositionOnly,
                false => SnapshotContent::View(view),
            },
        }))
    }
}

/// Whether the state is kept as it is behind this entry, which therefore ends its batch.
fn keeps_state(entry: &RaftEntry) -> bool {
    let EntryPayload::Normal(Payload(payload)) = &entry.payload else { return false };
    let body = || Envelope::decode(payload).map(|envelope| envelope.body);
    commands(entry) == 1
        && matches!(body(), Ok(Body::DigestMark { mark }) if mark & KEEP_STATE == KEEP_STATE)
}

/// The positions of a round's commands within their entry.
pub(crate) fn parts() -> impl Iterator<Item = u32> {
    (0..).map(|part| if Mutant::RoundSharesPosition.planted() { 0 } else { part })
}

fn commands(entry: &RaftEntry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Payload(payload)) => envelope::weight(payload) as usize,
        _ => 1,
    }
}

fn payload_bytes(entry: &RaftEntry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Payload(payload)) => payload.len(),
        _ => 0,
    }
}

/// "Building" a snapshot only says which position is on disk: the log may be purged up to there.
/// The content is read from the live state when a follower needs it.
pub(crate) struct PositionOnly<R> {
    copy: Arc<CopyState>,
    runtime: PhantomData<fn() -> R>,
}

impl<R: AsyncRuntime> RaftSnapshotBuilder<Types<R>> for PositionOnly<R> {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let flushed = self.copy.flushed();
        let membership = self.copy.seen.borrow().membership.clone();
        let meta =
            SnapshotMeta { last_log_id: flushed.map(raft_log_id), last_membership: membership };
        Ok(Snapshot { meta, snapshot: SnapshotContent::PositionOnly })
    }
}
