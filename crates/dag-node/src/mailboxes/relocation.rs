//! Mailboxes move to other databases: carried on by the node where the mailbox still is.
//!
//! | step | where | what |
//! | --- | --- | --- |
//! | claim | directory | earlier attempts can end nothing any more |
//! | clear | target | what an earlier attempt brought goes |
//! | copy | target | all rows, while mail flows; then those that changed meanwhile |
//! | seal | source | nothing changes the mailbox; calls are told to locate it again |
//! | adopt | target | the last changes, and the mailbox is whole |
//! | relocate | directory | it lives there |
//! | leave | source | when a copy in each site has it: the rows here go. A target that has lost it gets it again first, and a source that has lost its seal is merged into it |
//!
//! A mailbox whose database is lost comes from a snapshot instead, carried on by the node that has it: nothing
//! is sealed or left then, and the mailbox's counters jump over what was lost.
//!
//! Undone by opening the mailbox here again and clearing the target: so begins each attempt, and so ends a
//! cancelled move. Nothing is kept in this process: whoever is active next goes on.

mod departure;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use active_manager::damage::BodyVerdict;
use bytes::Bytes;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Generation, MailboxId};
use directory::{Claim, EndMove, MoveRecord, Order, Relocate, moves};
use mailbox::command::{
    AdoptMailbox, AdoptRows, ChangeAddresses, CreateMailbox, PurgeMailbox, SealMailbox, StageChunk,
    id_bytes,
};
use mailbox::limits::SWEEP_ROWS;
use mailbox::query::{self, ChangedRows, Shipment};
use mailbox::response::Presence;
use mailbox::{Operation, Outcome, keys};
use replication::Group;
use seeding::snapshot::SnapshotId;
use storage::state::StateRead;
use storage::state::gaps::GapView;
use tokio::time::Instant;

pub(super) use self::departure::is_stranded;
use self::departure::{COPY_IN_EACH_SITE, Circumstances, end_if_orphaned};
use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::request::status;
use crate::store::machine::{ReadFault, View};

/// Between two looks for moves.
const LOOK: Duration = Duration::from_secs(1);
/// How long one command may take, a failover included.
const STEP: Duration = Duration::from_secs(60);
/// Rows that are compared at a time.
const ROWS: usize = 500;
/// The mailbox is sealed when at most so many rows changed while the last ones were sent.
const FEW_ROWS: u64 = 500;
/// Rounds of copying what changed, at most: a busy mailbox is sealed after them all the same.
const ROUNDS: u32 = 5;

type Rows = Arc<dyn StateRead>;

/// Carries on what moves away from databases that are mounted here, until the node is stopped.
pub async fn run(node: Arc<MailboxNode>) {
    let anywhere = Anywhere::new(&node);
    let mut waiting = BTreeSet::new();
    while !node.stopping.is_cancelled() {
        if !node.pause(LOOK).await {
            return;
        }
        let waited = std::mem::take(&mut waiting);
        for moving in pending(&node) {
            let Some(source) = source(&node, &moving).await else {
                end_if_orphaned(&node, &anywhere, &moving).await;
                continue;
            };
            let relocation = Relocation::new(&node, &anywhere, source, &moving);
            // Moves take turns, so one that waits for a site skips its turn until its databases change.
            let wait = (relocation.mailbox, relocation.circumstances);
            if moving.is_relocated && waited.contains(&wait) && relocation.lacks_a_site() {
                waiting.insert(wait);
                continue;
            }
            if let Err(problem) = relocation.carry_on().await {
                if problem.facts.check.as_deref() == Some(COPY_IN_EACH_SITE) {
                    waiting.insert(wait);
                }
                tracing::warn!(db = %relocation.from, %problem, "a mailbox move has not \
                    completed yet");
                relocation.tell_trouble(&problem).await;
            }
        }
    }
}

/// By this node's copy of the directory: a move that it does not know yet is found at the next look.
fn pending(node: &MailboxNode) -> Vec<MoveRecord> {
    let Ok(group) = node.group(DatabaseId::DIRECTORY) else { return Vec::new() };
    moves::all(&View(&*group.view())).unwrap_or_default()
}

/// What the mailbox is read from.
enum Source {
    /// The active copy of its database.
    Copy(Group),
    /// A snapshot, because its database has no copy any more.
    Snapshot(Rows),
}

