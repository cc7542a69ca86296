//! The evidence report for a mailbox or domain, which a provider hands to its customer.
//!
//! ```text
//!  the directory ──► where the mailboxes were, and when ──► the trace of those databases ──► counts
//!                                    │                      the status ──► periods of possible loss
//!                                    └──► a console's measurements ──► availability, interruptions
//! ```
//!
//! A [`Report`] names no node, site or database. Whatever could not be read makes it incomplete, and it says so.

mod homes;
mod losses;
mod messages;
mod page;
mod period;
mod report;
mod service;

use dag_api::admin::v1::GetStatusResponse;
use dag_types::DatabaseId;

use crate::admin::Admin;
use crate::customer::Customer;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::trace::Search;
use homes::Homes;
pub use homes::entries;
pub use page::STYLE;
pub use period::{Period, Time};
pub use report::{Incident, Note, Report};
use report::{Loss, Messages, Remark};
pub use service::{Measured, Measurements, Question};

/// How far back the nodes' trace reaches, in seconds.
const TRACE_KEPT: u64 = 30 * period::DAY;
const STALE_DIRECTORY: &str = "The active copy of the directory did not respond.";

/// What a report is to cover.
#[derive(Debug, Clone)]
pub struct Query {
    /// Whom it is about.
    pub customer: Customer,
    /// The time that it covers.
    pub period: Period,
    /// If set, the report has a line for each message, provided that there are no more than this.
    pub lines_max: Option<usize>,
    /// Searches the trace of every database, instead of those that the mailboxes are known to have been in.
    pub all_databases: bool,
}

/// What the nodes know about a [`Query`].
pub struct Evidence {
    query: Query,
    created: Time,
    homes: Homes,
    messages: Option<Messages>,
    losses: Vec<Loss>,
    problems: Vec<Remark>,
    limits: Vec<Remark>,
    causes: Vec<String>,
}

impl Evidence {
    /// Reads the trace as `person`, whom the nodes audit, and the directory as `viewer`.
    pub async fn gather(
        query: Query,
        person: &Admin,
        viewer: &Admin,
        status: &GetStatusResponse,
    ) -> Result<Self> {
        let created = Time::now();
        let reason = match person.way().reason.as_str() {
            "" => "evidence report".to_owned(),
            reason => format!("evidence report: {reason}"),
        };
        let person = person.clone().because(reason);
        let search = Search::in_bulk(&person, status);
        let (filter, homes) = Homes::find(&query.customer, &search, viewer, status).await?;
        if homes.mailboxes == 0 && !query.all_databases {
            if homes.is_possibly_stale {
                let what = format!("Cannot find the mailboxes of {}.", query.customer);
                return Err(Failure::new(Exit::Failed, what)
                    .why(STALE_DIRECTORY)
                    .next("dagctl status"));
            }
            let what = format!("There is no mailbox at {}.", query.customer);
            return Err(Failure::new(Exit::Failed, what)
                .next("Check the spelling. If its mailboxes were purged, search all databases."));
        }
        let mut evidence = Self {
            losses: losses::of(status, &homes, query.period),
            query,
            created,
            homes,
            messages: None,
            problems: Vec::new(),
            limits: Vec::new(),
            causes: Vec::new(),
        };
        if evidence.homes.is_possibly_stale {
            evidence.problems.push(Remark::DIRECTORY_STALE);
            evidence.causes.push(STALE_DIRECTORY.into());
        }
        if status.queues.is_empty() && status.databases.iter().any(|it| it.spool) {
            evidence.problems.push(Remark::QUEUES_UNKNOWN);
            evidence
                .causes
                .push("No upkeep service has reached the spool in the last minute.".into());
        }
        if let Some(traced) = evidence.traced() {
            let databases = evidence.databases(&search, traced);
            let lines_max = evidence.query.lines_max;
            let found = messages::count(&search, &databases, filter, traced, lines_max).await?;
            evidence.take(found, status);
        }
        Ok(evidence)
    }

