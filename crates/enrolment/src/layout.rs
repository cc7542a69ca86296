//! The machines of a cluster, and the terms under which one of them joins.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

/// The longest name of a machine or site. With a prefix, it still fits into a certificate's common name.
pub const NAME_MAX: usize = 48;
/// The largest number that can be added to every port.
pub const PORT_OFFSET_MAX: u16 = 50_000;

const GATEWAY_PREFIX: &str = "gateway-";
/// Precedes the name of a server in the name of its operator.
pub const ROOT_PREFIX: &str = "root-";

/// What a machine is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Kind {
    /// It runs a node that only votes.
    Witness = 0,
    /// It runs a node and a gateway, and its root user is an operator.
    Server = 1,
    /// It runs only `dagctl`.
    Operator = 2,
    /// It runs the backup agent, possibly beside other services.
    Backup = 3,
    /// It runs a console and the status page, likewise.
    Console = 4,
}

impl Kind {
    /// Whether it runs a node.
    pub fn is_node(self) -> bool {
        matches!(self, Self::Witness | Self::Server)
    }
}

/// Why a machine is invited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Purpose {
    /// The cluster does not exist yet.
    Founding = 0,
    /// The machine is added to a running cluster.
    Addition = 1,
    /// The machine takes the place of a lost one.
    Replacement = 2,
    /// The machine gets new certificates and keeps everything else.
    Renewal = 3,
}

/// The ports of a cluster without an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum Port {
    /// The gateway's LMTP.
    Lmtp = 24,
    /// IMAP with STARTTLS.
    Imap = 143,
    /// IMAP with implicit TLS.
    Imaps = 993,
    /// The mail server on the same machine.
    Smtp = 25,
    /// POP3 with STLS.
    Pop3 = 110,
    /// POP3 with implicit TLS.
    Pop3s = 995,
    /// ManageSieve.
    Managesieve = 4190,
    /// The inviter.
    Enrolment = 7400,
    /// A node's `listen.peers`.
    Peers = 7401,
    /// A node's `listen.clients`.
    Clients = 7402,
    /// A node's `listen.admin`.
    Admin = 7403,
    /// A node's metrics and health checks.
    NodeWeb = 7404,
    /// The backup agent's metrics.
    BackupMetrics = 7406,
    /// A console's pages.
    Console = 7407,
    /// A console's metrics.
    ConsoleMetrics = 7408,
    /// The public status page.
    StatusPage = 7409,
    /// The gateway's metrics and health checks.
    GatewayWeb = 7405,
    /// The gateway's password changes.
    Password = 7414,
}

impl Port {
    /// This port on a host.
    pub fn on(self, host: IpAddr, offset: u16) -> SocketAddr {
        SocketAddr::new(host, (self as u16).saturating_add(offset))
    }
}

/// One machine.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Machine {
    /// The name of its node, or of its operator.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The ID of its node, or 0 for an operator's machine.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// What it is for.
    #[prost(enumeration = "Kind", tag = "3")]
    pub kind: i32,
    /// Its IP address.
    #[prost(string, tag = "4")]
    pub address: String,
    /// The site of its node.
    #[prost(string, tag = "5")]
    pub site: String,
}

impl Machine {
    /// Its address. One that cannot be parsed is the unspecified address, which no connection comes from.
    pub fn ip(&self) -> IpAddr {
        self.address.parse().unwrap_or(IpAddr::from([0; 4]))
    }

    /// Whether it runs a node.
    pub fn is_node(&self) -> bool {
        self.kind().is_node()
    }

    /// The common name of its gateway.
    pub fn gateway(&self) -> Option<String> {
        (self.kind() == Kind::Server).then(|| format!("{GATEWAY_PREFIX}{}", self.name))
    }

