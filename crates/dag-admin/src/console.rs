//! The JSON with which a console responds to `dagctl`, which prints most of it unchanged. Times are in RFC 3339.

use serde::{Deserialize, Serialize};

/// Why a request was not executed.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rejection {
    /// What went wrong.
    pub error: String,
    /// A stable code for programs.
    pub code: String,
    /// The causes.
    #[serde(default)]
    pub why: Vec<String>,
    /// What to do next.
    pub next: Option<String>,
}

/// A link that signs a person in once.
#[derive(Debug, Serialize, Deserialize)]
pub struct SignInLink {
    /// Its address.
    pub url: String,
    /// The person.
    pub name: String,
    /// How long it is valid.
    pub expires_in_seconds: u64,
}

/// A private page for one customer.
#[derive(Debug, Serialize, Deserialize)]
pub struct CustomerLink {
    /// Its address, which is empty in a plan for a new link.
    pub url: String,
    /// `mailbox` or `domain`.
    pub kind: String,
    /// The address or the domain.
    pub customer: String,
    /// Who issued it.
    pub issued_by: String,
    /// When it was issued.
    pub issued: String,
}

/// The result of resetting a baseline.
#[derive(Debug, Serialize, Deserialize)]
pub struct BaselineReset {
    /// The console that has the baseline.
    pub console: String,
    /// Whether a warning has ended.
    pub ended_warning: bool,
    /// What is different now.
    pub message: String,
}

/// A note on the status page.
#[derive(Debug, Serialize, Deserialize)]
pub struct Note {
    /// Its own ID.
    pub id: String,
    /// The ID of its incident.
    pub incident: String,
    /// When it was written.
    pub time: String,
    /// Who wrote it, unless it is automatic.
    pub author: Option<String>,
    /// The console at which it was written.
    pub console: String,
    /// The incident's stage from now on.
    pub stage: String,
    /// How badly the service is affected.
    pub impact: String,
    /// The incident's title from now on.
    pub title: String,
    /// Plain text with line feeds.
    pub text: String,
    /// When the next note is promised.
    pub next_update: Option<String>,
    /// The start of a maintenance.
    pub start: Option<String>,
    /// The end of a maintenance.
    pub end: Option<String>,
    /// The ID of the note that it corrects.
    pub corrects: Option<String>,
}

/// The result of publishing or planning a note.
#[derive(Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// The note.
    pub note: Note,
    /// Whether it is known to be on the status page.
    pub is_public: bool,
    /// What the author should know.
    pub warnings: Vec<String>,
}

/// An incident or a maintenance.
#[derive(Debug, Serialize, Deserialize)]
pub struct Incident {
    /// Its ID.
    pub id: String,
    /// Its latest title.
    pub title: String,
    /// Its latest stage.
    pub stage: String,
    /// Whether it is a maintenance.
    pub is_maintenance: bool,
    /// When it started.
    pub began: String,
    /// When it ended.
    pub ended: Option<String>,
    /// When the next note is due.
    pub note_due: Option<String>,
    /// Whether that time has passed.
    pub is_overdue: bool,
    /// Its notes.
    pub notes: Vec<Note>,
}

/// The incidents that a console knows.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listing {
    /// The newest is first.
    pub incidents: Vec<Incident>,
    /// What keeps the status page from being current.
    pub warnings: Vec<String>,
}
