//! What is checked before access changes, by who has called the nodes: nobody is locked out by surprise, and no
//! block misses its name.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{Millis, Role, Roles};

use super::{Grant, Name};
use crate::check::Check;
use crate::control::access::{AccessChange, ChangeAccess};
use crate::names::nearest;

/// The checks that `--skip` takes.
pub const SKIPPABLE: [&str; 3] = ["nodes-answer", "callers-covered", "name-known"];
/// Whoever called within this time is still at work.
const RECENT: Millis = Millis(3_600_000);
/// Names in one message.
const SHOWN: usize = 10;

/// One caller, as one node saw it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallerReport {
    /// Its name, or why it has none.
    pub name: String,
    /// Where it called from.
    pub address: String,
    /// Since it was connected; 0 while it is.
    pub idle: Millis,
    /// Its certificate and address are those of a member.
    pub is_node: bool,
    /// A program has handled mail with it.
    pub is_front_end: bool,
    /// What it called, each with the roles that allow it.
    pub methods: Vec<(&'static str, Roles)>,
}

impl CallerReport {
    /// The methods that it called and these roles do not allow.
    pub fn beyond(&self, roles: Roles) -> impl Iterator<Item = (&'static str, Roles)> {
        let roles = if self.is_node { roles.union(Role::Node.into()) } else { roles };
        let methods = self.methods.iter().copied();
        methods.filter(move |(_, allowed)| allowed.intersection(roles).is_empty())
    }
}

/// The checks of the first grants, after which `grants` hold. `silent`: nodes that did not say who calls them.
pub fn first_grants(
    grants: &BTreeMap<Name, Grant>,
    callers: &[CallerReport],
    silent: &[String],
) -> Vec<Check> {
    let (mut strangers, mut uncovered) = (BTreeSet::new(), BTreeSet::new());
    for caller in callers.iter().filter(|caller| caller.idle < RECENT) {
        let grant = grants.get(&*caller.name).copied().unwrap_or_default();
        let beyond: Vec<_> = caller.beyond(grant.roles).filter(|_| !grant.blocked).collect();
        if beyond.iter().any(|(method, _)| *method == "Exchange") {
            let is_connected = caller.idle == Millis(0);
            strangers
                .extend(is_connected.then(|| format!("{} from {}", caller.name, caller.address)));
        } else if let Some((method, allowed)) = beyond.first() {
            let allowed = allowed.intersection(Roles::GRANTABLE);
            uncovered.insert(format!("{} calls {method} ({allowed})", caller.name));
        }
    }
    let silent = silent.iter().map(|node| format!("{node} is unreachable")).collect();
    alloc::vec![
        check("nodes-answer", &silent, "a response from every node, to list its callers")
            .advice("start that node, or use `--skip nodes-answer`"),
        check(
            "nodes-recognised",
            &strangers,
            "each node's certificate lists its address and the address that it connects from"
        )
        .advice(
            "after an address change, run `dagctl node reconnect`; behind NAT, reissue the \
             certificate with `dagctl cert node NODE --address ADDRESS`; if the node was \
             removed, stop it",
        ),
        check("callers-covered", &uncovered, "a role for every caller of the last hour").advice(
            "grant them roles in the same command (`dagctl access callers` lists them all), or \
             use `--skip callers-covered` to lock them out",
        ),
    ]
}

/// Refuses a name that is most likely mistyped. `known`: names that have a grant or have called.
pub fn name_known(order: &ChangeAccess, known: &BTreeSet<&str>) -> Check {
    let mut unknown = BTreeSet::new();
    for entry in order.entries.iter().filter(|entry| !known.contains(&*entry.name)) {
        let twin = Name::stored(entry.name.clone()).of_clients();
        let is_for_people = !Roles(entry.roles).without(Roles::FRONT_END).is_empty();
        if known.contains(twin.as_str()) && !is_for_people {
            unknown.insert(format!("{} (perhaps {twin})", entry.name));
        } else if order.change() == AccessChange::Block {
            unknown.insert(match nearest(&entry.name, known.iter().copied()).first() {
                Some(near) => format!("{} (perhaps {near})", entry.name),
                None => entry.name.clone(),
            });
        }
        if unknown.len() > SHOWN {
            break;
        }
    }
    check("name-known", &unknown, "names that have a grant or have called").advice(
        "`dagctl access callers` lists the known callers; use `--skip name-known` to accept the \
         name as typed",
    )
}