    /// The common name in its saved profile, or of its agent or console.
    pub fn operator(&self) -> Option<String> {
        match self.kind() {
            Kind::Witness => None,
            Kind::Server => Some(format!("{ROOT_PREFIX}{}", self.name)),
            Kind::Operator | Kind::Backup | Kind::Console => Some(self.name.clone()),
        }
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let name = &self.name;
        let site = self.is_node().then_some(&self.site);
        for text in [name].into_iter().chain(site).filter(|text| !is_name(text)) {
            problems.push(format!(
                "{text:.60?} is not a valid name: use 1 to {NAME_MAX} letters, digits, '-', '_' \
                 or '.', starting with a letter or digit"
            ));
        }
        let lower = name.to_ascii_lowercase();
        if [GATEWAY_PREFIX, ROOT_PREFIX].iter().any(|prefix| lower.starts_with(prefix)) {
            problems.push(format!(
                "{name} is reserved: names that start with {GATEWAY_PREFIX} or {ROOT_PREFIX} \
                 belong to the servers' certificates"
            ));
        }
        let address = self.ip();
        if address.is_unspecified() || address.is_multicast() || address == IpAddr::from([255; 4]) {
            problems.push(format!("{} is not the address of one machine", self.address));
        }
        problems
    }
}

/// The server to whose gateway or root user this name of a grant belongs.
pub fn server_of(name: &str) -> Option<&str> {
    let gateway = name.strip_prefix("clients/").and_then(|it| it.strip_prefix(GATEWAY_PREFIX));
    gateway.or_else(|| name.strip_prefix(ROOT_PREFIX))
}

/// Whether this can name a machine or a site.
pub fn is_name(text: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    text.len() <= NAME_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(is_allowed)
}

/// What the machines of a cluster have in common.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Layout {
    /// The servers and the witness. The first server is in the primary site.
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<Machine>,
    /// The first mail domain.
    #[prost(string, tag = "2")]
    pub domain: String,
    /// The name in a provisional mail certificate.
    #[prost(string, tag = "3")]
    pub hostname: String,
    /// Added to every port.
    #[prost(uint32, tag = "4")]
    pub port_offset: u32,
    /// Whether each server configures its Postfix.
    #[prost(bool, tag = "5")]
    pub with_postfix: bool,
    /// Whether every server keeps the keys of the CAs.
    #[prost(bool, tag = "6")]
    pub with_ca: bool,
    /// Whether the operator has supplied the certificate for mail clients.
    #[prost(bool, tag = "7")]
    pub has_mail_certificate: bool,
    /// Whether the gateways offer ManageSieve. A cluster from before it existed opens no port by growing.
    #[prost(bool, tag = "8")]
    pub with_managesieve: bool,
    /// Whether they offer POP3.
    #[prost(bool, tag = "9")]
    pub with_pop3: bool,
}

impl Layout {
    /// The number that is added to every port.
    pub fn offset(&self) -> u16 {
        u16::try_from(self.port_offset).unwrap_or(u16::MAX)
    }

    /// A port of one of its machines.
    pub fn address(&self, machine: &Machine, port: Port) -> SocketAddr {
        port.on(machine.ip(), self.offset())
    }

    /// The nodes that hold mail.
    pub fn servers(&self) -> impl Iterator<Item = &Machine> {
        self.nodes.iter().filter(|node| node.kind() == Kind::Server)
    }

    /// The witness.
    pub fn witness(&self) -> Option<&Machine> {
        self.nodes.iter().find(|node| node.kind() == Kind::Witness)
    }

    /// The node of this name, in any case.
    pub fn node(&self, name: &str) -> Option<&Machine> {
        self.nodes.iter().find(|node| node.name.eq_ignore_ascii_case(name))
    }

    /// The sites of the servers, the primary site first.
    pub fn sites(&self) -> Vec<&str> {
        let mut sites = Vec::new();
        for server in self.servers() {
            if !sites.contains(&server.site.as_str()) {
                sites.push(server.site.as_str());
            }
        }
        sites
    }

    /// Everything that is wrong with the nodes, and with an operator's machine that is to reach them.
    pub fn problems(&self, operator: Option<&Machine>) -> Vec<String> {
        let machines: Vec<&Machine> = self.nodes.iter().chain(operator).collect();
        let mut problems: Vec<String> = machines.iter().flat_map(|it| it.problems()).collect();
        for (place, machine) in machines.iter().enumerate() {
            problems.extend(machines[..place].iter().find_map(|other| clash(other, machine)));
        }
        problems
    }

