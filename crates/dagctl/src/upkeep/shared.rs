//! The files that every server has, whichever machine an operator gave them to.
//!
//! A file is stored only after it has taken effect, so a machine that reports a version also uses it.

use std::path::PathBuf;
use std::time::Duration;

use certificates::details::Details;
use certificates::pem;
use dag_api::admin::v1::SharedFile;
use files::Access;

use super::{Round, Upkeep, monitoring, postfix};
use crate::admin::Admin;
use crate::enrol::place::{self, Place, create_directory};
use crate::enrol::services::Service;
use crate::enrol::settings::SettingsFile;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// The names of certificates for mail clients start with this. Their content is the key, and then the chain.
pub const CERTIFICATE: &str = "mail-";
const DEFAULT: &str = "front-tls/mail.pem";
const DIRECTORY: &str = "front-tls/sni";
const PATIENCE: Duration = Duration::from_secs(60);

/// Gives a file to a machine that is joining.
pub async fn accept(place: &Place, file: SharedFile) -> Result {
    Store::of(place).accept(file).await
}

/// The shared files of one machine.
pub struct Store<'a>(&'a Place);

impl<'a> Store<'a> {
    pub fn of(place: &'a Place) -> Self {
        Self(place)
    }

    /// All of them, including those that were removed.
    pub fn all(&self) -> Result<Vec<SharedFile>> {
        let entries = self.0.state("shared").read_dir().into_iter().flatten().flatten();
        let files =
            entries.map(|it| it.path()).filter(|it| it.extension() == Some("state".as_ref()));
        files.filter_map(|file| place::load(&file).transpose()).collect()
    }

    /// One of them.
    pub fn get(&self, name: &str) -> Result<Option<SharedFile>> {
        place::load(&self.path(name))
    }

    /// Applies and stores a file, unless this machine has that version or a later one.
    pub async fn accept(&self, file: SharedFile) -> Result {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
        if !file.name.chars().all(is_plain)
            || self.get(&file.name)?.is_some_and(|it| it.version >= file.version)
        {
            return Ok(());
        }
        match file.name.strip_prefix(CERTIFICATE) {
            Some(name) => install_certificate(self.0, name, &file.content).await?,
            None => monitoring::apply(self.0, &file).await?,
        }
        create_directory(&self.0.state("shared"), Access::mode(0o700))?;
        tracing::info!(name = file.name, "applied a shared file");
        place::store(&self.path(&file.name), &file)
    }

    /// Gives a file new content here. [`spread`] takes it to the others.
    pub async fn put(&self, name: &str, secret: bool, content: Vec<u8>) -> Result {
        let old = self.get(name)?;
        if old.as_ref().is_some_and(|it| it.content == content) {
            return Ok(());
        }
        let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        let version = now.max(old.map_or(0, |it| it.version + 1));
        self.accept(SharedFile { name: name.into(), version, secret, content: content.into() })
            .await
    }

    /// Whether this machine's gateway has taken this certificate for the clients that send no SNI.
    pub fn is_default_certificate(&self, name: &str) -> Result<bool> {
        let default = place::read(&self.0.config(DEFAULT))?;
        Ok(self.get(name)?.zip(default).is_some_and(|(file, default)| file.content == default))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.state("shared").join(format!("{name}.state"))
    }
}

/// A file without its content.
pub fn heading(file: SharedFile) -> SharedFile {
    SharedFile { content: Default::default(), ..file }
}

/// Waits until this machine has every file that a server has.
pub async fn fetch(place: &Place, admin: &Admin) -> Result {
    let lacking = |round: &Round| {
        let has = |file: &&SharedFile| {
            Store(place).get(&file.name).ok().flatten().is_some_and(|it| it.version >= file.version)
        };
        round
            .reports()
            .flat_map(|it| &it.files)
            .filter(|it| !has(it))
            .map(|it| format!("{} has not arrived", it.name))
            .collect()
    };
    let (_, why) = Upkeep::new(place.clone(), true).until(admin, PATIENCE, lacking).await?;
    let failure = Failure::new(
        Exit::Failed,
        "Cannot fetch the files that the servers share; nothing was changed.",
    );
    if why.is_empty() { Ok(()) } else { Err(Failure { why, ..failure.next("dagctl status") }) }
}

/// Waits until every node's machine has the files of this one that it may have. Returns the names of the servers.
pub async fn spread(place: &Place, admin: &Admin) -> Result<Vec<String>> {
    let files = Store(place).all()?;
    let lacking = |round: &Round| {
        let lacks = |member: &dag_api::admin::v1::Member| {
            let name = &member.name;
            let mut due = files.iter().filter(|it| !(it.secret && member.witness)).peekable();
            due.peek()?;
            let Some(report) = round.reports().find(|it| it.name == *name && it.node_id != 0)
            else {
                return Some(format!(
                    "{name} is not reporting; it catches up once holdfast-upkeep runs there"
                ));
            };
            let has = |file: &SharedFile| {
                report.files.iter().any(|it| it.name == file.name && it.version >= file.version)
            };
            (!due.all(has))
                .then(|| format!("{name} has not applied it. {}", report.problems.join(". ")))
        };
        round.members.iter().filter_map(lacks).collect()
    };
    let (round, why) = Upkeep::new(place.clone(), true).until(admin, PATIENCE, lacking).await?;
    if !why.is_empty() {
        let failure = Failure::new(Exit::Failed, "The change has not reached every machine.");
        return Err(Failure { why, ..failure.next("dagctl status") });
    }
    Ok(round.members.into_iter().filter(|it| !it.witness).map(|it| it.name).collect())
}

/// The installed certificates that clients select by SNI.
pub fn certificate_files(place: &Place) -> Vec<PathBuf> {
    let entries = place.config(DIRECTORY).read_dir().into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> =
        entries.map(|it| it.path()).filter(|it| it.extension() == Some("pem".as_ref())).collect();
    files.sort();
    files
}

/// The first certificate in a text.
pub fn leaf(text: &[u8]) -> Option<Details> {
    Details::of(pem::chain(text).ok()?.first()?)
}

async fn install_certificate(place: &Place, name: &str, content: &[u8]) -> Result {
    let settings = SettingsFile::read(&Service::Gateway.settings(place))?;
    let Some(default) = settings.and_then(|it| it.path("tls.certificate")) else { return Ok(()) };
    let (file, access) =
        (place.config(DIRECTORY).join(format!("{name}.pem")), Service::Gateway.access(place));
    if let Some(new) = leaf(content) {
        create_directory(&place.config(DIRECTORY), Access { mode: 0o750, ..access })?;
        place::write(&file, content, access)?;
        // Clients without SNI get the default certificate, which a newer one for the same host replaces.
        let old = place::read(&default)?.as_deref().and_then(leaf);
        let is_successor =
            old.is_none_or(|old| old.hosts.first().is_none_or(|host| new.covers(host)));
        if is_successor && default == place.config(DEFAULT) {
            place::write(&default.with_extension("key"), content, access)?;
            place::write(&default, content, access)?;
        }
    } else {
        place::forget(&file)?;
    }
    Service::Gateway.hang_up(place).await?;
    postfix::offer_certificates(place).await
}
