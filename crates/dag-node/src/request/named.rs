//! Databases and sites by the names that people type.

use active_manager::control::{ControlState, DatabaseRecord, NodeRecord};
use active_manager::names::nearest;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, NodeId};

/// The site with a name, or the names that are near to it.
pub fn site_named(state: &ControlState, name: &str) -> Result<String, Problem> {
    let alike = state.sites.iter().filter(|site| site.name.eq_ignore_ascii_case(name));
    if let Some(site) = alike.max_by_key(|site| site.name == name) {
        return Ok(site.name.clone());
    }
    let known = state.sites.iter().map(|site| site.name.as_str());
    let near = nearest(name, known.clone());
    let names: Vec<&str> = if near.is_empty() { known.collect() } else { near };
    let text = format!("there is no site {name}; perhaps {}", names.join(" or "));
    Err(Problem::new(Reason::InvalidRequest, text).check("site"))
}

/// The nodes that names of sites and of nodes stand for.
pub fn nodes_named(state: &ControlState, names: &[String]) -> Result<Vec<NodeId>, Problem> {
    let mut nodes = Vec::new();
    for name in names.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
        let is_meant = |node: &&NodeRecord| {
            node.name.eq_ignore_ascii_case(name) || node.site.eq_ignore_ascii_case(name)
        };
        let before = nodes.len();
        nodes.extend(state.nodes.iter().filter(is_meant).map(NodeRecord::id));
        if nodes.len() == before {
            let sites = state.sites.iter().map(|site| site.name.as_str());
            let known: Vec<&str> = sites.chain(state.nodes.iter().map(|it| &*it.name)).collect();
            let text = format!(
                "there is no site or node {name}; the known names are {}",
                known.join(", ")
            );
            return Err(Problem::new(Reason::InvalidRequest, text).check("lost"));
        }
    }
    Ok(nodes)
}

/// The database with a name, or the names that are near to it.
pub fn named<'a>(state: &'a ControlState, name: &str) -> Result<&'a DatabaseRecord, Problem> {
    let movable = |record: &&DatabaseRecord| record.id() != DatabaseId::CONTROL;
    if let Some(found) = state.database_named(name).filter(movable) {
        return Ok(found);
    }
    let known = state.databases.iter().filter(movable).map(|record| record.name.as_str());
    let near = nearest(name, known);
    let mut text = format!("there is no database {name}");
    if !near.is_empty() {
        text.push_str(&format!("; perhaps {}", near.join(" or ")));
    }
    Err(Problem::new(Reason::DatabaseNotFound, text).next("dagctl db list"))
}

/// Rejects the directory and the control group. Every copy of either would fail at a command for mailboxes.
pub fn check_mailbox_database(database: DatabaseId) -> Result<(), Problem> {
    if database >= DatabaseId::FIRST_MAILBOX_DATABASE {
        return Ok(());
    }
    let text = "this applies only to a mailbox database, and not to the directory";
    Err(Problem::new(Reason::DatabaseNotFound, text).next("dagctl db list"))
}

/// A text such as `database 16 from node 1`, with names in place of numbers. What has no name any more keeps
/// its number.
pub fn with_names(state: &ControlState, text: &str) -> String {
    let (mut named, mut words) = (Vec::new(), text.split(' ').peekable());
    while let Some(word) = words.next() {
        let number = words.peek().and_then(|number| number.parse().ok());
        let name = number.and_then(|number| match word {
            "node" => state.node(NodeId(number)).map(|node| node.name.as_str()),
            "database" => state.database(DatabaseId(number)).map(|known| known.name.as_str()),
            _ => None,
        });
        named.push(name.unwrap_or(word));
        if name.is_some() {
            words.next();
        }
    }
    named.join(" ")
}
