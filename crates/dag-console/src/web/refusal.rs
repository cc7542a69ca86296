//! The error page: what went wrong, why, what to do next, and a stable code.

use axum::http::StatusCode;
use dag_admin::console::Rejection;
use dag_admin::exit::Exit;
use dag_admin::failure::Failure;
use dag_admin::wording::readable;

use super::Reply;

/// Why a request was not carried out. All of its texts may contain users' text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub status: StatusCode,
    /// In lower case with hyphens. docs/console.md lists the console's own codes.
    pub code: &'static str,
    pub what: String,
    pub why: Vec<String>,
    pub next: Option<String>,
}

impl Refusal {
    pub fn new(status: StatusCode, code: &'static str, what: impl Into<String>) -> Self {
        Self { status, code, what: what.into(), why: Vec::new(), next: None }
    }

    /// 400: a field or parameter is not valid.
    pub fn invalid(what: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid-request", what)
    }

    /// 404.
    pub fn not_found(what: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not-found", what)
    }

    /// 500: a fault of the console or its machine. The cause is logged too.
    pub fn internal(cause: impl std::fmt::Display) -> Self {
        tracing::error!(%cause, "a request failed");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "The console failed.")
            .why(cause)
            .next("Reload the page. If that does not help, read the console's log.")
    }

    /// Adds a reason.
    pub fn why(mut self, why: impl ToString) -> Self {
        self.why.push(why.to_string());
        self
    }

    /// Says what helps: a sentence or a command.
    pub fn next(self, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()), ..self }
    }

    /// The refusal as JSON, for programs.
    pub fn json(&self) -> Reply {
        let Self { status, code, what, why, next } = self.clone();
        Reply::json(&Rejection { error: what, code: code.into(), why, next }).with_status(status)
    }
}

/// A node's reason stays the code.
impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let (status, code) = match failure.exit {
            _ if failure.is_about_caller() => (StatusCode::FORBIDDEN, "refused"),
            Exit::Usage => (StatusCode::BAD_REQUEST, "invalid-request"),
            Exit::Unreachable => (StatusCode::SERVICE_UNAVAILABLE, "no-node-responds"),
            Exit::Unknown => (StatusCode::GATEWAY_TIMEOUT, "outcome-unknown"),
            _ if failure.gave_up => (StatusCode::SERVICE_UNAVAILABLE, "refused"),
            _ => (StatusCode::CONFLICT, "refused"),
        };
        let shown = |why: &String| if failure.is_recorded { readable(why) } else { why.clone() };
        let why = failure.why.iter().map(shown).collect();
        let code = failure.reason.unwrap_or(code);
        Self { status, code, what: failure.what, why, next: failure.next }
    }
}

impl From<askama::Error> for Refusal {
    fn from(error: askama::Error) -> Self {
        Self::internal(error)
    }
}
