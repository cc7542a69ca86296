//! The four questions before a site is activated: is the other one gone, what would be missing, how long would it
//! take, and can this one carry the load.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dag_api::admin::v1::{
    Database, DatabaseCopy, GateState, GetStatusResponse, NodeStatus, RehearsalLevel,
    RehearsalReport, RehearsalResult, SiteStatus,
};
use serde::Serialize;
use units::show::span_in_hours as span;

use super::listed;
use crate::names::{Names, is_reachable};
use crate::view::site_loss::Loss;
use crate::view::{gates, rehearsals, sites};

const DAY_MS: u64 = 86_400_000;
/// An older rehearsal proves nothing about today's load.
const PROOF_MS: u64 = 90 * DAY_MS;
/// A rehearsal must have carried this percentage of the usual peak for this long.
const PROOF_PERCENT: u64 = 80;
const PROOF_HELD_MS: u64 = 300_000;

/// What the loss of a site means, whether or not it has happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Outlook {
    /// The site that is unreachable, or else the one that serves the most databases, or else the primary one.
    pub site: String,
    /// None of its data nodes is reachable from the responding node.
    pub unreachable: bool,
    /// The site that would serve instead.
    pub other_site: String,
    /// Is the site gone? `no`, `yes` or `not proven`.
    pub gone: Answer,
    /// What would be missing? `nothing`, `recent mail` or `unknown`.
    pub missing: Answer,
    /// How long would the activation take? An estimate such as `about 11 s`, `no activation` or `unknown`.
    pub duration: Answer,
    /// Can the other site carry the load? `yes` while it does, `no`, `not proven`, or `rehearsed` with the load that it carried.
    pub capacity: Answer,
    /// What the last rehearsal measured of a planned switch to the other site. It is part of `duration`.
    #[serde(skip)]
    pub rehearsed_switch: Option<String>,
    /// The figures behind `missing` and `duration`. None if no database depends on the site alone.
    #[serde(skip)]
    pub loss: Option<Loss>,
}

/// The answer to one question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Answer {
    /// In a word or two.
    pub answer: String,
    /// The evidence.
    pub why: String,
}

fn answer(answer: impl Into<String>, why: impl Into<String>) -> Answer {
    Answer { answer: answer.into(), why: why.into() }
}

impl Outlook {
    /// None unless there are two sites that count, one of them is reachable, and no database is down for another cause.
    pub fn of(best: &GetStatusResponse, responses: &[&GetStatusResponse]) -> Option<Self> {
        let is_reachable = |site: &str| sites::data_nodes(best, site).any(|node| node.reachable);
        let has_data = |site: &str| sites::data_nodes(best, site).next().is_some();
        let started = best.sites.iter().filter(|site| site.started && has_data(&site.name));
        let served = |site: &str| {
            let ids: Vec<u64> = sites::data_nodes(best, site).map(NodeStatus::id).collect();
            Reverse(best.databases.iter().filter(|it| ids.contains(&it.active_node)).count())
        };
        let rank = |it: &&SiteStatus| (is_reachable(&it.name), served(&it.name), !it.primary);
        let site = &started.clone().min_by_key(rank)?.name;
        let others = started.filter(|other| other.name != *site && is_reachable(&other.name));
        let other = &others.min_by_key(|other| !other.primary)?.name;
        // The answers are about the loss of a site, and would misstate any other outage.
        let lacks_majority = best.has_warning("DATABASE_MAJORITY_LOST");
        if lacks_majority
            && is_reachable(site)
            && best.databases.iter().any(|it| it.active_node == 0)
        {
            return None;
        }
        let loss = Loss::of(best, site, other);
        let rehearsed_switch = rehearsed_switch(best, other);
        let mut duration = duration(loss.as_ref());
        if let Some(switch) = &rehearsed_switch {
            duration.why = format!("{}; {switch}", duration.why);
        }
        Some(Self {
            site: site.clone(),
            unreachable: !is_reachable(site),
            other_site: other.clone(),
            gone: gone(best, responses, site),
            missing: missing(loss.as_ref(), site, other),
            duration,
            rehearsed_switch,
            capacity: capacity(best, site, other),
            loss,
        })
    }

    /// The questions with their answers.
    pub fn questions(&self) -> [(String, &Answer); 4] {
        let Self { site, other_site, .. } = self;
        [
            (format!("Is {site} gone?"), &self.gone),
            ("What would be missing?".to_owned(), &self.missing),
            ("How long would it take?".to_owned(), &self.duration),
            (format!("Can {other_site} carry the load?"), &self.capacity),
        ]
    }

    /// The same with each answer as one line.
    pub fn lines(&self) -> [(String, String); 4] {
        self.questions().map(|(question, it)| (question, format!("{}: {}", it.answer, it.why)))
    }
}

