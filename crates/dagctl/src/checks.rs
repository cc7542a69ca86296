//! The checks of a plan as a table.

pub use dag_admin::check::{CheckLine, check};

use crate::output::table;

/// Checks as a table.
pub fn show_checks(checks: &[CheckLine]) -> String {
    let rows = checks.iter().map(|check| {
        let verdict = match (check.passed, check.skipped) {
            _ if check.not_checked => "NOT CHECKED",
            (true, _) => "holds",
            (false, true) => "SKIPPED",
            (false, false) => "FAILS",
        };
        [check.name.clone(), verdict.to_owned(), check.value.clone(), check.limit.clone()]
    });
    table(["CHECK", "", "FOUND", "NEEDED"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_tells_what_holds_what_fails_and_what_was_skipped() {
        let line = |passed, skipped| CheckLine { skipped, ..CheckLine::new("a", "1", "0", passed) };
        let shown = show_checks(&[line(true, false), line(false, true)]);
        assert!(shown.contains("holds") && shown.contains("SKIPPED"), "{shown}");
        assert!(show_checks(&[line(false, false)]).contains("FAILS"));
        assert!(show_checks(&[CheckLine::not_checked("a", "why", "0")]).contains("NOT CHECKED"));
    }
}
