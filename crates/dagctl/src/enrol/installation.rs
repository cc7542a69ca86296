//! Writes what a welcome contains, and starts the services. Every step can be repeated.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use certificates::authority::names_issuer;
use enrolment::layout::{Kind, Port, Purpose, Terms};
use enrolment::message::Welcome;
use files::Access;

use super::configuration::{self, POSTFIX_SOCKETS};
use super::place::{self, Place, create_directory};
use super::services::Service;
use super::settings::SettingsFile;
use crate::enrol::profile::{self, Profile};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// The file in the profile's directory that describes the cluster to `dagctl invite`.
pub const TERMS: &str = "cluster.state";

pub(super) const PUBLIC: Access = Access::mode(0o644);
const PRIVATE: Access = Access::mode(0o600);

/// The keys that a newcomer has created, in PEM. They never leave the machine.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct PrivateKeys {
    #[prost(string, tag = "1")]
    pub node: String,
    #[prost(string, tag = "2")]
    pub gateway: String,
    #[prost(string, tag = "3")]
    pub operator: String,
    #[prost(string, tag = "4")]
    pub mail: String,
}

/// One welcome on one machine.
pub struct Installation<'a> {
    pub place: &'a Place,
    pub welcome: &'a Welcome,
    pub keys: &'a PrivateKeys,
}

/// A machine's node and gateway, each with an address on which it listens once it has started.
fn listeners(place: &Place, terms: &Terms) -> Vec<(Service, SocketAddr)> {
    let Terms { machine, layout, .. } = terms;
    let (_, health) = configuration::gateway_listeners(place, machine.ip(), layout)[0];
    let node = machine.is_node().then(|| (Service::Node, layout.address(machine, Port::Admin)));
    let gateway = (machine.kind() == Kind::Server).then_some((Service::Gateway, health));
    node.into_iter().chain(gateway).collect()
}

/// Starts the daemons of a node that have stopped since it was installed.
pub async fn start_stopped(place: &Place, terms: &Terms) -> Result {
    if !terms.machine.is_node() {
        return Ok(());
    }
    let _services = place.lock_services().await?;
    for (service, address) in listeners(place, terms) {
        service.start(place, Some(address)).await?;
    }
    Service::Upkeep.start(place, None).await
}