/// None: another node carries this move on.
async fn source(node: &Arc<MailboxNode>, moving: &MoveRecord) -> Option<Source> {
    if moving.snapshot.is_empty() {
        let group = node.group(DatabaseId(moving.from)).ok()?;
        return group.serving().is_ok().then_some(Source::Copy(group));
    }
    if moving.node != node.id().0 {
        return None;
    }
    let id = SnapshotId(u128::from_be_bytes(moving.snapshot.as_ref().try_into().ok()?));
    let opened = node.clone();
    let opened = node.blocking(move || opened.snapshots.open(&opened, id)).await?;
    match opened {
        Ok((_, rows)) => Some(Source::Snapshot(rows)),
        Err(problem) => {
            tracing::warn!(snapshot = %id, %problem, "cannot restore mailboxes from a snapshot");
            None
        }
    }
}

/// One attempt.
struct Relocation<'a> {
    node: &'a Arc<MailboxNode>,
    anywhere: &'a Anywhere,
    source: Source,
    mailbox: MailboxId,
    from: DatabaseId,
    to: DatabaseId,
    circumstances: Circumstances,
    /// Of this attempt. It is random, except that it tells the directory's generation.
    id: u64,
    /// Commands that brought rows so far.
    steps: AtomicU64,
}

impl<'a> Relocation<'a> {
    fn new(
        node: &'a Arc<MailboxNode>,
        anywhere: &'a Anywhere,
        source: Source,
        moving: &MoveRecord,
    ) -> Self {
        let generation = node.control().map_or(Generation::FIRST, |it| it.directory_generation());
        let id = generation.move_number(node.random() as u64);
        let mailbox = MailboxId::from_slice(&moving.mailbox).unwrap_or(MailboxId::NIL);
        let (from, to) = (DatabaseId(moving.from), DatabaseId(moving.to));
        let (circumstances, steps) = (Circumstances::of(node, from, to), AtomicU64::new(0));
        Self { node, anywhere, source, mailbox, from, to, circumstances, id, steps }
    }

    async fn carry_on(&self) -> Result<(), Problem> {
        let moving = self.claim(0, Progress::default()).await?;
        if moving.is_relocated {
            return self.leave(moving.attempt).await;
        }
        // A directory that has continued from an older state may have forgotten an earlier move.
        let generation =
            Some(Generation::of_move(moving.attempt)).filter(|it| *it > Generation::FIRST);
        if matches!(self.source, Source::Copy(_)) {
            // Nobody was sent to the other database, and with the claim nobody will be.
            let open = SealMailbox::new(self.mailbox, 0);
            let jump = if generation.is_some() { self.id as u32 | 1 } else { 0 };
            self.change(self.from, SealMailbox { attempt: moving.attempt, jump, ..open }).await?;
        }
        let is_clear = self.clear(generation).await?;
        if moving.is_cancelled {
            if is_clear {
                self.purge(self.to, 0).await?;
            }
            return self.end().await;
        }
        if !is_clear {
            let text = format!(
                "database {} has mail of this mailbox from a move that the directory has lost; the \
                 move continues once that mail has been merged into the mailbox",
                self.to
            );
            let problem = Problem::new(Reason::CheckFailed, text).check("no-stray-mail");
            return Err(problem.next("dagctl site status"));
        }
        match &self.source {
            Source::Copy(group) => {
                // A survivor that has the record of the move finishes it.
                self.anywhere
                    .awaiting_both_sites()
                    .level_directory(Instant::now() + 5 * LOOK)
                    .await?;
                self.copy(group, moving.attempt).await?;
            }
            Source::Snapshot(rows) => self.restore(rows).await?,
        }
        let at_ms = self.node.wall().0;
        let relocate = Relocate { mailbox: id_bytes(self.mailbox), move_id: self.id, at_ms };
        self.anywhere.directory(Order::Relocate(relocate), by()).await?;
        tracing::info!(db = %self.from, "a mailbox moved to another database");
        self.leave(moving.attempt).await
    }

