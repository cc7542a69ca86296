//! Restores many mailboxes in parallel.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use backup::{Point, Repository};
use dag_admin::admin::Client;
use dag_admin::failure::Result;
use dag_api::admin::v1::GetSettingsRequest;
use dag_types::MailboxId;
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use mailbox::records::MailboxSettings;
use tokio::sync::Semaphore;

use super::holding;
use super::queue::{Demand, Queue};
use super::report::{Note, Report};
use super::service::Service;
use super::source::{Saved, Source};
use super::transfer::{Context, Fault, IN_FLIGHT_BYTES, Restored, Transfer, UNKNOWN_HOLD};
use crate::repository::cannot_use;

const PARALLEL: u16 = 16;
/// The cache for mailboxes that are all read at once. No later one needs their blocks, which a large one has many of.
const SMALL_CACHE_BYTES: usize = 128 << 20;
/// The time between two questions about logins.
const POLL: Duration = Duration::from_millis(250);

/// One mailbox to restore.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Task<'a> {
    /// The mailbox as the restore point has it.
    pub mailbox: &'a Saved,
    /// The database that receives it.
    pub to: u64,
    /// The holding database in which the directory lists it.
    pub holding: Option<u64>,
    /// The lost database in which the directory may list it, or 0.
    pub lost: u64,
}

/// The operator's choices for a restore.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// These mailboxes are restored before all others.
    pub first: Vec<String>,
    /// The number of mailboxes that are restored concurrently, if it is not the default.
    pub parallel: Option<u16>,
    /// A mailbox whose backup is corrupt or incomplete is created empty.
    pub empty_if_damaged: bool,
}

/// The progress of a restore.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// This plan has passed its checks, and is executed now.
    Approved(&'a Report),
    /// After this many milliseconds, every live mailbox receives mail.
    Receiving(u64),
    /// The transfers start.
    Started {
        /// The number of mailboxes.
        mailboxes: usize,
        /// Their total size.
        size_bytes: u64,
    },
    /// This many more bytes are done.
    Advanced(u64),
    /// One more mailbox has been restored.
    Restored,
    /// This mailbox was not restored, for this reason.
    Failed(&'a Saved, &'a str),
    /// The transfers of a drill have ended, and its messages are compared.
    Comparing,
}

/// What the mailboxes of one restore have in common.
pub(crate) struct Job<'a> {
    /// The DAG that receives the mailboxes.
    pub service: &'a Service,
    /// The repository that is read.
    pub repository: &'a Repository,
    /// The restore point.
    pub source: &'a Source,
    /// The distance that the counters jump, which also identifies the restore.
    pub jump: u32,
    /// The operator's choices.
    pub options: Options,
}

