//! From a folder's name to its mailbox and its path, and back (RFC 2342).
//!
//! A *path* is that of one of the user's own folders, or else the shared prefix, an owner's name and a path in that
//! owner's mailbox. An own folder hides a share of the same path, so that nobody can capture what a user files there.

use dag_client::v1::{Folder, ListFoldersRequest};
use mail_mime::naming::{Naming, with_inbox};

use super::code::Code;
use super::failure::{Failure, Result};
use super::session::Session;
use super::write;
use crate::account::Account;
use crate::folders::{self, INBOX};

/// Where a name leads.
pub struct Location<'a> {
    pub account: Account<'a>,
    /// In that account's mailbox.
    pub path: String,
    /// The name is in the shared namespace, but leads to the user's own mailbox only for lack of a sharer.
    pub is_vacant: bool,
}

impl Location<'_> {
    pub fn is_shared(&self) -> bool {
        self.is_vacant || self.account.sharer().is_some()
    }
}

impl<'a> Session<'a> {
    pub fn naming(&self) -> &'a Naming {
        &self.gateway.naming
    }

    pub fn namespace(&mut self) {
        let naming = self.naming();
        let one = |prefix| format!("(({} \"{}\"))", self.quoted(prefix), naming.separator());
        let shared = Some(&*self.gateway.shared_prefix).filter(|it| !it.is_empty());
        let (own, shared) = (one(naming.prefix()), shared.map_or("NIL".into(), one));
        self.connection.line(format_args!("* NAMESPACE {own} {shared} NIL"));
    }

    pub fn decoded(&self, name: &str) -> String {
        if self.is_rev2 { name.to_owned() } else { mail_mime::from_utf7(name) }
    }

    /// A folder's path from the name that the client gave.
    pub fn path(&self, name: &str) -> String {
        self.naming().path(&self.decoded(name))
    }

    /// The same for a folder that is to get this name. LIST would show a name with a stray `&` differently
    /// (RFC 3501 5.1.3), and one without the prefix too.
    pub fn new_path(&self, name: &str) -> Result<String> {
        if !self.is_rev2 && name.contains('&') && mail_mime::utf7(&self.decoded(name)) != name {
            let why = "the name is not in modified UTF-7; write an ampersand as &-";
            return Err(Failure::no(Code::Cannot, why));
        }
        let (path, naming) = (self.path(name), self.naming());
        if self.prefixed(&path) != naming.unify(&self.decoded(name)) {
            let why = format!("a folder's name must start with {}", naming.swap(naming.prefix()));
            return Err(Failure::No(Code::Cannot, why));
        }
        Ok(path)
    }

    /// The owner's name and the rest, if a path has the form of a shared one.
    fn split<'p>(&self, path: &'p str) -> Option<(&'p str, &'p str)> {
        let prefix = Some(&*self.gateway.shared_prefix).filter(|it| !it.is_empty())?;
        let below = path.strip_prefix(prefix)?;
        Some(below.split_once('/').unwrap_or((below, "")))
            .filter(|(owner, _)| owner.contains('@') || self.by_local_part())
    }

    pub fn by_local_part(&self) -> bool {
        self.gateway.settings.imap.shared_by_local_part
    }

    /// A path with the prefix of its namespace, and still with slashes.
    pub fn prefixed(&self, path: &str) -> String {
        if self.split(path).is_some() { path.into() } else { self.naming().prefixed(path) }
    }

    /// The path of one of an account's folders.
    pub fn path_in(&self, account: &Account<'_>, path: &str) -> String {
        match account.sharer() {
            Some(owner) if path == INBOX && !self.gateway.settings.imap.shared_explicit_inbox => {
                format!("{}{}", self.gateway.shared_prefix, owner.name)
            }
            Some(owner) => format!("{}{}/{path}", self.gateway.shared_prefix, owner.name),
            None => path.into(),
        }
    }

    /// A folder's name as the client reads it.
    pub fn name(&self, path: &str) -> String {
        self.quoted(&self.prefixed(path))
    }

    /// The same from the result of [`Self::prefixed`].
    pub fn quoted(&self, prefixed: &str) -> String {
        match self.naming().swap(prefixed) {
            name if name == INBOX => name,
            name if self.is_rev2 => write::quoted(&name),
            name => write::quoted(&mail_mime::utf7(&name)),
        }
    }

    pub async fn locate(&self, path: &str) -> Result<Location<'a>> {
        let own =
            |is_vacant| Location { account: self.account.own(), path: path.into(), is_vacant };
        let Some((owner, rest)) = self.split(path) else { return Ok(own(false)) };
        let root = format!("{}{owner}", self.gateway.shared_prefix);
        let request = ListFoldersRequest { path: root.clone(), ..Default::default() };
        let listing = self.account.with_sharers(request, self.by_local_part()).await?;
        let sharer = listing.sharers.iter().find(|it| it.name.eq_ignore_ascii_case(owner));
        let is_inbox = rest.is_empty() && !self.gateway.settings.imap.shared_explicit_inbox;
        let rest = if is_inbox { INBOX } else { rest };
        Ok(match sharer.filter(|_| !rest.is_empty()) {
            _ if folders::find(&listing.folders, &root).is_some() => own(false),
            None => own(true),
            Some(sharer) => {
                let (account, path) = (self.account.visit(sharer), with_inbox(rest.into()));
                Location { account, path, is_vacant: false }
            }
        })
    }

    /// The folder at a path with its account, or NO with this code.
    pub async fn folder(&self, path: &str, code: Code) -> Result<(Account<'a>, Folder)> {
        let Location { account, path, .. } = self.locate(path).await?;
        let folder = account.folder(&path).await?;
        Ok((account, folder.ok_or_else(|| Failure::no(code, "there is no such folder"))?))
    }

    /// Stands in for one of the user's own folders, so that the node looks it up as part of a change. None for a path
    /// that may be shared.
    pub fn unresolved(&self, path: &str) -> Option<Folder> {
        let is_own = self.split(path).is_none() && !path.is_empty();
        is_own.then(|| Folder { folder_id: format!("/{path}"), ..Folder::default() })
    }

    /// Whether this is the selected folder. A folder's ID is unique only in its mailbox.
    pub fn is_selected(&self, account: &Account<'_>, folder: &Folder) -> bool {
        account.place.mailbox == self.account.place.mailbox
            && self.selected.as_ref().is_some_and(|it| it.folder.folder_id == folder.folder_id)
    }
}

/// Whether a change for an [unresolved](Session::unresolved) folder has to be repeated after a lookup, because a folder
/// is missing.
pub fn needs_lookup<T>(result: &Result<T>) -> bool {
    matches!(result, Err(Failure::No(Code::NonExistent, _)))
}

/// A MAILBOXID (RFC 8474 4), which no other folder that the user sees has.
pub fn mailbox_id(account: &Account<'_>, folder_id: &str) -> String {
    match account.sharer() {
        Some(_) => format!("S{}-{folder_id}", account.place.mailbox),
        None => folder_id.into(),
    }
}
