//! All databases, the worst first, and the page of one.

use askama::Template;
use dag_admin::view::indexes::IndexLine;
use dag_api::admin::v1::{CopyStatus, DatabaseCopy, Survive};
use serde::Deserialize;
use units::show::bytes;

use super::dag::{Action, Dag, Finding, Group, Health};
use super::grid;
use crate::console::Visit;
use crate::layout::{Frame, Mark, fragments};
use crate::links;
use crate::watch::Snapshot;
use crate::web::{Markup, Outcome, Refusal, link_with, printable};
use crate::words;

const PER_PAGE: usize = 50;

/// The query of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Filter {
    /// Part of a name.
    q: String,
    show: Show,
    /// The name of a node with a copy.
    node: String,
    page: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Show {
    #[default]
    #[serde(alias = "")]
    All,
    Findings,
    Down,
}

impl Show {
    const ALL: [Self; 3] = [Self::All, Self::Findings, Self::Down];

    /// Its value in a query, and its label.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::All => ("", "All"),
            Self::Findings => ("findings", "With findings"),
            Self::Down => ("down", "Without service"),
        }
    }
}

impl Filter {
    fn admits(&self, dag: &Dag, group: &Group) -> bool {
        let is_on_node = |copy: &&DatabaseCopy| {
            dag.node(copy.node_id).is_some_and(|it| it.name.eq_ignore_ascii_case(self.node.trim()))
        };
        let worst_hidden = match self.show {
            Show::All => None,
            Show::Findings => Some(Health::Well),
            Show::Down => Some(Health::Weakened),
        };
        let part = self.q.trim().to_lowercase();
        worst_hidden.is_none_or(|hidden| group.health < hidden)
            && (part.is_empty() || group.name.to_lowercase().contains(&part))
            && (self.node.trim().is_empty() || group.copies.iter().any(is_on_node))
    }

    fn href(&self, page: usize) -> String {
        let (show, page) = (self.show.words().0, page.to_string());
        link_with(
            "/databases",
            &[("q", &self.q), ("show", show), ("node", &self.node), ("page", &page)],
        )
    }
}

#[derive(Template)]
#[template(path = "view/databases.html")]
struct List {
    frame: Frame,
    q: String,
    /// Value, label, and whether it is selected.
    shows: Vec<(&'static str, &'static str, bool)>,
    nodes: Vec<(String, bool)>,
    summary: String,
    /// The table, or why there is none.
    grid: Result<Markup, Markup>,
    range: String,
    previous: Option<String>,
    next: Option<String>,
}

pub async fn all(visit: Visit) -> Outcome {
    let filter: Filter = visit.query()?;
    let page = |frame, snapshot: &Snapshot| Ok(List::of(frame, snapshot, &filter)?);
    fragments::serve(&visit, |_| "Databases".to_owned(), page).await
}

impl List {
    fn of(frame: Frame, snapshot: &Snapshot, filter: &Filter) -> askama::Result<Self> {
        let show = |it: Show| (it.words().0, it.words().1, it == filter.show);
        let list = Self {
            frame,
            q: printable(&filter.q),
            shows: Show::ALL.map(show).into(),
            nodes: Vec::new(),
            summary: String::new(),
            grid: Err(words::prose("No node has reported which databases exist.")),
            range: String::new(),
            previous: None,
            next: None,
        };
        let Some(dag) = Dag::of(snapshot) else { return Ok(list) };
        let found: Vec<&Group> = dag.groups.iter().filter(|it| filter.admits(&dag, it)).collect();
        // A page that the list has outgrown becomes the last one.
        let pages = found.len().div_ceil(PER_PAGE).max(1);
        let page = filter.page.clamp(1, pages);
        let (from, to) = ((page - 1) * PER_PAGE, found.len().min(page * PER_PAGE));
        let nodes = dag.nodes.iter().filter(|node| !node.status.witness);
        let is_chosen = |name: &str| name.eq_ignore_ascii_case(filter.node.trim());
        Ok(Self {
            nodes: nodes.map(|it| (printable(it.name), is_chosen(it.name))).collect(),
            summary: summary(&dag),
            grid: match found.is_empty() {
                true => Err(words::prose("No database matches this filter.")),
                false => Ok(grid::of(&dag, &found[from..to])?),
            },
            range: format!("{} to {to} of {}", from + 1, words::count(found.len() as u64)),
            previous: (page > 1).then(|| filter.href(page - 1)),
            next: (page < pages).then(|| filter.href(page + 1)),
            ..list
        })
    }
}

