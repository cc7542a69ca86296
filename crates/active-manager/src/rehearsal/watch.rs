//! What happens while a rehearsal holds: interruptions, the load, and the reasons to return early.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::NodeId;

use super::journey::is_moved;
use super::listed;
use super::probes::{Condition, PROBES, Probes};
use crate::control::rehearsal::{
    CheckRecord, CheckState, INTERRUPTIONS_KEPT, Interruption, Level, Load, RehearsalRecord,
};
use crate::control::{ControlState, DatabaseRecord};
use crate::report::Reports;

/// How long the site may fail to serve a database. A failover takes less.
pub const UNSERVED_MS: u64 = 30_000;
/// How long a rehearsal that relies on probes continues without them.
pub const UNPROBED_MS: u64 = 150_000;
/// How long probes may fail. Those that a move or a failover hit recover sooner.
pub const FAILING_MS: u64 = 15_000;

/// How long a database that was created during the hold may take to mount.
const MOUNTING_MS: u64 = 10_000;
/// The name of the check that probes succeeded after the switch.
const PROBES_THERE: &str = "probes-after-switch";

/// What one control leader has seen of a hold. Times are milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// When the hold started.
    since_ms: u64,
    /// The interruptions in progress, with their starts.
    open: BTreeMap<String, u64>,
    /// Since when a probe result has been missing.
    unprobed_ms: Option<u64>,
}

/// An interruption that is in progress.
struct Trouble {
    what: String,
    /// How long it is known to have lasted.
    age_ms: u64,
    /// When it ends the rehearsal; none if the operator has accepted it.
    limit_ms: Option<u64>,
}

/// What a rehearsal does after a look.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It keeps holding.
    Hold,
    /// It has held long enough.
    Done,
    /// It returns early, for this reason.
    Return(String),
}

impl Watch {
    /// For a hold that started at this time.
    pub fn new(since_ms: u64) -> Self {
        Self { since_ms, ..Self::default() }
    }

    /// Enters what has changed into the report. The hold lasts until every database was probed in the site.
    pub fn look(
        &mut self,
        record: &mut RehearsalRecord,
        (state, reports): (&ControlState, &Reports),
        probes: &Probes,
        held_ms: u64,
    ) -> Verdict {
        let now_ms = self.since_ms + held_ms;
        let site = record.site.clone();
        let is_canary = record.level() == Level::Canary;
        let is_meant = |it: &&DatabaseRecord| if is_canary { it.canary } else { is_moved(it) };
        let databases = state.databases.iter().filter(is_meant);
        let probed = databases.clone().filter(|it| it.is_mailbox_database() && !it.holding);

        let is_served = |it: &DatabaseRecord| {
            reports.active(it.id()).is_some_and(|node| state.site_of(node) == site)
        };
        let is_new =
            |it: &DatabaseRecord| !it.canary && now_ms.abs_diff(it.created_at_ms) < MOUNTING_MS;
        let unserved = databases.filter(|it| !is_served(it) && !is_new(it));
        let unserved = unserved.map(|it| Trouble {
            what: format!("{} was not active in {site}", it.name),
            age_ms: 0,
            limit_ms: Some(UNSERVED_MS),
        });
        // A gateway's failure that the operator has accepted by skipping the check is recorded, and ends nothing.
        let is_skipped =
            record.checks.iter().any(|it| it.name == PROBES && it.state() == CheckState::Skipped);
        let of_gateways = probes.concerning(&site, []).into_iter().map(|it| (it, is_skipped));
        let of_databases = probed.clone().map(|it| ((it.name.clone(), probes.of(it.id())), false));
        let failing =
            of_gateways.chain(of_databases).filter_map(|((name, condition), is_accepted)| {
                let Condition::Failing(age_ms) = condition else { return None };
                let limit_ms = (age_ms <= held_ms || !is_accepted).then_some(FAILING_MS);
                Some(Trouble { what: format!("probes of {name} failed"), age_ms, limit_ms })
            });
        let (unserved, failing) = (Vec::from_iter(unserved), Vec::from_iter(failing));
        let present = || unserved.iter().chain(&failing);
        self.open.retain(|open, _| present().any(|it| it.what == *open));
        let mut overdue = self.follow(record, &unserved, now_ms);
        let failed = self.follow(record, &failing, now_ms);
        overdue.extend(failed.iter().cloned());
        record.held_ms = held_ms;

        let is_confirmed = |it: &DatabaseRecord| match probes.of(it.id()) {
            Condition::Good(at_ms) => at_ms >= self.since_ms,
            Condition::Unmeasured | Condition::Failing(_) => false,
        };
        let unconfirmed: Vec<String> =
            probed.filter(|it| !is_confirmed(it)).map(|it| it.name.clone()).collect();
        let relies =
            record.checks.iter().any(|it| it.name == PROBES && it.state() == CheckState::Passed);
        record.set_check(probes_there(&site, &unconfirmed, relies));
        let is_waiting = relies && !unconfirmed.is_empty();
        self.unprobed_ms = is_waiting.then(|| self.unprobed_ms.unwrap_or(now_ms));

        let is_troubled = present().any(|it| it.limit_ms.is_some());
        if !failed.is_empty() {
            let advice = "see docs/runbooks/probe-failing.md";
            record.set_check(CheckRecord::of(PROBES_THERE, &failed, "", advice));
        }
        if !overdue.is_empty() {
            Verdict::Return(listed(&overdue))
        } else if self.unprobed_ms.is_some_and(|since| now_ms - since >= UNPROBED_MS) {
            let seconds = UNPROBED_MS / 1000;
            Verdict::Return(format!(
                "no probe of {} succeeded for {seconds} s",
                listed(&unconfirmed)
            ))
        } else if held_ms >= record.hold_ms && !is_waiting && !is_troubled {
            Verdict::Done
        } else {
            Verdict::Hold
        }
    }

