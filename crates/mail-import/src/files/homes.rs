//! What the path and the contents of a directory say about whose mail it is.

use std::path::{Path, PathBuf};

use crate::files::listing::{directories, name_of};
use crate::files::names::{is_domain, is_inbox};
use crate::files::tree::{is_spool, is_subfolder};
use crate::files::{index, maildir};

/// The names that servers give to the mail directory in a user's home.
const STORES: [&str; 4] = ["Maildir", ".maildir", "mdbox", "sdbox"];

/// Whether a directory is the top of one user's mail, or a home that has it under a usual name.
pub(crate) fn is_home(path: &Path) -> bool {
    let below = directories(path).unwrap_or_default();
    maildir::is_one(path)
        || is_spool(path)
        || index::is_export(path)
        || below.iter().any(|it| is_subfolder(it) || STORES.contains(&it.name.as_str()))
}

/// The same for names that a user of a domain could have as well.
pub(crate) fn may_be_home(path: &Path) -> bool {
    let below = directories(path).unwrap_or_default();
    let is_store = |name: &str| is_inbox(name) || name.eq_ignore_ascii_case("mail");
    let is_domain = is_domain(&name_of(path));
    below.iter().any(|it| is_store(&it.name))
        && !(is_domain && below.iter().any(|it| !is_inbox(&it.name) && is_home(&it.path)))
}

/// Whether there is a home at most this many levels below a directory.
pub(crate) fn has_home_below(path: &Path, depth: usize) -> bool {
    let below = directories(path).unwrap_or_default();
    depth > 0 && below.iter().any(|it| is_home(&it.path) || has_home_below(&it.path, depth - 1))
}

/// cPanel's `mail` is the Maildir of the system account, and contains `DOMAIN/USER` as well.
pub(crate) fn domains_inside(path: &Path) -> Vec<PathBuf> {
    let below = directories(path).unwrap_or_default().into_iter();
    let domains = below.filter(|it| is_domain(&it.name) && !maildir::is_one(&it.path));
    domains.map(|it| it.path).filter(|it| maildir::is_one(path) && has_home_below(it, 1)).collect()
}

/// The directories that contain mail, if this is a hosting customer's home with web sites in it.
pub(crate) fn hosting_parts(path: &Path) -> Option<&'static [&'static str]> {
    let has = |name: &str| path.join(name).is_dir();
    if has("homes") && (has("public_html") || !is_home(&path.join("homes"))) {
        Some(&["homes", "domains", "Maildir"])
    } else if has("mail") && (has(".cpanel") || has("public_html")) {
        Some(&["mail"])
    } else {
        None
    }
}

/// Whether a directory could be a level that only spreads many users over several directories.
pub(crate) fn may_be_hash(name: &str) -> bool {
    name.chars().count() <= 3
}

/// The address that an absolute path spells: `DOMAIN/USER`, with hash levels or Virtualmin's `homes`
/// in between, or a directory that is named after the address. `given` tells the domain of a
/// directory if the operator has stated it.
pub(crate) fn address(path: &Path, given: &dyn Fn(&Path) -> Option<String>) -> Option<String> {
    let path = if STORES.contains(&name_of(path).as_str()) { path.parent()? } else { path };
    let name = name_of(path);
    let user = without_time(&name);
    if let Some((local, domain)) = user.rsplit_once('@') {
        return (!local.is_empty() && is_domain(domain)).then(|| user.to_owned());
    }
    let mut levels = Vec::new();
    for above in path.ancestors().skip(1) {
        let name = name_of(above);
        let Some(domain) = given(above).or_else(|| is_domain(&name).then(|| name.clone())) else {
            levels.push(name);
            continue;
        };
        let is_vpopmail = above.join(".dir-control").exists() || above.join("vpasswd").exists();
        let is_hash = |level: &String| {
            let is_letter = level.len() == 1 && level.as_bytes()[0].is_ascii_lowercase();
            let is_counter = level.len() == 1 && (is_vpopmail || !is_letter);
            is_counter || (may_be_hash(level) && user.to_lowercase().contains(level.as_str()))
        };
        // `ann.miller/.Sent` is a folder.
        let fits = (levels == ["homes"] || levels.iter().all(is_hash)) && !maildir::is_one(above);
        return (fits && !user.contains(char::is_whitespace)).then(|| format!("{user}@{domain}"));
    }
    None
}

/// iRedMail appends the time of creation: `ann-2021.03.04.10.11.12`.
fn without_time(name: &str) -> &str {
    let is_time = |time: &str| {
        let mut parts =
            time.split('.').map(|it| it.bytes().all(|it| it.is_ascii_digit()).then_some(it.len()));
        parts.by_ref().eq([4, 2, 2, 2, 2, 2].map(Some))
    };
    name.rsplit_once('-').filter(|(_, time)| is_time(time)).map_or(name, |(user, _)| user)
}
