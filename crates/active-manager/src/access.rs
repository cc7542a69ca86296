//! Who may call what: one node's decision on one caller.
//!
//! ```text
//!  certificate ──► name ──► grants of the control log ──► roles ──┬─► one of the method's roles?
//!       └────────► hosts, and the caller's address ─────► node ───┘
//! ```
//! Until the first grant only blocks count, and without TLS nothing does.

pub mod checks;
mod delegation;
mod name;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

use dag_types::{Millis, NodeId, Role, Roles};

use crate::control::access::GrantRecord;
pub use delegation::Requirement;
pub use name::{Name, Nameless, Signer, is_unprintable};

/// A caller, as TLS and the connection tell it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// Its name, or why it has none.
    pub name: Result<Name, Nameless>,
    /// Where the connection comes from.
    pub address: IpAddr,
    /// That is the node's own machine.
    pub is_local: bool,
    /// Addresses and host names in its certificate, as [`host_of`] writes them; only of the DAG's authority.
    pub hosts: Vec<String>,
    /// When its certificate ends, since 1970.
    pub ends: Option<Millis>,
}

impl Identity {
    /// The name for people: in brackets why there is none.
    pub fn shown(&self) -> String {
        self.name.as_ref().map_or_else(|why| no_name(*why), Name::to_string)
    }

    /// Whether the certificate names a host, by the rules of TLS.
    fn names(&self, host: &str) -> bool {
        let parent = host.split_once('.').filter(|_| host.parse::<IpAddr>().is_err());
        let covers = |own: &String| {
            own == host || parent.is_some_and(|(_, parent)| own.strip_prefix("*.") == Some(parent))
        };
        self.hosts.iter().any(covers)
    }

    /// Whether it may be the machine of that host. Names are not looked up: a DNS that fails would stop mail.
    fn is_at(&self, host: &str) -> bool {
        self.is_local
            || host.parse::<IpAddr>().is_err()
            || self.hosts.iter().any(|own| own.parse() == Ok(self.address))
    }
}

/// What events show in place of a name.
pub fn no_name(why: Nameless) -> String {
    format!("(no name: {why})")
}

/// The host of `HOST:PORT`, in the one form in which hosts are compared.
pub fn host_of(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    match host.parse::<IpAddr>() {
        Ok(number) => number.to_canonical().to_string(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
    }
}

/// The hosts for which a certificate speaks as a node.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NodeHosts {
    /// The node's number.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// As [`host_of`] writes them.
    #[prost(string, repeated, tag = "2")]
    pub hosts: Vec<String>,
}

impl NodeHosts {
    /// Of a node that listens at these addresses.
    pub fn new<'a>(node: NodeId, addresses: impl IntoIterator<Item = &'a String>) -> Self {
        let mut hosts: Vec<String> = addresses.into_iter().map(|it| host_of(it)).collect();
        hosts.retain(|host| !host.is_empty());
        hosts.sort();
        hosts.dedup();
        Self { node: node.0, hosts }
    }
}

/// What a name may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Grant {
    /// Its roles.
    pub roles: Roles,
    /// It may do nothing, whatever its roles.
    pub blocked: bool,
}

/// Why a call is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// It has none of the roles.
    RoleMissing,
    /// Its name is blocked.
    Blocked,
    /// Its certificate has no name.
    Nameless(Nameless),
    /// It shows this node's certificate from an address that the certificate does not name.
    NodeElsewhere(NodeId),
    /// Its certificate names hosts, and none of a member.
    NotMember,
    /// It speaks as this node, and its certificate is not for that one.
    NodeMismatch(NodeId),
    /// It names a person, and is no delegate.
    NotDelegate,
    /// It is a delegate, and the method is not delegable.
    NotDelegable,
    /// It is a delegate that names no person, and the method does more than view.
    PersonMissing,
    /// The person that it names is blocked.
    PersonBlocked,
    /// The person that it names has none of the roles.
    PersonRoleMissing,
}

/// All that one node decides by.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Policy {
    /// Roles count: there is a grant.
    pub enforced: bool,
    /// By name.
    pub grants: Arc<BTreeMap<Name, Grant>>,
    /// The members; one may stand twice.
    pub nodes: Vec<NodeHosts>,
    /// An operator on this node whatever the grants say, for the day on which keys are lost.
    pub settings_operator: Option<Name>,
}