    /// Records interruptions, and returns those that exceed their limit.
    fn follow(
        &mut self,
        record: &mut RehearsalRecord,
        present: &[Trouble],
        now_ms: u64,
    ) -> Vec<String> {
        let mut overdue = Vec::new();
        for Trouble { what, age_ms, limit_ms } in present {
            let started_ms = *self.open.entry(what.clone()).or_insert_with(|| {
                let started_ms = now_ms.saturating_sub(*age_ms).max(self.since_ms);
                record.interruption_count += 1;
                if record.interruptions.len() < INTERRUPTIONS_KEPT {
                    let begun = Interruption { what: what.clone(), started_ms, duration_ms: 0 };
                    record.interruptions.push(begun);
                }
                started_ms
            });
            let duration_ms = now_ms.saturating_sub(started_ms);
            let mut listed = record.interruptions.iter_mut();
            if let Some(it) = listed.rfind(|it| it.what == *what && it.started_ms == started_ms) {
                it.duration_ms = duration_ms;
            }
            if limit_ms.is_some_and(|limit_ms| duration_ms >= limit_ms) {
                overdue.push(format!("{what} for {} s", duration_ms / 1000));
            }
        }
        overdue
    }
}

fn probes_there(site: &str, unconfirmed: &[String], relies: bool) -> CheckRecord {
    if unconfirmed.is_empty() {
        let found = format!("mail was received and read while {site} served");
        return CheckRecord::new(PROBES_THERE, CheckState::Passed, &found, "");
    }
    let found = format!("no probe confirms {} in {site}", listed(unconfirmed));
    let state = if relies { CheckState::Unknown } else { CheckState::Skipped };
    CheckRecord::new(PROBES_THERE, state, &found, "see docs/probes.md")
}

/// A node's counters since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Tells one start of the node from the next.
    pub started_ms: u64,
    /// As in [`Load`].
    pub deliveries: u64,
    /// As in [`Load`].
    pub requests: u64,
    /// As in [`Load`].
    pub slow_deliveries: u64,
    /// As in [`Load`].
    pub overloads: u64,
}

/// Turns the counters of a site's nodes into a [`Load`].
#[derive(Debug, Clone, Default)]
pub struct Meter {
    /// The previous sample and its time.
    last: Option<(u64, BTreeMap<NodeId, Counts>)>,
}

impl Meter {
    /// A shorter sample would turn a single message into a high rate.
    const PEAK_MS_MIN: u64 = 2_000;

    /// Adds what happened since the previous sample. `nodes` is the number of nodes that should have responded.
    pub fn add(
        &mut self,
        load: &mut Load,
        at_ms: u64,
        now: BTreeMap<NodeId, Counts>,
        nodes: usize,
    ) {
        if let Some((before_ms, before)) = &self.last {
            let span_ms = at_ms.saturating_sub(*before_ms);
            let mut measured = 0;
            let mut deliveries = 0;
            for (node, new) in &now {
                let old = before.get(node).filter(|old| old.started_ms == new.started_ms);
                let Some(old) = old else { continue };
                measured += 1;
                deliveries += new.deliveries.saturating_sub(old.deliveries);
                load.requests += new.requests.saturating_sub(old.requests);
                load.slow_deliveries += new.slow_deliveries.saturating_sub(old.slow_deliveries);
                load.overloads += new.overloads.saturating_sub(old.overloads);
            }
            load.deliveries += deliveries;
            if measured == nodes {
                load.measured_ms += span_ms;
            }
            if span_ms >= Self::PEAK_MS_MIN {
                let rate = deliveries * 60_000 / span_ms;
                load.peak_deliveries_per_minute = load.peak_deliveries_per_minute.max(rate);
            }
        }
        self.last = Some((at_ms, now));
    }
}

/// Fails if the site had to reject requests for lack of resources. `silent` names the nodes that the latest sample
/// is missing.
pub fn check_load(load: &Load, silent: &[String]) -> CheckRecord {
    let Load { measured_ms, deliveries, requests, overloads, .. } = *load;
    let advice = "compare the nodes' [budget] and disks with those of the primary site";
    let (state, found) = if overloads > 0 {
        (CheckState::Failed, format!("{overloads} requests were rejected as overload"))
    } else if measured_ms == 0 && silent.is_empty() {
        let advice = "it is measured while the site serves, and the report follows every 15 s";
        return CheckRecord::new("load", CheckState::Unknown, "it is not measured yet", advice);
    } else if measured_ms == 0 {
        let found = format!("the counters of {} could not be read", listed(silent));
        let advice = "start the site's unreachable nodes";
        return CheckRecord::new("load", CheckState::Unknown, &found, advice);
    } else {
        (
            CheckState::Passed,
            format!("{deliveries} deliveries and {requests} requests, no overload"),
        )
    };
    CheckRecord::new("load", state, &found, advice)
}
