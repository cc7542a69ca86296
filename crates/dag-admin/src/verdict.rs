//! The one conclusion that an operator needs first: how the DAG is, why, and what to do.
//!
//! [`Verdict::of`] is a pure function of the nodes' responses. The first row that applies counts:
//!
//! | state | when |
//! | --- | --- |
//! | unknown | no node that knows the DAG responds |
//! | forked | two lineages serve |
//! | outage | a database needs an operator or the lost nodes, or its users have had no service for two minutes |
//! | issue | service is interrupted, but an election or the automatic site failover may restore it |
//! | at risk | everything is served, but something has failed or does not respond, or no other copy may take over |
//! | well | otherwise |

pub mod causes;
pub mod outlook;
mod superseded;

use dag_api::admin::v1::{
    CopyStatus, DatabaseCopy, GateState, GetStatusResponse, Interruption, NodeState, SiteStatus,
};
use dag_types::DatabaseId;
use serde::Serialize;
use units::show::span_in_hours as span;

use crate::admin::{Survey, Unanswered};
use crate::names::Names;
use crate::view::{gates, sites, status};
use causes::Cause;
use outlook::Outlook;

/// An interruption that has lasted this long will not end by itself.
const LONG_MS: u64 = 120_000;
/// An election is no longer worth waiting for after this time.
const ELECTION_MS: u64 = 30_000;
/// Databases that a sentence names.
const NAMED: usize = 3;
const WAIT: &str = "dagctl status --wait-healthy";

/// How the DAG is. See the [module](self) for the conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Unknown,
    Forked,
    Outage,
    Issue,
    AtRisk,
    Well,
}

impl State {
    /// Its name for people. The console's history stores it, so it never changes.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unknown => "Unknown",
            Self::Forked => "Forked",
            Self::Outage => "Outage",
            Self::Issue => "Issue",
            Self::AtRisk => "At risk",
            Self::Well => "Well",
        }
    }
}

/// What to do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Action {
    /// For people; empty if nothing needs to be done.
    pub advice: String,
    /// The command in the advice that helps, ready to run. None if the help is not a command.
    pub command: Option<String>,
    /// The condition is expected to end without an operator.
    pub wait: bool,
    /// The site that the command activates, if it activates one.
    #[serde(skip)]
    pub site_to_activate: Option<String>,
}

impl Action {
    fn words(advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..Self::default() }
    }

    fn run(condition: &str, command: String) -> Self {
        let advice = format!("{condition}run `{command}`");
        Self { advice, command: Some(command), ..Self::default() }
    }

    fn wait(why: &str) -> Self {
        Self { advice: format!("wait: {why}"), wait: true, ..Self::default() }
    }

    fn wait_for_start() -> Self {
        let why = format!("a start takes a few seconds, and `{WAIT}` returns when it is complete");
        Self { command: Some(WAIT.to_owned()), ..Self::wait(&why) }
    }
}

/// How a verdict speaks of the program that asked the nodes.
#[derive(Debug)]
pub struct Asker {
    /// Such as `this command`.
    pub name: &'static str,
    /// What lists the nodes that it asks.
    pub nodes: &'static str,
    /// How it is given other nodes, after `name them`.
    pub naming: &'static str,
    /// What may be cut off if no node responds.
    pub place: &'static str,
    /// The advice for that case.
    pub elsewhere: &'static str,
}

const COMMAND: Asker = Asker {
    name: "this command",
    nodes: "--nodes",
    naming: "with --nodes",
    place: "this machine",
    elsewhere: "run the command on a node, or from another network",
};

/// The conclusion about a DAG.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// In one word.
    pub state: State,
    /// In one sentence.
    pub summary: String,
    /// What to do first.
    #[serde(flatten)]
    pub action: Action,
    /// All findings under their causes, the most urgent first.
    pub causes: Vec<Cause>,
    /// What the loss of a site means; none without a second site.
    pub outlook: Option<Outlook>,
}

impl Verdict {
    /// The verdict on what the nodes have answered to a command.
    pub fn of(survey: &Survey) -> Self {
        let responses: Vec<&GetStatusResponse> = survey.responses.iter().collect();
        Self::for_asker(&responses, &survey.unanswered, &COMMAND)
    }

    /// The verdict on what the nodes have answered to `asker`. The best response is the first.
    pub fn for_asker(
        responses: &[&GetStatusResponse],
        unanswered: &[Unanswered],
        asker: &Asker,
    ) -> Self {
        let Some(best) = responses.first().filter(|best| status::knows_databases(best)) else {
            return Self::unknown(responses, asker);
        };
        let best = &*superseded::set_aside(best, responses);
        let causes = causes::of(best, responses);
        let (state, summary, action) = match judge(best, responses, &causes) {
            (State::Well, ..) if !unanswered.is_empty() && !have_all_responded(best, responses) => {
                unconfirmed(unanswered, asker)
            }
            (State::Outage | State::Issue | State::Well, ..) if best.is_rejected() => {
                return Self::rejected(best);
            }
            judged => judged,
        };
        Self { state, summary, action, causes, outlook: Outlook::of(best, responses) }
    }

