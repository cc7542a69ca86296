//! Divides a server's tree into the mail of its users. Whatever has no certain owner is named and
//! not imported.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::files::homes::{self, has_home_below, is_home, may_be_hash, may_be_home};
use crate::files::item::{Item, Ledger, LeftOut};
use crate::files::listing::{self, Entry, Identity, identity, name_of, why};
use crate::files::names::is_domain;
use crate::files::tree::Scope;
use crate::files::{maildir, metadata};

/// Levels below a directory in which a user's home is expected: iRedMail has three hash levels.
const HASH_DEPTH: usize = 4;

const NO_ADDRESS: &str = "its path does not give an address as DOMAIN/USER; assign one with --map \
                          PATH=ADDRESS or --map PATH=@DOMAIN, or pass over it with --exclude-path";
const NO_USER: &str = "it belongs to no user; assign it with --map PATH=ADDRESS, or pass over it \
                       with --exclude-path";

/// The operator's statement of whose mail a path is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// A file or directory that exists.
    pub path: PathBuf,
    /// An address, or `@DOMAIN` for a directory of users.
    pub address: String,
}

/// One mailbox and what goes there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The mailbox.
    pub address: String,
    /// More than one only if the operator said so.
    pub paths: Vec<PathBuf>,
}

/// The users of some trees.
pub struct Users {
    /// By address.
    pub users: Vec<User>,
    /// The files that belong to none of them.
    pub outside: Ledger,
    /// The scope for each user's survey, which keeps it out of the other users' directories.
    pub scope: Scope,
}

struct Search<'a> {
    scope: &'a Scope,
    /// The paths that the operator assigned to an address.
    assigned: HashSet<Identity>,
    domains: HashMap<Identity, String>,
    found: Vec<(String, PathBuf)>,
    outside: Ledger,
    links: VecDeque<(PathBuf, usize)>,
    visited: HashSet<Identity>,
}

fn identity_at(path: &Path) -> Option<Identity> {
    Some(identity(&path.metadata().ok()?))
}

/// Finds the users below these paths, at any depth.
pub fn find_users(trees: &[PathBuf], assignments: &[Assignment], scope: &Scope) -> Users {
    let (domains, assigned): (Vec<&Assignment>, Vec<&Assignment>) =
        assignments.iter().partition(|it| it.address.starts_with('@'));
    let domain = |it: &&Assignment| Some((identity_at(&it.path)?, it.address[1..].to_owned()));
    let mut search = Search {
        scope,
        assigned: assigned.iter().filter_map(|it| identity_at(&it.path)).collect(),
        domains: domains.iter().filter_map(domain).collect(),
        found: Vec::new(),
        outside: Ledger::default(),
        links: VecDeque::new(),
        visited: HashSet::new(),
    };
    for tree in trees {
        // The names above the path count too, and `..` would hide them.
        let has_dots = tree.components().any(|it| it == std::path::Component::ParentDir);
        let full = if has_dots { tree.canonicalize() } else { std::path::absolute(tree) };
        let full = full.unwrap_or_else(|_| tree.clone());
        search.visit(&maildir::above(&full).unwrap_or(full), 0);
    }
    while let Some((link, depth)) = search.links.pop_front() {
        search.link(&link, depth);
    }
    let Search { found, mut outside, .. } = search;
    let all = found.iter().map(|(_, path)| path).chain(assigned.iter().map(|it| &it.path));
    let homes = Arc::new(all.filter_map(|path| identity_at(path)).collect());
    let users = one_source_each(found, &assigned, scope.merge, &mut outside);
    Users { users, outside, scope: Scope { homes, ..scope.clone() } }
}

/// Two directories that spell one address are usually a deleted user and a new one of that name.
fn one_source_each(
    found: Vec<(String, PathBuf)>,
    assigned: &[&Assignment],
    merge: bool,
    outside: &mut Ledger,
) -> Vec<User> {
    let mut users: BTreeMap<String, (User, Vec<PathBuf>)> = BTreeMap::new();
    let given = assigned.iter().map(|it| (it.address.clone(), it.path.clone(), true));
    for (address, path, is_given) in given.chain(found.into_iter().map(|it| (it.0, it.1, false))) {
        let entry = users.entry(address.to_lowercase());
        let (user, derived) = entry.or_insert((User { address, paths: Vec::new() }, Vec::new()));
        if is_given { user.paths.push(path) } else { derived.push(path) }
    }
    let settle = |(mut user, derived): (User, Vec<PathBuf>)| {
        if merge || derived.len() + user.paths.len() == 1 {
            user.paths.extend(derived);
            return Some(user);
        }
        let why = format!(
            "another directory is for {} too; assign each with --map PATH=ADDRESS, or pass over \
             one with --exclude-path",
            user.address
        );
        derived.iter().for_each(|path| outside.leave_out(path, &why));
        (!user.paths.is_empty()).then_some(user)
    };
    users.into_values().filter_map(settle).collect()
}

