//! The kernel, the operating system and its packages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::{Inventory, Reading, Topic};

const DPKG: &str = "var/lib/dpkg/status";
const RPM: [&str; 2] = ["var/lib/rpm", "usr/lib/sysimage/rpm"];
/// rpm has no single file that shows a change, and takes about a second.
const RPM_EVERY: Duration = Duration::from_secs(300);
/// A report with this many packages stays within the nodes' limits.
const PACKAGES_MAX: usize = 10_000;

/// The versions of each package. Several can be installed at once, as with kernels or architectures.
type Packages = BTreeMap<String, BTreeSet<String>>;

/// The operating system below a root directory.
#[derive(Debug)]
pub struct System {
    root: PathBuf,
    listed: Vec<String>,
    cache: Mutex<Option<(Stamp, Packages)>>,
}

/// Tells whether the packages must be read again.
#[derive(Debug, PartialEq)]
enum Stamp {
    Dpkg(SystemTime, u64),
    Rpm(Instant),
}

impl System {
    /// `listed` are the packages that all machines of the same kind should have.
    pub fn new(root: &Path, listed: &[String]) -> Self {
        Self { root: root.into(), listed: listed.into(), cache: Mutex::default() }
    }

    fn text(&self, path: &str) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(self.root.join(path))?).into_owned())
    }

    fn release(&self) -> io::Result<String> {
        let text = self.text("etc/os-release").or_else(|_| self.text("usr/lib/os-release"))?;
        release(&text).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// None if the system has neither dpkg nor rpm.
    fn packages(&self) -> io::Result<Option<Packages>> {
        let stamp = match self.root.join(DPKG).metadata() {
            Ok(status) => Stamp::Dpkg(status.modified()?, status.len()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) if RPM.iter().any(|it| self.root.join(it).exists()) => {
                Stamp::Rpm(Instant::now())
            }
            Err(_) => return Ok(None),
        };
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let is_current = cache.as_ref().is_some_and(|(known, _)| match (known, &stamp) {
            (Stamp::Rpm(read), Stamp::Rpm(_)) => read.elapsed() < RPM_EVERY,
            _ => *known == stamp,
        });
        if !is_current {
            let packages = match stamp {
                Stamp::Dpkg(..) => dpkg_packages(&self.text(DPKG)?),
                Stamp::Rpm(_) => rpm_packages(&self.ask_rpm()?),
            };
            *cache = Some((stamp, packages));
        }
        Ok(cache.as_ref().map(|(_, packages)| packages.clone()))
    }

    fn ask_rpm(&self) -> io::Result<String> {
        let output = Command::new("timeout")
            .args(["--signal=KILL", "20", "rpm", "--root"])
            .arg(&self.root)
            .args(["--query", "--all", "--queryformat", "%{NAME} %{EVR}\\n"])
            .stdin(Stdio::null())
            .output()?;
        if !output.status.success() {
            return Err(io::Error::other(format!("rpm has failed with {}", output.status)));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Inventory {
    /// Adds the running kernel, the release of the operating system, and the installed packages.
    pub fn system(&mut self, system: &System) {
        let kernel = system.text("proc/sys/kernel/osrelease");
        for (key, read) in [("kernel", kernel), ("operating system", system.release())] {
            match read {
                Ok(value) => self.add(Topic::System, key, Reading::Known, value.trim()),
                Err(error) => self.add(Topic::System, key, Reading::Unreadable, error),
            };
        }
        for name in &system.listed {
            self.add(Topic::ListedPackage, name, Reading::Known, "");
        }
        let (reading, cause) = match system.packages() {
            Ok(Some(packages)) if (1..=PACKAGES_MAX).contains(&packages.len()) => {
                for (name, versions) in packages {
                    let versions = Vec::from_iter(versions).join(" and ");
                    self.add(Topic::Package, &name, Reading::Known, versions);
                }
                return;
            }
            Ok(Some(packages)) => {
                (Reading::Unreadable, format!("the system lists {} packages", packages.len()))
            }
            Ok(None) => (Reading::External, "the system has neither dpkg nor rpm".into()),
            Err(error) => (Reading::Unreadable, error.to_string()),
        };
        self.add(Topic::Package, "", reading, cause);
    }
}

/// The name and the version in an os-release(5) file.
pub(crate) fn release(text: &str) -> Option<String> {
    let value = |key: &str| {
        let value = text.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix('='));
        Some(value?.trim_matches(['"', '\'']).to_owned()).filter(|value| !value.is_empty())
    };
    value("PRETTY_NAME").or_else(|| Some(format!("{} {}", value("ID")?, value("VERSION_ID")?)))
}

/// A package that was removed stays in dpkg's file while its configuration does.
pub(crate) fn dpkg_packages(status: &str) -> Packages {
    let mut packages = Packages::new();
    for paragraph in status.split("\n\n") {
        let field =
            |name| paragraph.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let state = field("Status:").and_then(|status| status.rsplit(' ').next());
        if let (Some(name), Some(version)) = (field("Package:"), field("Version:"))
            && !name.is_empty()
            && !matches!(state, None | Some("not-installed" | "config-files"))
        {
            packages.entry(name.into()).or_default().insert(version.into());
        }
    }
    packages
}

/// rpm lists its signing keys as packages.
pub(crate) fn rpm_packages(listing: &str) -> Packages {
    let mut packages = Packages::new();
    for (name, version) in listing.lines().filter_map(|line| line.split_once(' ')) {
        if !["", "gpg-pubkey"].contains(&name) {
            packages.entry(name.into()).or_default().insert(version.into());
        }
    }
    packages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(system: &System) -> Vec<String> {
        let mut inventory = Inventory::default();
        inventory.system(system);
        let items = inventory.into_items().into_iter();
        items.map(|it| format!("{:?} {}: {}", it.reading(), it.key, it.value)).collect()
    }

    #[test]
    fn what_is_missing_is_not_reported_as_empty_and_a_change_is_noticed() {
        let root = tempfile::tempdir().unwrap();
        let system = System::new(root.path(), &[]);
        let readings: Vec<_> = read(&system).iter().map(|it| it[..8].to_owned()).collect();
        assert_eq!(readings, ["Unreadab", "Unreadab", "External"]);
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("proc/sys/kernel/osrelease", "6.1.0-18\n");
        write("usr/lib/os-release", "ID=debian\r\nPRETTY_NAME=\"Debian 12\"\r\n");
        write(DPKG, "");
        assert_eq!(read(&system)[2], "Unreadable : the system lists 0 packages");
        write(
            DPKG,
            "Package: libc6\nStatus: install ok installed\nVersion: 2.36-9\nDescription: C\n \
             Version: 0\n\nPackage: old\nStatus: deinstall ok config-files\nVersion: 1\n\n\
             Package: libc6\nStatus: hold ok installed\nVersion: 2.36-9\n",
        );
        let wanted = ["kernel: 6.1.0-18", "operating system: Debian 12", "libc6: 2.36-9"];
        assert_eq!(read(&system), wanted.map(|it| format!("Known {it}")));
    }

    #[test]
    fn rpm_may_list_several_versions() {
        let packages = rpm_packages("kernel 6.2-1\nkernel 6.1-1\ngpg-pubkey 1-2\n");
        assert_eq!(format!("{packages:?}"), r#"{"kernel": {"6.1-1", "6.2-1"}}"#);
    }
}