fn gone(best: &GetStatusResponse, responses: &[&GetStatusResponse], site: &str) -> Answer {
    let members = responses.iter().copied().filter(|it| it.dag_id == best.dag_id);
    for response in members.clone() {
        let reached = sites::data_nodes(response, site).filter(|node| node.reachable);
        if let Some(node) = reached.min_by_key(|node| node.name() != response.responder()) {
            return match (response.responder(), node.name()) {
                (own, node) if own == node => answer("no", format!("{node} responds")),
                (other, node) => answer("no", format!("{other} can reach {node}")),
            };
        }
    }
    let observers: Vec<&str> = members.clone().map(GetStatusResponse::responder).collect();
    let silences = members.flat_map(|it| sites::data_nodes(it, site)).map(|it| it.last_heard_ms);
    let silence = span(silences.min().unwrap_or(0));
    let evidence = format!("{} had no contact for {silence}", listed(&observers));
    let mut here = best.gates.iter().filter(|gate| is_reachable(best, gate.node_id));
    let has_leader = best.control.as_ref().is_some_and(|control| control.leader_node != 0);
    let has_majority = !best.has_warning("CONTROL_MAJORITY_LOST");
    if has_leader && has_majority && here.any(|it| gates::known_state(it) == GateState::Open) {
        return answer("yes", format!("{evidence}, and it cannot serve without their majority"));
    }
    answer("not proven", format!("{evidence}, but it may still serve; power it off first"))
}

fn missing(loss: Option<&Loss>, site: &str, other: &str) -> Answer {
    match loss {
        None => answer("nothing", format!("no database depends on {site} alone")),
        Some(loss) if loss.is_lossless => {
            answer("nothing", format!("every response waits until {other} has the change"))
        }
        Some(loss) if !loss.unknown.is_empty() => {
            answer("unknown", format!("{other} has no record for {}", listed(&loss.unknown)))
        }
        Some(loss) => {
            let after = loss.missing_after.as_deref().unwrap_or("an unknown time");
            let (ago, worst) = (span(loss.missing_ms), &loss.worst);
            answer(
                "recent mail",
                format!("at most what was accepted after {after}, {ago} ago ({worst})"),
            )
        }
    }
}

fn duration(loss: Option<&Loss>) -> Answer {
    match loss.map(|loss| loss.takeover_ms.div_ceil(1000)) {
        None => answer("no activation", "every database continues without one"),
        Some(0) => answer("unknown", "the responding node gives no estimate"),
        Some(seconds) => {
            answer(format!("about {seconds} s"), "estimated from the lease and election timeouts")
        }
    }
}

/// Without a record of the load, the answer is yes only for a site that carries it.
fn capacity(best: &GetStatusResponse, site: &str, other: &str) -> Answer {
    let is_full =
        |id: u64| best.warnings.iter().any(|it| it.code == "DISK_LOW" && it.node_id == id);
    let obstacle = |node: &NodeStatus| match node.maintenance.as_str() {
        _ if !node.reachable => Some(format!("{} is unreachable", node.name())),
        _ if is_full(node.id()) => Some(format!("the disk of {} is nearly full", node.name())),
        "" => None,
        imposed => Some(format!("{} is {imposed}", node.name())),
    };
    let nodes = sites::data_nodes(best, other);
    let usable: Vec<&NodeStatus> = nodes.clone().filter(|it| obstacle(it).is_none()).collect();
    let is_there = |it: &Database| nodes.clone().any(|node| node.id() == it.active_node);
    if !best.databases.is_empty() && best.databases.iter().all(is_there) {
        return answer("yes", "it serves every database now");
    }
    let both: Vec<u64> =
        sites::data_nodes(best, site).chain(nodes.clone()).map(NodeStatus::id).collect();
    let load =
        best.databases.iter().filter(|it| it.active_node == 0 || both.contains(&it.active_node));
    let is_usable = |copy: &&DatabaseCopy| {
        sites::is_whole(copy) && usable.iter().any(|node| node.id() == copy.node_id)
    };
    let covered: BTreeSet<u64> =
        best.copies.iter().filter(is_usable).map(|it| it.database_id).collect();
    let lacking = load.clone().filter(|database| !covered.contains(&database.database_id));
    let lacking: Vec<&str> = lacking.map(|database| &*database.name).collect();
    if !lacking.is_empty() {
        let reasons = std::iter::once(format!("it has no usable copy of {}", listed(&lacking)));
        return answer(
            "no",
            reasons.chain(nodes.clone().filter_map(obstacle)).collect::<Vec<_>>().join("; "),
        );
    }
    let limits = usable.iter().map(|node| Some(node.maximum_active as usize).filter(|it| *it > 0));
    let (limit, needed) = (limits.sum::<Option<usize>>(), load.count());
    match limit.filter(|limit| *limit < needed) {
        Some(limit) => {
            let ids: Vec<u64> = usable.iter().map(|node| node.id()).collect();
            let nodes = listed(&Names::of(best).list(&ids));
            answer("no", format!("the limits of {nodes} allow {limit} of {needed} databases"))
        }
        None => match (rehearsed_load(best, other), nodes.filter_map(obstacle).next()) {
            (proof, Some(lack)) if proof.answer == "rehearsed" => {
                answer("not proven", format!("{}, but {lack}", proof.why))
            }
            (proof, _) => proof,
        },
    }
}