impl Installation<'_> {
    /// Writes all files. A renewal writes only certificates and keys.
    pub fn write(&self) -> Result {
        let kind = self.terms().machine.kind();
        if matches!(kind, Kind::Backup | Kind::Console) {
            return self.write_attendant();
        }
        if self.is_renewal() && !self.welcome.mail_key.is_empty() {
            self.check_mail_files()?;
        }
        if kind != Kind::Operator {
            self.write_node()?;
        }
        if kind == Kind::Server {
            self.write_gateway()?;
        }
        if kind != Kind::Witness {
            self.write_profile()?;
        }
        if self.terms().moves {
            self.write_address()?;
        }
        Ok(())
    }

    /// Makes the services use the files. If they already do, only those that have stopped are started.
    pub async fn activate(&self, is_in_use: bool) -> Result {
        let machine = &self.terms().machine;
        for (service, address) in listeners(self.place, self.terms()) {
            let address = Some(address);
            if self.terms().moves {
                service.restart(self.place, address.filter(|_| service == Service::Node)).await?;
            } else if self.is_renewal() {
                service.reload(self.place, address).await?;
            } else if is_in_use {
                service.start(self.place, address).await?;
            } else {
                service.restart(self.place, address).await?;
            }
        }
        if matches!(machine.kind(), Kind::Backup | Kind::Console) {
            self.activate_attendant().await?;
        }
        if machine.kind() != Kind::Operator {
            Service::Upkeep.start(self.place, None).await?;
        }
        Ok(())
    }

    fn terms(&self) -> &Terms {
        &self.welcome.terms
    }

    fn is_renewal(&self) -> bool {
        self.terms().purpose() == Purpose::Renewal
    }

    /// Below `--root`, the daemons run as the user who runs this command.
    fn account(&self, service: Service) -> (Option<u32>, Option<u32>) {
        service.account().filter(|_| !self.place.has_root()).unzip()
    }

    /// A renewal does not edit `front.toml`, so clients would keep getting the certificate that it names.
    fn check_mail_files(&self) -> Result {
        let own = self.place.config("front-tls/mail.pem");
        let Some(used) = configuration::mail_files(self.place)?.filter(|it| it.certificate != own)
        else {
            return Ok(());
        };
        Err(Failure::new(
            Exit::Refused,
            "The gateway would not use the new mail certificate; nothing was changed.",
        )
        .why(format!(
            "[tls] in front.toml names {}, not {}",
            used.certificate.display(),
            own.display()
        ))
        .next("correct [tls] and run the same command again, or renew without --mail-cert"))
    }

    /// Puts the new address of the only server into the files that have its old one.
    fn write_address(&self) -> Result {
        let Terms { machine, layout, .. } = self.terms();
        let listed =
            |port| toml_edit::Array::from_iter([layout.address(machine, port).to_string()]);
        if let Some(mut node) = SettingsFile::read(&Service::Node.settings(self.place))? {
            for (key, address) in configuration::node_listeners(machine.ip(), layout.offset()) {
                node.set(&format!("listen.{key}"), address.to_string());
            }
            if node.get("listen.web").is_some() {
                node.set("listen.web", layout.address(machine, Port::NodeWeb).to_string());
            }
            node.save()?;
        }
        let profile = self.place.profile();
        for (file, port) in [
            (Service::Gateway.settings(self.place), Port::Clients),
            (profile.join(profile::FILE), Port::Admin),
        ] {
            if let Some(mut settings) = SettingsFile::read(&file)? {
                settings.set("nodes", listed(port));
                settings.save()?;
            }
        }
        place::store(&profile.join(TERMS), self.terms())
    }

    fn write_node(&self) -> Result {
        let (user, group) = self.account(Service::Node);
        let directory = self.place.config("tls");
        create_directory(&directory, Access { mode: 0o750, user: None, group })?;
        self.put(directory.join("node.key"), &self.keys.node, Access { mode: 0o600, user, group })?;
        self.put(directory.join("node.pem"), &self.welcome.node, PUBLIC)?;
        if self.is_renewal() {
            return Ok(());
        }
        self.put(directory.join("authority.pem"), &self.welcome.authority, PUBLIC)?;
        self.put(directory.join("clients-authority.pem"), &self.welcome.clients_authority, PUBLIC)?;
        create_directory(&self.place.data(), Access { mode: 0o750, user, group })?;
        let settings = configuration::node(self.place, self.terms());
        self.put(Service::Node.settings(self.place), &settings, PUBLIC)
    }

    fn write_gateway(&self) -> Result {
        let Welcome { mail, mail_key, clients_authority, .. } = self.welcome;
        let shared = Service::Gateway.access(self.place);
        let directory = self.place.config("front-tls");
        create_directory(&directory, Access { mode: 0o750, ..shared })?;
        self.put(directory.join("gateway.key"), &self.keys.gateway, shared)?;
        self.put(directory.join("gateway.pem"), &self.welcome.gateway, PUBLIC)?;
        let present = place::read(&directory.join("mail.pem"))?;
        let is_real =
            |text: Vec<u8>| !names_issuer(&String::from_utf8_lossy(&text), clients_authority);
        if !mail_key.is_empty() {
            self.put(directory.join("mail.key"), mail_key, shared)?;
            // A combined file contains the key too.
            self.put(directory.join("mail.pem"), mail, shared)?;
        } else if !(self.is_renewal() && present.is_some_and(is_real)) {
            self.put(directory.join("mail.key"), &self.keys.mail, shared)?;
            self.put(directory.join("mail.pem"), mail, shared)?;
            self.put(directory.join("mail-authority.pem"), clients_authority, PUBLIC)?;
        }
        if self.is_renewal() {
            return Ok(());
        }
        self.put(directory.join("authority.pem"), &self.welcome.authority, PUBLIC)?;
        if self.place.has_root() {
            create_directory(&self.place.path(POSTFIX_SOCKETS), Access::mode(0o750))?;
        }
        if self.terms().purpose() != Purpose::Founding {
            place::write(&self.place.awaited_filters(), b"", PRIVATE)?;
        }
        let settings = configuration::gateway(self.place, self.terms());
        self.put(Service::Gateway.settings(self.place), &settings, PUBLIC)
    }

    fn write_profile(&self) -> Result {
        let welcome = self.welcome;
        let directory = self.place.profile();
        create_directory(&directory, Access::mode(0o700))?;
        self.put(directory.join("operator.key"), &self.keys.operator, PRIVATE)?;
        self.put(directory.join("operator.pem"), &welcome.operator, PUBLIC)?;
        if self.terms().with_ca {
            let authorities = self.place.authorities();
            create_directory(&authorities, Access::mode(0o700))?;
            for (name, text) in [
                ("authority.key", &welcome.authority_key),
                ("authority.pem", &welcome.authority),
                ("clients-authority.key", &welcome.clients_authority_key),
                ("clients-authority.pem", &welcome.clients_authority),
            ] {
                keep_copy(&authorities.join(name), text)?;
                place::write(&authorities.join(name), text.as_bytes(), PRIVATE)?;
            }
        }
        if self.is_renewal() {
            return Ok(());
        }
        self.put(directory.join("authority.pem"), &welcome.authority, PUBLIC)?;
        place::store(&directory.join(TERMS), self.terms())?;
        self.put(directory.join(profile::FILE), &Profile::text(&self.terms().layout), PRIVATE)
    }

    pub(super) fn put(&self, path: PathBuf, text: &str, access: Access) -> Result {
        if !self.is_renewal() {
            keep_copy(&path, text)?;
        }
        place::write(&path, text.as_bytes(), access)
    }
}

/// Keeps a file that is about to get another text as `NAME.before-join`, or `NAME.before-join-2` and so on.
pub fn keep_copy(path: &Path, text: &str) -> Result {
    let Some(old) = place::read(path)?.filter(|old| old != text.as_bytes()) else { return Ok(()) };
    let mut copy = path.with_added_extension("before-join");
    for number in 2_u64.. {
        match place::read(&copy)? {
            Some(kept) if kept == old => return Ok(()),
            Some(_) => copy = path.with_added_extension(format!("before-join-{number}")),
            None => break,
        }
    }
    Ok(fs::hard_link(path, &copy).with_context(|| format!("Cannot create {}.", copy.display()))?)
}
