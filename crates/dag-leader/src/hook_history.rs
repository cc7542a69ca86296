//! What the audit says about hooks: since when each is registered, and which health codes they take to be present.
//!
//! A new control leader continues from this. The list of operations is too short for that purpose.

use std::collections::BTreeMap;

use active_manager::control::describe::adds_hook;
use active_manager::control::{AuditRow, Hook};
use active_manager::health::CODES;

use super::hook::HookRun;

/// Rows of the audit with their numbers, the oldest first.
pub(super) type Rows = [(u64, AuditRow)];

/// The number of the row that registered a hook, or 0 if that is not among these rows.
pub(super) fn registration(rows: &Rows, hook: &Hook) -> u64 {
    let added = rows.iter().rfind(|(_, row)| row.accepted && adds_hook(&row.change, hook));
    added.map_or(0, |(number, _)| *number)
}

/// The health codes that were reported, and have not cleared since.
///
/// Only the run of a hook records that a code has cleared. Without such a hook, the code may have cleared and
/// returned, so it is left out and reported again.
pub(super) fn standing_codes(rows: &Rows, hooks: &[Hook]) -> Vec<&'static str> {
    let mut last = BTreeMap::new();
    for (number, row) in rows.iter().filter(|(_, row)| row.accepted) {
        if let Some((event, code)) = HookRun::health_event_in(&row.object) {
            last.insert(code, (*number, event));
        }
    }
    let is_standing = |code: &&str| {
        last.get(code).is_some_and(|(number, event)| {
            let mut clearing = hooks.iter().filter(|it| it.event == format!("{event}-gone"));
            clearing.any(|hook| registration(rows, hook) <= *number)
        })
    };
    CODES.iter().map(|(_, name, _)| *name).filter(is_standing).collect()
}

#[cfg(test)]
mod tests {
    use super::super::hook::Happened;
    use super::*;

    fn run(event: &str, code: &str) -> AuditRow {
        let happened = Happened {
            event: event.into(),
            index: 0,
            time_ms: 0,
            who: String::new(),
            object: code.into(),
            reason: String::new(),
            rehearsal: false,
        };
        let object = HookRun { program: "page".into(), timeout_ms: 1, happened }.object();
        AuditRow { object, accepted: true, ..AuditRow::default() }
    }

    #[test]
    fn a_code_is_standing_only_if_its_end_would_have_been_recorded() {
        let hook =
            |event: &str| Hook { event: event.into(), program: "page".into(), timeout_ms: 1 };
        let hooks = [hook("health-error"), hook("health-error-gone")];
        let mut rows = vec![
            (1, run("health-error", "DISK_LOW")),
            (2, run("health-error", "NODE_UNREACHABLE")),
            (3, run("health-error-gone", "DISK_LOW")),
        ];
        assert_eq!(standing_codes(&rows, &hooks), ["NODE_UNREACHABLE"]);
        assert!(standing_codes(&rows, &hooks[..1]).is_empty());
        let change = "hooks: [] -> [health-error-gone page 1 ms]".into();
        rows.push((4, AuditRow { change, accepted: true, ..AuditRow::default() }));
        assert!(standing_codes(&rows, &hooks).is_empty());
    }
}