    /// The first line of a status.
    pub fn headline(&self) -> String {
        format!("{}: {}", self.state.label().to_uppercase(), self.summary)
    }

    /// Such a node takes the others for lost, and its advice would be to replace a DAG that may be well.
    fn rejected(best: &GetStatusResponse) -> Self {
        let node = best.responder();
        let summary = format!("the other nodes reject {node}, so it does not know the DAG's state");
        let action = Action::words(format!(
            "ask them on their own machines; if {node} was removed, stop it, and if it has another \
             address, see docs/runbooks/network-renumbered.md"
        ));
        Self { state: State::Unknown, summary, action, causes: Vec::new(), outlook: None }
    }

    fn unknown(responses: &[&GetStatusResponse], asker: &Asker) -> Self {
        let (summary, action) = match responses.first() {
            Some(best) => without_knowledge(best, asker),
            None => (
                format!("no node responds; {} may be the one that is cut off", asker.place),
                Action::words(asker.elsewhere),
            ),
        };
        // What a starting node finds wrong is only what it has not heard yet.
        let best = responses.first().filter(|best| !best.starting);
        let causes = best.map(|best| causes::of(best, &[])).unwrap_or_default();
        Self { state: State::Unknown, summary, action, causes, outlook: None }
    }
}

/// An address that is silent then belongs to no member, for example because its node was removed.
fn have_all_responded(best: &GetStatusResponse, responses: &[&GetStatusResponse]) -> bool {
    let responders =
        responses.iter().filter(|it| it.dag_id == best.dag_id).flat_map(|it| &it.answered_by);
    best.nodes.iter().all(|node| responders.clone().any(|it| it.node_id == node.id()))
}

/// The caller notices a failure before the nodes do.
fn unconfirmed(unanswered: &[Unanswered], asker: &Asker) -> (State, String, Action) {
    let Asker { name, nodes: addresses, .. } = asker;
    let nodes = listed(&unanswered.iter().map(|it| &it.node).collect::<Vec<_>>());
    let summary = format!("{nodes} did not respond to {name}, but no node reports a failure yet");
    let why = format!(
        "a failure shows within five seconds; if none does, check {addresses} and the network from \
         this machine to {nodes}"
    );
    (State::AtRisk, summary, Action::wait(&why))
}

fn without_knowledge(best: &GetStatusResponse, Asker { naming, .. }: &Asker) -> (String, Action) {
    let node = best.responder();
    match best.state() {
        NodeState::Member if best.starting => (
            format!("{node} is starting and does not know the state of the DAG yet"),
            Action::wait_for_start(),
        ),
        NodeState::Member => (
            format!("{node} cannot read its copy of the control log"),
            Action::words(format!(
                "keep its data directory, and ask the other nodes by naming them {naming}; if none \
                 of them can read its copy, see docs/runbooks/control-copy-failed.md"
            )),
        ),
        NodeState::Prepared => (
            format!("the creation of a DAG with {node} was not finished"),
            Action::run("", "dagctl dag create --from dag.toml".to_owned()),
        ),
        NodeState::Unprovisioned | NodeState::Unspecified => (
            format!("{node} has an empty data directory, and no member of a DAG responded"),
            Action::words(format!(
                "if a DAG exists, name its other nodes {naming}: their status says how to \
                 restore {node}; otherwise run `dagctl dag create --from dag.toml`"
            )),
        ),
    }
}