fn summary(dag: &Dag) -> String {
    let below = |health| dag.databases().filter(|it| it.health < health).count() as u64;
    let (all, down, unwell) =
        (dag.databases().count(), below(Health::Weakened), below(Health::Well));
    let directory = "The directory maps addresses to databases.";
    if all == 0 {
        return format!(
            "There is no database yet. Create one with `dagctl db create DB1`. {directory}"
        );
    }
    let all = words::counted(all as u64, "database", "databases");
    let state = match (down, unwell - down) {
        (0, 0) => "no findings".to_owned(),
        (0, others) => format!("{} with findings", words::count(others)),
        (_, 0) => format!("{} without service", words::count(down)),
        (_, others) => {
            format!(
                "{} without service, {} more with findings",
                words::count(down),
                words::count(others)
            )
        }
    };
    let when = if dag.is_live { "" } else { "Last known: " };
    format!("{when}{all}, {state}. The worst are listed first. {directory}")
}

#[derive(Template)]
#[template(path = "view/database.html")]
struct One {
    frame: Frame,
    name: String,
    service: Mark,
    intro: String,
    actions: Vec<Action>,
    findings: Vec<Finding>,
    copies: Vec<CopyRow>,
    has_actions: bool,
    facts: Vec<(&'static str, String)>,
}

struct CopyRow {
    id: u64,
    node: String,
    href: String,
    site: String,
    state: Mark,
    /// The state as `dagctl` and the API name it.
    status: String,
    role: String,
    copy_queue: String,
    replay_queue: String,
    index: String,
    whole_until: String,
    reported: String,
    actions: Vec<(Action, String)>,
    note: Option<Markup>,
    /// The bytes of a seed, its total, and its operation.
    seed: Option<(u64, u64, Option<Action>)>,
}

/// What the reader may do.
#[derive(Debug, Clone, Copy)]
struct Allowed {
    plans: bool,
    events: bool,
}

pub async fn one(visit: Visit) -> Outcome {
    let name = visit.parameter("name");
    let allowed =
        Allowed { plans: visit.person.may("PlanMove"), events: visit.person.may("ListEvents") };
    let page = |frame, snapshot: &Snapshot| One::of(frame, snapshot, name, allowed);
    fragments::serve(&visit, |_| name.to_owned(), page).await
}

impl One {
    fn of(
        frame: Frame,
        snapshot: &Snapshot,
        name: &str,
        allowed: Allowed,
    ) -> Result<Self, Refusal> {
        let dag = Dag::required(snapshot)?;
        let group = dag.groups.iter().find(|it| it.name.eq_ignore_ascii_case(name));
        let group = group.ok_or_else(|| {
            let known = format!("The DAG had no database of this name {}.", dag.ago(0));
            Refusal::not_found(format!("The database {name} is not known."))
                .why(known)
                .next("The page Databases lists them all.")
        })?;
        let allowed = Allowed { plans: allowed.plans && dag.is_live, ..allowed };
        let mut actions = Vec::new();
        if allowed.plans && group.copies.len() > 1 {
            actions.push(Action::new("Plan switchover…", &links::switchover(group.name, None)));
        }
        if allowed.events {
            let href = link_with("/timeline", &[("q", group.name)]);
            actions.push(Action { text: "Show in the timeline".to_owned(), href });
        }
        let mut copies = group.copies.clone();
        copies.sort_by_key(|it| (it.activation_preference, it.node_id));
        let copies: Vec<_> =
            copies.iter().map(|it| CopyRow::of(&dag, group, it, allowed)).collect();
        Ok(Self {
            frame,
            name: printable(group.name),
            service: dag.service(group),
            intro: intro(&dag, group),
            actions,
            findings: dag.findings(group.findings.iter().copied()),
            has_actions: copies.iter().any(|it| !it.actions.is_empty()),
            copies,
            facts: facts(&dag, group),
        })
    }
}

fn intro(dag: &Dag, group: &Group) -> String {
    let is = if dag.is_live { "is" } else { "was" };
    if let Some(node) = dag.node(group.active) {
        return format!("It {is} active on {} in {}.", node.name, node.site);
    }
    let interruption = dag.status.interruptions.iter().find(|it| it.database_id == group.id);
    match interruption.filter(|it| it.last_active_node != 0) {
        Some(it) => {
            let (node, ago) = (dag.node_name(it.last_active_node), dag.ago(it.since_ms));
            format!("No copy {is} active. The last one was on {node}, until {ago}.")
        }
        None => format!("No copy {is} active."),
    }
}

fn facts(dag: &Dag, group: &Group) -> Vec<(&'static str, String)> {
    let mut facts = Vec::new();
    facts.extend(group.mailboxes.map(|count| ("Mailboxes", words::count(count))));
    facts.extend(grid::missing(dag, group).map(|missing| ("Mail that may be missing", missing)));
    match dag.status.databases.iter().find(|it| it.database_id == group.id) {
        None => facts.push(("Purpose", "It maps addresses to databases.".to_owned())),
        Some(database) => {
            let voters: Vec<String> = database.voters.iter().map(|id| dag.node_name(*id)).collect();
            facts.push(("Voters", words::listed(&voters)));
            match database.survive() {
                Survive::Node => facts.push(("Set to survive", "the loss of a node".to_owned())),
                Survive::Site => facts.push(("Set to survive", "the loss of a site".to_owned())),
                Survive::Unspecified => {}
            }
            facts.push(("Generation", database.generation.to_string()));
            if database.holding {
                facts.push(("Purpose", "It holds new mail during a restore.".to_owned()));
            }
        }
    }
    for log in dag.status.witness_logs.iter().filter(|log| log.database_id == group.id) {
        let state = match (log.running, log.voter) {
            _ if !log.failure.is_empty() => format!("has failed: {}", printable(&log.failure)),
            (false, _) => "is not running".to_owned(),
            (true, false) => "does not vote yet".to_owned(),
            (true, true) => format!("votes, and holds {} of mail", bytes(log.held_bytes)),
        };
        facts.push(("Witness", format!("{} {state}", dag.node_name(log.node_id))));
    }
    facts
}

impl CopyRow {
    fn of(dag: &Dag, group: &Group, copy: &DatabaseCopy, allowed: Allowed) -> Self {
        let (node, name) = (dag.node(copy.node_id), dag.node_name(copy.node_id));
        let is_active = copy.status() == CopyStatus::Mounted;
        let is_known = copy.queues_known && node.is_some_and(|node| node.status.reachable);
        let queue = |length: u64, lag_ms: u64| match (is_known, lag_ms) {
            (false, _) => "unknown".to_owned(),
            (true, 0..1_000) => words::count(length),
            (true, _) => format!("{} ({})", words::count(length), words::span(lag_ms)),
        };
        let mut actions = Vec::new();
        if allowed.plans && !is_active {
            let switchover = links::switchover(group.name, Some(&name));
            actions.push((Action::new("Plan switchover", &switchover), format!(" to {name}")));
            let reseed = links::reseed(group.name, &name);
            actions.push((Action::new("Plan reseed", &reseed), format!(" on {name}")));
        }
        let mut notes = vec![dag.sentence(&copy.message)];
        let seed = copy.seed.as_ref().map(|seed| {
            let left = seed.left_ms.map(|ms| format!(", about {} left", words::span(ms)));
            let (done, all) = (bytes(seed.bytes), bytes(seed.total_bytes));
            notes.push(format!("Seeded {done} of {all}{}.", left.unwrap_or_default()));
            notes.push(dag.sentence(&seed.message));
            let text = format!("Operation {}", seed.operation);
            let operation = Action::new(text, &links::operation(seed.operation));
            (seed.bytes, seed.total_bytes.max(1), allowed.events.then_some(operation))
        });
        let index = copy.index.as_ref().map(IndexLine::of);
        let obstacle = index.as_ref().and_then(|index| index.obstacle.as_ref());
        notes.extend(obstacle.map(|cause| dag.sentence(&format!("indexing has stalled: {cause}"))));
        notes.retain(|note| !note.is_empty());
        let whole_until = copy.whole_until.as_ref().map(|it| it.time_ms).filter(|time| *time > 0);
        let votes = if copy.voter { "votes" } else { "no vote" };
        Self {
            id: copy.node_id,
            href: node.map(|node| node.href()).unwrap_or_default(),
            site: node.map_or("", |node| node.site).to_owned(),
            node: name,
            state: dag.copy(group, copy),
            status: copy.status().to_string(),
            role: format!("{}, {votes}", copy.activation_preference),
            copy_queue: queue(copy.copy_queue_length, copy.copy_queue_ms),
            replay_queue: queue(copy.replay_queue_length, copy.replay_queue_ms),
            index: match index {
                Some(it) => format!("{}, {}", bytes(it.bytes()), it.condition(words::count)),
                None if group.name == "directory" => "none".to_owned(),
                None => "unknown".to_owned(),
            },
            whole_until: whole_until.map_or_else(|| "unknown".to_owned(), words::moment),
            reported: dag.ago(copy.age_ms),
            actions,
            note: (!notes.is_empty()).then(|| words::prose(&notes.join(" "))),
            seed,
        }
    }
}

#[cfg(test)]
#[path = "databases_test.rs"]
mod tests;