impl Policy {
    /// The table of these records.
    pub fn table(records: &[GrantRecord]) -> Arc<BTreeMap<Name, Grant>> {
        let entry = |record: &GrantRecord| (Name::stored(record.name.clone()), record.grant());
        Arc::new(records.iter().map(entry).collect())
    }

    /// Whether the node's settings name the caller.
    pub fn is_by_settings(&self, caller: &Identity) -> bool {
        caller.name.as_ref().is_ok_and(|name| Some(name) == self.settings_operator.as_ref())
    }

    /// What the caller's name may do here.
    pub fn grant(&self, caller: &Identity) -> Grant {
        let granted = caller.name.as_ref().ok().and_then(|name| self.grants.get(name));
        let granted = granted.copied().unwrap_or_default();
        match self.is_by_settings(caller) {
            true => Grant { roles: granted.roles.union(Role::Operator.into()), blocked: false },
            false => granted,
        }
    }

    /// The role in which a call of a method with these roles is made; none where roles are not enforced. No block
    /// takes the role of a node away: mail would stop.
    pub fn admit(&self, caller: &Identity, allowed: Roles) -> Result<Option<Role>, Refusal> {
        let grant = self.grant(caller);
        if !grant.blocked {
            if !self.enforced {
                return Ok(None);
            }
            if let Some(role) = grant.roles.intersection(allowed).iter().next() {
                return Ok(Some(role));
            }
        }
        let is_node = self.is_node(caller);
        if is_node && allowed.contains(Role::Node) {
            return Ok(Some(Role::Node));
        }
        let is_for_nodes = allowed == Role::Node.into();
        let may_be_node = !is_node && (is_for_nodes || grant.roles.is_empty());
        // Some programs repeat a person's name as a host in the certificate; that is no address.
        let has_address = caller.hosts.iter().any(|host| host.contains(['.', ':']));
        let was_node = may_be_node && has_address && allowed.contains(Role::Node);
        Err(match (self.named_by(caller).next(), &caller.name) {
            _ if grant.blocked => Refusal::Blocked,
            (Some((node, _)), _) if may_be_node => Refusal::NodeElsewhere(node),
            (None, _) if was_node || (is_for_nodes && !caller.hosts.is_empty()) => {
                Refusal::NotMember
            }
            (_, Err(why)) => Refusal::Nameless(*why),
            (_, Ok(_)) => Refusal::RoleMissing,
        })
    }

    /// Refuses a caller that says that it is a node, unless its certificate and address are that node's.
    pub fn admit_as(&self, caller: &Identity, node: NodeId) -> Result<(), Refusal> {
        let hosts = self.named_by(caller).filter(|(named, _)| *named == node);
        match hosts.map(|(_, host)| caller.is_at(host)).max() {
            _ if !self.enforced => Ok(()),
            Some(true) => Ok(()),
            Some(false) => Err(Refusal::NodeElsewhere(node)),
            None => Err(Refusal::NodeMismatch(node)),
        }
    }

    /// Whether the caller's certificate and address are those of a member.
    pub fn is_node(&self, caller: &Identity) -> bool {
        self.named_by(caller).any(|(_, host)| caller.is_at(host))
    }

    /// Whether the caller's certificate is over. That of a member never is: no date stops mail.
    pub fn has_ended(&self, caller: &Identity, now: Millis) -> bool {
        caller.ends.is_some_and(|ends| ends < now) && self.named_by(caller).next().is_none()
    }

    /// The members' hosts that a certificate names.
    fn named_by<'a>(&'a self, caller: &'a Identity) -> impl Iterator<Item = (NodeId, &'a str)> {
        let hosts =
            |node: &'a NodeHosts| node.hosts.iter().map(|host| (NodeId(node.node), &**host));
        self.nodes.iter().flat_map(hosts).filter(|(_, host)| caller.names(host))
    }
}

/// What a member with a newer control log says of the members, as far as it is believed. A node that was away must
/// hear a leader that joined or moved meanwhile; but no member can make its own host another one's.
pub fn vouched(known: &[NodeHosts], said: &[NodeHosts]) -> Vec<NodeHosts> {
    let is_new = |host: &&String| known.iter().all(|node| !node.hosts.contains(host));
    let new = |node: &NodeHosts| NodeHosts {
        node: node.node,
        hosts: node.hosts.iter().filter(is_new).cloned().collect(),
    };
    said.iter().map(new).filter(|node| !node.hosts.is_empty()).collect()
}

#[cfg(test)]
#[path = "access_test.rs"]
mod tests;