    /// What to ask a console.
    pub fn question(&self) -> Question {
        let Period { from, until } = self.query.period;
        Question { databases: self.homes.names(self.query.period), from: from.0, until: until.0 }
    }

    /// Completes the report with a console's response to the [question](Self::question). `None` means that it
    /// was not asked. Also returns the causes of its problems, which unlike the report name databases.
    pub fn report(mut self, measurements: Option<Result<Measurements>>) -> (Report, Vec<String>) {
        let period = self.query.period;
        let service = match measurements {
            Some(Ok(measurements)) => Some(service::of(&self.homes, period, measurements)),
            Some(Err(failure)) => {
                self.causes.push(format!("{} {}", failure.what, failure.why.join("; ")));
                self.problems.push(Remark::MEASUREMENTS_UNREADABLE);
                None
            }
            None => {
                self.limits.push(Remark::MEASUREMENTS_NOT_ASKED);
                None
            }
        };
        if self.traced() != Some(period) {
            self.limits.push(Remark::TRACE_EXPIRED);
        }
        self.limits.extend(service.is_some().then_some(Remark::PROBES));
        self.limits.extend((!self.losses.is_empty()).then_some(Remark::RECOVERED_MAIL));
        self.limits.extend([Remark::OUTSIDE_THE_STORE, Remark::EARLIER_LOSSES]);
        let report = Report {
            kind: self.query.customer.kind(),
            customer: self.query.customer.to_string(),
            mailboxes: self.homes.mailboxes,
            period,
            created: self.created,
            complete: self.problems.is_empty(),
            problems: self.problems,
            service,
            messages: self.messages,
            losses: self.losses,
            limits: self.limits,
        };
        (report, self.causes)
    }

    /// The part of the period that the trace still covers.
    fn traced(&self) -> Option<Period> {
        let oldest = Time(self.created.0.saturating_sub(TRACE_KEPT));
        // "The last 30 days" were chosen a moment before the report was started.
        let is_covered = self.query.period.from.0 + 60 >= oldest.0;
        let from = if is_covered { self.query.period.from } else { oldest };
        self.query.period.overlap(Period { from, ..self.query.period })
    }

    /// The databases whose trace is searched.
    fn databases(&mut self, search: &Search<'_>, traced: Period) -> Vec<DatabaseId> {
        let existing = search.databases();
        let homes = self.homes.ids(traced);
        if homes.iter().any(|id| *id != homes::UNRECORDED && !existing.contains(id)) {
            self.problems.push(Remark::DATABASE_REMOVED);
            self.causes.push("A database that the mail was in has been removed.".into());
        }
        if self.query.all_databases || homes.contains(&homes::UNRECORDED) {
            return existing;
        }
        self.limits.push(Remark::PRESENT_MAILBOXES);
        existing.into_iter().filter(|id| homes.contains(id)).collect()
    }

    fn take(&mut self, found: messages::Found, status: &GetStatusResponse) {
        let name = |id| homes::name(status, id).unwrap_or_default();
        for (database, failure) in &found.unread {
            let why = failure.why.join("; ");
            self.causes.push(format!("The trace of {} cannot be read: {why}", name(*database)));
        }
        for database in &found.stale {
            self.causes.push(format!("The active copy of {} did not respond.", name(*database)));
        }
        self.problems.extend((!found.unread.is_empty()).then_some(Remark::TRACE_UNREADABLE));
        self.problems.extend((!found.stale.is_empty()).then_some(Remark::POSSIBLY_STALE));
        if let Some(limit) = self.query.lines_max.filter(|_| found.has_too_many_lines) {
            self.problems.push(Remark::TOO_MANY_LINES);
            self.causes.push(format!("More than {limit} lines match. Choose a shorter period."));
        }
        self.messages = found.messages;
    }
}
