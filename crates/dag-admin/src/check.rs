//! The conditions that must hold before a change, and the error of a plan for which one does not.

use dag_api::admin::v1::MoveCheck;
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::Failure;

/// One check of a plan.
#[derive(Debug, Default, Clone, Serialize)]
pub struct CheckLine {
    /// A stable name.
    pub name: String,
    /// What was found.
    pub value: String,
    /// What is needed.
    pub limit: String,
    /// The check was made, and it holds.
    pub passed: bool,
    /// `--skip` accepts its name.
    pub skippable: bool,
    /// It failed, and the operator chose to proceed.
    pub skipped: bool,
    /// What to do if it rejects the change.
    pub advice: String,
    /// The plan could not make it, so it neither holds nor fails. `value` says why.
    pub not_checked: bool,
}

impl CheckLine {
    /// A check that the client makes.
    pub fn new(name: &str, value: impl Into<String>, limit: &str, passed: bool) -> Self {
        let (name, value, limit) = (name.to_owned(), value.into(), limit.to_owned());
        Self { name, value, limit, passed, ..Self::default() }
    }

    /// A check that only the real run makes.
    pub fn not_checked(name: &str, why: impl Into<String>, limit: &str) -> Self {
        Self { not_checked: true, ..Self::new(name, why, limit, false) }
    }

    /// Whether it rejects the change.
    pub fn fails(&self) -> bool {
        !self.passed && !self.skipped && !self.not_checked
    }
}

/// A check that a node has made.
pub fn check(check: &MoveCheck) -> CheckLine {
    CheckLine {
        name: check.name.clone(),
        value: check.value.clone(),
        limit: check.limit.clone(),
        passed: check.passed,
        skippable: check.skippable,
        skipped: check.skipped,
        advice: check.advice.clone(),
        not_checked: false,
    }
}

/// The error for the first check that fails, if one does.
pub fn refused(checks: &[CheckLine], what: String) -> Option<Failure> {
    let CheckLine { name, value, limit, advice, .. } = checks.iter().find(|check| check.fails())?;
    let mut why = format!("{name}: found {value}; needed {limit}");
    if !advice.is_empty() {
        why.push_str(&format!("; {advice}"));
    }
    Some(Failure::new(Exit::Refused, what).why(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(name: &str, passed: bool, skipped: bool) -> CheckLine {
        let advice = if passed { "" } else { "`dagctl ops list` shows it" }.to_owned();
        CheckLine { skipped, advice, ..CheckLine::new(name, "DB1", "none", passed) }
    }

    #[test]
    fn a_plan_is_refused_by_the_first_check_that_fails_and_was_not_skipped() {
        let checks = [line("a", true, false), line("b", false, true), line("c", false, false)];
        let refused = refused(&checks, "n3 would not be removed.".into()).expect("c fails");
        assert_eq!(refused.exit, Exit::Refused);
        let text = refused.to_string();
        assert!(text.contains("c: found DB1; needed none; `dagctl ops list` shows it"), "{text}");
        assert!(super::refused(&checks[..2], "no".into()).is_none());
    }
}
