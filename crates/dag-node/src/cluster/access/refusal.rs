//! Refusals of callers in words: who it is to this node, what is missing, and what shows more.

use active_manager::access::{Identity, Name, Nameless, Refusal};
use dag_api::{Problem, Reason};
use dag_types::{Role, Roles};

use crate::request::status::WHOAMI;

/// Of a call that needs one of these roles.
pub fn of_call(caller: &Identity, what: &str, allowed: Roles, why: Refusal) -> Problem {
    of_call_for(caller, None, what, allowed, why)
}

/// The same for a call that may name a person.
pub fn of_call_for(
    caller: &Identity,
    person: Option<&Name>,
    what: &str,
    allowed: Roles,
    why: Refusal,
) -> Problem {
    let person = person.map_or("", Name::as_str);
    let (reason, why) = match why {
        Refusal::NotDelegate => (
            Reason::NameClaimed,
            format!("it calls for {person}, but only the role delegate may name a person"),
        ),
        Refusal::NotDelegable => (
            Reason::NotDelegable,
            "it is a delegate, and this call cannot be made through one; use dagctl with a \
             personal certificate"
                .to_owned(),
        ),
        Refusal::PersonMissing => (
            Reason::RoleMissing,
            "it is a delegate, which can only view unless it names a person".to_owned(),
        ),
        Refusal::PersonBlocked => {
            (Reason::NameBlocked, format!("it calls for {person}, whose name is blocked"))
        }
        Refusal::PersonRoleMissing => (
            Reason::RoleMissing,
            format!("it calls for {person}, who is not a person with that role"),
        ),
        Refusal::RoleMissing => (Reason::RoleMissing, "it does not have that role".to_owned()),
        Refusal::Blocked => (Reason::NameBlocked, "its name is blocked".to_owned()),
        Refusal::Nameless(why) => {
            (Reason::NameInvalid, format!("its certificate has {why}; reissue the certificate"))
        }
        Refusal::NodeElsewhere(node) => (
            Reason::NodeElsewhere,
            format!(
                "it presented the certificate of node {node} from an address that the \
                 certificate does not list"
            ),
        ),
        Refusal::NotMember => (
            Reason::NodeNotMember,
            "its certificate lists no member's address: the node was removed, is a clone, or has \
             moved and needs `dagctl node reconnect`"
                .to_owned(),
        ),
        Refusal::NodeMismatch(node) => (
            Reason::NodeMismatch,
            format!(
                "it claims to be node {node}, but its certificate does not list that node's \
                 address"
            ),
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
    let why = "its `holdfast-who` header claims a name, but names are taken only from certificates";
    problem(Reason::NameClaimed, caller, what, allowed, why)
}

/// Of a call whose metadata for a person holds no valid name.
pub fn of_person(caller: &Identity, what: &str, allowed: Roles, why: Nameless) -> Problem {
    let why = format!("the person that it names has {why}");
    problem(Reason::NameInvalid, caller, what, allowed, &why)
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
