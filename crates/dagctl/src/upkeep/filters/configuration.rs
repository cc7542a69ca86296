//! Reads the configuration with which a server filters mail, and installs it on another.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use files::Access;
use serde::{Deserialize, Serialize};

use super::OVERRIDE;
use crate::enrol::installation::keep_copy;
use crate::enrol::place::{self, Place};
use crate::failure::Result;
use crate::upkeep::postfix::{COMPARED, SRS_SECRET};
use crate::upkeep::programs::run;
use crate::upkeep::spool::setup::parse;

/// The list that starts with [`HOLD`]. Services in `master.cf` often replace the other lists.
const HELD_LIST: &str = "smtpd_data_restrictions";
const HOLD: &str = "check_client_access static:{451 4.3.2 This server has no filters yet}";
/// A parameter is copied if it is compared between servers, or if its name contains one of these.
const COPIED: [&str; 10] = [
    "_checks",
    "_filter",
    "_restriction",
    "_size_limit",
    "canonical",
    "milter",
    "postscreen_",
    "receive_override_options",
    "smtpd_client_",
    "smtpd_helo_",
];
/// Each machine has its own, even if a copied value refers to them.
const LOCAL: [&str; 6] =
    ["holdfast_milter", "mydestination", "mydomain", "myhostname", "mynetworks", "myorigin"];
/// Debian's packages, each with its program and the configuration that is copied.
const PACKAGES: [(&str, &str, &[&str]); 5] = [
    ("rspamd", "usr/bin/rspamd", &["etc/rspamd/local.d", "etc/rspamd/override.d"]),
    ("redis-server", "usr/bin/redis-server", &[]),
    ("clamav-daemon", "usr/sbin/clamd", &[]),
    ("clamav-freshclam", "usr/bin/freshclam", &[]),
    ("postsrsd", "usr/sbin/postsrsd", &["etc/default/postsrsd", SRS_SECRET]),
];
/// One request to a node carries the files of all servers.
const FILE_BYTES_MAX: usize = 64 << 10;

/// See the module. It contains secrets.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Filters {
    /// The milters other than the gateway, and the content filters.
    pub scanners: BTreeSet<String>,
    /// From `main.cf`.
    parameters: BTreeMap<String, String>,
    /// The lines of `master.cf`, by `NAME/TYPE`.
    services: BTreeMap<String, String>,
    packages: Vec<String>,
    /// The packages' configuration, by the path without its first slash.
    files: BTreeMap<String, String>,
    /// Postfix's tables, and what does not fit into `files`.
    other_files: BTreeSet<String>,
}

impl Filters {
    pub async fn read(place: &Place) -> Result<Self> {
        let main = run(&["postconf", "-n"]).await?;
        let master = run(&["postconf", "-M"]).await?;
        let expanded = run(&["postconf", "-nx"]).await? + &run(&["postconf", "-Px"]).await?;
        let mut filters = Self::select(&main, &master, &expanded);
        filters.other_files.retain(|it| Path::new(it).is_file());
        let rewrites = filters.parameters.values().any(|it| it.contains("tcp:"));
        for (package, program, paths) in PACKAGES {
            let is_used =
                if package == "postsrsd" { rewrites } else { !filters.scanners.is_empty() };
            if is_used && place.path(program).is_file() {
                filters.packages.push(package.into());
                paths.iter().try_for_each(|it| filters.add_files(place, it))?;
            }
        }
        Ok(filters)
    }

    /// Takes the output of `postconf` with `-n`, with `-M`, and with both `-nx` and `-Px`.
    fn select(main: &str, master: &str, expanded: &str) -> Self {
        let mut filters = Self::default();
        // The spool's services are set up on each server.
        for line in master.lines().filter(|it| !it.starts_with("holdfast-")) {
            let words = Vec::from_iter(line.split_whitespace());
            if let [name, kind, ..] = words[..] {
                filters.services.insert(format!("{name}/{kind}"), words.join(" "));
            }
        }
        let all = parse(main);
        let is_copied =
            |name: &&str| COMPARED.contains(name) || COPIED.iter().any(|it| name.contains(*it));
        let mut open = Vec::from_iter(all.keys().copied().filter(is_copied));
        open.extend(all.get("smtpd_restriction_classes").into_iter().flat_map(|it| words(it)));
        open.extend(references(master));
        while let Some(name) = open.pop() {
            if let Some(&value) = all.get(name).filter(|_| !LOCAL.contains(&name))
                && filters.parameters.insert(name.into(), value.into()).is_none()
            {
                open.extend(references(value));
            }
        }
        for (key, value) in parse(expanded) {
            let service = key.rsplit_once('/').map_or("", |it| it.0);
            if !(filters.parameters.contains_key(key) || filters.services.contains_key(service)) {
                continue;
            }
            if key.ends_with("smtpd_milters") || key.ends_with("content_filter") {
                let others = words(value).filter(|it| !it.starts_with("unix:holdfast"));
                filters.scanners.extend(others.filter(|it| it.contains(':')).map(String::from));
            }
            let paths = words(value).filter_map(|it| it.rsplit(':').next());
            filters.other_files.extend(paths.filter(|it| it.starts_with('/')).map(String::from));
        }
        filters
    }

