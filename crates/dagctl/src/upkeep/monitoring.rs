//! The settings that let consoles probe the gateways, and Prometheus scrape all machines.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use dag_api::admin::v1::{Member, SharedFile};
use enrolment::layout::{Kind, Machine, Port};
use prost::Message as _;

use super::shared::{self, Store};
use crate::admin::Admin;
use crate::enrol::configuration::{every_address, list_gateways, list_postfix};
use crate::enrol::place::{self, Place};
use crate::enrol::services::Service;
use crate::enrol::settings::SettingsFile;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// The shared file with the address of each console on a line.
const CONSOLES: &str = "consoles";
const PASSWORD: &str = "probe-password";
const PASSWORD_FILE: &str = "front-tls/probe-password";

/// Prepares all machines for a console at this address. Returns the password of its probes.
pub async fn admit(place: &Place, console: IpAddr, admin: &Admin) -> Result<String> {
    shared::fetch(place, admin).await?;
    let store = Store::of(place);
    let text = |name| {
        Ok::<_, Failure>(
            store.get(name)?.map(|it| String::from_utf8_lossy(&it.content).into_owned()),
        )
    };
    // Probes that were set up by hand keep their password.
    let own = SettingsFile::read(&Service::Gateway.settings(place))?
        .and_then(|it| it.path("auth.probe_password_file"));
    let own = own.map(|file| files::read_text(&file)).transpose()?;
    let password = text(PASSWORD)?.or(own).unwrap_or_else(|| format!("{}\n", uuid::Uuid::new_v4()));
    store.put(PASSWORD, true, password.clone().into()).await?;
    let mut consoles: BTreeSet<String> =
        text(CONSOLES)?.unwrap_or_default().lines().map(|it| format!("{it}\n")).collect();
    consoles.insert(format!("{console}\n"));
    store.put(CONSOLES, false, consoles.into_iter().collect::<String>().into()).await?;
    shared::spread(place, admin).await?;
    Ok(password)
}

/// The files of [`admit`] that this machine has, in the order in which they take effect.
pub fn encoded_files(place: &Place) -> Result<Vec<Vec<u8>>> {
    let encoded = |name| Ok(Store::of(place).get(name)?.map(|file| file.encode_to_vec()));
    [PASSWORD, CONSOLES].into_iter().filter_map(|name| encoded(name).transpose()).collect()
}

/// Makes a shared file take effect on this machine.
pub async fn apply(place: &Place, file: &SharedFile) -> Result {
    let node = SettingsFile::read(&Service::Node.settings(place))?;
    let admin = node.as_ref().and_then(|it| it.text("listen.admin")?.parse::<SocketAddr>().ok());
    let (Some(node), Some(admin)) = (node.filter(|it| it.path("tls.certificate").is_some()), admin)
    else {
        return Ok(());
    };
    let gateway = SettingsFile::read(&Service::Gateway.settings(place))?;
    let gateway = gateway.filter(|it| it.path("nodes_tls.certificate").is_some());
    match (file.name.as_str(), gateway) {
        (PASSWORD, Some(_)) => place::write(
            &place.config(PASSWORD_FILE),
            &file.content,
            Service::Gateway.access(place),
        ),
        (CONSOLES, gateway) => {
            open_node(place, node, admin).await?;
            let consoles = String::from_utf8_lossy(&file.content);
            let Some(gateway) = gateway else { return Ok(()) };
            open_gateway(place, gateway, consoles.lines().filter(|it| it.parse::<IpAddr>().is_ok()))
                .await
        }
        _ => Ok(()),
    }
}

/// The node serves its metrics with its own certificate. It needs no restart for that.
async fn open_node(place: &Place, mut node: SettingsFile, admin: SocketAddr) -> Result {
    if node.get("listen.web").is_none() {
        let port = admin.port().saturating_add(Port::NodeWeb as u16 - Port::Admin as u16);
        node.set("listen.web", SocketAddr::new(admin.ip(), port).to_string());
        for key in ["certificate", "key"] {
            let file = node.text(&format!("tls.{key}")).unwrap_or_default().to_owned();
            node.set(&format!("web.{key}"), file);
        }
        Service::Node.check(place, &node).await?;
        node.save()?;
    }
    Service::Node.hang_up(place).await
}

async fn open_gateway<'a>(
    place: &Place,
    mut gateway: SettingsFile,
    consoles: impl Iterator<Item = &'a str>,
) -> Result {
    let password = place.config(PASSWORD_FILE);
    if !password.exists() {
        let failure = Failure::new(Exit::Failed, "Cannot open the gateway to the console yet.");
        return Err(failure.why("the password of the probes has not arrived"));
    }
    gateway.set("auth.probe_password_file", &*password.to_string_lossy());
    let mut health = None;
    for key in ["listen.lmtp", "listen.web"] {
        health = gateway.text(key).and_then(|it| it.parse::<SocketAddr>().ok());
        // Below --root, each machine has a loopback address of its own.
        if let Some(local) = health.filter(|it| it.ip().is_loopback() && !place.has_root()) {
            gateway.set(key, SocketAddr::new(every_address(), local.port()).to_string());
        }
    }
    let listed = gateway
        .get("lmtp.senders")
        .map_or(vec!["127.0.0.1", "::1"], |_| gateway.texts("lmtp.senders"));
    let mut senders: Vec<String> = listed.into_iter().map(String::from).collect();
    let new: Vec<String> = consoles.map(String::from).filter(|it| !senders.contains(it)).collect();
    senders.extend(new);
    gateway.set("lmtp.senders", toml_edit::Array::from_iter(senders));
    Service::Gateway.check(place, &gateway).await?;
    gateway.save()?;
    Service::Gateway.try_restart(place, health).await
}

/// Keeps the gateways of a console that `dagctl invite` has set up the same as the servers.
pub async fn follow_servers(place: &Place, members: &[Member]) -> Result {
    if !place.receipt(Kind::Console).exists() {
        return Ok(());
    }
    let Some(mut console) = SettingsFile::read(&Service::Console.settings(place))? else {
        return Ok(());
    };
    let mut offset = 0;
    let mut machine = |member: &Member| {
        let admin: SocketAddr = member.admin_address.parse().ok()?;
        offset = admin.port().checked_sub(Port::Admin as u16)?;
        let (name, site, address) =
            (member.name.clone(), member.site.clone(), admin.ip().to_string());
        Some(Machine { name, site, address, kind: Kind::Server.into(), id: 0 })
    };
    let servers: Vec<Machine> =
        members.iter().filter(|it| !it.witness).filter_map(&mut machine).collect();
    let mut has_changed = list_gateways(&mut console, &servers, offset);
    for server in &servers {
        let has_postfix =
            members.iter().find(|it| it.name == server.name).and_then(|it| it.has_postfix);
        has_changed |= has_postfix.is_some_and(|it| list_postfix(&mut console, server, it));
    }
    if has_changed {
        console.save()?;
        Service::Console.try_restart(place, None).await?;
    }
    Ok(())
}
