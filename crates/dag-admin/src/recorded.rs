//! The only code that takes apart the texts of events and operations.
//!
//! The control log stores these texts in place of fields, and they are the same in every release.

use dag_api::admin::v1::{DagEvent, GetStatusResponse};
use dag_types::DatabaseId;

use crate::names::Names;
use crate::wording::readable;

/// The reasons in the outcome of an operation.
pub fn reasons(outcome: &str) -> Vec<&str> {
    outcome.split("; ").collect()
}

/// The ID in an object that is a node.
pub fn node(object: &str) -> Option<u64> {
    object.strip_prefix("node ")?.parse().ok()
}

/// Whether an object is a site.
pub fn is_site(object: &str) -> bool {
    object.starts_with("site ")
}

/// Whether an action ends an operation or a step.
pub fn is_an_end(action: &str) -> bool {
    action.starts_with("end ")
}

/// Whether an event is about a mailbox or about mail.
pub fn concerns_mail(action: &str, object: &str) -> bool {
    object.starts_with("mailbox ") || action.contains("mail") || action == "view accounts"
}

/// An action with its object, in which no noun is repeated: "activate site" has the object "site beta".
pub fn phrase(action: &str, object: &str) -> String {
    let noun = action.rsplit(' ').next().unwrap_or_default();
    let object = object.strip_prefix(&format!("{noun} ")).unwrap_or(object);
    if object == noun {
        return readable(action);
    }
    let joint = if noun == "mail" { " in " } else { " " };
    format!("{}{joint}{object}", readable(action))
}

/// Nodes put the address in the place of a mailbox's ID when they name it. This keeps the ID, and takes only the
/// name of its database.
pub fn object_without_address(event: &DagEvent) -> String {
    if !(event.object.starts_with("mailbox ") && event.object_named.contains('@')) {
        return event.object_named.clone();
    }
    let name = event.object_named.rsplit_once(" in ").map(|(_, name)| name);
    match (event.object.rsplit_once(" in database "), name.filter(|it| !it.contains('@'))) {
        (Some((mailbox, id)), Some(name)) if id.parse::<u64>().is_ok() => {
            format!("{mailbox} in {name}")
        }
        _ => event.object.clone(),
    }
}

/// Recorded text in today's wording, with the names of the nodes and databases that it has numbers for.
pub fn named(recorded: &str, status: &GetStatusResponse) -> String {
    let (names, text) = (Names::of(status), readable(recorded));
    let (mut shown, mut noun) = (Vec::<String>::new(), "");
    for word in text.split(' ') {
        let digits = word.trim_end_matches([',', ':', ';', '.', ')']);
        let name = digits.parse().ok().and_then(|number| match noun {
            "node" | "nodes" => Some(names.name(number)).filter(|name| names.has_name(name)),
            "database" if number == DatabaseId::DIRECTORY.0 => Some("the directory".to_owned()),
            "database" => status
                .databases
                .iter()
                .find(|it| it.database_id == number)
                .map(|it| it.name.clone()),
            _ => None,
        });
        let Some(name) = name else {
            shown.push(word.to_owned());
            noun = word;
            continue;
        };
        if noun != "nodes" {
            shown.pop();
        }
        shown.push(name + &word[digits.len()..]);
        if noun != "nodes" || !word.ends_with(',') {
            noun = "";
        }
    }
    shown.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_become_names_only_where_they_stand_for_known_ones() {
        let status = testkit::status::healthy(1, 1);
        for (recorded, shown) in [
            ("database 16 on node 2", "DB1 on a2"),
            ("from node 1 to node 2, 1 left", "from a1 to a2, 1 left"),
            ("make nodes 1, 2 the voters of 2", "make nodes a1, a2 the voters of 2"),
            ("node 9, node 0, database 7", "node 9, node 0, database 7"),
            ("database 1", "the directory"),
        ] {
            assert_eq!(named(recorded, &status), shown);
        }
    }
}
