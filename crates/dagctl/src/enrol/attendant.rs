//! Installs the welcome of a backup agent or a console, which may share their machine with other services.

use files::Access;

use super::configuration::{self, list_gateways};
use super::installation::{Installation, PUBLIC, TERMS};
use super::place::{self, create_directory};
use super::profile::{self, Profile};
use super::services::Service;
use super::settings::SettingsFile;
use crate::failure::Result;
use enrolment::layout::{Kind, Port};

impl Installation<'_> {
    /// Writes the certificates, and points the configuration to them and to the nodes.
    pub(super) fn write_attendant(&self) -> Result {
        let (place, terms) = (self.place, &self.welcome.terms);
        let is_console = terms.machine.kind() == Kind::Console;
        let (service, name) =
            if is_console { (Service::Console, "console") } else { (Service::Backup, "backup") };
        let (directory, access) = (place.config(name), service.access(place));
        let file = |name: &str| directory.join(name);
        create_directory(&directory, Access { mode: 0o750, ..access })?;
        self.put(file("client.key"), &self.keys.operator, access)?;
        self.put(file("client.pem"), &self.welcome.operator, PUBLIC)?;
        self.put(file("authority.pem"), &self.welcome.authority, PUBLIC)?;
        if is_console {
            self.write_console(access)?;
        } else {
            // `dagctl backup init` takes the nodes and the certificate from here.
            let text = Profile::text(&terms.layout).replace("\"operator.", "\"client.");
            self.put(file(profile::FILE), &text, PUBLIC)?;
            place::store(&file(TERMS), terms)?;
        }
        let Some(mut settings) = SettingsFile::read(&service.settings(place))? else {
            return Ok(());
        };
        let nodes =
            terms.layout.nodes.iter().map(|it| terms.layout.address(it, Port::Admin).to_string());
        settings.set("nodes", toml_edit::Array::from_iter(nodes));
        let mut files = vec![
            ("tls.authority", "authority.pem"),
            ("tls.certificate", "client.pem"),
            ("tls.key", "client.key"),
        ];
        if is_console {
            files.extend([
                ("probes.password_file", "probe-password"),
                ("probes.authority", "mail-authority.pem"),
            ]);
            list_gateways(
                &mut settings,
                &terms.layout.servers().cloned().collect::<Vec<_>>(),
                terms.layout.offset(),
            );
        }
        // What an operator has chosen for the probes stays.
        files.retain(|(key, _)| *key != "probes.authority" || settings.get(key).is_none());
        files.into_iter().for_each(|(key, name)| settings.set(key, &*file(name).to_string_lossy()));
        settings.save()
    }

    fn write_console(&self, access: Access) -> Result {
        let (place, welcome) = (self.place, self.welcome);
        let file = |name: &str| place.config("console").join(name);
        self.put(file("https.key"), &self.keys.mail, access)?;
        self.put(file("https.pem"), &welcome.mail, PUBLIC)?;
        self.put(file("mail-authority.pem"), &welcome.clients_authority, PUBLIC)?;
        self.put(file("probe-password"), &welcome.probe_password, access)?;
        if place.has_root() {
            create_directory(&place.path("var/lib/holdfast-console"), Access::mode(0o700))?;
            create_directory(&place.path(configuration::STATUS_PAGE), Access::mode(0o755))?;
        }
        let texts = [
            (Service::Console, configuration::console(place, &welcome.terms)),
            (Service::StatusPage, configuration::status_page(place, &welcome.terms)),
        ];
        for (service, text) in texts.into_iter().filter(|it| !it.0.settings(place).exists()) {
            self.put(service.settings(place), &text, PUBLIC)?;
        }
        Ok(())
    }

    /// Starts the services. An agent starts only once it has a repository.
    pub(super) async fn activate_attendant(&self) -> Result {
        let (place, terms) = (self.place, &self.welcome.terms);
        let address = |port| Some(terms.layout.address(&terms.machine, port));
        if terms.machine.kind() == Kind::Console {
            Service::Console.restart(place, address(Port::Console)).await?;
            Service::StatusPage.restart(place, address(Port::StatusPage)).await?;
        } else if Service::Backup.settings(place).exists() {
            Service::Backup.restart(place, None).await?;
        }
        Ok(())
    }
}
