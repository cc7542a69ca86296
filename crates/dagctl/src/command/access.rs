//! `dagctl access`: who may do what.

mod callers;

use std::time::Duration;

use dag_admin::identity::who_am_i;
use dag_api::access::v1::WhoAmIResponse;
use dag_api::admin::v1::{
    AccessChange, ChangeAccessRequest, ChangedGrant, Grant, ListAccessRequest,
};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, plan_result, typed_command};
use crate::checks::{CheckLine, check, show_checks};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table};
use crate::time::time;

const ATTEMPT: Duration = Duration::from_secs(15);
const OPEN: &str = "Roles are not enforced, because no role has been granted or TLS is off.";

/// What can be done with access.
#[derive(Debug, clap::Subcommand)]
pub enum Access {
    /// List all names and their roles. Works without quorum
    List,
    /// Grant roles to names
    ///
    /// A name is the common name of a TLS certificate. The first grant turns access control on:
    /// from then on, callers without a role are denied. Include all initial grants in one command.
    Grant {
        /// Names and the roles to grant. A single NAME followed by its roles also works. Roles:
        /// operator, viewer, support, provisioner, recoverer, mail, delivery, creator, login, backup,
        /// delegate
        #[arg(required = true, value_name = "NAME=ROLE[,ROLE]")]
        grants: Vec<String>,
        #[command(flatten)]
        how: AccessArgs,
    },
    /// Revoke roles and close the connections that used them
    Revoke {
        /// Names and the roles to revoke. A single NAME followed by its roles also works. A NAME
        /// without roles loses all of them
        #[arg(required = true, value_name = "NAME[=ROLE[,ROLE]]")]
        grants: Vec<String>,
        #[command(flatten)]
        how: AccessArgs,
    },
    /// Block names regardless of their roles and close their connections
    ///
    /// Use this command when a private key has been stolen.
    Block {
        /// Names to block, as shown by `dagctl access callers`
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        how: AccessArgs,
    },
    /// Unblock names
    ///
    /// Every valid certificate for these names is accepted again, including one whose key was
    /// stolen.
    Unblock {
        /// Names to unblock, as shown by `dagctl access list`
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        how: AccessArgs,
    },
    /// Show your name and roles as a node sees them
    Whoami,
    /// Show who has called each node since it started, from which address, and what they called
    Callers {
        /// Show only this caller, with every method that it called
        name: Option<String>,
    },
}