    /// Says that this attempt goes on, and how far it is. Refused where another one took over.
    async fn claim(&self, expected: u64, progress: Progress) -> Result<MoveRecord, Problem> {
        let order = Claim {
            mailbox: id_bytes(self.mailbox),
            move_id: self.id,
            expected,
            messages: progress.messages,
            copied: progress.copied,
            trouble: String::new(),
        };
        match self.anywhere.directory(Order::Claim(order), by()).await? {
            directory::Outcome::Moving(moving) => Ok(moving),
            _ => Err(Problem::new(Reason::Internal, "the directory answered something else")),
        }
    }

    async fn tell_trouble(&self, problem: &Problem) {
        let order = Claim {
            mailbox: id_bytes(self.mailbox),
            move_id: self.id,
            expected: self.id,
            trouble: problem.message.clone(),
            ..Claim::default()
        };
        // What is in the way of a move is often in the way of this.
        drop(self.anywhere.directory(Order::Claim(order), Instant::now() + LOOK).await);
    }

    /// Removes what earlier attempts left in the target, until it takes rows of this one. Returns false if the target
    /// has a [stray](directory::strays), which is any mailbox that did not come in the directory's `generation`.
    async fn clear(&self, generation: Option<Generation>) -> Result<bool, Problem> {
        loop {
            let nothing = AdoptRows {
                mailbox_id: id_bytes(self.mailbox),
                move_id: self.id,
                ..AdoptRows::default()
            };
            let (outcome, _) = self.anywhere.mailbox(self.to, nothing.into(), by()).await?;
            match outcome {
                Outcome::Rejected(refused)
                    if refused.reason() == mailbox::Reason::MailboxExists =>
                {
                    if generation.is_some_and(|it| it != Generation::of_move(refused.value)) {
                        let there = self.anywhere.history(self.to, self.mailbox).await?;
                        if there.presence() != Presence::Absent {
                            return Ok(false);
                        }
                    }
                    // As long as the claim holds, nobody lives where another attempt ended.
                    self.claim(self.id, Progress::default()).await?;
                    self.purge(self.to, refused.value).await?;
                }
                Outcome::Rejected(refused) => return Err(status::mailbox(&refused, self.to)),
                _ => return Ok(true),
            }
        }
    }

    async fn purge(&self, database: DatabaseId, move_id: u64) -> Result<(), Problem> {
        let purge = PurgeMailbox { mailbox_id: id_bytes(self.mailbox), move_id };
        loop {
            match self.change(database, purge.clone()).await? {
                Outcome::MailboxPurged(purged) if purged.more => {}
                _ => return Ok(()),
            }
        }
    }

    async fn copy(&self, group: &Group, attempt: u64) -> Result<(), Problem> {
        let messages = self.messages(&group.view())?;
        let mut progress = Progress::begin(messages);
        self.claim(self.id, progress).await?;
        let mut sent: Option<Rows> = None;
        for _ in 0..ROUNDS {
            let now = group.view();
            let rows = self.send(sent.as_ref(), &now, &mut progress).await?;
            sent = Some(now);
            if rows <= FEW_ROWS {
                break;
            }
        }
        self.seal(group, attempt, self.to).await?;
        // Mail waits from the seal on, so the last changes go without a report before them.
        progress.reported = Some(Instant::now());
        let last = group.view();
        self.send(sent.as_ref(), &last, &mut progress).await?;
        self.adopt(&last, 0).await
    }

    /// Returns when this node's copy has every change of the mailbox.
    async fn seal(&self, group: &Group, attempt: u64, to: DatabaseId) -> Result<(), Problem> {
        let seal = SealMailbox { attempt, ..SealMailbox::new(self.mailbox, to.0) };
        let (_, sealed) = self.anywhere.change(self.from, seal.into(), by()).await?;
        // Another copy may have become active meanwhile, and this one be behind it.
        let until = by();
        while group.status().applied.is_none_or(|at| at.index < sealed) {
            if Instant::now() >= until {
                let text = "this node's copy does not have the last changes of the mailbox";
                return Err(Problem::new(Reason::CheckFailed, text).check("copy-level"));
            }
            tokio::time::sleep(LOOK / 100).await;
        }
        Ok(())
    }