    /// What a machine is told. The witness is told only its ports, and never gets the keys of the CAs.
    pub fn terms(&self, machine: &Machine, purpose: Purpose, with_ca: bool) -> Terms {
        let layout = match machine.kind() {
            Kind::Witness => Self { port_offset: self.port_offset, ..Self::default() },
            _ => self.clone(),
        };
        let with_ca = match machine.kind() {
            Kind::Witness | Kind::Backup | Kind::Console => false,
            Kind::Server => with_ca || self.with_ca,
            Kind::Operator => with_ca,
        };
        Terms {
            machine: machine.clone(),
            layout,
            purpose: purpose.into(),
            with_ca,
            ..Terms::default()
        }
    }
}

fn clash(first: &Machine, second: &Machine) -> Option<String> {
    let both = format!("{} and {}", first.name, second.name);
    let are_nodes = first.is_node() && second.is_node();
    if first.name.eq_ignore_ascii_case(&second.name) {
        Some(format!("two machines have the name {}", second.name))
    } else if are_nodes && first.ip() == second.ip() {
        Some(format!("{both} have the same address, {}", second.address))
    } else if first.kind() == Kind::Witness && second.kind() == Kind::Witness {
        Some(format!("{both} are both witnesses, but a cluster can have only one"))
    } else if are_nodes && first.ip().is_loopback() != second.ip().is_loopback() {
        Some(format!("{both} cannot reach each other, because only one has a loopback address"))
    } else if first.ip().is_ipv4() != second.ip().is_ipv4() {
        Some(format!("{both} must both use IPv4 or both use IPv6"))
    } else {
        None
    }
}

/// What an invitation promises to one machine. Certificates take their names from here, never from a request.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Terms {
    /// The machine.
    #[prost(message, required, tag = "1")]
    pub machine: Machine,
    /// What it is told about the cluster.
    #[prost(message, required, tag = "2")]
    pub layout: Layout,
    /// Why it is invited.
    #[prost(enumeration = "Purpose", tag = "3")]
    pub purpose: i32,
    /// Whether it gets the keys of the CAs.
    #[prost(bool, tag = "4")]
    pub with_ca: bool,
    /// With a renewal, the only server leaves its loopback address for that of `machine`.
    #[prost(bool, tag = "5")]
    pub moves: bool,
    /// The host name under which people open a console, if it has one.
    #[prost(string, tag = "6")]
    pub console_host: String,
}

impl Terms {
    /// Whether the machine configures its Postfix.
    pub fn with_postfix(&self) -> bool {
        self.layout.with_postfix
            && self.machine.kind() == Kind::Server
            && self.purpose() != Purpose::Renewal
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{layout, machine};

    #[test]
    fn each_mistake_in_a_layout_is_named() {
        assert_eq!(layout().problems(None), Vec::<String>::new());
        for (name, kind, address, expected) in [
            ("N1", Kind::Server, "192.0.2.9", "two machines have the name N1"),
            ("n3", Kind::Server, "192.0.2.1", "n1 and n3 have the same address"),
            ("w2", Kind::Witness, "192.0.2.9", "only one"),
            ("n3", Kind::Server, "127.0.0.1", "loopback"),
            ("n3", Kind::Server, "2001:db8::1", "IPv6"),
            ("n3", Kind::Server, "0.0.0.0", "not the address of one machine"),
            ("../n3", Kind::Server, "192.0.2.9", "not a valid name"),
            ("Root-n1", Kind::Operator, "192.0.2.9", "reserved"),
            ("w", Kind::Operator, "192.0.2.9", "two machines have the name w"),
        ] {
            let problems = layout().problems(Some(&machine(name, 9, kind, address))).join("; ");
            assert!(problems.contains(expected), "{name}: {problems}");
        }
    }

    #[test]
    fn the_witness_gets_neither_the_domain_nor_the_keys_of_the_authorities() {
        let layout = Layout { with_ca: true, with_postfix: true, ..layout() };
        let terms = layout.terms(&layout.nodes[2], Purpose::Founding, true);
        assert_eq!(terms.layout, Layout::default());
        assert!(!terms.with_ca && !terms.with_postfix());
        assert_eq!((terms.machine.gateway(), terms.machine.operator()), (None, None));
        assert!(layout.terms(&layout.nodes[1], Purpose::Founding, false).with_ca);
        let operator = machine("ann", 0, Kind::Operator, "192.0.2.9");
        assert!(!layout.terms(&operator, Purpose::Addition, false).with_ca);
    }
}
