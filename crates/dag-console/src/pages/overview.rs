//! The overview: how the DAG is, why, and what to do.

mod lead;

use askama::Template;
use dag_admin::admin::Unanswered;
use dag_admin::names::Names;
use dag_admin::verdict::causes::Cause;
use dag_admin::verdict::outlook::Answer;
use dag_admin::view::gates;
use dag_admin::words::hex;
use dag_api::admin::v1::{GateState, GetStatusResponse};

use super::backups::{self, Backup};
use super::dag::{Dag, Finding, Group, Health};
use super::{grid, site_map};
use crate::console::Visit;
use crate::layout::{Frame, fragments, verdict_mark};
use crate::state::history::GatewayState;
use crate::watch::Snapshot;
use crate::web::{Markup, Outcome};
use crate::words;
use lead::Lead;

/// The overview lists this many databases, and the page Databases the rest.
const ROWS: usize = 12;
/// And this many causes.
const CAUSES: usize = 20;

#[derive(Template)]
#[template(path = "view/overview.html")]
struct Overview {
    frame: Frame,
    lead: Lead,
    /// Only while there is no current state.
    unanswered: Vec<Unanswered>,
    /// Only if there are several.
    lineages: Vec<Side>,
    known: Option<Known>,
    extras: Extras,
}

/// What depends on the reader's roles or on the history.
#[derive(Default)]
struct Extras {
    may_plan: bool,
    may_lint: bool,
    gateways: Vec<GatewayState>,
    cards: Vec<Markup>,
}

/// What is shown of the current or the last known state.
struct Known {
    is_live: bool,
    control: String,
    map: Markup,
    /// None without a database.
    grid: Option<Markup>,
    /// What the grid leaves out.
    rest: Option<String>,
    causes: Vec<(Finding, Vec<String>)>,
    more_causes: usize,
    queues: Vec<dag_admin::view::queues::QueueLine>,
    backups: Vec<Backup>,
}

