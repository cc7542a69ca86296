//! Tells the nodes when the page is not published, or is published with a wrong date.

use std::time::{Duration, Instant};

use dag_api::admin::v1::GetStatusResponse;

use crate::console::Console;
use crate::lock;
use crate::settings::status_page::Settings;
use crate::state::signals::{Code, Finding};
use crate::state::status_page::Task;
use crate::watch::now_ms;
use crate::words;

/// Readers take a page for stale if it is three minutes old, and it is written once a minute.
const SKEW_MAX_MS: u64 = 60_000;

#[derive(Default)]
pub struct Alarm {
    failing_since: Option<Instant>,
}

impl Alarm {
    pub fn check(&mut self, console: &Console, settings: &Settings) {
        let troubles = lock(&console.status_page.troubles).clone();
        let failure = [(Task::Write, "written"), (Task::Export, "exported")]
            .into_iter()
            .find_map(|(task, verb)| Some((verb, troubles.get(&task)?)));
        self.failing_since = failure.map(|_| self.failing_since.unwrap_or_else(Instant::now));
        // A hook that hangs once is killed and retried within this time.
        let grace: Duration = 2 * settings.export_timeout.0;
        let failure = failure
            .filter(|_| self.failing_since.is_some_and(|since| since.elapsed() >= grace))
            .map(|(verb, error)| format!("the status page cannot be {verb}: {error}"));

        let snapshot = console.watch.current();
        let status = snapshot.best().filter(|_| snapshot.is_live());
        let skew = status.and_then(|it| skew(it, now_ms().saturating_sub(snapshot.lag_ms())));
        let findings = [("publishing", failure), ("clock", skew)].into_iter();
        let findings = findings.filter_map(|(subject, message)| {
            let subject = format!("{subject} at {}", console.name);
            Some(Finding { subject, message: message?, ..Finding::default() })
        });
        console.signals.set(Code::StatusPageFailing, findings.collect());
    }
}

/// Compares the responding node's clock with what this console's showed when the status arrived.
fn skew(status: &GetStatusResponse, arrived_ms: u64) -> Option<String> {
    let node = status.answered_by.as_ref()?;
    let own = status.copies.iter().filter(|copy| copy.node_id == node.node_id);
    let whole = own.filter_map(|copy| copy.whole_until.as_ref()).next()?;
    let skew_ms = whole.time_ms.saturating_add(whole.ago_ms).abs_diff(arrived_ms);
    (skew_ms > SKEW_MAX_MS).then(|| {
        let skew = words::span(skew_ms);
        format!("the status page is dated by a clock that differs from {}'s by {skew}", node.name)
    })
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{DatabaseCopy, NodeIdentity, WholeUntil};

    use super::*;

    #[test]
    fn a_clock_that_is_minutes_off_is_named() {
        let whole_until = Some(WholeUntil { time_ms: 900_000, ago_ms: 100_000, entry: None });
        let status = GetStatusResponse {
            answered_by: Some(NodeIdentity { node_id: 1, name: "a1".into(), ..Default::default() }),
            copies: vec![DatabaseCopy { node_id: 1, whole_until, ..Default::default() }],
            ..Default::default()
        };
        assert_eq!(skew(&status, 1_030_000), None);
        assert!(skew(&status, 700_000).is_some_and(|it| it.contains("differs from a1's by 5")));
    }
}
