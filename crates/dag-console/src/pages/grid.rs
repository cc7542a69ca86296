//! The table with a row for each database and a column for each node.

use askama::Template;

use super::dag::{Dag, Group, Health, Node};
use crate::layout::{Icon, Mark};
use crate::web::Markup;
use crate::words;

/// With more data nodes than this, each row lists its copies instead.
const COLUMNS_MAX: usize = 8;

#[derive(Template)]
#[template(path = "view/grid.html")]
struct Grid<'a> {
    /// Empty if there are too many.
    columns: Vec<Column<'a>>,
    rows: Vec<Row<'a>>,
    has_counts: bool,
    has_losses: bool,
    key: Vec<Mark>,
}

struct Column<'a> {
    name: &'a str,
    /// Empty if all are in one site.
    site: &'a str,
    href: String,
    begins_site: bool,
}

struct Row<'a> {
    id: u64,
    name: &'a str,
    href: String,
    mailboxes: String,
    service: Mark,
    /// The number of its findings, if its copies do not show that there are any.
    findings: Option<Mark>,
    cells: Vec<Cell<'a>>,
    missing: Option<String>,
}

struct Cell<'a> {
    node: &'a str,
    begins_site: bool,
    /// None if the node has no copy.
    state: Option<Mark>,
}

/// The table of these groups, with its key.
pub fn of(dag: &Dag, groups: &[&Group]) -> askama::Result<Markup> {
    let nodes: Vec<&Node> = dag.nodes.iter().filter(|node| !node.status.witness).collect();
    let begins_site = |at: usize| at == 0 || nodes[at - 1].site != nodes[at].site;
    let has_sites = (1..nodes.len()).any(begins_site);
    let columns = nodes.iter().enumerate().map(|(at, node)| Column {
        name: node.name,
        site: if has_sites { node.site } else { "" },
        href: node.href(),
        begins_site: begins_site(at),
    });
    let rows = groups.iter().map(|group| {
        let cells = nodes.iter().enumerate().map(|(at, node)| {
            let copy = group.copies.iter().find(|copy| copy.node_id == node.id);
            let state = copy.map(|copy| dag.copy(group, copy));
            Cell { node: node.name, begins_site: begins_site(at), state }
        });
        let is_hidden = group.health > Health::Stalled
            && !group.findings.is_empty()
            && group.copies.iter().all(|it| it.status().is_well());
        let findings = words::counted(group.findings.len() as u64, "finding", "findings");
        Row {
            id: group.id,
            name: group.name,
            href: group.href(),
            mailboxes: group.mailboxes.map_or_else(|| "–".to_owned(), words::count),
            service: dag.service(group),
            findings: is_hidden.then(|| dag.dated(Icon::WARN.with(findings))),
            cells: cells.collect(),
            missing: missing(dag, group),
        }
    });
    let rows: Vec<Row> = rows.collect();
    let shown = |icon: Icon| {
        let states = rows.iter().flat_map(|row| &row.cells).flat_map(|cell| &cell.state);
        states.map(|it| it.icon.shape).any(|shape| shape == icon.shape)
    };
    let key = [
        Icon::ACTIVE.with("Serves"),
        Icon::PASSIVE.with("Follows the active copy"),
        Icon::HALF.with("Intact, but without an active copy to follow"),
        Icon::CLOCK.with("In progress"),
        Icon::GONE.with("No report"),
    ];
    Markup::of(&Grid {
        columns: columns.filter(|_| nodes.len() <= COLUMNS_MAX).collect(),
        has_counts: groups.iter().any(|group| group.mailboxes.is_some()),
        has_losses: rows.iter().any(|row| row.missing.is_some()),
        key: key.into_iter().filter(|it| shown(it.icon)).map(|it| dag.dated(it)).collect(),
        rows,
    })
}

/// The mail that a database is missing since an activation, or would be missing after one now.
pub fn missing(dag: &Dag, group: &Group) -> Option<String> {
    let after = |time_ms| match time_ms {
        0 => "unknown".to_owned(),
        _ => format!("after {}", words::moment(time_ms)),
    };
    let open = dag.status.open_losses.iter().filter(|it| it.database_name == group.name);
    if let Some(time_ms) = open.map(|it| it.after_ms).min() {
        return Some(after(time_ms));
    }
    let verdict = dag.snapshot.last_verdict.as_ref().unwrap_or(&dag.snapshot.verdict);
    let loss = verdict.outlook.as_ref()?.loss.as_ref().filter(|loss| loss.has_happened)?;
    let is_unknown = || loss.unknown.iter().any(|name| name == group.name).then_some(0);
    loss.whole_until.get(&group.id).copied().or_else(is_unknown).map(after)
}