/// One of several lineages.
struct Side {
    title: String,
    facts: [(&'static str, String); 4],
}

pub async fn page(visit: Visit) -> Outcome {
    let (person, history) = (&visit.person, &visit.console.history);
    let title = |it: &Snapshot| verdict_mark(it.verdict.state).word;
    fragments::serve(&visit, title, |frame, snapshot| {
        let may_count = person.may("GetCounters");
        let deliveries = may_count.then(|| crate::history::deliveries_card(history)).transpose()?;
        let events =
            person.may("ListEvents").then(|| crate::history::events_card(history)).transpose()?;
        let extras = Extras {
            may_plan: person.may("PlanSiteActivation"),
            may_lint: person.may("LintDag"),
            gateways: history.gateways(),
            cards: deliveries.into_iter().chain(events).collect(),
        };
        let capacity = |site: &str| history.capacity(site).filter(|_| may_count);
        Ok(Overview::of(frame, snapshot, extras, capacity)?)
    })
    .await
}

impl Overview {
    fn of(
        frame: Frame,
        snapshot: &Snapshot,
        extras: Extras,
        capacity: impl Fn(&str) -> Option<Answer>,
    ) -> askama::Result<Self> {
        let (dag, lineages) = (Dag::of(snapshot), snapshot.lineages());
        let unanswered = snapshot.unanswered.iter().filter(|_| !snapshot.is_live());
        let sides = lineages.iter().filter(|_| lineages.len() > 1);
        Ok(Self {
            frame,
            lead: Lead::of(snapshot, dag.as_ref(), capacity),
            unanswered: unanswered.cloned().collect(),
            lineages: sides.map(|it| Side::of(snapshot, it)).collect(),
            known: dag.map(|dag| Known::of(&dag, &extras.gateways)).transpose()?,
            extras,
        })
    }
}

impl Known {
    fn of(dag: &Dag, gateways: &[GatewayState]) -> askama::Result<Self> {
        let is_listed = |it: &&Group| !it.is_directory() || it.health != Health::Well;
        let groups: Vec<&Group> = dag.groups.iter().filter(is_listed).collect();
        let (shown, rest) = groups.split_at(groups.len().min(ROWS));
        let rest = (!rest.is_empty()).then(|| {
            let more = words::count(rest.len() as u64);
            match rest.iter().filter(|it| it.health != Health::Well).count() as u64 {
                0 => format!("{more} more, without findings."),
                unwell => format!("{more} more, {} with findings.", words::count(unwell)),
            }
        });
        let causes = &dag.snapshot.last_verdict.as_ref().unwrap_or(&dag.snapshot.verdict).causes;
        Ok(Self {
            is_live: dag.is_live,
            control: control(dag),
            map: site_map::of(dag, gateways)?,
            grid: (!shown.is_empty()).then(|| grid::of(dag, shown)).transpose()?,
            rest,
            causes: causes.iter().take(CAUSES).map(|it| cause(dag, it)).collect(),
            more_causes: causes.len().saturating_sub(CAUSES),
            queues: dag_admin::view::queues::lines(dag.status),
            backups: backups::of(dag),
        })
    }
}

/// A cause, and a line for each kind of finding that follows from it.
fn cause(dag: &Dag, cause: &Cause) -> (Finding, Vec<String>) {
    let text = dag.sentence(cause.message.trim_end_matches("; "));
    let follows = cause.findings.iter().map(|it| match it.count {
        1 => format!("`{}` {}", it.code, it.first),
        count => {
            format!("`{}` {}, and {} like it", it.code, it.first, words::count(count as u64 - 1))
        }
    });
    (Finding::new(cause.severity == "ERROR", &cause.code, &text), follows.collect())
}

fn control(dag: &Dag) -> String {
    let voters = dag.status.control.as_ref().map_or(&[][..], |control| &control.voters);
    let is_up = |id: &&u64| dag.node(**id).is_some_and(|node| node.status.reachable);
    let up = voters.iter().filter(is_up).count();
    let state = match up.checked_sub(voters.len() / 2 + 1) {
        None => "no majority".to_owned(),
        Some(_) if dag.leader().is_none() => "no leader".to_owned(),
        Some(0) => "none to spare".to_owned(),
        Some(spare) => format!("{spare} to spare"),
    };
    let voters = words::counted(voters.len() as u64, "voter", "voters");
    match dag.is_live {
        true => format!("Control group: {up} of {voters}, {state}"),
        false => format!("Last known, {}", dag.ago(0)),
    }
}

impl Side {
    fn of(snapshot: &Snapshot, status: &GetStatusResponse) -> Self {
        let names = Names::of(status);
        let list = |names: Vec<String>| match names.is_empty() {
            true => "none".to_owned(),
            false => words::listed(&names),
        };
        let same = snapshot.responses.iter().filter(|it| it.lineage == status.lineage);
        let reporters = same.flat_map(|it| &it.answered_by).map(|it| it.name.clone());
        let own = status.gates.iter().filter(|gate| gate.lineage == status.lineage);
        let open = own.filter(|gate| gates::known_state(gate) == GateState::Open);
        let open: Vec<u64> = open.map(|gate| gate.node_id).collect();
        let served = status.databases.iter().filter(|it| open.contains(&it.active_node));
        let served = served.map(|it| format!("{} on {}", it.name, names.name(it.active_node)));
        let lost = status.nodes.iter().filter(|it| !it.reachable).flat_map(|it| &it.node);
        let lineage = status.lineage.clone().unwrap_or_default();
        let id: String = hex(&lineage.activation_id).chars().take(8).collect();
        Self {
            title: format!("Lineage {} ({id})", lineage.epoch),
            facts: [
                ("Reported by", list(reporters.collect())),
                ("Open gates", list(names.list(&open))),
                ("Serves", list(served.collect())),
                ("Cannot reach", list(lost.map(|it| it.name.clone()).collect())),
            ],
        }
    }
}

#[cfg(test)]
#[path = "overview_test.rs"]
mod tests;