fn judge(
    best: &GetStatusResponse,
    responses: &[&GetStatusResponse],
    causes: &[Cause],
) -> (State, String, Action) {
    let first = causes.first();
    let because = first.map_or_else(String::new, |cause| format!(": {}", cause.summary));
    let first_action = first.map(|cause| cause.action.clone()).unwrap_or_default();
    if best.has_warning("FORKED") {
        return (State::Forked, format!("two sides accept mail{because}"), first_action);
    }
    if let Some((summary, action)) = unseen_fork(best, responses) {
        return (State::Forked, summary, action);
    }
    let needs_operator = first.is_some_and(|cause| cause.needs_operator);
    let Some((what, since_ms)) = interruption(best) else {
        return match needs_operator {
            true => (State::Outage, format!("service is about to stop{because}"), first_action),
            false => unreached(best, causes).unwrap_or_else(|| served(best, causes, first_action)),
        };
    };
    // A node that has started during the interruption does not know when it began.
    let saw_it_begin = best.interruptions.iter().all(|it| it.last_active_node != 0);
    let is_shorter = |it: &Interruption| {
        it.database_id != DatabaseId::CONTROL.0 && Some(it.since_ms + ELECTION_MS) < since_ms
    };
    let at_least = match saw_it_begin {
        _ if best.interruptions.iter().any(is_shorter) => "up to ",
        true => "",
        false => "at least ",
    };
    let since = since_ms.map_or_else(String::new, |ms| format!(" for {at_least}{}", span(ms)));
    let summary = format!("{what}{since}{because}");
    let is_heard = Outlook::of(best, responses).is_some_and(|it| it.gone.answer == "no");
    let (state, action) = match best.site_failover_in_ms {
        Some(left) if !is_heard => {
            let why = format!("the other site is activated automatically in {}", span(left));
            (State::Issue, Action::wait(&why))
        }
        _ if needs_operator || since_ms >= Some(LONG_MS) => (State::Outage, first_action),
        _ if status::is_only_starting(best) => (State::Issue, Action::wait_for_start()),
        _ if best.has_warning("NO_SECOND_DISK") => without_second_disk(best),
        _ if best.has_warning("WRITES_STALLED")
            || since_ms.is_none() && best.has_warning("DISK_LOW") =>
        {
            (State::Issue, first_action)
        }
        // The network keeps that gate closed.
        _ if first.is_some_and(|it| it.code == "GATE_CLOSED" && it.action.command.is_none()) => {
            (State::Issue, first_action)
        }
        _ if since_ms >= Some(ELECTION_MS) => (State::Issue, first_action),
        _ => (State::Issue, Action::wait("a copy should become active within seconds")),
    };
    (state, summary, action)
}

/// New mail is deferred until a copy has been built, or else until an operator acts.
fn without_second_disk(best: &GetStatusResponse) -> (State, Action) {
    let is_built = |copy: &DatabaseCopy| {
        matches!(copy.status(), CopyStatus::Seeding | CopyStatus::Initializing)
            && crate::names::is_reachable(best, copy.node_id)
    };
    let (state, first) = match best.copies.iter().any(is_built) {
        true => (State::Issue, "wait for the copy that is being built"),
        false => (State::Outage, "start another node with a copy, or the witness"),
    };
    let condition = format!("{first}; to accept new mail on one disk until then, ");
    (state, Action::run(&condition, "dagctl dag accept-one-disk".to_owned()))
}

/// The verdict if the nodes serve every database, but users cannot reach some.
fn unreached(best: &GetStatusResponse, causes: &[Cause]) -> Option<(State, String, Action)> {
    let cause = causes.iter().find(|cause| cause.is_about_access());
    let because = cause.map_or_else(String::new, |cause| format!(": {}", cause.summary));
    let action = cause.map_or_else(
        || Action::words("check the gateways, as described in docs/runbooks/probe-failing.md"),
        |cause| cause.action.clone(),
    );
    let Some(outage) = &best.probe_outage else {
        let summary = format!("no user is served, because every gateway is down{because}");
        return crate::served::has_no_gateway(best, None).then_some((
            State::Issue,
            summary,
            action,
        ));
    };
    let databases =
        best.databases.iter().filter(|it| outage.database_ids.contains(&it.database_id));
    let names = listed(&databases.map(|database| &database.name).collect::<Vec<_>>());
    let what =
        crate::served::verbs([outage.receiving, outage.reading, !outage.sending_ids.is_empty()]);
    let (how, since) =
        (if outage.intermittent { "intermittently " } else { "" }, span(outage.failing_ms));
    let summary =
        format!("users of {names} have been {how}unable to {what} mail for {since}{because}");
    let state = if outage.failing_ms >= LONG_MS { State::Outage } else { State::Issue };
    Some((state, summary, action))
}