    /// Adds a file, or all that are below a directory.
    fn add_files(&mut self, place: &Place, name: &str) -> Result {
        let path = place.path(name);
        if path.is_dir() && !path.is_symlink() {
            let mut entries = fs::read_dir(&path)?.collect::<std::io::Result<Vec<_>>>()?;
            entries.sort_by_key(fs::DirEntry::file_name);
            for entry in entries {
                self.add_files(place, &format!("{name}/{}", entry.file_name().display()))?;
            }
        } else if let Ok(metadata) = path.metadata() {
            let used: usize = self.files.iter().map(|it| it.0.len() + it.1.len()).sum();
            let fits = metadata.is_file() && used + metadata.len() as usize <= FILE_BYTES_MAX;
            if fits && let Ok(text) = fs::read_to_string(&path) {
                self.files.insert(name.into(), text);
            } else {
                self.other_files.insert(path.display().to_string());
            }
        }
        Ok(())
    }

    /// What the operator has to do before this machine can use the filters of `server`.
    pub fn obstacles(&self, place: &Place, server: &str) -> Vec<String> {
        let used = PACKAGES.iter().filter(|it| self.packages.iter().any(|name| name == it.0));
        let missing = Vec::from_iter(used.filter(|it| !place.path(it.1).is_file()).map(|it| it.0));
        let install =
            (!missing.is_empty()).then(|| format!("run `apt install {}`", missing.join(" ")));
        let files = self.other_files.iter().filter(|it| !Path::new(it).exists());
        let bound = self.services.iter().filter(|it| has_address(it.0) && it.1.contains(" -o "));
        let bound = bound.map(|(name, _)| {
            format!("set up the counterpart of {server}'s service {name}, and then run {OVERRIDE}")
        });
        let files = files.map(|it| format!("copy {it} from {server}, with its .db file if any"));
        install.into_iter().chain(files).chain(bound).collect()
    }

    /// Puts this configuration in the place of `own`. Postfix keeps deferring mail.
    pub async fn install(&self, place: &Place, own: &Self) -> Result {
        for (package, _, paths) in PACKAGES {
            let is_listed = |name: &str| {
                !name.contains("..") && paths.iter().any(|it| Path::new(name).starts_with(it))
            };
            let listed = Vec::from_iter(self.files.iter().filter(|it| is_listed(it.0)));
            // The package has given its state directory to the account that reads these files.
            let state = place.path(&format!("var/lib/{package}")).metadata();
            let access = Access { mode: 0o640, user: None, group: state.ok().map(|it| it.gid()) };
            for (name, text) in &listed {
                let path = place.path(name);
                path.parent().map_or(Ok(()), fs::create_dir_all)?;
                keep_copy(&path, text)?;
                place::write(&path, text.as_bytes(), access)?;
            }
            if !(listed.is_empty() || place.has_root()) {
                run(&["/bin/systemctl", "restart", package]).await?;
            }
        }
        let mut command = vec!["postconf".to_owned(), "-e".to_owned()];
        for (name, value) in &self.parameters {
            let value = if name == HELD_LIST { with_hold(value, true) } else { value.clone() };
            command.push(format!("{name}={value}"));
        }
        if !self.parameters.is_empty() {
            run(&command).await?;
        }
        for (name, line) in &self.services {
            if !has_address(name) && own.services.get(name) != Some(line) {
                run(&["postconf", "-M", &format!("{name}={line}")]).await?;
            }
        }
        Ok(())
    }
}

/// Adds or removes the restriction that defers all mail. Returns whether that has changed anything.
pub async fn set_hold(is_held: bool) -> Result<bool> {
    let old = run(&["postconf", "-h", HELD_LIST]).await?;
    if old.contains(HOLD) == is_held {
        return Ok(false);
    }
    run(&["postconf", "-e", &format!("{HELD_LIST}={}", with_hold(&old, is_held))]).await?;
    Ok(true)
}

