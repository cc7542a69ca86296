//! Keeps the archive up to date with the nodes' audit logs and with the verdict.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dag_admin::recorded::is_an_end;
use dag_admin::verdict::{State, Verdict};
use dag_admin::words::hex;
use dag_api::admin::v1::{ListEventsRequest, ListEventsResponse};
use tokio::time::{sleep, timeout};
use tonic::Code;
use units::HostPort;

use crate::console::Console;
use crate::lock;
use crate::state::calendar;
use crate::state::history::events::Event;
use crate::watch::Link;
use crate::words;

/// How often the node whose status is shown is asked, and how often the others are.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a node is left alone after it has denied the call.
const DENIED: Duration = Duration::from_secs(30);
/// How often events are read again while their operation is running.
const REVISITED: Duration = Duration::from_secs(30);
/// The events that a node retains.
const RETAINED: u32 = 10_000;
/// A verdict that lasts less long does not go on the timeline.
const SETTLED_MS: u64 = 1_000;
/// The same for a verdict that is no worse than the last, so that a flapping one is a single entry.
const IMPROVED_MS: u64 = 15_000;

/// How far the log of one node has been read.
#[derive(Debug, Default)]
struct Cursor {
    lineage: String,
    after: u64,
    /// The first index whose operation was still running, and when that was seen.
    running: Option<(u64, Instant)>,
    /// An operation or a step has ended since then.
    is_revisit_due: bool,
    not_before: Option<Instant>,
}

impl Cursor {
    /// The `after_index` of the next call.
    fn next(&self) -> u64 {
        match self.running {
            Some((index, seen)) if self.is_revisit_due || seen.elapsed() >= REVISITED => {
                index.saturating_sub(1)
            }
            _ => self.after,
        }
    }

    /// Takes the response to a call with this `after_index`.
    fn advance(
        &mut self,
        asked: u64,
        lineage: String,
        response: &ListEventsResponse,
    ) -> Vec<Event> {
        if lineage != self.lineage {
            // Indexes may have been used again, so the next call starts over.
            *self = Self { lineage, ..Self::default() };
            if asked > 0 {
                return Vec::new();
            }
        }
        if asked < self.after {
            (self.running, self.is_revisit_due) = (None, false);
        }
        let mut events = Vec::new();
        for recorded in &response.events {
            let event = Event::recorded(recorded, &self.lineage);
            let is_news = asked == self.after && is_an_end(&recorded.action);
            self.is_revisit_due |= is_news && self.running.is_some();
            if event.is_running() {
                self.running.get_or_insert((recorded.index, Instant::now()));
            }
            events.push(event);
        }
        self.after = self.after.max(response.events.last().map_or(0, |it| it.index));
        events
    }
}

/// Follows the node whose status is shown.
pub async fn best_node(console: Arc<Console>) {
    let mut cursors = BTreeMap::new();
    loop {
        if let Some(link) = console.watch.links().first() {
            read(&console, link, &mut cursors).await;
        }
        sleep(PAUSES.0).await;
    }
}

/// Follows the other nodes, which know other events while the DAG is forked.
pub async fn other_nodes(console: Arc<Console>) {
    let mut cursors = BTreeMap::new();
    loop {
        sleep(PAUSES.1).await;
        for link in console.watch.links().iter().skip(1) {
            read(&console, link, &mut cursors).await;
        }
    }
}

async fn read(console: &Console, link: &Link, cursors: &mut BTreeMap<HostPort, Cursor>) {
    let cursor = cursors.entry(link.node.admin.clone()).or_default();
    let is_due = cursor.not_before.is_none_or(|it| it <= Instant::now());
    let Some(mut client) = link.client().filter(|_| is_due) else { return };
    let after_index = cursor.next();
    let request = ListEventsRequest { last: RETAINED, after_index, ..Default::default() };
    let response = match timeout(PATIENCE, client.list_events(request)).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) if status.code() == Code::PermissionDenied => {
            cursor.not_before = Some(Instant::now() + DENIED);
            return;
        }
        _ => return,
    };
    let lineage = response.lineage.clone().unwrap_or_default();
    let lineage = format!(
        "{}.{}",
        lineage.epoch,
        hex(&lineage.activation_id[..lineage.activation_id.len().min(4)])
    );
    let mut events = cursor.advance(after_index, lineage, &response);

    let history = &console.history;
    history.followed_ms.store(calendar::now_ms(), Ordering::Relaxed);
    let Some(first) = events.first() else { return };
    if response.incomplete && !lock(&history.archive).knows(first) {
        events.push(Event::gap_before(first));
    }
    let _ = history.blocking(|history| history.archive(events, calendar::now())).await;
}

