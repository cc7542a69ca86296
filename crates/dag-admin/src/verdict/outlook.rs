//! The four questions before a site is activated: is the other one gone, what would be missing, how long would it
//! take, and can this one carry the load.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dag_api::admin::v1::{DatabaseCopy, GateState, GetStatusResponse, NodeStatus, SiteStatus};
use serde::Serialize;

use super::{listed, responder};
use crate::names::Names;
use crate::view::site_loss::Loss;
use crate::view::{gates, sites};
use crate::words::span;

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
    /// Can the other site carry the load? `no` or `not proven`.
    pub capacity: Answer,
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
    /// None unless there are two sites that count, and one of them is reachable.
    pub fn of(best: &GetStatusResponse, responses: &[GetStatusResponse]) -> Option<Self> {
        let is_reachable = |site: &str| sites::data_nodes(best, site).any(|node| node.reachable);
        let has_data = |site: &str| sites::data_nodes(best, site).next().is_some();
        let started = best.sites.iter().filter(|site| site.started && has_data(&site.name));
        let served = |site: &str| {
            let nodes = sites::data_nodes(best, site).flat_map(|it| &it.node);
            let ids: Vec<u64> = nodes.map(|node| node.node_id).collect();
            Reverse(best.databases.iter().filter(|it| ids.contains(&it.active_node)).count())
        };
        let rank = |it: &&SiteStatus| (is_reachable(&it.name), served(&it.name), !it.primary);
        let site = &started.clone().min_by_key(rank)?.name;
        let others = started.filter(|other| other.name != *site && is_reachable(&other.name));
        let other = &others.min_by_key(|other| !other.primary)?.name;
        let loss = Loss::of(best, site, other);
        Some(Self {
            site: site.clone(),
            unreachable: !is_reachable(site),
            other_site: other.clone(),
            gone: gone(best, responses, site),
            missing: missing(loss.as_ref(), site, other),
            duration: duration(loss.as_ref()),
            capacity: capacity(best, site, other),
            loss,
        })
    }

    /// The questions with their answers, for people.
    pub fn lines(&self) -> [(String, String); 4] {
        let Self { site, other_site, .. } = self;
        [
            (format!("Is {site} gone?"), &self.gone),
            ("What would be missing?".to_owned(), &self.missing),
            ("How long would it take?".to_owned(), &self.duration),
            (format!("Can {other_site} carry the load?"), &self.capacity),
        ]
        .map(|(question, it)| (question, format!("{}: {}", it.answer, it.why)))
    }
}

fn name(node: &NodeStatus) -> &str {
    node.node.as_ref().map_or("", |node| &node.name)
}

fn gone(best: &GetStatusResponse, responses: &[GetStatusResponse], site: &str) -> Answer {
    let members = responses.iter().filter(|it| it.dag_id == best.dag_id);
    for response in members.clone() {
        let reached = sites::data_nodes(response, site).filter(|node| node.reachable);
        if let Some(node) = reached.min_by_key(|node| name(node) != responder(response)) {
            return match (responder(response), name(node)) {
                (own, node) if own == node => answer("no", format!("{node} responds")),
                (other, node) => answer("no", format!("{other} can reach {node}")),
            };
        }
    }
    let observers: Vec<&str> = members.clone().map(responder).collect();
    let silences = members.flat_map(|it| sites::data_nodes(it, site)).map(|it| it.last_heard_ms);
    let silence = span(silences.min().unwrap_or(0));
    let evidence = format!("{} had no contact for {silence}", listed(&observers));
    let reachable = best.nodes.iter().filter(|node| node.reachable).flat_map(|node| &node.node);
    let ids: Vec<u64> = reachable.map(|node| node.node_id).collect();
    let mut here = best.gates.iter().filter(|gate| ids.contains(&gate.node_id));
    let has_leader = best.control.as_ref().is_some_and(|control| control.leader_node != 0);
    let has_majority = !best.warnings.iter().any(|it| it.code == "CONTROL_MAJORITY_LOST");
    if has_leader && has_majority && here.any(|it| gates::known_state(it) == GateState::Open) {
        return answer("yes", format!("{evidence}, and it cannot serve without their majority"));
    }
    answer("not proven", format!("{evidence}, but it may still serve; power it off first"))
}

fn missing(loss: Option<&Loss>, site: &str, other: &str) -> Answer {
    match loss {
        None => answer("nothing", format!("no database depends on {site} alone")),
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

/// Without a record of the load, the answer is never yes.
fn capacity(best: &GetStatusResponse, site: &str, other: &str) -> Answer {
    let is_full =
        |id: u64| best.warnings.iter().any(|it| it.code == "DISK_LOW" && it.node_id == id);
    let id = |node: &NodeStatus| node.node.as_ref().map_or(0, |node| node.node_id);
    let obstacle = |node: &NodeStatus| match node.maintenance.as_str() {
        _ if !node.reachable => Some(format!("{} is unreachable", name(node))),
        _ if is_full(id(node)) => Some(format!("the disk of {} is nearly full", name(node))),
        "" => None,
        imposed => Some(format!("{} is {imposed}", name(node))),
    };
    let nodes = sites::data_nodes(best, other);
    let usable: Vec<&NodeStatus> = nodes.clone().filter(|it| obstacle(it).is_none()).collect();
    let both: Vec<u64> = sites::data_nodes(best, site).chain(nodes.clone()).map(id).collect();
    let load =
        best.databases.iter().filter(|it| it.active_node == 0 || both.contains(&it.active_node));
    let is_usable = |copy: &&DatabaseCopy| {
        sites::is_whole(copy) && usable.iter().any(|node| id(node) == copy.node_id)
    };
    let covered: BTreeSet<u64> =
        best.copies.iter().filter(is_usable).map(|it| it.database_id).collect();
    let lacking = load.clone().filter(|database| !covered.contains(&database.database_id));
    let lacking: Vec<&str> = lacking.map(|database| &*database.name).collect();
    if !lacking.is_empty() {
        let reasons = std::iter::once(format!("it has no usable copy of {}", listed(&lacking)));
        return answer(
            "no",
            reasons.chain(nodes.filter_map(obstacle)).collect::<Vec<_>>().join("; "),
        );
    }
    let limits = usable.iter().map(|node| Some(node.maximum_active as usize).filter(|it| *it > 0));
    let (limit, needed) = (limits.sum::<Option<usize>>(), load.count());
    match limit.filter(|limit| *limit < needed) {
        Some(limit) => {
            let ids: Vec<u64> = usable.iter().map(|node| id(node)).collect();
            let nodes = listed(&Names::of(best).list(&ids));
            answer("no", format!("the limits of {nodes} allow {limit} of {needed} databases"))
        }
        None => answer("not proven", "it has the copies, but its capacity has not been measured"),
    }
}