/// The verdict while every database is served.
fn served(best: &GetStatusResponse, causes: &[Cause], action: Action) -> (State, String, Action) {
    let all = match best.databases.as_slice() {
        [] => "the DAG is running without a database".to_owned(),
        [only] => format!("{} is served", only.name),
        several => format!("all {} databases are served", several.len()),
    };
    let rehearsal = crate::view::rehearsals::in_progress(&best.rehearsals);
    let all = all + &rehearsal.map(|it| format!(" while {it}")).unwrap_or_default();
    let risk = causes.first().filter(|cause| cause.is_risk());
    if let Some(cause) = risk {
        let action = passing(best, cause).unwrap_or(action);
        return (State::AtRisk, format!("{all}, but {}", cause.summary), action);
    }
    if !status::is_healthy(best) {
        let names = Names::of(best);
        let copy = best.copies.iter().find(|copy| !copy.status().is_well());
        let why = copy.map_or_else(
            || "not every voter is ready".to_owned(),
            |copy| {
                let node = names.name(copy.node_id);
                format!("{} on {node} is {}", copy.database_name, copy.status())
            },
        );
        let action = Action::wait("`dagctl copies` shows the progress");
        return (State::AtRisk, format!("{all}, but {why}"), action);
    }
    let findings = |cause: &Cause| 1 + cause.findings.iter().map(|it| it.count).sum::<usize>();
    let summary = match (causes.first(), causes.iter().map(findings).sum::<usize>()) {
        (None, _) => all,
        (Some(only), 1) => format!("{all}; 1 warning: {}", only.summary),
        (Some(first), count) => format!("{all}; {count} warnings, first: {}", first.summary),
    };
    (State::Well, summary, action)
}

/// The advice to wait, if a risk ends without an operator.
fn passing(best: &GetStatusResponse, cause: &Cause) -> Option<Action> {
    use CopyStatus::{Initializing, Mounting, Resynchronizing, Seeding};
    if status::is_only_starting(best) {
        return Some(Action::wait_for_start());
    }
    let is_meant = |site: &&SiteStatus| {
        cause.code == "GATE_CLOSED"
            && sites::data_nodes(best, &site.name).any(|node| cause.is_about(node.id()))
    };
    if let Some(SiteStatus { name, .. }) = best.sites.iter().filter(|it| !it.started).find(is_meant)
    {
        return Some(Action::wait(&format!(
            "{name} was declared lost, and rejoins once its copies are rebuilt; `dagctl site \
             status` shows the progress"
        )));
    }
    let is_prepared = |copy: &DatabaseCopy| {
        matches!(copy.status(), Initializing | Mounting | Resynchronizing | Seeding)
    };
    let mut copies = best.copies.iter().filter(|copy| cause.is_about_database(copy.database_id));
    let why = format!("copies are being prepared, and `{WAIT}` returns when they are ready");
    (cause.is_unexplained() && copies.any(is_prepared))
        .then(|| Action { command: Some(WAIT.to_owned()), ..Action::wait(&why) })
}

/// What is not served, and the longest time for which it has not been, if the node reports that.
fn interruption(best: &GetStatusResponse) -> Option<(String, Option<u64>)> {
    let stopped = best.databases.iter().filter(|database| database.active_node == 0);
    let mut names: Vec<&str> = stopped.map(|database| &*database.name).collect();
    if best.has_warning("DIRECTORY_NOT_MOUNTED") {
        names.push("the directory");
    }
    if !names.is_empty() {
        let of_mail =
            best.interruptions.iter().filter(|it| it.database_id != DatabaseId::CONTROL.0);
        let since = of_mail.map(|it| it.since_ms).max();
        return Some((format!("no service from {}", listed(&names)), since));
    }
    let impaired = best.copies.iter().filter(|copy| status::is_stalled(best, copy));
    let names: Vec<&str> = impaired.map(|copy| &*copy.database_name).collect();
    (!names.is_empty()).then(|| (format!("{} cannot store mail", listed(&names)), None))
}

/// A fork whose sides cannot reach each other shows only to somebody who reaches both.
fn unseen_fork(best: &GetStatusResponse, all: &[&GetStatusResponse]) -> Option<(String, Action)> {
    let serves = |side: &GetStatusResponse, database: u64| {
        let known = side.databases.iter().find(|it| it.database_id == database)?;
        let gate = side.gates.iter().find(|gate| gate.node_id == known.active_node)?;
        (gates::known_state(gate) == GateState::Open).then_some(known.active_node)
    };
    let is_unreachable = |id: u64| best.nodes.iter().any(|it| it.id() == id && !it.reachable);
    let mut others = all.iter().filter(|it| it.dag_id == best.dag_id && it.lineage != best.lineage);
    let (database, here, there) = others.find_map(|other| {
        best.databases.iter().find_map(|database| {
            let there = serves(other, database.database_id).filter(|it| is_unreachable(*it))?;
            Some((database, serves(best, database.database_id)?, there))
        })
    })?;
    let names = Names::of(best);
    let (here, there) = (names.name(here), names.name(there));
    let summary =
        format!("two sides accept mail: {} is active on {here} and {there}", database.name);
    let advice = format!(
        "power off {there} and the nodes on its side, or repair the network between the sides; \
         their mail is merged once they are reachable"
    );
    Some((summary, Action::words(advice)))
}

/// The first few names, and the number of the others.
fn listed(names: &[impl AsRef<str>]) -> String {
    units::show::listed(names, NAMED)
}

#[cfg(test)]
#[path = "verdict_test.rs"]
mod tests;