    /// A mailbox that is younger than the snapshot comes back empty.
    async fn restore(&self, rows: &Rows) -> Result<(), Problem> {
        let then = query::get_mailbox(&View(&**rows), self.mailbox);
        let then = then.map_err(|fault| status::fault(&fault, self.from))?;
        let directory = self.node.group(DatabaseId::DIRECTORY)?;
        let known = directory::query::by_id(&View(&*directory.view()), self.mailbox);
        let known = known.ok().flatten().unwrap_or_default();
        let addresses: Vec<String> = known.texts().map(|text| text.to_ascii_lowercase()).collect();
        match then.filter(|mailbox| mailbox.deleted.is_none()) {
            None => {
                self.purge(self.to, 0).await?;
                let is_held = self.node.has_recorded_hold(self.mailbox)?;
                let create = self.anywhere.recreation(self.mailbox, addresses, is_held);
                let create = CreateMailbox { move_id: self.id, ..create };
                match self.anywhere.mailbox(self.to, create.into(), by()).await? {
                    (Outcome::Rejected(refused), _)
                        if refused.reason() != mailbox::Reason::MailboxExists =>
                    {
                        return Err(status::mailbox(&refused, self.to));
                    }
                    _ => {}
                }
            }
            Some(mailbox) => {
                let mut progress = Progress::begin(mailbox.messages);
                self.send(None, rows, &mut progress).await?;
                self.adopt(rows, self.id as u32 | 1).await?;
                let mut former = mailbox.addresses;
                former.retain(|address| !addresses.contains(address));
                self.change(self.to, ChangeAddresses::new(self.mailbox, addresses, former)).await?;
                let (target, only) = ((self.to, rows.clone()), Some(self.mailbox));
                super::shares::withdraw_unlisted(self.anywhere, target, only).await?;
            }
        }
        Ok(())
    }

    /// All rows are there: with its record the mailbox is whole.
    async fn adopt(&self, rows: &Rows, jump: u32) -> Result<(), Problem> {
        let record = rows.get(&keys::mailbox(self.mailbox)).map_err(ReadFault::Store);
        let record = record.map_err(|fault| status::fault(&fault, self.from))?;
        // A mailbox that was once restored from a snapshot needs the mark on every later move too.
        let record = match record {
            Some(record) => {
                let guarded = mailbox::backup::guarded(self.mailbox, &record);
                Some(guarded.map_err(|it| Problem::new(Reason::RecordCorrupt, it.to_string()))?)
            }
            None => None,
        };
        let record = match record {
            Some(record) if jump != 0 => Some(self.node.with_recorded_hold(self.mailbox, record)?),
            record => record,
        };
        let database = query::get_database(&View(&**rows));
        let database = database.map_err(|fault| status::fault(&fault, self.from))?;
        let adopt = AdoptMailbox {
            mailbox_id: id_bytes(self.mailbox),
            record: record.unwrap_or_default(),
            last_uid_validity: database.last_uid_validity,
            move_id: self.id,
            jump,
        };
        self.change(self.to, adopt).await.map(drop)
    }

    fn messages(&self, view: &Rows) -> Result<u64, Problem> {
        let mailbox = query::get_mailbox(&View(&**view), self.mailbox);
        let mailbox = mailbox.map_err(|fault| status::fault(&fault, self.from))?;
        Ok(mailbox.map_or(0, |mailbox| mailbox.messages))
    }

    /// Sends what changed between two views; gives how many rows. Short pages share a command, because each command
    /// costs a few round trips and each table starts a new page.
    async fn send(
        &self,
        before: Option<&Rows>,
        now: &Rows,
        progress: &mut Progress,
    ) -> Result<u64, Problem> {
        let (mut next, mut sent): (Option<Bytes>, u64) = (None, 0);
        let mut gathered = Vec::new();
        loop {
            let (old, new, mailbox) = (before.cloned(), now.clone(), self.mailbox);
            let read = move || {
                let old = old.as_ref().map(|old| View(&**old));
                query::changed_rows(old.as_ref(), &View(&*new), mailbox, next, ROWS)
            };
            let ChangedRows { rows, next: following } = self.on_disk(read).await?;
            sent += rows.len() as u64;
            if (gathered.len() + rows.len()) as u64 > SWEEP_ROWS.max {
                self.ship(std::mem::take(&mut gathered), now, progress).await?;
            }
            gathered.extend(rows);
            match following {
                Some(from) => next = Some(from),
                None => return self.ship(gathered, now, progress).await.map(|()| sent),
            }
        }
    }

