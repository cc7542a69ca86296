//! openraft's log over a copy's segmented log.
//!
//! | openraft asks | what it may rely on |
//! | --- | --- |
//! | `append` | readable on return; the callback comes when it is durable, from the log thread |
//! | `save_vote`, `truncate_after` | durable on return, in order with the appends before |
//! | `truncate_after` | refused for what was agreed to: then another copy lost it, and this one keeps it |
//! | `save_committed` | rides with the next write; lost with a crash, and harmless then |
//! | `purge` | never beyond what the state has flushed (`storage` asserts it) |
//! | `limited_get_log_entries` | at least one entry, then no more than 512 KiB; none if the first is applied and has a bad body |
//! | `entries_stream` | a placeholder for each normal entry, which the state machine reads when it applies it |
//! | other reads | a placeholder for an entry with a bad body, which can only be applied here |

use std::fmt::Debug;
use std::future::ready;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use dag_types::LogId;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{AsyncRuntime, OptionalSend};
use storage::log::{CopyLog, LogEntry, LogFault, StoredEntry, VoteRecord};
use tokio::sync::oneshot;

use crate::event::Event;
use crate::fault::CopyFault;
use crate::offload::Offload;
use crate::replay::{decode_stored, placeholder};
use crate::types::{RaftEntry, RaftLogId, RaftVote, Types, log_id, raft_log_id, raft_vote};
use crate::wire::{KIND_NORMAL, payload_parts};

/// Bytes of one replication message, unless a single entry is larger.
const MESSAGE_BYTES: usize = 512 << 10;
/// Bytes that the apply path holds at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// The log of one copy, for one Raft instance after the other.
pub(crate) struct LogStore<R> {
    log: CopyLog,
    state: Arc<dyn LogConsumer>,
    fault: Arc<CopyFault>,
    offload: Offload,
    runtime: PhantomData<fn() -> R>,
}

/// The state that a log's entries are applied to.
pub(crate) trait LogConsumer: Send + Sync {
    /// The last entry that the copy applied.
    fn applied(&self) -> Option<LogId>;
    /// New entries can be read, although they are not durable yet.
    fn note_appended(&self);
}

/// The last entry that is known to be committed. A commit that was noted beyond what survived of
/// the log says nothing that could be applied here.
pub(crate) fn committed_in_log(log: &CopyLog) -> Option<LogId> {
    let last = log.bounds().last;
    log.committed().filter(|at| Some(*at) <= last)
}

impl<R> Clone for LogStore<R> {
    fn clone(&self) -> Self {
        Self::new(self.log.clone(), self.state.clone(), self.fault.clone(), self.offload)
    }
}

impl<R> LogStore<R> {
    pub fn new(
        log: CopyLog,
        state: Arc<dyn LogConsumer>,
        fault: Arc<CopyFault>,
        offload: Offload,
    ) -> Self {
        Self { log, state, fault, offload, runtime: PhantomData }
    }

    /// Refuses to cut off what was agreed to. A leader without it was elected by a copy that had lost it:
    /// its disk was turned back to an older state. Here it may be the last of it.
    fn keep_agreed(&self, kept: Option<u64>) -> io::Result<()> {
        let agreed = self.agreed();
        if agreed <= kept {
            return Ok(());
        }
        Err(io::Error::other(self.holds_more(kept.map_or(0, |kept| kept + 1))))
    }

    /// The last entry that this copy knows to be agreed to.
    fn agreed(&self) -> Option<u64> {
        self.state.applied().max(self.log.committed()).map(|agreed| agreed.index)
    }

    /// Whether a leader's entries are others than those that were agreed to here; then the copy has failed.
    /// openraft takes them for equal without a look. What an old leader still sends, it refuses by itself.
    pub fn is_contradicted(&self, request: &AppendEntriesRequest<Types<R>>) -> bool
    where
        R: AsyncRuntime,
    {
        let is_old = |vote: VoteRecord| request.vote.leader_id().term < vote.term;
        let Some(agreed) = self.agreed().filter(|_| !self.log.vote().is_some_and(is_old)) else {
            return false;
        };
        let before = request.prev_log_id.iter().map(log_id);
        let sent = before.chain(request.entries.iter().map(|entry| log_id(&entry.log_id)));
        let mut known = sent.take_while(|sent| sent.index <= agreed);
        let other = |sent: &LogId| self.log.id_at(sent.index).is_some_and(|here| here != *sent);
        match known.find(other) {
            None => false,
            Some(first) => {
                self.holds_more(first.index);
                true
            }
        }
    }

    /// Fails the copy, because its leader lacks what was agreed to, from this entry on.
    fn holds_more(&self, from: u64) -> String {
        let to = self.agreed().unwrap_or(from);
        let reason = format!(
            "entries {from} to {to} were committed, but the leader lacks them or has different \
             ones: another node's disk was rolled back to an older state"
        );
        self.fault.note_holds_more(from, &reason);
        reason
    }

    /// Notes what failed, for the status, and gives it to openraft, which stops the group.
    fn failed(&self, fault: LogFault) -> io::Error {
        if !fault.is_harmless() {
            self.fault.note(&fault.to_string());
        }
        io::Error::other(fault)
    }

    /// Asks the log thread for something and waits until it is done.
    async fn done(&self, ask: impl FnOnce(&CopyLog, storage::log::Done)) -> Result<(), io::Error> {
        let (done, waiting) = oneshot::channel();
        ask(
            &self.log,
            Box::new(move |result| {
                let _ = done.send(result);
            }),
        );
        let result = waiting.await.unwrap_or(Err(LogFault::Closed));
        result.map_err(|fault| self.failed(fault))
    }