/// The rehearsals of a site that have ended, the newest first.
fn rehearsed<'a>(
    best: &'a GetStatusResponse,
    site: &'a str,
    level: RehearsalLevel,
) -> impl Iterator<Item = &'a RehearsalReport> {
    let reports = best.rehearsals.iter().rev();
    reports.filter(move |it| it.site == site && it.level() == level && it.end_ms > 0)
}

fn occasion(report: &RehearsalReport) -> String {
    let days = report.age_ms / DAY_MS;
    let age = if days >= 2 { format!("{days} days") } else { span(report.age_ms) };
    format!("in a rehearsal {age} ago")
}

/// A rehearsal measures a planned switch, and so does not replace the estimate for a lost site.
fn rehearsed_switch(best: &GetStatusResponse, other: &str) -> Option<String> {
    let levels = [RehearsalLevel::Full, RehearsalLevel::Canary];
    let mut reports = levels.into_iter().flat_map(|level| rehearsed(best, other, level));
    let (report, switch_ms) = reports.find_map(|it| Some((it, it.switch_ms?)))?;
    let moved = match report.level() {
        RehearsalLevel::Canary => "an empty database".to_owned(),
        _ => rehearsals::databases(report.databases),
    };
    Some(format!("a planned switch of {moved} took {} {}", span(switch_ms), occasion(report)))
}

/// A rehearsal proves the load that it met, and no more.
fn rehearsed_load(best: &GetStatusResponse, other: &str) -> Answer {
    use RehearsalResult::{Failed, Inconclusive, Passed};
    let reports = rehearsed(best, other, RehearsalLevel::Full);
    let mut reports = reports.filter(|it| matches!(it.result(), Passed | Inconclusive | Failed));
    let Some((report, load)) = reports.find_map(|it| Some((it, it.load.as_ref()?))) else {
        return answer("not proven", "it has the copies, but its capacity has not been measured");
    };
    let occasion = occasion(report);
    let doubt = if load.overloads > 0 {
        format!("it rejected {} requests as overload {occasion}", load.overloads)
    } else if report.result() == Failed {
        format!("it failed {occasion}")
    } else if load.deliveries == 0 || load.measured_ms == 0 {
        format!("no load was measured {occasion}")
    } else if report.age_ms > PROOF_MS {
        format!("its capacity was last measured {occasion}")
    } else {
        let carried = format!(
            "it served {} for {} {occasion}, with {} deliveries at up to {} a minute",
            rehearsals::databases(report.databases),
            span(report.held_ms),
            load.deliveries,
            load.peak_deliveries_per_minute
        );
        let rate = load.deliveries.saturating_mul(60_000) / load.measured_ms;
        let databases = best.databases.iter().filter(|it| !it.canary && !it.holding).count();
        match best.usual_peak {
            _ if databases > report.databases as usize => {
                format!("{carried}, but there are {databases} now")
            }
            None => format!("{carried}, but no console has learned the usual peak yet"),
            Some(peak) if rate.saturating_mul(100) < peak.saturating_mul(PROOF_PERCENT) => {
                format!("{carried}, but its mean was {rate} a minute, and the usual peak is {peak}")
            }
            Some(_) if load.measured_ms < PROOF_HELD_MS => {
                format!("{carried}, but a proof takes five minutes")
            }
            Some(_) => return answer("rehearsed", carried),
        }
    };
    answer("not proven", doubt)
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::RehearsalLoad;

    use super::*;

    #[test]
    fn only_a_recent_rehearsal_at_the_usual_peak_and_without_overload_counts() {
        let judged = |change: fn(&mut RehearsalReport, &mut RehearsalLoad)| {
            let mut load =
                RehearsalLoad { measured_ms: PROOF_HELD_MS, deliveries: 400, ..Default::default() };
            let mut report = RehearsalReport {
                site: "beta".into(),
                level: RehearsalLevel::Full.into(),
                result: RehearsalResult::Passed.into(),
                end_ms: 1,
                ..Default::default()
            };
            change(&mut report, &mut load);
            let rehearsals = vec![RehearsalReport { load: Some(load), ..report }];
            rehearsed_load(
                &GetStatusResponse { rehearsals, usual_peak: Some(100), ..Default::default() },
                "beta",
            )
            .answer
        };
        assert_eq!(judged(|_, _| ()), "rehearsed");
        assert_eq!(judged(|_, load| load.overloads = 1), "not proven");
        assert_eq!(judged(|_, load| load.deliveries = 399), "not proven");
        assert_eq!(judged(|_, load| load.measured_ms = 5_000), "not proven");
        assert_eq!(judged(|it, _| it.age_ms = PROOF_MS + 1), "not proven");
        assert_eq!(judged(|it, _| it.site = "gamma".into()), "not proven");
        assert_eq!(judged(|it, _| it.set_result(RehearsalResult::Failed)), "not proven");
        assert_eq!(judged(|it, _| it.set_result(RehearsalResult::Cancelled)), "not proven");
    }
}
