//! `dagctl node` and `dagctl copy`: where databases may become active.

pub mod members;
pub mod reconnect;

use std::time::{Duration, Instant};

use dag_admin::change::Approval;
use dag_admin::change::change_activation;
use dag_admin::change::drain::Drain;
use dag_api::admin::v1::change_activation_request::Change;
use dag_api::admin::v1::proposed_change::Request;
use dag_api::admin::v1::{
    ChangeActivationRequest, CopyActivation, CopyStatus, DatabaseCopy, GetStatusResponse,
    NodeActivation, NodeLimits,
};
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, Plan, show_plan, show_plan_for, typed_command_for};
use crate::command::db::moves;
use crate::command::ops::show_all;
use crate::command::{seed, status};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::operation::{OperationLine, follow};
use crate::output::Form;

/// What can be done with nodes.
#[derive(Debug, clap::Subcommand)]
pub enum Node {
    /// List the nodes and their state
    List,
    /// Start maintenance: move a node's active databases away and prevent new activations
    ///
    /// Exchange equivalent: StartDagServerMaintenance.ps1.
    Drain {
        /// Node name
        node: String,
        /// Proceed even if this check fails. Can be repeated. Checks that can be skipped:
        /// copy-queue, replay-queue, preferred-active, move-block-time, redundancy
        #[arg(long, value_name = "CHECK")]
        skip: Vec<String>,
        /// Execute the plan that --plan printed with this token. Rejected if the state has changed
        /// since then
        #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
        apply: Option<String>,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// End maintenance and restore the node's previous activation policy
    ///
    /// Exchange equivalent: StopDagServerMaintenance.ps1.
    Undrain(NodeArgs),
    /// Block automatic activation of databases on a node
    ///
    /// Databases that are already active on the node stay active.
    Block(NodeArgs),
    /// Limit the number of active databases on a node
    ///
    /// Exchange equivalent: Set-MailboxServer -MaximumActiveDatabases.
    Limit {
        /// Node name
        node: String,
        /// Hard limit, which also applies during failover. 0 means no limit
        #[arg(long, value_name = "COUNT", required_unless_present = "preferred_active")]
        maximum_active: Option<u32>,
        /// Soft limit, exceeded only if no other copy can be activated. 0 means no limit
        #[arg(long, value_name = "COUNT")]
        preferred_active: Option<u32>,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Permanently remove a node from the DAG
    ///
    /// Remove the node's database copies first. The node does not have to be reachable.
    Remove(members::RemoveArgs),
    /// Add a new node to the DAG
    ///
    /// The node must be running with an empty data directory.
    ///
    /// Exchange equivalent: Add-DatabaseAvailabilityGroupServer.
    Join(members::JoinArgs),
    /// Replace a permanently lost node with a new, empty server
    Replace(members::ReplaceArgs),
    /// Reconnect the nodes to each other after all their addresses have changed
    ///
    /// Specify the new admin address of every node with --nodes.
    Reconnect {
        /// Show what would be done without changing anything
        #[arg(long)]
        plan: bool,
    },
    /// Allow databases to be activated on a blocked node again
    Allow(NodeArgs),
}

/// Which node.
#[derive(Debug, Clone, clap::Args)]
pub struct NodeArgs {
    /// Node name
    node: String,
    #[command(flatten)]
    how: ChangeArgs,
}

/// What can be done with copies.
#[derive(Debug, clap::Subcommand)]
pub enum Copy {
    /// Suspend replication to a copy and prevent its activation
    ///
    /// Exchange equivalent: Suspend-MailboxDatabaseCopy.
    Suspend(CopyArgs),
    /// Resume replication to a copy and allow its activation
    ///
    /// Exchange equivalent: Resume-MailboxDatabaseCopy.
    Resume(CopyArgs),
    #[command(flatten)]
    Build(seed::Build),
}

/// Which copy.
#[derive(Debug, clap::Args)]
pub struct CopyArgs {
    /// Database copy, as DATABASE@NODE
    copy: seed::CopyName,
    /// Change only whether the copy can be activated. Replication is not affected
    #[arg(long)]
    activation_only: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

/// What was changed.
#[derive(Debug, Serialize)]
struct Changed {
    object: String,
    /// It was so before.
    was_so: bool,
    /// Of a drain: its operation, and the moves that are parts of it.
    operations: Vec<OperationLine>,
}

/// Carries a command about a node out.
pub async fn run(command: Node, admin: &Admin, form: Form) -> Result {
    let status = admin.get_status().await?;
    let names = Names::of(&status);
    let blocked = |node_id, blocked| Change::Node(NodeActivation { node_id, blocked });
    let (NodeArgs { node, how }, change) = match command {
        Node::Drain { node, skip, apply, how } => {
            let wish = Drain { node: &node, skip: &skip };
            return match how.plan {
                true => plan_drain(wish, &status, admin, form).await,
                false => drain(wish, Approval::new(apply, how.reason), &names, admin, form).await,
            };
        }
        Node::List => {
            return form.print(&dag_admin::view::status::node_lines(&status), |lines| {
                status::show_nodes(lines)
            });
        }
        Node::Reconnect { plan } => return reconnect::reconnect(plan, admin, form).await,
        Node::Remove(args) => return members::remove(args, admin, form).await,
        Node::Join(args) => return members::join(args, admin, form).await,
        Node::Replace(args) => {
            let number = names.number(&args.node)?;
            return members::replace(args, number, admin, form).await;
        }
        Node::Limit { node, maximum_active, preferred_active, how } => {
            let node_id = names.number(&node)?;
            let limits = NodeLimits { node_id, maximum_active, preferred_active };
            (NodeArgs { node, how }, Change::Limits(limits))
        }
        Node::Undrain(args) => (args.clone(), Change::UndrainNode(names.number(&args.node)?)),
        Node::Block(args) => (args.clone(), blocked(names.number(&args.node)?, true)),
        Node::Allow(args) => (args.clone(), blocked(names.number(&args.node)?, false)),
    };
    if how.plan {
        return plan(node, change, admin, form).await;
    }
    let was_so = change_activation(change, how.reason, admin).await?.was_so;
    form.print(&Changed { object: node, was_so, operations: Vec::new() }, words)
}

fn words(changed: &Changed) -> String {
    let so = if changed.was_so { "no change needed" } else { "done" };
    format!("{}: {so}", changed.object)
}

/// Shows what a change of a node's policy would do.
async fn plan(node: String, change: Change, admin: &Admin, form: Form) -> Result {
    let verb = match change {
        Change::UndrainNode(_) => "leave maintenance",
        Change::Node(NodeActivation { blocked: true, .. }) => "be blocked",
        Change::Node(_) => "be allowed to serve again",
        _ => "have these limits",
    };
    let is_limit = matches!(change, Change::Limits(_));
    let plan = Plan::new(&node, verb).ask_leader(proposed(change), admin).await?;
    match plan.was_so && !is_limit {
        true => form.print(&Changed { object: node, was_so: true, operations: Vec::new() }, words),
        false => show_plan(&plan, form),
    }
}

/// The dry run of [`change_activation`].
fn proposed(change: Change) -> Vec<Request> {
    let request = ChangeActivationRequest { reason: String::new(), change: Some(change) };
    vec![Request::ChangeActivation(request)]
}

async fn plan_drain(
    wish: Drain<'_>,
    status: &GetStatusResponse,
    admin: &Admin,
    form: Form,
) -> Result {
    let mut plan = wish.plan(status, admin).await?;
    let apply = typed_command_for(&plan.whole);
    if plan.is_rejected() {
        return show_plan_for(&plan.whole, &apply, form);
    }
    if plan.moves.is_empty() && !plan.is_drained {
        plan.whole.would.push_str("; nothing is active there");
        return show_plan_for(&plan.whole, &apply, form);
    }
    moves::show_plans(&plan.moves, &apply, form)
}

/// Begins maintenance. The control group moves everything away, also where nobody looks any more.
async fn drain(
    wish: Drain<'_>,
    approval: Approval,
    names: &Names,
    admin: &Admin,
    form: Form,
) -> Result {
    let (node, begun) = (wish.node, wish.start(approval, names, admin).await?);
    let operations = match begun.operation {
        0 => Vec::new(),
        operation => follow(operation, Some(admin.patience()), admin, form).await?,
    };
    let shown = Changed { object: node.to_owned(), was_so: begun.was_so, operations };
    form.print(&shown, |shown| match shown.operations.as_slice() {
        [] => format!("{}; nothing was active there", words(shown)),
        lines @ [whole, ..] if whole.judge().is_err() => {
            format!(
                "{node} is in maintenance, but databases are still active there\n{}",
                show_all(lines)
            )
        }
        lines => format!("{}\n{}", words(shown), show_all(lines)),
    })?;
    let Some(whole) = shown.operations.first() else { return Ok(()) };
    whole.judge().map_err(|failure| {
        failure.next(format!(
            "dagctl node drain {node} --plan    (or undo the drain: dagctl node undrain {node})"
        ))
    })
}

/// Carries a command about a copy out.
pub async fn run_copy(command: Copy, admin: &Admin, form: Form) -> Result {
    let (args, suspended) = match command {
        Copy::Suspend(args) => (args, true),
        Copy::Resume(args) => (args, false),
        Copy::Build(build) => return seed::run(build, admin, form).await,
    };
    let status = admin.get_status().await?;
    let CopyArgs { copy, activation_only, how } = args;
    let (database_name, node_id) = (copy.database.clone(), Names::of(&status).number(&copy.node)?);
    let copied = CopyActivation { database_name, node_id, suspended, whole: !activation_only };
    if how.plan {
        let verb = if suspended { "be suspended" } else { "be resumed" };
        let plan = Plan::new(copy.to_string(), verb);
        return show_plan(&plan.ask_leader(proposed(Change::Copy(copied)), admin).await?, form);
    }
    let was_so = change_activation(Change::Copy(copied), how.reason, admin).await?.was_so;
    if suspended && !activation_only {
        wait_until_stopped(&copy, node_id, admin).await?;
    }
    let shown = Changed { object: copy.to_string(), was_so, operations: Vec::new() };
    form.print(&shown, words)
}

/// A copy receives the log until its node has applied the suspension. An unreachable node applies it when it returns.
async fn wait_until_stopped(copy: &seed::CopyName, node_id: u64, admin: &Admin) -> Result {
    const PAUSE: Duration = Duration::from_millis(100);
    let deadline = Instant::now() + admin.patience();
    loop {
        let status = admin.get_status().await?;
        let is_running = |found: &DatabaseCopy| {
            use CopyStatus::{FailedAndSuspended, ServiceDown, Suspended};
            found.node_id == node_id
                && found.database_name.eq_ignore_ascii_case(&copy.database)
                && !matches!(found.status(), Suspended | FailedAndSuspended | ServiceDown)
        };
        if !status.copies.iter().any(is_running) {
            return Ok(());
        }
        if Instant::now() + PAUSE >= deadline {
            let failure = Failure::new(Exit::Failed, format!("Copy {copy} has not stopped yet."))
                .why("the suspension is recorded, but the copy's node has not reported it")
                .next(format!("dagctl copies {}", copy.database));
            return Err(Failure { gave_up: true, ..failure });
        }
        tokio::time::sleep(PAUSE).await;
    }
}