    /// Entries from `from`, below `to`, at least one where there is one, within `max_bytes`.
    async fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<StoredEntry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let log = self.log.clone();
        let cached = log.in_memory(from);
        let read = move || log.read_stored(from, to, max_bytes);
        let entries = if cached { read() } else { self.offload.run(read).await };
        entries.map_err(|fault| self.failed(fault))
    }

    /// The first entries from `from` and below `to`, as many as are applied at a time.
    pub async fn read_chunk(&self, from: u64, to: u64) -> io::Result<Vec<RaftEntry>> {
        self.decode(self.read(from, to, CHUNK_BYTES).await?)
    }

    /// An entry of an unknown kind fails the copy: passing over it would make another database.
    fn decode(&self, entries: Vec<StoredEntry>) -> io::Result<Vec<RaftEntry>> {
        entries.into_iter().map(decode_stored).collect::<Result<_, _>>().map_err(|fault| {
            self.fault.note(&fault.detail);
            io::Error::other(fault)
        })
    }

    /// The part of a range that the log holds, as `[from, to)`.
    fn clamp(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let bounds = self.log.bounds();
        let first = bounds.purged.map_or(0, |purged| purged.index + 1);
        let end = bounds.last.map_or(0, |last| last.index + 1);
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        (from.max(first), to.min(end))
    }
}

impl<R: AsyncRuntime> RaftLogReader<Types<R>> for LogStore<R> {
    async fn try_get_log_entries<B>(&mut self, range: B) -> Result<Vec<RaftEntry>, io::Error>
    where
        B: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (mut next, to) = self.clamp(&range);
        let mut entries = Vec::new();
        loop {
            let chunk = self.read_chunk(next, to).await?;
            let Some(last) = chunk.last() else { return Ok(entries) };
            next = last.log_id.index + 1;
            entries.extend(chunk);
        }
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        let vote = self.log.vote();
        Ok(vote.map(|vote| raft_vote(vote.term, vote.voted_for, vote.committed)))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        // These entries go to other copies, so none may be a placeholder.
        let mut entries = self.read(start, end, MESSAGE_BYTES).await?;
        if let Some(detail) = entries.first_mut().and_then(|first| first.bad_body.take()) {
            if self.state.applied().is_none_or(|applied| applied.index < start) {
                return Err(self.failed(LogFault::BodyDamaged { detail }));
            }
            self.fault.note_unreadable(start, &detail);
            return Ok(Vec::new());
        }
        self.decode(entries.into_iter().take_while(|it| it.bad_body.is_none()).collect())
    }

    /// openraft collects the whole stream before it applies any of it, and a copy can be gigabytes behind.
    async fn entries_stream<B>(
        &mut self,
        range: B,
    ) -> impl Stream<Item = Result<RaftEntry, io::Error>> + OptionalSend
    where
        B: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = self.clamp(&range);
        let store = &*self;
        let entry = move |index| async move {
            match store.log.id_at(index).zip(store.log.kind_at(index)) {
                Some((id, KIND_NORMAL)) => Ok(Some(placeholder(id))),
                _ => Ok(store.read_chunk(index, index + 1).await?.pop()),
            }
        };
        futures::stream::iter(from..to).then(entry).filter_map(|it| ready(it.transpose())).boxed()
    }
}

impl<R: AsyncRuntime> RaftLogStorage<Types<R>> for LogStore<R> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types<R>>, io::Error> {
        let bounds = self.log.bounds();
        Ok(LogState {
            last_purged_log_id: bounds.purged.map(raft_log_id),
            last_log_id: bounds.last.map(raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        let leader = vote.leader_id();
        let (term, replica, committed) = (leader.term, leader.voted_for, vote.is_committed());
        let record = VoteRecord { term, voted_for: replica, committed };
        self.done(|log, done| log.save_vote(record, done)).await?;
        let replica = dag_types::ReplicaId(replica);
        self.fault.journal().tell(Event::Voted { term, replica, committed });
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        self.log.save_committed(committed.as_ref().map(log_id));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        Ok(committed_in_log(&self.log).map(raft_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types<R>>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries
            .into_iter()
            .map(|entry| {
                let (kind, payload) = payload_parts(&entry.payload);
                LogEntry { id: log_id(&entry.log_id), kind, payload }
            })
            .collect();
        let Some(last) = entries.last().map(|entry| entry.id) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let store = self.clone();
        self.log.append(
            entries,
            Box::new(move |result| {
                if result.is_ok() {
                    store.fault.journal().tell(Event::Durable { last });
                }
                callback.io_completed(result.map_err(|fault| store.failed(fault)));
            }),
        );
        self.state.note_appended();
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> Result<(), io::Error> {
        let (index, end) = (last.map(|last| last.index), self.log.bounds().last);
        if index.is_some() && index >= end.map(|end| end.index) {
            return Ok(());
        }
        self.keep_agreed(index)?;
        let last = last.as_ref().map(log_id);
        let journal = self.fault.journal().clone();
        journal.tell(Event::Cut { last, durable: false });
        self.done(|log, done| {
            let told = move |result: Result<(), LogFault>| {
                // From the log thread: what becomes durable later is told later.
                if result.is_ok() {
                    journal.tell(Event::Cut { last, durable: true });
                }
                done(result);
            };
            log.truncate_after(index, Box::new(told));
        })
        .await
    }

    async fn purge(&mut self, upto: RaftLogId) -> Result<(), io::Error> {
        self.log.purge(log_id(&upto)).map_err(|fault| self.failed(fault))?;
        let (db, index) = (self.fault.journal().database, upto.index);
        tracing::debug!(target: "replication::purge", %db, index, "purged the log");
        Ok(())
    }
}
