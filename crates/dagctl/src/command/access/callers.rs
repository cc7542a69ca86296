//! `dagctl access callers`: who has called the nodes, and what.

use std::collections::BTreeMap;

use active_manager::access::Name;
use dag_api::Method;
use dag_api::admin::v1::{ListCallersRequest, SeenCaller};
use dag_types::{Role, Roles};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::failure::Result;
use crate::output::{Form, span, table};
use crate::time::time;

/// From the role that allows least to the one that allows most.
const MODEST_FIRST: [Role; 10] = [
    Role::Viewer,
    Role::Delivery,
    Role::Creator,
    Role::Login,
    Role::Mail,
    Role::Support,
    Role::Recoverer,
    Role::Provisioner,
    Role::Backup,
    Role::Operator,
];

/// One certificate from one address, over all nodes.
#[derive(Debug, Default, Serialize)]
struct CallerLine {
    name: String,
    address: String,
    certificate_ends: Option<String>,
    is_node: bool,
    connections: u32,
    /// Null while it is connected.
    idle_ms: Option<u64>,
    /// Few roles that allow all that it called.
    needs: Vec<&'static str>,
    methods: BTreeMap<String, Calls>,
}

#[derive(Debug, Default, Serialize)]
struct Calls {
    admitted: u64,
    refused: u64,
}

#[derive(Debug, Serialize)]
struct Shown {
    callers: Vec<CallerLine>,
    silent_nodes: Vec<String>,
}

/// Shows all callers, or those of one name with their methods.
pub async fn run(name: Option<String>, admin: &Admin, form: Form) -> Result {
    let name = name.map(|typed| Name::parse(&typed).map_or(typed, |name| name.to_string()));
    let request = ListCallersRequest { name: name.clone().unwrap_or_default(), all_nodes: true };
    let answer = admin.ask("Cannot list the callers.", &request, Client::list_callers).await?;
    let mut same: BTreeMap<_, Vec<&SeenCaller>> = BTreeMap::new();
    for seen in &answer.callers {
        same.entry((&seen.name, &seen.address, seen.certificate_end_ms)).or_default().push(seen);
    }
    let callers = same.values().map(|seen| line(seen)).collect();
    form.print(&Shown { callers, silent_nodes: answer.silent_nodes.clone() }, |shown| {
        page(shown, name.is_some())
    })
}

fn line(seen: &[&SeenCaller]) -> CallerLine {
    let (first, calls) = (seen[0], seen.iter().flat_map(|seen| &seen.methods));
    let mut methods: BTreeMap<String, Calls> = BTreeMap::new();
    for called in calls.clone() {
        let sum =
            methods.entry(called.path.rsplit('/').next().unwrap_or_default().into()).or_default();
        (sum.admitted, sum.refused) =
            (sum.admitted + called.admitted, sum.refused + called.refused);
    }
    let is_node = seen.iter().any(|seen| seen.is_node);
    let allowed = calls.filter_map(|called| Method::at(&called.path)?.roles).collect();
    CallerLine {
        name: first.name.clone(),
        address: first.address.clone(),
        certificate_ends: time(first.certificate_end_ms),
        is_node,
        connections: seen.iter().map(|seen| seen.connections).sum(),
        idle_ms: seen.iter().map(|seen| seen.idle_ms).min().filter(|idle| *idle > 0),
        needs: needs(allowed, is_node).iter().map(Role::name).collect(),
        methods,
    }
}

/// Roles that allow all these methods: what only few roles allow is covered first, by the most modest of them.
fn needs(mut methods: Vec<Roles>, is_node: bool) -> Roles {
    methods.sort_by_key(|allowed| allowed.iter().count());
    let mut roles = if is_node { Role::Node.into() } else { Roles::NONE };
    for allowed in methods {
        if allowed.intersection(roles).is_empty() {
            let modest = MODEST_FIRST.into_iter().find(|role| allowed.contains(*role));
            roles = roles.union(modest.unwrap_or(Role::Node).into());
        }
    }
    roles
}

fn page(shown: &Shown, with_methods: bool) -> String {
    let rows = shown.callers.iter().map(|caller| {
        let sum =
            |count: fn(&Calls) -> u64| caller.methods.values().map(count).sum::<u64>().to_string();
        let last = caller.idle_ms.map_or_else(
            || format!("{} open", caller.connections),
            |ms| format!("{} ago", span(ms)),
        );
        let (name, address, needs) =
            (caller.name.clone(), caller.address.clone(), caller.needs.join(", "));
        [name, address, last, sum(|calls| calls.admitted), sum(|calls| calls.refused), needs]
    });
    let mut text = table(["NAME", "FROM", "CONNECTED", "CALLS", "REFUSED", "NEEDS"], rows);
    if with_methods {
        let rows = shown.callers.iter().flat_map(|caller| {
            caller.methods.iter().map(|(method, Calls { admitted, refused })| {
                [caller.address.clone(), method.clone(), admitted.to_string(), refused.to_string()]
            })
        });
        text.push_str(&format!("\n\n{}", table(["FROM", "METHOD", "CALLS", "REFUSED"], rows)));
    }
    if !shown.silent_nodes.is_empty() {
        text.push_str(&format!("\n\nUnreachable: {}.", shown.silent_nodes.join(", ")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_needs_no_more_than_its_calls_do() {
        let needed = |names: &[&str]| {
            let called = Method::ALL.iter().filter(|method| names.contains(&method.name()));
            needs(called.filter_map(|method| method.roles).collect(), false).to_string()
        };
        assert_eq!(needed(&["LocateMailbox", "DeliverMessages"]), "delivery");
        assert_eq!(
            needed(&["LocateMailbox", "DeliverMessages", "FetchMessages", "CreateMailbox"]),
            "mail, creator"
        );
        assert_eq!(needed(&["GetStatus", "ListEvents"]), "viewer");
        assert_eq!(needed(&["GetStatus", "OpenView", "ReportBackup"]), "backup");
        assert_eq!(needed(&["GetStatus", "RemoveNode"]), "operator");
    }
}
