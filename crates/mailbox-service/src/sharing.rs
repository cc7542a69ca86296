//! Who the users of shared folders are, by this node's copy of the directory.
//!
//! | as people write it | stored identifier |
//! | --- | --- |
//! | `ann@example.org`, or `ann` in the owner's domain | the ID of her mailbox, so a reused address inherits nothing |
//! | `$staff`, `$staff@example.org` | [`GROUP`], the domain and the name |
//! | `anyone`, `@example.org` | [`DOMAIN`] and the domain |
//! | `id:TEXT` | `TEXT`, which another front end has stored. It can only be removed. |

use std::time::Duration;

use bytes::Bytes;
use dag_api::limits::{SHARED_READ_LEASE, SHARERS_MAX};
use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::node::Node;
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use directory::shares::{self, DOMAIN, GROUP, IndexShares};
use directory::{MailboxRecord, Order, accounts, query};
use mailbox::records::RightsTable;
use storage::state::StateRead;
use tokio::time::Instant;

use super::accounts::input::{self, domain_of};
use super::locate::{self, directory_fault};
use super::{MailboxServer, names};

/// How long a grant waits for the directory.
const PATIENCE: Duration = Duration::from_secs(2);

/// Waits until no gateway serves what it has read ahead before a withdrawal. The margin covers the drift of clocks.
pub(super) async fn outlast_readers() {
    tokio::time::sleep(SHARED_READ_LEASE * 11 / 10).await;
}

fn live(directory: &dyn StateRead, id: MailboxId) -> Result<Option<MailboxRecord>, Problem> {
    let record = query::by_id(&View(directory), id).map_err(|it| directory_fault(&it))?;
    Ok(record.filter(MailboxRecord::is_live))
}

/// The identifiers of a mailbox's user, with the ID first. It is empty if there is no such mailbox.
fn actor_of(directory: &dyn StateRead, id: MailboxId) -> Result<Vec<String>, Problem> {
    let Some(record) = live(directory, id)? else { return Ok(Vec::new()) };
    let account = accounts::account(&View(directory), &id.0).map_err(|it| directory_fault(&it))?;
    let (domain, groups) =
        (domain_of(&record.address), account.unwrap_or_default().groups_at_home(&record.address));
    let groups = groups.iter().map(|name| format!("{GROUP}{domain}/{name}"));
    Ok([id.to_string(), format!("{DOMAIN}{domain}")].into_iter().chain(groups).collect())
}

/// Rejects an actor from [`add_sharers`] whose domain or groups have changed since.
pub(super) fn check_current(node: &Node, actor: &[String]) -> Result<(), Problem> {
    if !actor.iter().any(|it| it.starts_with(DOMAIN) || it.starts_with(GROUP)) {
        return Ok(());
    }
    let directory = node.group(DatabaseId::DIRECTORY)?.view();
    if actor_of(&*directory, actor[0].parse().unwrap_or(MailboxId::NIL))? == actor {
        return Ok(());
    }
    let text = "the user's domain or groups have changed; list the sharers again";
    Err(Problem::new(Reason::AccessDenied, text).check("actor"))
}

/// Adds the identifiers of a mailbox's user, and the other mailboxes that may have given rights to them.
pub(super) fn add_sharers(
    directory: &dyn StateRead,
    id: MailboxId,
    response: &mut api::ListFoldersResponse,
) -> Result<(), Problem> {
    let actor = actor_of(directory, id)?;
    let owners = shares::owners(&View(directory), &actor, SHARERS_MAX + 2);
    let mut owners = owners.map_err(|it| directory_fault(&it))?;
    owners.retain(|it| *it != id);
    response.more_sharers = owners.len() > SHARERS_MAX;
    for owner in owners.into_iter().take(SHARERS_MAX) {
        response.sharers.extend(live(directory, owner)?.map(|it| api::Sharer {
            mailbox_id: owner.to_string(),
            database_id: it.database,
            address: it.address,
        }));
    }
    response.actor = actor;
    Ok(())
}

