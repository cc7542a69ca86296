//! Takes restore points. Each round starts a capture for every database that has none running, and its segment has the
//! captures that finish in time.

mod description;
mod guard;
mod segment;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use backup::{FailedMailbox, Findings, Sealed};
use backup_rules::Round;
use dag_types::{DatabaseId, MailboxId};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use self::description::Description;
pub use self::guard::SecondAgent;
use self::segment::{Prepared, Reading};
use crate::calendar;
use crate::capture::{Ahead, Captured, Check, Task};
use crate::context::{Context, Point, millis};
use crate::gaps::Gaps;
use crate::health::Job;
use crate::listing::Listings;
use crate::lock;
use crate::mirror::{Mirror, Saved, is_mirror_fault};
use crate::source::Overview;

/// The bounds of the time that a capture may spend on comparisons before it leaves the rest to the next one.
const BUDGET: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(20));

/// The captures of one database.
#[derive(Default)]
struct Lane {
    name: String,
    /// Set from the start of a capture until its result is saved or lost: the number in its objects of bodies.
    busy: Option<u64>,
    ahead: Option<Ahead>,
    check: Option<MailboxId>,
    has_failed: bool,
}

pub struct Rounds<'a> {
    context: Arc<Context>,
    mirror: &'a Mirror,
    point: Arc<Point>,
    listings: Listings,
    description: Description,
    lanes: BTreeMap<DatabaseId, Lane>,
    running: JoinSet<(DatabaseId, Ahead, anyhow::Result<Captured>)>,
    finished: BTreeMap<DatabaseId, Captured>,
    /// What the last round read.
    reading: Option<Reading>,
    /// A segment that is in the outbox, and not known to be uploaded.
    sending: Option<Prepared>,
    /// The latest segment, in case the target loses it.
    sent: Option<Sealed>,
    has_backlog: bool,
}

impl<'a> Rounds<'a> {
    /// The mirror must be at this point; see [`crate::resume`].
    pub fn new(context: Arc<Context>, mirror: &'a Mirror, saved: Saved) -> Self {
        let gaps = Gaps::open(mirror.directory());
        if gaps.count(|_| true) == 0 {
            find_gaps_again(&context, &saved);
        }
        *lock(&context.gaps) = gaps;
        let point = Point { saved, rows: mirror.snapshot(), round: None, views: BTreeMap::new() };
        Self {
            point: context.publish(point),
            context,
            mirror,
            listings: Listings::default(),
            description: Description::default(),
            lanes: BTreeMap::new(),
            running: JoinSet::new(),
            finished: BTreeMap::new(),
            reading: None,
            sending: None,
            sent: None,
            has_backlog: false,
        }
    }

    /// The latest point.
    pub fn point(&self) -> &Point {
        &self.point
    }

    /// The databases that the last round found.
    pub fn names(&self) -> BTreeMap<DatabaseId, String> {
        let databases = self.reading.iter().flat_map(|reading| &reading.overview.databases);
        databases.map(|(database, (name, _))| (*database, name.clone())).collect()
    }

    /// Whether the last round left work that the next one can do immediately.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Whether a capture was too slow for the last round.
    pub fn is_waiting(&self) -> bool {
        !self.running.is_empty()
    }

    /// Waits until a capture that was too slow for its round has succeeded. This may be cancelled at any time.
    pub async fn late_capture(&mut self) -> anyhow::Result<()> {
        while let Some(ended) = self.running.join_next().await {
            self.end_capture(ended?)?;
            if !self.finished.is_empty() {
                return Ok(());
            }
        }
        std::future::pending().await
    }

