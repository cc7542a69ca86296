//! Switchover, drain, seed and site activation: their plans, and the calls that execute them.
//!
//! A plan has a token. A node executes a request with that token only while the facts that the plan rests on are
//! unchanged, and executes a request ID only once.

pub mod activation;
pub mod drain;
pub mod seed;
pub mod switchover;

use dag_api::admin::v1::change_activation_request::Change;
use dag_api::admin::v1::{ChangeActivationRequest, ChangeActivationResponse};

use crate::admin::{Admin, Client};
use crate::failure::{Failure, Result};
use crate::operation::ATTEMPT;
use crate::words::quoted;

/// What accompanies the request that executes a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approval {
    /// The plan's token. If it is empty, the change is judged only by the current state.
    pub token: String,
    /// A repeated request with this ID returns the first one's operation.
    pub request_id: String,
    /// For the audit log.
    pub reason: String,
}

impl Approval {
    /// With a new request ID.
    pub fn new(token: Option<String>, reason: String) -> Self {
        Self { token: token.unwrap_or_default(), request_id: new_request_id(), reason }
    }
}

/// A random request ID.
pub fn new_request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Whether a change was rejected because its plan is out of date.
pub fn is_stale(failure: &Failure) -> bool {
    failure.check.as_deref() == Some("plan-token")
}

/// A `dagctl` command as a shell must be given it. Options without a value are left out.
fn command<'a>(words: &[&str], options: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let options = options.into_iter().filter(|(_, value)| !value.is_empty());
    let options = options.map(|(option, value)| format!("--{option} {}", quoted(value)));
    let words = ["dagctl"].iter().chain(words).map(|word| quoted(word));
    words.chain(options).collect::<Vec<_>>().join(" ")
}

fn skips(checks: &[String]) -> impl Iterator<Item = (&str, &str)> {
    checks.iter().map(|check| ("skip", check.as_str()))
}

/// Changes where databases may become active.
pub async fn change_activation(
    change: Change,
    reason: String,
    admin: &Admin,
) -> Result<ChangeActivationResponse> {
    let request = ChangeActivationRequest { reason, change: Some(change) };
    let doing = "Cannot change where databases may be active.";
    admin.change(doing, ATTEMPT, &request, Client::change_activation).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_can_be_pasted_whatever_its_values_contain() {
        let skipped = ["copy-queue".to_owned(), "x; reboot".to_owned()];
        let options = skips(&skipped).chain([("to", ""), ("apply", "p1-0")]);
        assert_eq!(
            command(&["node", "drain", "$(n1)"], options),
            "dagctl node drain '$(n1)' --skip copy-queue --skip 'x; reboot' --apply p1-0"
        );
    }
}
