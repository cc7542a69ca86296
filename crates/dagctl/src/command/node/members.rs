//! `dagctl node join`, `node replace`, `witness replace` and `node remove`: which nodes belong to the DAG.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use active_manager::removal::QUEUE_IS_EMPTY;
use dag_admin::check::{CheckLine, check};
use dag_admin::dag_file::DagFile;
use dag_admin::identity::who_am_i;
use dag_api::Reason;
use dag_api::admin::v1::{JoinKind, JoinNodeRequest, NodeIdentity, RemoveNodeRequest};
use enrolment::layout::ROOT_PREFIX;
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{Change, ChangeArgs, Object};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::operation::ATTEMPT;
use crate::output::Form;

/// Between two attempts while the takeover wait runs.
const RETRY: Duration = Duration::from_millis(500);

/// Which node joins, and where it is.
#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// Node name, as set in its holdfast.toml
    node: String,
    /// The node's admin address (`listen.admin`). The node reports its ID and other addresses
    /// itself
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "from")]
    address: Option<String>,
    /// Site of the node. A witness can be at a site of its own
    #[arg(long, required_unless_present = "from")]
    site: Option<String>,
    /// Add the node as a witness, which votes but holds no database copies
    #[arg(long)]
    witness: bool,
    /// Add the site too, with this node as its first
    #[arg(long, conflicts_with = "witness")]
    new_site: bool,
    /// Read the node's ID, addresses and site from this dag.toml
    #[arg(long, value_name = "FILE", conflicts_with_all = ["address", "site", "witness"])]
    from: Option<PathBuf>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Which node is lost, and where the new machine is.
#[derive(Debug, clap::Args)]
pub struct ReplaceArgs {
    /// Name of the lost node. The new server must have the same node ID and name
    pub node: String,
    /// The new server's admin address [default: the lost node's address]
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Which node leaves.
#[derive(Debug, clap::Args)]
pub struct RemoveArgs {
    /// Node name
    node: String,
    #[command(flatten)]
    how: ChangeArgs,
}

/// What can be done with the witness.
#[derive(Debug, clap::Subcommand)]
pub enum Witness {
    /// Replace the witness with a new, empty one
    ///
    /// The old witness does not have to be reachable.
    Replace {
        /// The new witness's admin address. Prefix it with NODE/ to verify the node's name
        #[arg(long, value_name = "[NODE/]HOST:PORT")]
        to: String,
        /// Site of the new witness [default: the old witness's site]
        #[arg(long)]
        site: Option<String>,
        #[command(flatten)]
        how: ChangeArgs,
    },
}

/// The node that comes.
#[derive(Debug, Serialize)]
struct Coming {
    node: String,
    node_id: u64,
    member: bool,
    /// It was so before.
    was_so: bool,
    /// For people: what it comes to.
    #[serde(skip)]
    ends: &'static str,
}

impl Object for Coming {
    fn name(&self) -> &str {
        &self.node
    }

    fn mark_changed(&mut self) {
        self.member = true;
    }

    fn headline(&self) -> String {
        let Self { node, ends, .. } = self;
        match (self.was_so, self.member) {
            (true, _) => {
                format!("{node}: already a member with this store; nothing was changed")
            }
            (false, true) => format!("{node}: {ends}"),
            (false, false) => format!("{node}:"),
        }
    }
}

/// The node that leaves.
#[derive(Debug, Serialize)]
struct Leaving {
    node: String,
    removed: bool,
}

impl Object for Leaving {
    fn name(&self) -> &str {
        &self.node
    }

    fn mark_changed(&mut self) {
        self.removed = true;
    }