    /// Takes one round, which waits for its captures for `patience`, or without one until all have ended.
    pub async fn take(&mut self, patience: Option<Duration>) -> anyhow::Result<()> {
        let context = self.context.clone();
        self.has_backlog = false;
        // First, so that a failure of the repository can be reported to the DAG.
        let overview = context.source.overview().await;
        let sending = self.sending.as_ref().map(|prepared| prepared.segment.name);
        guard::check_repository(&context, self.point.saved.segment, sending).await?;
        self.replace_lost_segment().await?;
        self.send().await?;
        while let Some(ended) = self.running.try_join_next() {
            self.end_capture(ended?)?;
        }
        if !self.finished.is_empty() {
            self.save().await?;
        }

        let overview = overview?;
        guard::check_dag(&context, &self.point.saved, overview.dag).await?;
        calendar::date(&context, self.point.saved.segment).await?;
        let round = self.read_directory(overview).await?;
        let mut awaited = self.start_captures(&round);
        let end = patience.map(|patience| Instant::now() + patience);
        awaited.retain(|database| end.is_none() || !self.lanes[database].has_failed);
        while !awaited.is_empty() {
            let ended = match end {
                Some(end) => timeout_at(end, self.running.join_next()).await.unwrap_or(None),
                None => self.running.join_next().await,
            };
            let Some(ended) = ended.transpose()? else { break };
            awaited.retain(|database| *database != ended.0);
            self.end_capture(ended)?;
        }
        self.save().await?;
        self.describe().await;
        context.health.rounds.inc();
        Ok(())
    }

    /// Writes a `dag/` object for the latest point if one is due.
    pub async fn describe(&mut self) {
        let result = self.description.write_if_due(&self.context, &self.point.saved).await;
        self.context.health.note(Job::Dag, "", &result);
    }

    /// Uploads the latest segment again if the target has lost it. After the loss of any other, the round ends with a
    /// `dag/` object, and the mailboxes that changed in it get new bases.
    async fn replace_lost_segment(&self) -> anyhow::Result<()> {
        let repository = &self.context.repository;
        if let Some(segment) = self.sent.as_ref().filter(|it| repository.object(it.name).is_none())
        {
            tracing::error!(
                code = "OBJECT_MISSING",
                "the repository has lost {}, which is uploaded again; check its storage",
                segment.name
            );
            self.context.upload(segment).await?;
        }
        Ok(())
    }

    async fn read_directory(&mut self, overview: Overview) -> anyhow::Result<Arc<Round>> {
        if self.reading.as_ref().is_some_and(|last| last.overview.dag != overview.dag) {
            (self.running, self.lanes) = (JoinSet::new(), BTreeMap::new());
        }
        let (noted_ms, saved) = (self.context.now_ms(), &self.point.saved);
        let directory = self.listings.read(&*self.context.source, &overview).await;
        let directory = directory.context("the directory cannot be read")?;
        let mut ledger = saved.ledger.clone();
        ledger.enter(overview.dag);
        let round = Arc::new(Round::new(noted_ms, directory, ledger));
        let rows = self.listings.to_save(&saved.directory, overview.is_restoring);
        self.reading = Some(Reading { overview, round: round.clone(), directory: rows });
        Ok(round)
    }

    /// Returns the databases whose captures it has started.
    fn start_captures(&mut self, round: &Arc<Round>) -> Vec<DatabaseId> {
        let (context, saved, mut started) = (&self.context, &self.point.saved, Vec::new());
        let databases = &self.reading.as_ref().expect("the round was read").overview.databases;
        self.lanes.retain(|database, lane| databases.contains_key(database) || lane.busy.is_some());
        context.health.retain(Job::Database, |name| databases.values().any(|it| it.0 == name));
        for (database, (name, _)) in databases {
            let lane = self.lanes.entry(*database).or_default();
            if lane.busy.is_some() {
                continue;
            }
            let is_due = |compared_ms: &u64| {
                round.noted_ms().abs_diff(*compared_ms) >= millis(context.settings.compare)
            };
            let first =
                saved.compared_ms.get(database).filter(|it| is_due(it)).map(|_| MailboxId::NIL);
            let task = Task {
                context: context.clone(),
                round: round.clone(),
                database: *database,
                mirror: self.point.rows.clone(),
                scratch: self.mirror.directory().to_owned(),
                budget: (context.settings.interval / 3).clamp(BUDGET.0, BUDGET.1),
                check: lane.check.or(first).map(Check::From),
            };
            let mut ahead = Ahead::resume(lane.ahead.take(), saved.number() + 1);
            (lane.name, lane.busy) = (name.clone(), Some(ahead.number()));
            self.running.spawn(async move {
                let result = task.run(&mut ahead).await;
                (task.database, ahead, result)
            });
            started.push(*database);
        }
        let numbers = self.lanes.values().filter_map(|lane| lane.busy);
        context.ahead_from.store(numbers.min().unwrap_or(u64::MAX), Ordering::SeqCst);
        started
    }

