//! The content of a report. Its fields are the keys of the JSON.

use serde::{Deserialize, Serialize};

use super::{Period, Time};
use crate::losses::Merge;

/// What is known about the mail service of one mailbox or domain.
#[derive(Debug, Serialize)]
pub struct Report {
    pub(super) kind: &'static str,
    pub(super) customer: String,
    pub(super) mailboxes: u64,
    #[serde(flatten)]
    pub(super) period: Period,
    pub(super) created: Time,
    /// Everything that was asked for could be read.
    pub complete: bool,
    /// Why it is not complete.
    pub(super) problems: Vec<Remark>,
    pub(super) service: Option<Service>,
    pub(super) messages: Option<Messages>,
    pub(super) losses: Vec<Loss>,
    /// What even a complete report cannot know.
    pub(super) limits: Vec<Remark>,
}

#[derive(Debug, Serialize)]
pub(super) struct Service {
    pub receiving: Availability,
    pub reading: Availability,
    /// None unless the console probes submission.
    pub sending: Option<Availability>,
    pub incidents: Vec<Incident>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Availability {
    /// The good share of the measured mailbox-time, from 0 to 1. None if nothing was measured.
    pub available: Option<f64>,
    /// The measured share of all mailbox-time.
    pub measured: f64,
    pub interruptions: Vec<Interruption>,
    pub unmeasured: Vec<Interruption>,
}

/// An interruption of the service, or of its measurement.
#[derive(Debug, Serialize)]
pub(super) struct Interruption {
    #[serde(flatten)]
    pub period: Period,
    pub seconds: u64,
    /// Less than `seconds` if only some attempts failed.
    pub failed_seconds: f64,
    /// The most that were concerned at one time.
    pub mailboxes: u64,
    /// It had not ended when the report's period did.
    pub ongoing: bool,
}

/// An incident as the status page shows it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Incident {
    /// Its public title.
    pub title: String,
    /// When it started.
    pub from: Time,
    /// None while it is open.
    pub until: Option<Time>,
    /// Oldest first.
    pub notes: Vec<Note>,
}

/// A public note, without its author.
#[derive(Debug, Serialize, Deserialize)]
pub struct Note {
    /// When it was written.
    pub time: Time,
    /// Such as `investigating`.
    pub stage: String,
    /// Plain text.
    pub text: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Messages {
    /// The part of the report's period that the trace covers.
    #[serde(flatten)]
    pub period: Period,
    #[serde(flatten)]
    pub total: Counts,
    pub rejections: Vec<Rejection>,
    /// Only days with a delivery attempt.
    pub days: Vec<Day>,
    pub lines: Option<Vec<Line>>,
}

/// Delivery attempts, counted once for each recipient.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Counts {
    pub stored: u64,
    pub repeated: u64,
    pub rejected: u64,
    pub rerouted: u64,
}

impl Counts {
    pub(super) fn add(&mut self, outcome: Outcome, attempts: u64) {
        *match outcome {
            Outcome::Stored => &mut self.stored,
            Outcome::Repeated => &mut self.repeated,
            Outcome::Rejected => &mut self.rejected,
            Outcome::Rerouted => &mut self.rerouted,
        } += attempts;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Stored,
    /// It had been stored before, and was not stored again.
    Repeated,
    Rejected,
    /// It reached a database that did not hold the recipient at that moment.
    Rerouted,
}

#[derive(Debug, Serialize)]
pub(super) struct Rejection {
    pub code: String,
    pub text: &'static str,
    pub count: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct Day {
    pub day: Time,
    #[serde(flatten)]
    pub counts: Counts,
}

#[derive(Debug, Serialize)]
pub(super) struct Line {
    pub time: Time,
    /// Orders the lines of one second: its nanoseconds, and then the database.
    #[serde(skip)]
    pub order: (i32, u64),
    pub outcome: Outcome,
    pub reason: Option<String>,
    pub recipient: String,
    pub sender: String,
    pub message_id: String,
    pub queue_id: String,
    pub size: u64,
}

/// A period from which acknowledged mail may be missing.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Loss {
    /// None if the start is unknown.
    pub from: Option<Time>,
    pub until: Time,
    pub merge: Merge,
    /// A server accepted mail that was on one disk until its delivery.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unprotected_queue: bool,
}

/// A statement about the report itself, with a stable code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct Remark {
    pub code: &'static str,
    pub text: &'static str,
}

impl Remark {
    pub(super) const TRACE_UNREADABLE: Self = Self {
        code: "trace-unreadable",
        text: "Some or all of the delivery records could not be read. Their messages are not counted.",
    };
    pub(super) const POSSIBLY_STALE: Self = Self {
        code: "possibly-stale",
        text: "Some delivery records were read from a standby copy, which may be missing recent messages.",
    };
    pub(super) const DIRECTORY_STALE: Self = Self {
        code: "directory-stale",
        text: "The list of mailboxes was read from a standby copy, which may be missing recent changes.",
    };
    pub(super) const DATABASE_REMOVED: Self = Self {
        code: "database-removed",
        text: "Mail was moved from storage that has since been removed with its delivery records. \
               Messages from before that move are not counted.",
    };
    pub(super) const TOO_MANY_LINES: Self = Self {
        code: "too-many-lines",
        text: "There are too many messages to list them individually. The counts include all of them.",
    };
    pub(super) const MEASUREMENTS_UNREADABLE: Self = Self {
        code: "measurements-unreadable",
        text: "The measurements of availability could not be read, so interruptions are unknown.",
    };
    pub(super) const MEASUREMENTS_NOT_ASKED: Self = Self {
        code: "measurements-not-asked",
        text: "This report was created without measurements of availability, so interruptions are unknown.",
    };
    pub(super) const TRACE_EXPIRED: Self = Self {
        code: "trace-expired",
        text: "The period starts more than 30 days ago. Older messages are not counted.",
    };
    pub(super) const PRESENT_MAILBOXES: Self = Self {
        code: "present-mailboxes",
        text: "The report follows the mailboxes that exist today, through their recorded moves. Mail \
               to mailboxes and aliases that have since been removed may not be counted.",
    };
    pub(super) const PROBES: Self = Self {
        code: "probes",
        text: "Availability is measured with test messages to the storage that holds these \
               mailboxes. An interruption between two tests, or a problem of a single account, is \
               not detected. Unmeasured time is never counted as available.",
    };
    pub(super) const RECOVERED_MAIL: Self = Self {
        code: "recovered-mail",
        text: "The delivery records from a period of possible loss may be missing too. Messages \
               that were recovered later are in the mailbox, but are not counted here.",
    };
    pub(super) const OUTSIDE_THE_STORE: Self = Self {
        code: "outside-the-store",
        text: "Delivery records are kept for 30 days, and only for mail that reached the mail store. \
               Mail that was deferred during an interruption is counted when it arrived. Mail that \
               was stopped earlier, for example by a spam filter or for an unknown recipient, and \
               mail that you sent are unknown here.",
    };
    pub(super) const QUEUES_UNKNOWN: Self = Self {
        code: "queues-unknown",
        text: "No mail server has reported its queue, so periods in which mail in transit was \
               unprotected are not listed.",
    };
    pub(super) const EARLIER_LOSSES: Self = Self {
        code: "earlier-losses",
        text: "A period of possible loss is listed for 13 months, unless a later one followed it before \
               the cluster had DAG version 4. Restores from a backup or snapshot are not listed.",
    };
}
