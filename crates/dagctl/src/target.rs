//! Which nodes a command speaks to.
//!
//! Named on the command line or in the environment, or those of the local cluster in a folder, or those of the
//! saved profile, or the one that is installed on this machine. One reachable node is enough for everything that
//! only shows.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use certificates::pem;
pub use dag_admin::target::{Known, Target};
use local_cluster::LocalCluster;
use local_cluster::record::FILE;
use serde::Deserialize;
use units::HostPort;

use crate::enrol::profile::Profile;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::invocation::GLOBAL;
use crate::way::{self, TlsArgs, Way};

/// Where `dagctl local` keeps its cluster unless `--cluster` says otherwise.
pub const LOCAL_FOLDER: &str = "data/local";

/// Where a package keeps the settings of this machine's node.
const INSTALLED: &str = "/etc/holdfast/holdfast.toml";

/// How the nodes were named.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TargetArgs {
    /// Admin addresses (`listen.admin`) of the nodes to contact, as comma-separated HOST:PORT
    #[arg(long, global = true, help_heading = GLOBAL, value_delimiter = ',', env = "HOLDFAST_NODES")]
    pub nodes: Vec<HostPort>,
    /// Directory of the local cluster to contact, or the --root of `dagctl init` or `dagctl join`
    /// [default: data/local]
    #[arg(long, global = true, help_heading = GLOBAL, env = "HOLDFAST_CLUSTER")]
    pub cluster: Option<PathBuf>,
    #[command(flatten)]
    pub tls: TlsArgs,
}

impl TargetArgs {
    /// Finds the nodes, or says how a cluster is started.
    pub fn resolve(&self) -> Result<Target> {
        if !self.nodes.is_empty() {
            let nodes = self.nodes.iter().map(Known::at).collect();
            let way = way::find(&self.tls_files()?, None)?;
            return Ok(Target { nodes, folder: None, way });
        }
        if let Some(profile) = self.profile()? {
            warn_of_expiry(&profile.complete(&self.tls));
            return profile.target(&self.tls);
        }
        let folder = self.folder();
        if !folder.join(FILE).exists() {
            let root = self.cluster.as_deref().unwrap_or(Path::new("/"));
            let installed = root.join(INSTALLED.trim_start_matches('/'));
            return match installed.exists() && !Installed::is_unused(&installed) {
                true => self.installed(&installed),
                false => Err(nothing_known(&folder)),
            };
        }
        let way = way::find(&self.tls, Some(&folder))?;
        Ok(Target { way, ..of(&LocalCluster::open(&folder)?)? })
    }

    /// The saved profile, unless a local cluster is meant.
    pub fn profile(&self) -> Result<Option<Profile>> {
        if self.nodes.is_empty() && self.folder().join(FILE).exists() {
            return Ok(None);
        }
        // Whoever names the nodes or the CA does not depend on a profile that belongs to root.
        let is_optional = !self.nodes.is_empty() || self.tls.tls_authority.is_some();
        Profile::find(self.cluster.as_deref())
            .or_else(|failure| if is_optional { Ok(None) } else { Err(failure) })
    }

    /// The TLS files of the command line, completed from the saved profile.
    pub fn tls_files(&self) -> Result<TlsArgs> {
        let profile = self.profile()?.filter(|profile| profile.may_cover(&self.nodes));
        Ok(profile.map_or_else(|| self.tls.clone(), |profile| profile.complete(&self.tls)))
    }

    /// The node with these settings, reached with its own certificate where no other is named; who may not
    /// read its key is told so.
    fn installed(&self, settings: &Path) -> Result<Target> {
        let node = Installed::read(settings).map_err(|error| {
            Failure::new(Exit::Failed, format!("Cannot read {}.", settings.display()))
                .why(error)
                .next("holdfastd --check    (or: dagctl --nodes HOST:PORT ...)")
        })?;
        let tls = match (&self.tls.tls_authority, node.tls) {
            (None, Some(tls)) => TlsArgs {
                tls_authority: Some(node.root.join(tls.authority)),
                tls_certificate: Some(node.root.join(tls.certificate)),
                tls_key: Some(node.root.join(tls.key)),
            },
            _ => self.tls.clone(),
        };
        let way = way::find(&tls, None)?;
        Ok(Target { nodes: vec![Known::at(&node.listen.admin)], folder: None, way })
    }

    /// What a new DAG is made of where no command names it: the local cluster's file, else the installed one.
    pub fn definition(&self) -> PathBuf {
        let own = self.folder().join("dag.toml");
        let installed = Path::new(INSTALLED).with_file_name("dag.toml");
        match self.cluster.is_none() && !own.exists() && installed.exists() {
            true => installed,
            false => own,
        }
    }

    /// How the nodes of such a file are reached: as the command line says, or as what stands beside it.
    pub fn way_to(&self, definition: &Path) -> Result<Way> {
        // `dag.toml` alone lies in the folder where the command is typed.
        let folder = definition.parent().filter(|folder| *folder != Path::new(""));
        let installed = Path::new(INSTALLED);
        let beside = folder.unwrap_or(Path::new("."));
        let tls = if beside.join(FILE).exists() { self.tls.clone() } else { self.tls_files()? };
        if folder == installed.parent() && installed.exists() && tls.tls_authority.is_none() {
            return Ok(self.installed(installed)?.way);
        }
        way::find(&tls, Some(beside))
    }