fn with_hold(list: &str, is_held: bool) -> String {
    let trim = |text: &str| text.trim_matches([',', ' ', '\n']).to_owned();
    let others = trim(&list.replace(HOLD, ""));
    if is_held { trim(&format!("{HOLD}, {others}")) } else { others }
}

/// Whether a service listens on an address that only its own machine has.
fn has_address(service: &str) -> bool {
    let is_common = |host: &str| {
        ["127.", "[127.", "localhost", "[::1]", "0.0.0.0", "[::]"]
            .iter()
            .any(|it| host.starts_with(*it))
    };
    service.rsplit_once(':').is_some_and(|it| !is_common(it.0))
}

fn words(value: &str) -> impl Iterator<Item = &str> {
    value.split([',', ' ', '\t', '{', '}']).filter(|it| !it.is_empty())
}

/// The parameters that a text uses as `$name`, `${name}` or `$(name)`.
fn references(text: &str) -> impl Iterator<Item = &str> {
    let is_end = |it: char| !it.is_ascii_alphanumeric() && it != '_';
    let starts = text.split('$').skip(1).map(|it| it.trim_start_matches(['{', '(']));
    starts.filter_map(move |it| it.split(is_end).next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filters_include_what_they_refer_to_and_nothing_of_the_machine() {
        let main = "smtpd_milters = ${scan}, $holdfast_milter\nscan = inet:$host:1\nhost = a\n\
            holdfast_milter = {unix:holdfast/milter}\nsmtpd_restriction_classes = strict\n\
            strict = check_helo_access hash:/etc/$myhostname\nmyhostname = mx1\nrelayhost = r\nown = o:";
        let master = "smtp   inet n - y - - smtpd -o content_filter=$own\n\
            holdfast-received unix - - y - - smtpd -o content_filter=x:";
        let expanded = "smtpd_milters = inet:a:1, {unix:holdfast/milter,protocol=6}\n\
            strict = check_helo_access hash:/etc/mx1\nsmtp/inet/content_filter = o:\n\
            holdfast-received/unix/content_filter = x:\nalias_maps = hash:/etc/aliases";
        let filters = Filters::select(main, master, expanded);
        assert_eq!(
            Vec::from_iter(filters.parameters.into_keys()),
            ["host", "own", "scan", "smtpd_milters", "smtpd_restriction_classes", "strict"]
        );
        assert_eq!(Vec::from_iter(filters.services.into_keys()), ["smtp/inet"]);
        assert_eq!(Vec::from_iter(filters.scanners), ["inet:a:1", "o:"]);
        assert_eq!(Vec::from_iter(filters.other_files), ["/etc/mx1"]);
    }

    #[test]
    fn what_cannot_be_copied_is_left_to_the_operator() {
        let root = tempfile::tempdir().unwrap();
        let place = Place::below(root.path()).unwrap();
        let directory = place.path("etc/rspamd/local.d/maps.d");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("large"), "a".repeat(FILE_BYTES_MAX + 1)).unwrap();
        fs::write(directory.join("small"), "a").unwrap();
        let master = "192.0.2.1:smtp inet n - y - - smtpd -o a=b\n\
            127.0.0.1:10003 inet n - y - - smtpd -o a=b";
        let mut filters = Filters::select("", master, "");
        filters.packages.push("rspamd".into());
        filters.add_files(&place, "etc/rspamd/local.d").unwrap();
        assert!(filters.files.contains_key("etc/rspamd/local.d/maps.d/small"));
        fs::remove_dir_all(&directory).unwrap();
        let tasks = filters.obstacles(&place, "n1");
        let wanted = ["apt install rspamd", "large from n1", "192.0.2.1:smtp/inet"];
        assert_eq!(tasks.len(), wanted.len(), "{tasks:?}");
        assert!(tasks.iter().zip(wanted).all(|(task, part)| task.contains(part)), "{tasks:?}");
    }

    #[test]
    fn the_hold_comes_first_and_leaves_the_other_restrictions() {
        for list in ["", "permit_mynetworks, reject_unauth_pipelining"] {
            let held = with_hold(list, true);
            assert!(held.starts_with(HOLD) && with_hold(&held, true) == held, "{held}");
            assert_eq!(with_hold(&held, false), list);
        }
    }
}