/// Refuses to make a delegate of a certificate that counts as a node's, because no grant limits what a node may do.
/// `nodes`: the names of the members.
pub fn not_a_node(delegates: &[&str], nodes: &[&str], callers: &[CallerReport]) -> Check {
    let is_node = |name: &&&str| {
        let mut seen = callers.iter().filter(|caller| caller.idle < RECENT);
        nodes.iter().any(|node| node.eq_ignore_ascii_case(name))
            || seen.any(|caller| caller.is_node && caller.name == **name)
    };
    let found = delegates.iter().filter(is_node).map(|name| format!("{name} counts as a node"));
    check("not-a-node", &found.collect(), "a certificate that lists no node's address")
        .advice("issue one under a new name with `dagctl cert console`")
}

fn check(name: &'static str, found: &BTreeSet<String>, limit: &str) -> Check {
    let mut shown: Vec<&str> = found.iter().take(SHOWN).map(String::as_str).collect();
    shown.extend((found.len() > SHOWN).then_some("and more"));
    let value = if found.is_empty() { "no problems".into() } else { shown.join("; ") };
    Check {
        skippable: SKIPPABLE.contains(&name),
        ..Check::new(name, found.is_empty(), value, limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::access::AccessEntry;

    fn caller(name: &str, method: &'static str, allowed: Role) -> CallerReport {
        let methods = alloc::vec![(method, allowed.into())];
        CallerReport { name: name.into(), methods, ..CallerReport::default() }
    }

    #[test]
    fn the_first_grants_name_whom_they_would_lock_out() {
        let grant = Grant { roles: Role::Mail.into(), blocked: false };
        let grants = BTreeMap::from([(Name::stored("imap".into()), grant)]);
        let callers = [
            caller("imap", "FetchMessage", Role::Mail),
            caller("mx", "DeliverMessage", Role::Delivery),
            CallerReport { idle: RECENT, ..caller("gone", "DeliverMessage", Role::Delivery) },
            CallerReport { is_node: true, ..caller("n1", "Exchange", Role::Node) },
            CallerReport { address: "192.0.2.2".into(), ..caller("n2", "Exchange", Role::Node) },
        ];
        let checks = first_grants(&grants, &callers, &[]);
        let failed = checks.iter().filter(|check| !check.passed);
        let failed: Vec<_> = failed.map(|check| (&*check.value, check.skippable)).collect();
        assert_eq!(
            failed,
            [("n2 from 192.0.2.2", false), ("mx calls DeliverMessage (delivery)", true)]
        );
    }

    #[test]
    fn a_certificate_that_counts_as_a_node_becomes_no_delegate() {
        let callers = [
            CallerReport { is_node: true, ..caller("beside", "GetStatus", Role::Viewer) },
            caller("console", "GetStatus", Role::Viewer),
        ];
        let passes = |name| not_a_node(&[name], &["N1"], &callers).passed;
        assert!(passes("console") && !passes("beside") && !passes("n1"));
    }

    #[test]
    fn a_block_that_would_miss_names_the_nearest() {
        let found = |change: AccessChange, name: &str, roles: Roles| {
            let entries = alloc::vec![AccessEntry { name: name.into(), roles: roles.0 }];
            let order = ChangeAccess { change: change.into(), entries, by_settings: false };
            let check = name_known(&order, &BTreeSet::from(["clients/webmail", "bob"]));
            (!check.passed).then_some(check.value)
        };
        let twin = Some("webmail (perhaps clients/webmail)".into());
        assert_eq!(found(AccessChange::Block, "webmail", Roles::NONE), twin);
        assert_eq!(found(AccessChange::Grant, "webmail", Role::Mail.into()), twin);
        assert_eq!(found(AccessChange::Grant, "webmail", Role::Viewer.into()), None);
        assert_eq!(
            found(AccessChange::Block, "bop", Roles::NONE).as_deref(),
            Some("bop (perhaps bob)")
        );
        assert_eq!(found(AccessChange::Revoke, "bop", Roles::NONE), None);
    }
}