    fn headline(&self) -> String {
        match self.removed {
            true => format!(
                "{}: removed; stop the node, and keep its data directory until no mail is missing",
                self.node
            ),
            false => format!("{}:", self.node),
        }
    }
}

/// Lets a node join, and waits until it has.
pub async fn join(args: JoinArgs, admin: &Admin, form: Form) -> Result {
    let entry = match &args.from {
        Some(file) => from_file(file, &args.node)?,
        None => JoinNodeRequest {
            name: args.node.clone(),
            site: args.site.unwrap_or_default(),
            witness: args.witness,
            admin_address: args.address.unwrap_or_default(),
            ..JoinNodeRequest::default()
        },
    };
    let request = JoinNodeRequest { kind: JoinKind::New.into(), new_site: args.new_site, ..entry };
    let ends = "now a member; add copies with `dagctl copy add DB@NODE`";
    carry(request, args.how, (&args.node, "join", ends), admin, form).await
}

/// Lets a new store take the place of a lost one, and waits until all copies are back.
pub async fn replace(args: ReplaceArgs, node_id: u64, admin: &Admin, form: Form) -> Result {
    let request = JoinNodeRequest {
        kind: JoinKind::Replace.into(),
        node_id,
        admin_address: args.address.unwrap_or_default(),
        ..JoinNodeRequest::default()
    };
    let ends = "rejoined with a new store; the lost store is permanently excluded";
    carry(request, args.how, (&args.node, "be replaced", ends), admin, form).await
}

/// Lets another witness follow the one there is.
pub async fn witness(command: Witness, admin: &Admin, form: Form) -> Result {
    let Witness::Replace { to, site, how } = command;
    let (name, address) = to.rsplit_once('/').unwrap_or(("", &to));
    let request = JoinNodeRequest {
        kind: JoinKind::Witness.into(),
        name: name.to_owned(),
        site: site.unwrap_or_default(),
        admin_address: address.to_owned(),
        ..JoinNodeRequest::default()
    };
    let node = if name.is_empty() { address } else { name };
    let ends = "now the witness; stop the old witness and delete its data directory";
    carry(request, how, (node, "become the witness", ends), admin, form).await
}

/// Sends the request and follows its operation. `verb` and `ends` describe the attempt and its result.
pub async fn carry(
    request: JoinNodeRequest,
    how: ChangeArgs,
    (node, verb, ends): (&str, &'static str, &'static str),
    admin: &Admin,
    form: Form,
) -> Result {
    let request = JoinNodeRequest {
        plan_only: how.plan,
        reason: how.reason,
        request_id: uuid::Uuid::new_v4().to_string(),
        ..request
    };
    let doing = format!("{node} cannot {verb}.");
    let (end, mut told) = (Instant::now() + admin.patience(), false);
    let answer = loop {
        let answer = admin.change(&doing, ATTEMPT, &request, Client::join_node).await;
        let is_early = |failure: &Failure| failure.check.as_deref() == Some("takeover-wait");
        if !answer.as_ref().is_err_and(is_early) || Instant::now() + RETRY >= end {
            break answer?;
        }
        if !std::mem::replace(&mut told, true) {
            form.say("waiting until the old node's gate is certain to be closed");
        }
        tokio::time::sleep(RETRY).await;
    };
    // A witness may be named by its address alone.
    let node = if answer.node_name.is_empty() { node.to_owned() } else { answer.node_name };
    let (node_id, was_so) = (answer.node_id, answer.was_so);
    let coming = Coming { node, node_id, member: false, was_so, ends };
    let mut change = Change::new(coming, answer.steps, &answer.checks);
    match was_so {
        true => change.done(form),
        false => change.end(answer.operation, verb, admin, form).await,
    }
}

/// Removes a node, and waits until it is gone.
pub async fn remove(args: RemoveArgs, admin: &Admin, form: Form) -> Result {
    leave(args, false, admin, form).await
}

/// Removes a node of a site that is being removed.
pub async fn remove_with_site(node: &str, reason: &str, admin: &Admin, form: Form) -> Result {
    let how = ChangeArgs { plan: false, reason: reason.into() };
    let left = leave(RemoveArgs { node: node.into(), how }, true, admin, form).await;
    // The operation of an interrupted command may have removed it meanwhile.
    match left {
        Err(_) if admin.get_status().await.is_ok_and(|it| Names::of(&it).number(node).is_err()) => {
            Ok(())
        }
        left => left,
    }
}

/// The checks of a node's removal that the removal of its copies does not help it to pass.
pub async fn checks_before_site(node: &NodeIdentity, admin: &Admin) -> Result<Vec<CheckLine>> {
    let (node_id, doing) = (node.node_id, format!("Cannot plan the removal of {}.", node.name));
    let request =
        RemoveNodeRequest { node_id, with_site: true, plan_only: true, ..Default::default() };
    let answer = admin.change(&doing, ATTEMPT, &request, Client::remove_node).await?;
    Ok(answer.checks.iter().filter(|it| it.name == QUEUE_IS_EMPTY).map(check).collect())
}

async fn leave(
    RemoveArgs { node, how }: RemoveArgs,
    with_site: bool,
    admin: &Admin,
    form: Form,
) -> Result {
    let names = Names::of(&admin.get_status().await?);
    let node_id = names.number(&node)?;
    let node = names.name(node_id);
    let is_own = own_server(admin).await.is_some_and(|it| it == node);
    let request = RemoveNodeRequest {
        node_id,
        with_site,
        plan_only: how.plan,
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: how.reason,
    };
    let doing = format!("Cannot remove {node}.");
    let answer = admin.change(&doing, ATTEMPT, &request, Client::remove_node).await?;
    let change = || {
        let leaving = Leaving { node: node.clone(), removed: false };
        Change::new(leaving, answer.steps.clone(), &answer.checks)
    };
    match change().end(answer.operation, "be removed", admin, form).await {
        // The log entry that removes a server also revokes its roles.
        Err(failure) if is_own && failure.is(Reason::RoleMissing) => change().done(form),
        ended => ended,
    }
}

/// The server whose operator certificate the caller presents.
pub async fn own_server(admin: &Admin) -> Option<String> {
    Some(who_am_i(admin).await.ok()?.name.strip_prefix(ROOT_PREFIX)?.to_owned())
}

/// The node's entry of a definition.
fn from_file(file: &std::path::Path, name: &str) -> Result<JoinNodeRequest> {
    let dag = DagFile::read(file)?;
    let found = dag.members().find(|(node, _)| node.name == name);
    let Some((node, witness)) = found else {
        let known: Vec<&str> = dag.members().map(|(node, _)| node.name.as_str()).collect();
        let what = format!("{} has no node `{name}`.", file.display());
        return Err(Failure::new(Exit::Usage, what).why(format!("it has {}", known.join(", "))));
    };
    Ok(JoinNodeRequest {
        name: node.name.clone(),
        site: node.site.clone(),
        witness,
        admin_address: node.admin.to_string(),
        peer_address: node.peers.to_string(),
        api_address: node.clients.to_string(),
        node_id: node.id,
        ..JoinNodeRequest::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_a_definition_names_number_addresses_and_site() {
        let file = testkit::scratch::shapes().join("two-site-witness").join("dag.toml");
        let entry = from_file(&file, "w").expect("an entry");
        assert!(entry.witness && entry.node_id == 5 && entry.peer_address.ends_with(":7401"));
        let failure = from_file(&file, "z9").expect_err("none").to_string();
        assert!(failure.contains("a1, a2, b1, b2, w"), "{failure}");
    }
}