/// The entries of a folder, as people write them.
pub(super) fn named(
    directory: &dyn StateRead,
    owner: MailboxId,
    table: RightsTable,
) -> Result<Vec<api::Share>, Problem> {
    let home = live(directory, owner)?.map(|it| domain_of(&it.address)).unwrap_or_default();
    let share = |entry: mailbox::records::RightsEntry| {
        let identifier = entry.identifier.strip_prefix('-').unwrap_or(&entry.identifier);
        let group = identifier.strip_prefix(GROUP).and_then(|it| it.split_once('/'));
        let user = identifier.parse().ok().map(|id| live(directory, id)).transpose()?.flatten();
        let name = match (identifier.strip_prefix(DOMAIN), group, user) {
            (Some(domain), ..) if domain == home => "anyone".into(),
            (Some(domain), ..) => format!("@{domain}"),
            (_, Some((domain, name)), _) if domain == home => format!("${name}"),
            (_, Some((domain, name)), _) => format!("${name}@{domain}"),
            (.., Some(user)) => user.address,
            _ => format!("id:{identifier}"),
        };
        let sign = &entry.identifier[..entry.identifier.len() - identifier.len()];
        let rights = mailbox::rights::letters(entry.rights);
        Ok(api::Share { grantee: format!("{sign}{name}"), rights })
    };
    table.entries.into_iter().map(share).collect()
}

/// The identifier of a grantee, and whether it belongs to the owner's domain. None if there is no such user.
fn identify(
    directory: &dyn StateRead,
    owner: MailboxId,
    grantee: &str,
) -> Result<Option<(String, bool)>, Problem> {
    let Some(home) = live(directory, owner)?.map(|it| domain_of(&it.address)) else {
        return Ok(None);
    };
    let (name, domain) = match grantee.rsplit_once('@') {
        Some((name, domain)) => (name, input::domain(domain)?),
        None if ["anyone", "authenticated"].contains(&&*grantee.to_lowercase()) => {
            ("", home.clone())
        }
        None => (grantee, home.clone()),
    };
    Ok(match name.strip_prefix('$') {
        _ if name.is_empty() => Some((format!("{DOMAIN}{domain}"), domain == home)),
        Some(group) => Some((format!("{GROUP}{domain}/{}", input::group(group)?), domain == home)),
        None => {
            let forms = locate::forms(&names::address(&format!("{name}@{domain}")))?;
            let user = locate::by_address(directory, &forms)?.filter(|(it, _)| it.is_live());
            user.map(|(it, _)| (it.id().to_string(), domain_of(&it.address) == home))
        }
    })
}

impl MailboxServer {
    /// The identifier of a request's grantee. A name that nobody has is returned as it is if its rights are removed.
    pub(super) async fn grantee(
        &self,
        owner: MailboxId,
        request: &api::SetFolderRightsRequest,
        gives: bool,
    ) -> Result<String, Problem> {
        let text = request.grantee.trim();
        let (sign, name) = text.strip_prefix('-').map_or(("", text), |name| ("-", name));
        if let Some(identifier) = name.strip_prefix("id:").filter(|_| !gives) {
            return Ok(format!("{sign}{identifier}"));
        }
        let find = || identify(&*self.node.group(DatabaseId::DIRECTORY)?.view(), owner, name);
        let mut found = find()?;
        if found.is_none() {
            self.anywhere.level_directory(Instant::now() + PATIENCE).await?;
            found = find()?;
        }
        let refused = |check, text: &str| Err(Problem::new(Reason::CheckFailed, text).check(check));
        match found {
            Some((identifier, _)) if gives && identifier == owner.to_string() => {
                refused(Problem::GRANTEE_IS_OWNER, "the owner always has all rights")
            }
            Some((identifier, is_home)) if is_home || request.across_domains || !gives => {
                Ok(format!("{sign}{identifier}"))
            }
            _ if !gives => Ok(text.into()),
            _ if request.across_domains => {
                refused(Problem::GRANTEE_UNKNOWN, "there is no such user")
            }
            // The users of another customer cannot be told from those that do not exist.
            _ => refused(Problem::GRANTEE_UNKNOWN, "the owner's domain has no such user or group"),
        }
    }

    /// Writes the entry of a right that is about to be granted. If that fails, the node's comparison adds it later.
    pub(super) async fn index_share(&self, owner: MailboxId, identifier: &str) {
        let Some(entry) = shares::entry(identifier, owner) else { return };
        let directory = self.node.group(DatabaseId::DIRECTORY).map(|it| it.view());
        let known =
            directory.ok().and_then(|it| shares::starting_with(&View(&*it), &entry, 1).ok());
        if known.is_none_or(|it| it.is_empty()) {
            let order =
                IndexShares { add: vec![Bytes::copy_from_slice(&entry)], ..Default::default() };
            drop(
                self.anywhere.directory(Order::IndexShares(order), Instant::now() + PATIENCE).await,
            );
        }
    }
}