    /// Reports the progress between commands, because a page of rows can take minutes on a thin link.
    async fn ship(
        &self,
        rows: Vec<mailbox::command::AdoptedRow>,
        now: &Rows,
        progress: &mut Progress,
    ) -> Result<(), Problem> {
        let mut shipment = Shipment::of(rows);
        loop {
            let (part, rest) = self.next_part(&shipment, now).await?;
            let Some(part) = part else { return Ok(()) };
            shipment = rest;
            if progress.reported.is_none_or(|at| at.elapsed() > LOOK) {
                self.claim(self.id, *progress).await?;
                progress.reported = Some(Instant::now());
            }
            let mailbox_id = id_bytes(self.mailbox);
            let step = self.steps.fetch_add(1, Ordering::Relaxed) + 1;
            let rows = AdoptRows { mailbox_id, move_id: self.id, step, ..part };
            let is_email = |key: &Bytes| key.first() == Some(&keys::table::EMAIL);
            let emails = rows.rows.iter().filter(|row| is_email(&row.key)).count() as u64;
            self.change(self.to, rows).await?;
            progress.copied = (progress.copied + emails).min(progress.messages);
        }
    }

    /// The next command of a shipment, and what is left of it. The source goes after the move, so a body is sent as a
    /// gap only if no copy has it.
    async fn next_part(
        &self,
        shipment: &Shipment,
        now: &Rows,
    ) -> Result<(Option<AdoptRows>, Shipment), Problem> {
        for _ in 0..ROUNDS {
            let (view, mut rest) = (GapView(now.clone()), shipment.clone());
            let (mut part, rest) =
                self.on_disk(move || Ok((rest.next(&View(&view))?, rest))).await?;
            let chunks = part.as_mut().map_or(&mut [][..], |part| &mut part.bodies);
            // The other database may have the same body, and have lost it.
            chunks.iter_mut().for_each(|chunk| chunk.replaces = true);
            let gaps = chunks.iter().filter(|it| it.is_gap()).filter_map(StageChunk::key);
            if self.may_send(gaps.collect()).await? {
                return Ok((part, rest));
            }
        }
        Err(status::repairing(self.from))
    }

    /// Whether these rows may be sent as gaps. False means that some of them can be read now.
    async fn may_send(&self, gaps: Vec<Bytes>) -> Result<bool, Problem> {
        if gaps.is_empty() {
            return Ok(true);
        }
        let count = gaps.len();
        if matches!(self.source, Source::Copy(_)) {
            let verdicts = self.node.repair_bodies(self.from, gaps, by()).await?;
            if verdicts.values().any(|it| matches!(it, BodyVerdict::Awaiting(_))) {
                let text = "a message is damaged, and a copy that may have it does not respond; the move \
                            continues once that node is back, or has been removed";
                return Err(Problem::new(Reason::CheckFailed, text).check("bodies-whole"));
            }
            if verdicts.values().any(|it| *it == BodyVerdict::Whole) {
                return Ok(false);
            }
        }
        tracing::warn!(db = %self.from, count, "a mailbox moves without lost message bodies");
        Ok(true)
    }

    /// Reads on a thread that may wait for the disk.
    async fn on_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ReadFault> + Send + 'static,
    ) -> Result<T, Problem> {
        match self.node.blocking(read).await {
            Some(result) => result.map_err(|fault| status::fault(&fault, self.from)),
            None => Err(Problem::new(Reason::Internal, "a read ended without an answer")),
        }
    }

    async fn end(&self) -> Result<(), Problem> {
        let order = EndMove { mailbox: id_bytes(self.mailbox), move_id: self.id };
        self.anywhere.directory(Order::EndMove(order), by()).await.map(drop)
    }

    /// Changes one of the two databases. A refusal is a problem.
    async fn change(
        &self,
        database: DatabaseId,
        operation: impl Into<Operation>,
    ) -> Result<Outcome, Problem> {
        Ok(self.anywhere.change(database, operation.into(), by()).await?.0)
    }
}

/// How far an attempt is.
#[derive(Debug, Clone, Copy, Default)]
struct Progress {
    messages: u64,
    copied: u64,
    /// When the directory last heard of it.
    reported: Option<Instant>,
}

impl Progress {
    fn begin(messages: u64) -> Self {
        Self { messages, copied: 0, reported: Some(Instant::now()) }
    }
}

fn by() -> Instant {
    Instant::now() + STEP
}