impl Search<'_> {
    fn is_assigned(&self, path: &Path) -> bool {
        identity_at(path).is_some_and(|it| self.assigned.contains(&it))
    }

    fn given_domain(&self, path: &Path) -> Option<String> {
        self.domains.get(&identity_at(path)?).cloned()
    }

    /// A second name for a user or a domain is an alias, whose mail is imported under the first.
    fn link(&mut self, link: &Path, depth: usize) {
        let target = link.canonicalize().unwrap_or_default();
        let is_home =
            |path: &Path| self.is_assigned(path) || self.found.iter().any(|(_, home)| home == path);
        let is_seen = identity_at(&target).is_some_and(|it| self.visited.contains(&it));
        match is_seen || target.ancestors().any(is_home) {
            true => self.outside.add(1, Item::Foreign(link.display().to_string())),
            false => self.visit(link, depth),
        }
    }

    fn visit(&mut self, path: &Path, depth: usize) {
        if let Err(error) = self.try_visit(path, depth) {
            self.outside.leave_out(path, why(&error));
        }
    }

    fn try_visit(&mut self, path: &Path, depth: usize) -> io::Result<()> {
        let facts = path.metadata()?;
        if !self.visited.insert(identity(&facts)) {
            return Ok(());
        }
        let domains = homes::domains_inside(path);
        domains.iter().for_each(|domain| self.below(domain, depth + 1));
        if self.is_assigned(path) {
            return Ok(());
        }
        if !facts.is_dir() {
            self.outside.leave_out(path, NO_USER);
            return Ok(());
        }
        if let Some(parts) = homes::hosting_parts(path) {
            return self.descend(path, depth + HASH_DEPTH, Some(parts));
        }
        if self.given_domain(path).is_some() {
            return self.descend(path, 1, None);
        }
        let address = homes::address(path, &|above| self.given_domain(above));
        let name = name_of(path);
        if is_home(path) || (address.is_some() && may_be_home(path)) {
            self.home(path, address.filter(|_| domains.is_empty()), &domains);
        } else if let Some(address) = address
            && (depth <= 2 || name.contains('@'))
            && !has_home_below(path, HASH_DEPTH)
            && !self.is_doubtful(path, &name)?
        {
            // `DOMAIN/USER` at the top of the tree is a user, whatever format its mail has.
            self.found.push((address, path.to_path_buf()));
        } else {
            return self.descend(path, depth, None);
        }
        Ok(())
    }

    /// Whether a directory without a Maildir may be a hash level or a domain instead of a user.
    fn is_doubtful(&self, path: &Path, name: &str) -> io::Result<bool> {
        let is_level = name.chars().count() == 1 || is_domain(name);
        let below = listing::directories(path)?;
        let has_levels = may_be_hash(name) && below.iter().any(|it| it.name.starts_with(name));
        Ok(has_levels || (is_level && (name.len() == 1 || !below.is_empty())))
    }

    /// One user's mail, apart from the `domains` in it.
    fn home(&mut self, path: &Path, address: Option<String>, domains: &[PathBuf]) {
        let below = listing::directories(path).unwrap_or_default();
        if below.iter().any(|it| it.name == "Maildir" && self.is_assigned(&it.path)) {
            return self.rest_of(path, &|file| !file.starts_with(path.join("Maildir")));
        }
        match address {
            Some(address) => self.found.push((address, path.to_path_buf())),
            None => self.rest_of(path, &|file| !domains.iter().any(|it| file.starts_with(it))),
        }
    }

    /// Accounts for the files of a home that has no address. One without mail needs none.
    fn rest_of(&mut self, path: &Path, is_own: &dyn Fn(&Path) -> bool) {
        let is_data = |file: &Entry| {
            is_own(&file.path)
                && !file.is_directory
                && !metadata::is_file(&file.path, &file.name, false)
        };
        let files = listing::count(path, &|file| is_own(&file.path)).unwrap_or(0);
        let item = match listing::count(path, &is_data) {
            Ok(0) => Item::Metadata(files),
            Ok(_) => Item::LeftOut(LeftOut::at(path, NO_ADDRESS)),
            Err(error) => Item::LeftOut(LeftOut::at(path, why(&error))),
        };
        self.outside.add(files, item);
    }

    fn below(&mut self, path: &Path, depth: usize) {
        if (self.scope.excludes_path)(path) {
            self.outside.exclude(path);
        } else if path.is_symlink() {
            self.links.push_back((path.to_path_buf(), depth));
        } else {
            self.visit(path, depth);
        }
    }

    /// Searches a level above the users. Of a hosting home, only its `parts` can contain mail.
    fn descend(&mut self, path: &Path, depth: usize, parts: Option<&[&str]>) -> io::Result<()> {
        let is_domain = is_domain(&name_of(path)) || self.given_domain(path).is_some();
        let (mut strays, mut first) = (0, None);
        let Self { scope, outside, assigned, .. } = self;
        listing::scan(path, |file| {
            if file.is_directory || identity_at(&file.path).is_some_and(|it| assigned.contains(&it))
            {
            } else if (scope.excludes_path)(&file.path) {
                outside.exclude(&file.path);
            } else if metadata::is_file(&file.path, &file.name, parts.is_some()) {
                outside.metadata(&file.path);
            } else {
                strays += 1;
                first.get_or_insert(file.path);
            }
            Ok(())
        })?;
        if let Some(first) = first {
            let mut left_out = LeftOut::at(&first, NO_USER);
            if strays > 1 {
                left_out.origin += &format!(" and {} more in that directory", strays - 1);
            }
            self.outside.add(strays, Item::LeftOut(left_out));
        }
        for Entry { name, path, .. } in listing::directories(path)? {
            let has_mail = || is_home(&path) || has_home_below(&path, HASH_DEPTH);
            let is_own = match parts {
                Some(parts) => !parts.contains(&name.as_str()) && !has_mail(),
                None if is_domain => metadata::is_directory(&name) && !has_mail(),
                None => (metadata::is_directory(&name) || name == "sieve") && !has_mail(),
            };
            if self.is_assigned(&path) {
                self.below(&path, depth + 1);
            } else if is_own {
                self.outside.metadata(&path);
            } else if name == "_garbage" && !is_domain {
                // mailcow moves deleted mailboxes here.
                let files = listing::files_at(&path);
                self.outside.add(files, Item::Deleted(files));
            } else if name.starts_with('.') && !(self.scope.excludes_path)(&path) {
                self.rest_of(&path, &|_| true);
            } else {
                self.below(&path, depth + 1);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "users_test.rs"]
mod tests;
