//! The nodes that may be asked, as the caller knows them.

use std::fmt;
use std::path::PathBuf;

use units::HostPort;

use crate::way::Way;

/// The nodes that a command may ask.
#[derive(Debug, Clone)]
pub struct Target {
    /// Never empty.
    pub nodes: Vec<Known>,
    /// The folder of the local cluster that they belong to.
    pub folder: Option<PathBuf>,
    /// How they are reached.
    pub way: Way,
}

/// A node as the command line knows it, before it has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    /// Its number, where a local cluster's record tells it.
    pub id: Option<u64>,
    /// Its name, or else its address.
    pub name: String,
    /// Where it answers operators.
    pub admin: HostPort,
    /// Where it answers mail front ends.
    pub clients: HostPort,
}

impl Known {
    /// A node of which the address for operators is known.
    pub fn at(address: &HostPort) -> Self {
        let (admin, clients) = (address.clone(), address.clone());
        Self { id: None, name: address.to_string(), admin, clients }
    }
}

impl fmt::Display for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name == self.admin.to_string() {
            true => f.write_str(&self.name),
            false => write!(f, "{} ({})", self.name, self.admin),
        }
    }
}

impl Target {
    /// What to do when nobody answers.
    pub fn revive(&self) -> String {
        match &self.folder {
            Some(folder) => format!("dagctl local status --cluster {}", folder.display()),
            None => {
                "check that holdfastd is running there, with this port as `listen.admin`, or name \
                 another node with --nodes"
                    .to_owned()
            }
        }
    }
}