/// Puts each change of the verdict on the timeline, with the time at which it was first seen.
pub async fn verdicts(console: Arc<Console>) {
    let mut changes = Changes::default();
    // A console that has just started has not heard from any node yet.
    sleep(PATIENCE).await;
    loop {
        if let Some(event) = changes.see(&console.watch.current().verdict, calendar::now_ms()) {
            let archive = |history: &super::History| history.archive(vec![event], calendar::now());
            let _ = console.history.blocking(archive).await;
        }
        sleep(PAUSES.0).await;
    }
}

/// A state with the code of its first cause. The summary would not do, because it contains durations.
type Situation = (State, String);

#[derive(Debug, Default)]
struct Changes {
    recorded: Option<Situation>,
    /// Another situation, and since when it has lasted.
    pending: Option<(Situation, u64)>,
    /// When the recorded interruption of service began, and its latest cause.
    interruption: Option<(u64, String)>,
    /// How often service has returned during it, and for how long in all.
    returns: (u64, u64),
}

impl Changes {
    fn see(&mut self, verdict: &Verdict, now_ms: u64) -> Option<Event> {
        let cause = verdict.causes.first().filter(|_| verdict.state != State::Well);
        let situation = (verdict.state, cause.map(|it| it.code.to_string()).unwrap_or_default());
        let is_served = |state| matches!(state, State::Well | State::AtRisk);
        let is_interrupted = matches!(verdict.state, State::Issue | State::Outage);
        if let Some(((_, known), cause)) = self.interruption.as_mut().zip(cause)
            && is_interrupted
        {
            known.clone_from(&cause.summary);
        }
        // An interruption ends when service returns, even if the verdict keeps changing afterwards.
        let has_ended = |state| self.interruption.is_some() && is_served(state);
        let continues = |pending: &Situation| {
            *pending == situation || (has_ended(pending.0) && has_ended(verdict.state))
        };
        if let Some((pending, since_ms)) = &self.pending
            && has_ended(pending.0)
            && is_interrupted
        {
            self.returns = (self.returns.0 + 1, self.returns.1 + now_ms.saturating_sub(*since_ms));
        }
        let pending = self.pending.take().filter(|(pending, _)| continues(pending));
        if self.recorded.as_ref() == Some(&situation) {
            return None;
        }
        let since_ms = pending.map_or(now_ms, |(_, since_ms)| since_ms);
        let has_improved = self.recorded.as_ref().is_some_and(|(known, _)| {
            *known != State::Unknown
                && verdict.state != State::Unknown
                && severity(verdict.state) <= severity(*known)
        });
        if now_ms.abs_diff(since_ms) < if has_improved { IMPROVED_MS } else { SETTLED_MS } {
            self.pending = Some((situation, since_ms));
            return None;
        }
        self.recorded = Some(situation);
        let mut summary = verdict.summary.clone();
        if is_interrupted {
            self.interruption.get_or_insert((since_ms, String::new()));
            // The time so far would read as its length.
            if let Some((what, rest)) = verdict.summary.split_once(" for ") {
                summary = what.to_owned() + rest.find(": ").map_or("", |at| &rest[at..]);
            }
        } else if let Some((began_ms, cause)) =
            self.interruption.take_if(|_| is_served(verdict.state))
        {
            let (returns, served_ms) = std::mem::take(&mut self.returns);
            let lasted = words::span(since_ms.saturating_sub(began_ms + served_ms));
            summary += &match returns {
                0 => format!("; the interruption lasted {lasted}"),
                _ => format!("; {} interruptions lasted {lasted} in all", returns + 1),
            };
            summary.extend((!cause.is_empty()).then(|| format!(": {cause}")));
        }
        Some(Event::observed(&Verdict { summary, ..verdict.clone() }, since_ms))
    }
}

fn severity(state: State) -> Option<usize> {
    [State::Well, State::AtRisk, State::Issue, State::Outage, State::Forked]
        .iter()
        .position(|it| *it == state)
}

#[cfg(test)]
mod tests {
    use dag_admin::admin::Survey;
    use dag_api::admin::v1::DagEvent;

    use super::*;
    use crate::state::history::events::tests::event;

