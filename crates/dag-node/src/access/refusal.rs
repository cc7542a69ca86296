//! Refusals of callers in words: who it is to this node, what is missing, and what shows more.

use active_manager::access::{Identity, Refusal};
use dag_api::{Problem, Reason};
use dag_types::{Role, Roles};

use crate::request::status::WHOAMI;

/// Of a call that needs one of these roles.
pub fn of_call(caller: &Identity, what: &str, allowed: Roles, why: Refusal) -> Problem {
    let (reason, why) = match why {
        Refusal::RoleMissing => (Reason::RoleMissing, "it has no such role".to_owned()),
        Refusal::Blocked => (Reason::NameBlocked, "its name is blocked".to_owned()),
        Refusal::Nameless(why) => {
            (Reason::NameInvalid, format!("its certificate has {why}; issue it anew"))
        }
        Refusal::NodeElsewhere(node) => (
            Reason::NodeElsewhere,
            format!("it shows the certificate of node {node} from an address that the certificate does not name"),
        ),
        Refusal::NotMember => (
            Reason::NodeNotMember,
            "its certificate names no member's address: it was removed, or has moved and needs `dagctl node reconnect`"
                .to_owned(),
        ),
        Refusal::NodeMismatch(node) => (
            Reason::NodeMismatch,
            format!("it speaks as node {node}, and its certificate does not name that node's address"),
        ),
    };
    problem(reason, caller, what, allowed, &why)
}

/// Of a caller that speaks as a node.
pub fn of_node(caller: &Identity, why: Refusal) -> Problem {
    of_call(caller, "this", Role::Node.into(), why)
}

/// Of a call whose header claims a name.
pub fn of_claim(caller: &Identity, what: &str, allowed: Roles) -> Problem {
    let why = "its header `holdfast-who` claims a name, and names come from certificates alone";
    problem(Reason::NameClaimed, caller, what, allowed, why)
}

fn problem(reason: Reason, caller: &Identity, what: &str, allowed: Roles, why: &str) -> Problem {
    let (name, address) = (caller.shown(), caller.address);
    let granted = allowed.intersection(Roles::GRANTABLE);
    let needed = if granted.is_empty() { allowed } else { granted };
    let needed = needed.iter().map(Role::name).collect::<Vec<_>>().join(" or ");
    let text = format!(
        "{name} from {address} may not call {what}, which needs the role {needed}: {why}; see `{WHOAMI}`"
    );
    Problem::new(reason, text).current(name).check(needed).next(WHOAMI)
}