    fn end_capture(
        &mut self,
        (database, ahead, result): (DatabaseId, Ahead, anyhow::Result<Captured>),
    ) -> anyhow::Result<()> {
        let lane = self.lanes.get_mut(&database).expect("a busy lane stays");
        (lane.ahead, lane.has_failed) = (Some(ahead), result.is_err());
        let outcome = match result {
            Ok(captured) => {
                let outcome = captured.trouble.clone().map_or(Ok(()), |text| Err(anyhow!(text)));
                self.finished.insert(database, captured);
                outcome
            }
            Err(error) if is_mirror_fault(&error) => return Err(error),
            Err(error) => {
                lane.busy = None;
                Err(error)
            }
        };
        self.context.health.note(Job::Database, &lane.name, &outcome);
        Ok(())
    }

    /// Makes a segment of the finished captures. If that fails before it is in the outbox, they are taken again.
    async fn save(&mut self) -> anyhow::Result<()> {
        let captures = mem::take(&mut self.finished);
        for database in captures.keys() {
            self.lanes.get_mut(database).expect("a busy lane stays").busy = None;
        }
        let reading = self.reading.as_ref().expect("a capture has a round");
        let aheads = self.lanes.iter().filter_map(|(id, lane)| Some((*id, lane.ahead.as_ref()?)));
        let prepared =
            Prepared::new(&self.context, &self.point.saved, reading, captures, aheads.collect())
                .await?;
        self.mirror.outbox().save(&prepared.segment).with_context(|| {
            format!("the segment cannot be saved in {}", self.mirror.directory().display())
        })?;
        self.sending = Some(prepared);
        self.send().await
    }

    /// Uploads the segment in the outbox, and only then moves the mirror and its cursors.
    async fn send(&mut self) -> anyhow::Result<()> {
        let Some(prepared) = &self.sending else { return Ok(()) };
        self.context.upload(&prepared.segment).await?;
        let mut prepared = self.sending.take().expect("it was there");
        prepared.apply(self.mirror, &self.point.saved)?;
        let mut views = self.point.views.clone();
        views.retain(|database, _| prepared.saved.ledger.databases.contains_key(database));
        for (database, captured) in prepared.captures {
            let lane = self.lanes.get_mut(&database).expect("lanes go only when a round starts");
            lane.ahead = None;
            lane.check = match captured.check {
                Some(Check::From(next)) => Some(next),
                Some(Check::Finished) | None => None,
            };
            self.has_backlog |= captured.has_backlog || lane.check.is_some();
            views.insert(database, captured.view);
        }
        self.sent = Some(prepared.segment);
        let (saved, round) = (prepared.saved, Some(prepared.round));
        self.point =
            self.context.publish(Point { saved, rows: self.mirror.snapshot(), round, views });
        Ok(self.mirror.outbox().clear()?)
    }
}

/// Demands a new base of each mailbox that the repository records as incomplete, because the list of gaps is lost.
fn find_gaps_again(context: &Context, saved: &Saved) {
    let repository = &context.repository;
    let (protection, base_from) = (repository.protection(saved.number()), saved.number() + 1);
    let incomplete = saved.entries.values().filter(|entry| protection.has_gaps(entry));
    let mailboxes =
        incomplete.map(|it| FailedMailbox { mailbox: it.mailbox.id, base_from }).collect();
    repository.adopt_findings(&Findings { mailboxes, ..Findings::default() });
}