impl Job<'_> {
    /// Restores the mailboxes, and adds the result of each to the report. A mailbox that fails does not affect the
    /// others. An error means that the DAG or the repository is unavailable.
    pub async fn run(
        &self,
        tasks: &[Task<'_>],
        report: &mut Report,
        progress: &dyn Fn(Event<'_>),
    ) -> Result {
        if tasks.is_empty() {
            return Ok(());
        }
        fit_cache(self.repository, tasks.len());
        let size_bytes = tasks.iter().map(|task| task.mailbox.size_bytes()).sum();
        let highest = self.repository.highest_counters().await;
        let highest = highest.map_err(cannot_use("read the highest counters"))?;
        let context = Context {
            job: self,
            highest,
            latest: self.latest(report).await?,
            defaults: self.defaults().await?,
            progress,
            in_flight: Semaphore::new(IN_FLIGHT_BYTES),
        };
        progress(Event::Started { mailboxes: tasks.len(), size_bytes });
        let by_id: HashMap<MailboxId, &Task> = tasks.iter().map(|it| (it.mailbox.id, it)).collect();
        let mut queue = self.queue(tasks)?;
        let holding = tasks.iter().find_map(|task| task.holding);
        if let Some(holding) = holding {
            holding::awaited(self.service, holding)
                .await
                .into_iter()
                .for_each(|id| queue.awaited(id));
        }
        let mut logins = pin!(stream::repeat(()).then(|()| self.logins(holding)));
        let mut running = FuturesUnordered::new();
        loop {
            while let Some(id) = queue.next(running.len()) {
                let (task, context) = (by_id[&id], &context);
                running
                    .push(async move { (task.mailbox, Transfer::new(context, task).run().await) });
            }
            tokio::select! {
                finished = running.next() => {
                    let Some((mailbox, result)) = finished else { return Ok(()) };
                    note(mailbox, result, progress, report)?;
                }
                Some(ids) = logins.next() => ids.into_iter().for_each(|id| queue.awaited(id)),
            }
        }
    }

    fn queue(&self, tasks: &[Task]) -> Result<Queue> {
        let mut first = HashMap::new();
        for (position, name) in self.options.first.iter().enumerate() {
            first.entry(self.source.find(name)?.id).or_insert(Demand::Listed(position));
        }
        let entry = |Task { mailbox, .. }: &Task| {
            let usual = if mailbox.is_deleted { Demand::Deleted } else { Demand::Idle };
            (mailbox.id, first.get(&mailbox.id).copied().unwrap_or(usual), mailbox.size_bytes())
        };
        Ok(Queue::new(tasks.iter().map(entry), self.options.parallel.unwrap_or(PARALLEL).into()))
    }

    async fn logins(&self, holding: Option<u64>) -> Vec<MailboxId> {
        let Some(holding) = holding else { return std::future::pending().await };
        tokio::time::sleep(POLL).await;
        holding::awaited(self.service, holding).await
    }

    /// The points that have the litigation holds which were set after the restored one: the latest trusted point, and
    /// the latest of all. A false hold loses nothing, so it is believed even if an intruder may have set it.
    async fn latest(&self, report: &mut Report) -> Result<Vec<(Repository, Point)>> {
        let mut views = vec![Ok(self.repository.clone())];
        if self.repository.trust_until().is_some() {
            views.push(self.repository.with_untrusted().await);
        }
        let mut points: Vec<(Repository, Point)> = Vec::new();
        for view in views {
            let known = points.last().map_or(self.source.number, |(_, point)| point.number);
            let read = async {
                let view = view?;
                let Some(latest) = view.latest().filter(|it| it.number != known) else {
                    return Ok(None);
                };
                view.point(latest.number).await.map(|point| Some((view, point)))
            };
            match read.await {
                Ok(point) => points.extend(point),
                Err(error @ backup::Error::Target(_)) => {
                    return Err(cannot_use("read the latest restore point")(error));
                }
                Err(error) => report.warnings.push(format!("{UNKNOWN_HOLD}: {error}")),
            }
        }
        Ok(points)
    }

    async fn defaults(&self) -> Result<MailboxSettings> {
        let (admin, request) = (self.service.admin(), GetSettingsRequest {});
        let response =
            admin.ask("Cannot read the settings.", &request, Client::get_settings).await?;
        let settings = response.settings.unwrap_or_default();
        let (retention_ms, quota_bytes) = (settings.retention_ms(), settings.quota_bytes());
        Ok(MailboxSettings { retention_ms, quota_bytes, ..MailboxSettings::default() })
    }
}

/// Shrinks the repository's cache if only a few mailboxes are restored.
pub(crate) fn fit_cache(repository: &Repository, mailboxes: usize) {
    if mailboxes <= PARALLEL.into() {
        repository.set_cache_bytes(SMALL_CACHE_BYTES);
    }
}

fn note(
    mailbox: &Saved,
    result: Result<Restored, Fault>,
    progress: &dyn Fn(Event<'_>),
    report: &mut Report,
) -> Result {
    report.was_rejected |= matches!(result, Err(Fault::Rejected(_)));
    report.found_damage |= matches!(result, Err(Fault::Damaged(_)));
    match result {
        Ok(Restored { held_messages, emptied_because, warnings, damaged }) => {
            progress(Event::Restored);
            report.restored += 1;
            report.held_messages += held_messages;
            report.empty.extend(emptied_because.map(|why| Note::new(mailbox, why)));
            report.damaged_messages.extend(damaged.into_iter().map(|it| Note::new(mailbox, it)));
            report.warnings.extend(warnings.iter().map(|it| format!("{}: {it}", mailbox.name())));
        }
        Err(Fault::Damaged(why) | Fault::Rejected(why)) => {
            progress(Event::Failed(mailbox, &why));
            report.failed.push(Note::new(mailbox, why));
        }
        Err(Fault::Unavailable(failure)) => return Err(*failure),
    }
    Ok(())
}
