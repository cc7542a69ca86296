//! The configuration files of an enrolled machine, and the addresses in them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::PathBuf;

use enrolment::layout::{Port, Terms};
use serde::Deserialize;

use super::place::{self, Place};
use super::services::Service;
use crate::failure::Result;

/// Where the gateway creates its sockets, inside Postfix's chroot.
pub const POSTFIX_SOCKETS: &str = "var/spool/postfix/holdfast";

const HEADER: &str = "# Written when this machine joined the cluster. You may edit this file.\n\
                      # /usr/share/doc/holdfast/docs/reference/configuration.md describes every setting.";

/// The section `[tls]` of `front.toml`.
#[derive(Deserialize)]
pub struct MailFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The files of the certificate that this machine's gateway presents, if it has any.
pub fn mail_files(place: &Place) -> Result<Option<MailFiles>> {
    #[derive(Deserialize)]
    struct Gateway {
        tls: MailFiles,
    }
    let text = place::read(&Service::Gateway.settings(place))?;
    let parse = |text: Vec<u8>| files::parse_toml::<Gateway>(str::from_utf8(&text).ok()?).ok();
    Ok(text.and_then(parse).map(|it| it.tls))
}

/// The listeners of a node, with their keys in `[listen]`.
pub fn node_listeners(address: IpAddr, offset: u16) -> [(&'static str, SocketAddr); 3] {
    [("peers", Port::Peers), ("clients", Port::Clients), ("admin", Port::Admin)]
        .map(|(key, port)| (key, port.on(address, offset)))
}

/// The listeners of a gateway, with their keys in `[listen]`. The first serves its health checks.
pub fn gateway_listeners(
    place: &Place,
    address: IpAddr,
    offset: u16,
) -> [(&'static str, SocketAddr); 5] {
    // Several test machines can share one host.
    let (public, local) = if place.has_root() && address.is_loopback() {
        (address, address)
    } else {
        (every_address(), Ipv4Addr::LOCALHOST.into())
    };
    [
        ("web", Port::GatewayWeb.on(local, offset)),
        ("lmtp", Port::Lmtp.on(local, offset)),
        ("password", Port::Password.on(local, offset)),
        ("imap", Port::Imap.on(public, offset)),
        ("imaps", Port::Imaps.on(public, offset)),
    ]
}

/// `::` includes IPv4, unless IPv6 is missing or the system keeps the two apart.
fn every_address() -> IpAddr {
    let is_separate = std::fs::read("/proc/sys/net/ipv6/bindv6only").is_ok_and(|it| it == b"1\n");
    if is_separate || TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

fn string(text: &str) -> String {
    toml::Value::from(text).to_string()
}

fn path(path: PathBuf) -> String {
    string(&path.to_string_lossy())
}

fn listen(listeners: &[(&str, SocketAddr)]) -> String {
    listeners.iter().map(|(key, address)| format!("{key} = \"{address}\"\n")).collect()
}

/// `holdfast.toml`.
pub fn node(place: &Place, terms: &Terms) -> String {
    let machine = &terms.machine;
    let file = |name: &str| path(place.config("tls").join(name));
    format!(
        r#"{HEADER}

node_id = {id}
name = {name}
root = {root}
log_level = "info,openraft=error"

[listen]
{listen}
[tls]
certificate = {certificate}
key = {key}
authority = {authority}
clients_authority = {clients_authority}
"#,
        id = machine.id,
        name = string(&machine.name),
        root = path(place.data()),
        listen = listen(&node_listeners(machine.ip(), terms.layout.offset())),
        certificate = file("node.pem"),
        key = file("node.key"),
        authority = file("authority.pem"),
        clients_authority = file("clients-authority.pem"),
    )
}

/// `front.toml`.
pub fn gateway(place: &Place, terms: &Terms) -> String {
    let Terms { machine, layout, .. } = terms;
    let nodes = layout.servers().map(|node| layout.address(node, Port::Clients).to_string());
    let file = |name: &str| path(place.config("front-tls").join(name));
    format!(
        r#"{HEADER}

nodes = {nodes:?}

[listen]
{listen}
[tls]
certificate = {mail_certificate}
key = {mail_key}

[nodes_tls]
authority = {authority}
certificate = {certificate}
key = {key}

[auth]
directory = true
domain = {domain}

[postfix]
directory = {sockets}

[quota_warnings]

[drift]
name = {name}
"#,
        nodes = nodes.collect::<Vec<_>>(),
        listen = listen(&gateway_listeners(place, machine.ip(), layout.offset())),
        mail_certificate = file("mail.pem"),
        mail_key = file("mail.key"),
        authority = file("authority.pem"),
        certificate = file("gateway.pem"),
        key = file("gateway.key"),
        domain = string(&layout.domain),
        sockets = path(place.path(POSTFIX_SOCKETS)),
        name = string(&machine.gateway().unwrap_or_default()),
    )
}
