//! Named checks of a plan: what was found, what is needed, and what helps.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::control::FailedCheck;

/// One check of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// Stable; `--skip NAME` where it may be skipped.
    pub name: &'static str,
    /// What was found.
    pub value: String,
    /// What is needed.
    pub limit: String,
    /// What helps where it fails; empty: nothing that is known here.
    pub advice: String,
    /// It holds.
    pub passed: bool,
    /// It may be skipped.
    pub skippable: bool,
    /// It failed and was skipped.
    pub skipped: bool,
    /// The sites and nodes that an operator has to declare lost for it to pass.
    pub to_declare_lost: Vec<String>,
}

impl Check {
    /// A check and its outcome.
    pub fn new(name: &'static str, passed: bool, value: String, limit: impl Into<String>) -> Self {
        let skippable = SKIPPABLE.contains(&name);
        let advice = match skippable {
            true => format!("use `--skip {name}` to move it anyway"),
            false => POLICIES.iter().find(|it| it.0 == name).map_or("", |it| it.1).into(),
        };
        let (limit, to_declare_lost) = (limit.into(), Vec::new());
        Self { name, value, limit, advice, passed, skippable, skipped: false, to_declare_lost }
    }

    /// With what helps where it fails.
    pub fn advice(mut self, advice: impl Into<String>) -> Self {
        self.advice = advice.into();
        self
    }
}

/// The checks of activation policies, each with what helps. A copy that fails one declines to become active, so
/// skipping it cannot work. Earlier releases offered that, so `--skip` still accepts the names.
pub(crate) const POLICIES: [(&str, &str); 4] = [
    ("node-policy", "lift the restriction with `dagctl node allow` or `dagctl node undrain`"),
    ("database-policy", "change the activation policy of the database"),
    ("site-policy", "choose another copy, or change the activation policy"),
    ("activation-suspended", "lift the suspension with `dagctl copy resume`"),
];

/// Checks whose failure costs time or breaks a wish, and loses nothing.
pub const SKIPPABLE: [&str; 5] =
    ["copy-queue", "replay-queue", "preferred-active", "move-block-time", "redundancy"];

/// The first check that forbids something, for a refusal about `subject`.
pub fn refusal(checks: &[Check], subject: &str) -> Option<FailedCheck> {
    let check = checks.iter().find(|check| !check.passed && !check.skipped)?;
    let refused = FailedCheck::new(check.name, subject, check.value.clone(), check.limit.clone());
    Some(refused.advice(check.advice.clone()))
}