/// Options of every change of access.
#[derive(Debug, clap::Args)]
pub struct AccessArgs {
    /// Proceed even if this check fails. Can be repeated
    #[arg(long, value_name = "CHECK", value_parser = active_manager::access::checks::SKIPPABLE)]
    skip: Vec<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct GrantLine {
    name: String,
    roles: Vec<String>,
    blocked: bool,
}

#[derive(Debug, Serialize)]
struct Listed {
    enforced: bool,
    grants: Vec<GrantLine>,
}

#[derive(Debug, Serialize)]
struct Changed {
    changed: Vec<ChangedLine>,
    checks: Vec<CheckLine>,
    /// Nodes that do not enforce it yet.
    nodes_behind: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ChangedLine {
    before: GrantLine,
    after: GrantLine,
}

#[derive(Debug, Serialize)]
struct Identity {
    name: Option<String>,
    nameless_because: Option<String>,
    address: String,
    roles: Vec<String>,
    blocked: bool,
    enforced: bool,
    by_settings: bool,
    certificate_ends: Option<String>,
    answered_by: String,
}

/// Carries a command out.
pub async fn run(command: Access, admin: &Admin, form: Form) -> Result {
    let bare = |names: Vec<String>| {
        names.into_iter().map(|name| Grant { name, ..Grant::default() }).collect()
    };
    let (change, grants, how) = match command {
        Access::List => return list(admin, form).await,
        Access::Whoami => return whoami(admin, form).await,
        Access::Callers { name } => return callers::run(name, admin, form).await,
        Access::Grant { grants, how } => (AccessChange::Grant, read_grants(&grants, true)?, how),
        Access::Revoke { grants, how } => (AccessChange::Revoke, read_grants(&grants, false)?, how),
        Access::Block { names, how } => (AccessChange::Block, bare(names), how),
        Access::Unblock { names, how } => (AccessChange::Unblock, bare(names), how),
    };
    admin.way().check_key()?;
    let ChangeArgs { plan: plan_only, reason } = how.change;
    let request =
        ChangeAccessRequest { change: change.into(), grants, plan_only, skip: how.skip, reason };
    let answer =
        admin.change("Cannot change access.", ATTEMPT, &request, Client::change_access).await?;
    let changed = |ChangedGrant { before, after }| ChangedLine {
        before: line(before.unwrap_or_default()),
        after: line(after.unwrap_or_default()),
    };
    let shown = Changed {
        changed: answer.changed.into_iter().map(changed).collect(),
        checks: answer.checks.iter().map(check).collect(),
        nodes_behind: answer.nodes_behind,
    };
    form.print(&shown, |shown| show_changed(shown, plan_only))?;
    match plan_only && !shown.changed.is_empty() {
        true => Err(plan_result(&shown.checks, "Access", "be changed", &typed_command())),
        false => Ok(()),
    }
}

/// Reads `ann=operator bob=viewer,support`, or `bob viewer support`.
fn read_grants(words: &[String], needs_roles: bool) -> Result<Vec<Grant>> {
    let grant = |name: &str, roles: &str| {
        let roles = roles.split([',', ' ']).map(str::trim).filter(|role| !role.is_empty());
        Grant { name: name.to_owned(), roles: roles.map(str::to_owned).collect(), blocked: false }
    };
    let grants: Vec<Grant> = match words {
        [name, roles @ ..] if !words.iter().any(|word| word.contains('=')) => {
            vec![grant(name, &roles.join(","))]
        }
        _ => {
            let pairs = words.iter().map(|word| word.rsplit_once('=').unwrap_or((word, "")));
            pairs.map(|(name, roles)| grant(name, roles)).collect()
        }
    };
    match grants.iter().find(|grant| needs_roles && grant.roles.is_empty()) {
        None => Ok(grants),
        Some(Grant { name, .. }) => {
            Err(Failure::new(Exit::Usage, format!("No role was specified for `{name}`."))
                .next(format!("dagctl access grant {name}=ROLE")))
        }
    }
}

fn line(Grant { name, roles, blocked }: Grant) -> GrantLine {
    GrantLine { name, roles, blocked }
}

fn roles(roles: &[String], blocked: bool) -> String {
    let roles = if roles.is_empty() { "no role".to_owned() } else { roles.join(", ") };
    if blocked { format!("BLOCKED ({roles})") } else { roles }
}

fn show_changed(shown: &Changed, with_checks: bool) -> String {
    let row = |ChangedLine { before, after }: &ChangedLine| {
        [
            after.name.clone(),
            roles(&before.roles, before.blocked),
            roles(&after.roles, after.blocked),
        ]
    };
    let mut text = match shown.changed.is_empty() {
        true => "No changes are needed.".to_owned(),
        false => table(["NAME", "BEFORE", "AFTER"], shown.changed.iter().map(row)),
    };
    if with_checks && !shown.checks.is_empty() {
        text.push_str(&format!("\n\n{}", show_checks(&shown.checks)));
    }
    if !shown.nodes_behind.is_empty() {
        let nodes = shown.nodes_behind.join(", ");
        text.push_str(&format!(
            "\n\nNot yet enforced on {nodes}. The change takes effect there once the control log \
             has been replicated."
        ));
    }
    text
}

async fn list(admin: &Admin, form: Form) -> Result {
    let answer =
        admin.ask("Cannot list access.", &ListAccessRequest {}, Client::list_access).await?;
    let shown =
        Listed { enforced: answer.enforced, grants: answer.grants.into_iter().map(line).collect() };
    form.print(&shown, |shown| {
        let rows = shown
            .grants
            .iter()
            .map(|grant| [grant.name.clone(), roles(&grant.roles, grant.blocked)]);
        format!("{}\n\n{}", table(["NAME", "ROLES"], rows), if shown.enforced { "" } else { OPEN })
    })
}

async fn whoami(admin: &Admin, form: Form) -> Result {
    form.print(&identity(who_am_i(admin).await?), show_identity)?;
    admin.way().check_key()
}

fn identity(answer: WhoAmIResponse) -> Identity {
    let some = |text: String| Some(text).filter(|text| !text.is_empty());
    Identity {
        name: some(answer.name),
        nameless_because: some(answer.nameless_because),
        address: answer.address,
        roles: answer.roles,
        blocked: answer.blocked,
        enforced: answer.enforced,
        by_settings: answer.by_settings,
        certificate_ends: time(answer.certificate_end_ms),
        answered_by: answer.answered_by,
    }
}

fn show_identity(it: &Identity) -> String {
    let nameless =
        || format!("Unnamed caller ({})", it.nameless_because.as_deref().unwrap_or_default());
    let name = it.name.clone().unwrap_or_else(nameless);
    let mut lines = vec![format!(
        "{name} from {}, to {}: {}",
        it.address,
        it.answered_by,
        roles(&it.roles, it.blocked)
    )];
    lines.extend(
        it.by_settings
            .then(|| "This operator is listed in that node's configuration file.".to_owned()),
    );
    lines.extend(
        it.certificate_ends.as_ref().map(|ends| format!("The certificate expires at {ends}.")),
    );
    lines.extend((!it.enforced).then(|| OPEN.to_owned()));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_are_read_as_people_type_them() {
        let read = |words: &[&str], needs_roles| {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            let grants = read_grants(&words, needs_roles).map_err(|failure| failure.exit)?;
            Ok::<Vec<_>, Exit>(
                grants.iter().map(|it| format!("{}:{}", it.name, it.roles.join("+"))).collect(),
            )
        };
        for words in [
            &["bob=viewer,support"][..],
            &["bob", "viewer", "support"],
            &["bob", "viewer,", "support\r"],
        ] {
            assert_eq!(read(words, true).unwrap(), ["bob:viewer+support"]);
        }
        assert_eq!(
            read(&["a=b=mail", "Ann Müller=operator"], true).unwrap(),
            ["a=b:mail", "Ann Müller:operator"]
        );
        assert_eq!(read(&["ann=viewer", "bob"], false).unwrap(), ["ann:viewer", "bob:"]);
        assert_eq!(read(&["bob"], true), Err(Exit::Usage));
    }
}
