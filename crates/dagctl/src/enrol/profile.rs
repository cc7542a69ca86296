//! The saved profile: the nodes and the certificate that `dagctl` uses where no option or variable names them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use daemon::members::Members;
use dag_admin::target::{Known, Target};
use enrolment::layout::{Layout, Port};
use serde::Deserialize;
use units::HostPort;

use crate::enrol::place::Place;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::way::{self, TlsArgs};

/// Its file in [`Place::profile`].
pub const FILE: &str = "profile.toml";

/// See the module.
#[derive(Debug)]
pub struct Profile {
    /// Where it was found.
    pub place: Place,
    settings: Settings,
}

/// A relative path starts at the profile's directory.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    nodes: Vec<HostPort>,
    authority: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl Profile {
    /// The profile below this root. Without one, the user's own, or else this machine's, or its agent's.
    pub fn find(root: Option<&Path>) -> Result<Option<Self>> {
        let mut places: Vec<Place> = match root {
            Some(root) => vec![Place::below(root)?],
            None => Place::personal().into_iter().chain([Place::system()]).collect(),
        };
        places.extend(places.last().map(Place::of_agent));
        places.into_iter().find_map(|place| Self::read(place).transpose()).transpose()
    }

    /// The profile in this place.
    pub fn read(place: Place) -> Result<Option<Self>> {
        let file = place.profile().join(FILE);
        let failure =
            Failure::new(Exit::Failed, format!("Cannot read the profile {}.", file.display()));
        let text = match files::read_text(&file) {
            // The package creates the agent's directory on every machine, and only its group can look inside.
            Err(_) if place == place.of_agent() && !file.exists() => return Ok(None),
            Ok(text) => text,
            // A home directory that cannot be entered, as after `su`, has no profile.
            Err(_) if !place.profile().exists() => return Ok(None),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                return Err(failure
                    .why(error)
                    .next("run the command as root, for example with sudo"));
            }
            Err(error) => return Err(failure.why(error)),
        };
        let failure = failure.next("correct the file, as described in docs/enrolment.md");
        let settings: Settings = files::parse_toml(&text).map_err(|it| failure.clone().why(it))?;
        if settings.nodes.is_empty() {
            return Err(failure.why("`nodes` is empty"));
        }
        Ok(Some(Self { place, settings }))
    }

    /// The text of a profile for these nodes.
    pub fn text(layout: &Layout) -> String {
        let nodes = layout.nodes.iter().map(|node| layout.address(node, Port::Admin).to_string());
        format!(
            "# The saved profile of dagctl. Options and HOLDFAST_* variables take precedence.\n\
             nodes = {:?}\n\
             authority = \"authority.pem\"\n\
             certificate = \"operator.pem\"\n\
             key = \"operator.key\"\n",
            nodes.collect::<Vec<_>>()
        )
    }

    /// Its nodes, reached with its certificate unless the command line names another.
    pub fn target(&self, tls: &TlsArgs) -> Result<Target> {
        // The upkeep service has saved which nodes have joined or left since.
        let members = Members::open(Some(&self.place.state("")), &self.settings.nodes).present();
        let nodes =
            members.iter().filter_map(|it| it.parse().ok()).map(|it| Known::at(&it)).collect();
        Ok(Target { nodes, folder: None, way: way::find(&self.complete(tls), None)? })
    }

    /// The nodes that its file lists.
    pub fn listed(&self) -> Vec<Known> {
        self.settings.nodes.iter().map(Known::at).collect()
    }

    /// Whether these nodes may belong to its cluster, which can have grown. Unlisted loopback addresses are those of
    /// a test cluster.
    pub fn may_cover(&self, nodes: &[HostPort]) -> bool {
        let is_foreign = |node: &HostPort| {
            let host = node.socket().map(|address| address.ip());
            let is_listed = |own: &HostPort| own.socket().map(|address| address.ip()) == host;
            host.is_some_and(|host| host.is_loopback())
                && !self.settings.nodes.iter().any(is_listed)
        };
        !nodes.iter().any(is_foreign)
    }

    /// Adds what the command line leaves out. Another CA, or half of an identity, is never mixed with its own.
    pub fn complete(&self, given: &TlsArgs) -> TlsArgs {
        if given.tls_authority.is_some() {
            return given.clone();
        }
        let own = |file: &PathBuf| Some(self.place.profile().join(file));
        let tls_authority = own(&self.settings.authority);
        if given.tls_certificate.is_some() || given.tls_key.is_some() {
            return TlsArgs { tls_authority, ..given.clone() };
        }
        let tls_certificate = own(&self.settings.certificate);
        TlsArgs { tls_authority, tls_certificate, tls_key: own(&self.settings.key) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn saved(text: &str) -> Result<Option<Profile>> {
        let root = tempfile::tempdir().unwrap();
        let directory = Place::below(root.path()).unwrap().profile();
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(FILE), text).unwrap();
        Profile::find(Some(root.path()))
    }

    const TEXT: &str = "\u{feff}nodes = ['127.9.0.1:7403']\r\nauthority = '/a'\r\n\
                        certificate = '/c'\r\nkey = '/k'\r\n";

    #[test]
    fn the_command_line_takes_precedence() {
        let profile = saved(TEXT).unwrap().unwrap();
        let file = |name: &str| (!name.is_empty()).then(|| PathBuf::from(name));
        for (given, expected) in [
            (["", "", ""], ["/a", "/c", "/k"]),
            (["", "x", "y"], ["/a", "x", "y"]),
            (["", "x", ""], ["/a", "x", ""]),
            (["z", "", ""], ["z", "", ""]),
        ] {
            let [tls_authority, tls_certificate, tls_key] = given.map(file);
            let used = profile.complete(&TlsArgs { tls_authority, tls_certificate, tls_key });
            assert_eq!(
                [used.tls_authority, used.tls_certificate, used.tls_key],
                expected.map(file)
            );
        }
        let covers = |node: &str| profile.may_cover(&[node.parse().unwrap()]);
        assert!(covers("127.9.0.1:7402") && covers("n4.example.org:7403"));
        assert!(!covers("127.0.0.1:7403"));
    }

    #[test]
    fn a_damaged_profile_is_reported_instead_of_skipped() {
        for text in ["", "nodes = 1", &TEXT.replace("'127.9.0.1:7403'", "")] {
            assert!(saved(text).unwrap_err().what.contains(FILE), "{text}");
        }
    }
}