    /// The local cluster's folder.
    pub fn folder(&self) -> PathBuf {
        self.cluster.clone().unwrap_or_else(|| LOCAL_FOLDER.into())
    }
}

/// What of a node's settings tells how it is reached.
#[derive(Debug, Deserialize)]
struct Installed {
    root: PathBuf,
    listen: InstalledListen,
    tls: Option<InstalledTls>,
}

#[derive(Debug, Deserialize)]
struct InstalledListen {
    admin: HostPort,
}

/// A relative path starts at the node's root.
#[derive(Debug, Deserialize)]
struct InstalledTls {
    certificate: PathBuf,
    key: PathBuf,
    authority: PathBuf,
}

impl Installed {
    fn read(settings: &Path) -> anyhow::Result<Self> {
        Ok(files::read_toml(settings)?)
    }

    /// Whether no node has ever run with these settings, as with the package's sample on a backup agent's machine.
    fn is_unused(settings: &Path) -> bool {
        let entries = Self::read(settings).ok().and_then(|it| std::fs::read_dir(it.root).ok());
        entries.is_some_and(|mut entries| entries.next().is_none())
    }
}

/// The nodes of a local cluster.
pub fn of(cluster: &LocalCluster) -> Result<Target> {
    let known = cluster.nodes().iter().map(|node| Known {
        id: Some(node.id),
        name: node.name.clone(),
        admin: node.admin.into(),
        clients: node.clients.into(),
    });
    let folder = Some(cluster.folder().to_path_buf());
    Ok(Target { nodes: known.collect(), folder, way: cluster.way()? })
}

/// Whether the saved profile's certificate was found to have expired.
static HAS_EXPIRED: AtomicBool = AtomicBool::new(false);

/// Replaces the advice to look at the network, if the nodes did not respond because the profile has expired.
pub fn blame_expiry(failure: Failure) -> Failure {
    match failure.exit == Exit::Unreachable && HAS_EXPIRED.load(Ordering::Relaxed) {
        true => failure.next(
            "on a server: dagctl invite NAME --operator --address IP    \
             (with the CA keys on this machine: dagctl invite NAME --renew)",
        ),
        false => failure,
    }
}

/// A node may just close the connection, which looks like a fault of the network.
fn warn_of_expiry(files: &TlsArgs) {
    let Some(file) = &files.tls_certificate else { return };
    let expiry = pem::load("profile", file, |text| pem::expiry(&pem::chain(text)?[0]));
    if expiry.is_ok_and(|(_, end)| SystemTime::UNIX_EPOCH + end < SystemTime::now()) {
        HAS_EXPIRED.store(true, Ordering::Relaxed);
        let file = file.display();
        crate::output::warn(&format!(
            "warning: {file} has expired, so the nodes reject it. See docs/upkeep.md."
        ));
    }
}

fn nothing_known(folder: &Path) -> Failure {
    Failure::new(Exit::Unreachable, "There is no cluster to connect to.")
        .why(format!(
            "no --nodes and no HOLDFAST_NODES, no local cluster in {}, no saved profile, and no \
             node that has run with {INSTALLED}",
            folder.display()
        ))
        .next("dagctl local up three-node    (or: dagctl --nodes HOST:PORT ...)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_of_a_package_tell_where_its_node_is() {
        let settings = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/holdfast.toml");
        let found = TargetArgs::default().installed(Path::new(settings)).expect("a target");
        assert_eq!(found.nodes[0].admin.to_string(), "127.0.0.1:7403");
    }

    #[test]
    fn settings_with_which_no_node_has_run_are_not_taken_for_the_cluster() {
        let machine = tempfile::tempdir().expect("a folder");
        let (data, config) = (machine.path().join("data"), machine.path().join("etc/holdfast"));
        [&data, &config].iter().for_each(|it| std::fs::create_dir_all(it).expect("created"));
        let text = format!("root = {data:?}\nlisten.admin = '127.0.0.1:7403'");
        std::fs::write(config.join("holdfast.toml"), text).expect("written");
        let target = TargetArgs { cluster: Some(machine.path().into()), ..TargetArgs::default() };
        assert!(target.resolve().is_err());
        std::fs::write(data.join("store"), "").expect("written");
        assert!(target.resolve().is_ok());
    }

    #[test]
    fn a_node_with_tls_is_reached_with_its_own_certificate() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("holdfast.toml");
        let text = "root = \"/nowhere\"\n[listen]\nadmin = \"192.0.2.1:7403\"\n[tls]\n\
                    certificate = \"n1.pem\"\nkey = \"n1.key\"\nauthority = \"authority.pem\"";
        std::fs::write(&file, text).expect("written");
        let failure = TargetArgs::default().installed(&file).expect_err("there are no such files");
        assert!(failure.to_string().contains("/nowhere/authority.pem"), "{failure}");
    }
}
