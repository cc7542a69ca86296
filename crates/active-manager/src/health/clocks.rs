//! Findings about time that concern more than one node's clock.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::Millis;

use super::{Code, Finding};
use crate::control::ControlState;
use crate::report::Reports;

/// A database's time is in the future if it is ahead by more than this.
pub const DATABASE_AHEAD: Millis = Millis(60_000);
/// The steady time may differ from the agreed time by this much before it is reported. A restart of all nodes
/// leaves a smaller difference.
const STEADY_APART_MS: u64 = 15 * 60_000;

pub(super) fn findings(state: &ControlState, reports: &Reports) -> Vec<Finding> {
    let (mut found, now_ms) = (Vec::new(), reports.at_ms);
    let Some(Millis(steady_ms)) = reports.steady_time else { return found };
    if now_ms.abs_diff(steady_ms) > STEADY_APART_MS {
        let by = span(Millis(now_ms.abs_diff(steady_ms)));
        let message = match now_ms > steady_ms {
            true => format!(
                "most clocks jumped forward, or the whole DAG was stopped: expiry is delayed by {by}"
            ),
            false => format!("most clocks jumped back by {by}: expiry is delayed"),
        };
        found.push(Finding { code: Code::ClocksJumped, node: None, database: None, message });
    }
    for (id, time) in &reports.future_times {
        let ahead = time.saturating_sub(Millis(now_ms.max(steady_ms)));
        if let Some(database) = state.database(*id).filter(|_| ahead > DATABASE_AHEAD) {
            found.push(Finding {
                code: Code::DatabaseTimeAhead,
                node: None,
                database: Some(*id),
                message: format!("the time of {} is {} in the future", database.name, span(ahead)),
            });
        }
    }
    found
}

/// A duration, rounded to the largest unit of which it has at least two.
pub(crate) fn span(Millis(ms): Millis) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit, name) =
        units.into_iter().find(|(unit, _)| ms >= 2 * unit).unwrap_or((1_000, "seconds"));
    format!("{} {name}", ms.saturating_add(unit / 2) / unit)
}
