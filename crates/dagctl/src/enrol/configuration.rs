//! The configuration files of an enrolled machine, and the addresses in them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::PathBuf;

use enrolment::layout::{Layout, Machine, Port, Terms};
use serde::Deserialize;
use toml_edit::{ArrayOfTables, Item, Table};

use super::place::{self, Place};
use super::services::Service;
use super::settings::SettingsFile;
use crate::failure::Result;

/// Where the gateway creates its sockets, inside Postfix's chroot.
pub const POSTFIX_SOCKETS: &str = "var/spool/postfix/holdfast";

/// Where a console writes the status page.
pub const STATUS_PAGE: &str = "var/lib/holdfast-status";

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
    layout: &Layout,
) -> Vec<(&'static str, SocketAddr)> {
    let local = local_address(place, address);
    let public = if place.has_root() && address.is_loopback() { address } else { every_address() };
    let offset = layout.offset();
    let optional = [
        ("managesieve", Port::Managesieve, layout.with_managesieve),
        ("pop3", Port::Pop3, layout.with_pop3),
        ("pop3s", Port::Pop3s, layout.with_pop3),
    ];
    let mut listeners = vec![
        ("web", Port::GatewayWeb.on(local, offset)),
        ("lmtp", Port::Lmtp.on(local, offset)),
        ("password", Port::Password.on(local, offset)),
        ("imap", Port::Imap.on(public, offset)),
        ("imaps", Port::Imaps.on(public, offset)),
    ];
    listeners.extend(
        optional.into_iter().filter(|it| it.2).map(|(key, port, _)| (key, port.on(public, offset))),
    );
    listeners
}

/// Several test machines can share one host.
fn local_address(place: &Place, address: IpAddr) -> IpAddr {
    if place.has_root() && address.is_loopback() { address } else { Ipv4Addr::LOCALHOST.into() }
}

/// `::` includes IPv4, unless IPv6 is missing or the system keeps the two apart.
pub fn every_address() -> IpAddr {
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

[outbox]
smtp = "{smtp}"

[quota_warnings]

[drift]
name = {name}
"#,
        nodes = nodes.collect::<Vec<_>>(),
        listen = listen(&gateway_listeners(place, machine.ip(), layout)),
        mail_certificate = file("mail.pem"),
        mail_key = file("mail.key"),
        authority = file("authority.pem"),
        certificate = file("gateway.pem"),
        key = file("gateway.key"),
        domain = string(&layout.domain),
        smtp = Port::Smtp.on(local_address(place, machine.ip()), layout.offset()),
        sockets = path(place.path(POSTFIX_SOCKETS)),
        name = string(&machine.gateway().unwrap_or_default()),
    )
}

/// `console.toml`, without the keys that every join sets.
pub fn console(place: &Place, terms: &Terms) -> String {
    let Terms { machine, layout, console_host, .. } = terms;
    let own = |port| layout.address(machine, port);
    let named = |port| match console_host.is_empty() {
        true => own(port).to_string(),
        false => format!("{console_host}:{}", own(port).port()),
    };
    format!(
        r#"{HEADER}

url = "https://{url}"
other_urls = ["https://{listen}"]
listen = "{listen}"
metrics = "{metrics}"
directory = {directory}

[https]
certificate = {certificate}
key = {key}

[probes]
server_name = {server_name}

[status_page]
name = {name}
url = "http://{status_url}/"
directory = {status_directory}
"#,
        url = named(Port::Console),
        listen = own(Port::Console),
        metrics = own(Port::ConsoleMetrics),
        directory = path(place.path("var/lib/holdfast-console")),
        certificate = path(place.config("console/https.pem")),
        key = path(place.config("console/https.key")),
        server_name = string(&layout.hostname),
        name = string(&format!("{} mail", layout.domain)),
        status_url = named(Port::StatusPage),
        status_directory = path(place.path(STATUS_PAGE)),
    )
}

/// `public.toml`.
pub fn status_page(place: &Place, terms: &Terms) -> String {
    let listen = terms.layout.address(&terms.machine, Port::StatusPage);
    format!("{HEADER}\n\nlisten = \"{listen}\"\ndirectory = {}\n", path(place.path(STATUS_PAGE)))
}

/// Gives a console one `[[gateways]]` for each server, and none for a server that has left. Entries with other names
/// stay, and so does a list that an operator has written on one line. Returns whether anything has changed.
pub fn list_gateways(console: &mut SettingsFile, servers: &[Machine], offset: u16) -> bool {
    let mut tables = match console.get("gateways").map(Item::as_array_of_tables) {
        Some(None) => return false,
        found => found.flatten().cloned().unwrap_or_else(ArrayOfTables::new),
    };
    let text = |table: &Table, key: &str| {
        table.get(key).and_then(Item::as_str).unwrap_or_default().to_owned()
    };
    let metrics = |server: &Machine| Port::GatewayWeb.on(server.ip(), offset).to_string();
    let is_of = |table: &Table, server: &Machine| text(table, "metrics") == metrics(server);
    let before = tables.len();
    tables.retain(|it| {
        !text(it, "name").starts_with("gateway-") || servers.iter().any(|server| is_of(it, server))
    });
    let mut has_changed = tables.len() != before;
    for server in servers {
        let name = server.gateway().unwrap_or_default();
        if tables.iter().all(|it| !is_of(it, server) && text(it, "name") != name) {
            let at = |port: Port| port.on(server.ip(), offset).to_string();
            let keys = [
                ("name", name),
                ("site", server.site.clone()),
                ("metrics", metrics(server)),
                ("lmtp", at(Port::Lmtp)),
                ("imaps", at(Port::Imaps)),
            ];
            tables.push(Table::from_iter(keys));
            has_changed = true;
        }
    }
    console.set_item("gateways", tables.into());
    has_changed
}

/// Has a console probe the Postfix of a server that [`list_gateways`] has listed, or no longer. Returns whether anything
/// has changed.
pub fn list_postfix(console: &mut SettingsFile, server: &Machine, is_present: bool) -> bool {
    let Some(mut tables) = console.get("gateways").and_then(Item::as_array_of_tables).cloned()
    else {
        return false;
    };
    let is_own =
        |it: &&mut Table| it.get("name").and_then(Item::as_str) == server.gateway().as_deref();
    let Some(table) =
        tables.iter_mut().find(is_own).filter(|it| it.contains_key("smtp") != is_present)
    else {
        return false;
    };
    for (key, port) in [("smtp", 25), ("submission", 587), ("submissions", 465)] {
        match is_present {
            true => {
                table.insert(key, std::net::SocketAddr::new(server.ip(), port).to_string().into())
            }
            false => table.remove(key),
        };
    }
    console.set_item("gateways", tables.into());
    true
}