    /// Asks a node that has this log, and returns the number of events that it sent.
    fn ask(cursor: &mut Cursor, lineage: &str, log: &[(u64, &str, &str)]) -> usize {
        let asked = cursor.next();
        let row = |&(index, action, state): &(u64, &str, &str)| DagEvent {
            operation_state: state.into(),
            ..event(index, "ann", action, "")
        };
        let events = log.iter().filter(|it| it.0 > asked).map(row).collect();
        cursor
            .advance(asked, lineage.into(), &ListEventsResponse { events, ..Default::default() })
            .len()
    }

    #[test]
    fn a_new_lineage_is_read_from_the_start() {
        let mut cursor = Cursor::default();
        let old = [(1, "drain", ""), (9, "undrain", "")];
        assert_eq!([(); 2].map(|()| ask(&mut cursor, "1.aa", &old)), [2, 0]);
        let new = [(1, "drain", ""), (5, "activate site", "")];
        assert_eq!([(); 3].map(|()| ask(&mut cursor, "2.bb", &new)), [0, 2, 0]);
    }

    #[test]
    fn a_running_event_is_read_again_once_when_something_ends() {
        let mut cursor = Cursor::default();
        let running = [(1, "drain", ""), (2, "move", "Running")];
        assert_eq!([(); 2].map(|()| ask(&mut cursor, "1.aa", &running)), [2, 0]);
        let other = [running[0], running[1], (3, "end operation", "Done")];
        assert_eq!([(); 3].map(|()| ask(&mut cursor, "1.aa", &other)), [1, 2, 0]);
        let done = [other[0], (2, "move", "Done"), other[2], (4, "end operation", "Done")];
        assert_eq!([(); 3].map(|()| ask(&mut cursor, "1.aa", &done)), [1, 3, 0]);
        assert!(cursor.running.is_none());
    }

    #[test]
    fn a_verdict_is_recorded_once_with_its_first_moment_and_a_flicker_is_not() {
        let unknown = Verdict::of(&Survey::default());
        let well = Verdict { state: State::Well, ..unknown.clone() };
        let mut changes = Changes::default();
        let seen =
            [(&well, 0), (&well, 1_000), (&unknown, 2_000), (&well, 2_500), (&unknown, 3_000)];
        let later = [(&unknown, 3_900), (&unknown, 4_100), (&unknown, 9_000)];
        let events: Vec<_> =
            seen.iter().chain(&later).filter_map(|it| changes.see(it.0, it.1)).collect();
        assert_eq!(events, [Event::observed(&well, 0), Event::observed(&unknown, 3_000)]);
    }

    #[test]
    fn a_flapping_verdict_is_one_entry() {
        let [well, outage] = [State::Well, State::Outage]
            .map(|state| Verdict { state, ..Verdict::of(&Survey::default()) });
        let mut changes = Changes::default();
        let at = |second: u64| if second < 290 && second % 20 < 10 { &outage } else { &well };
        let events: Vec<_> = (0..400).filter_map(|it| changes.see(at(it), it * 1_000)).collect();
        let lasted = words::span(150_000);
        let summary = format!("{}; 15 interruptions lasted {lasted} in all", well.summary);
        let end = Event::observed(&Verdict { summary, ..well.clone() }, 290_000);
        assert_eq!(events, [Event::observed(&outage, 0), end]);
    }

    fn ended(verdict: &Verdict, time_ms: u64, lasted_ms: u64) -> Event {
        let summary =
            format!("{}; the interruption lasted {}", verdict.summary, words::span(lasted_ms));
        Event::observed(&Verdict { summary, ..verdict.clone() }, time_ms)
    }

    #[test]
    fn each_outage_is_entered_with_its_length() {
        let verdict = |state, summary: &str| Verdict {
            state,
            summary: summary.into(),
            ..Verdict::of(&Survey::default())
        };
        let (well, at_risk) = (verdict(State::Well, "served"), verdict(State::AtRisk, "served"));
        let outage = verdict(State::Outage, "no service from DB1 for 4.3 s: a1 is unreachable");
        let at = |second: u64| match second {
            0..15 | 60..80 => &outage,
            15..20 | 50..55 => &at_risk,
            _ => &well,
        };
        let mut changes = Changes::default();
        let events: Vec<_> = (0..100).filter_map(|it| changes.see(at(it), it * 1_000)).collect();
        let began = |time_ms| {
            Event::observed(
                &verdict(State::Outage, "no service from DB1: a1 is unreachable"),
                time_ms,
            )
        };
        let expected = [
            began(0),
            ended(&well, 15_000, 15_000),
            Event::observed(&at_risk, 50_000),
            began(60_000),
            ended(&well, 80_000, 20_000),
        ];
        assert_eq!(events, expected);
    }
}
