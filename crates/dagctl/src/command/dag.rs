//! `dagctl dag`: makes a DAG of nodes that belong to none.
//!
//! Two rounds, each of which may be repeated: every node is prepared, and only when all are does
//! any of them become a member. So an interrupted creation is finished by the same command, and a
//! node that lost its disk is never mistaken for one that was not reached yet.

mod restore;
mod time;
mod version;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dag_admin::dag_file::{DagFile, NodeEntry};
use dag_admin::deadline::Deadline;
use dag_admin::view::status::knows_databases;
use dag_api::Problem;
use dag_api::admin::v1::proposed_change::Request;
use dag_api::admin::v1::{
    ChangeSettingsRequest, CopyStatus, DagDefinition, DagSettings, FormDagRequest, FoundingMember,
    GetNodeResponse, GetSettingsRequest, GetStatusRequest, GetStatusResponse, Hook, NodeState,
    PrepareDagRequest,
};
use dag_types::DatabaseId;
use futures::future::join_all;
use serde::Serialize;
use tonic::{Response, Status};

use crate::admin::{Admin, Client, attempt, get_node};
use crate::change::{ChangeArgs, Plan, show_plan, typed_command};
use crate::command::dag::restore::RestoreArgs;
use crate::command::dag::time::TimeArgs;
use crate::command::dag::version::VersionArgs;
use crate::command::local::node_state;
use crate::command::site::recover::{self, RecoverArgs};
use crate::definition::definition;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::invocation::Invocation;
use crate::output::{Form, hex, table};
use crate::target::TargetArgs;
use crate::way::Way;

/// What can be done with a DAG as a whole.
#[derive(Debug, clap::Subcommand)]
pub enum Dag {
    /// Create a DAG from running nodes with empty data directories
    ///
    /// If the command is interrupted, run it again to resume.
    Create {
        /// DAG definition file [default: dag.toml in the local cluster's directory, otherwise in
        /// /etc/holdfast]
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
        /// Show what would be done without changing anything
        #[arg(long)]
        plan: bool,
    },
    /// Show the DAG-wide settings and hooks. Works without quorum
    Settings,
    /// Change DAG-wide settings
    ///
    /// Settings that you do not specify keep their values.
    Set(SetArgs),
    /// Manage hooks: executables that run when an event occurs
    #[command(subcommand)]
    Hook(HookCommand),
    /// Show or raise the DAG version, which determines the formats and features in use
    ///
    /// Raise the version after every node has been upgraded.
    Version(VersionArgs),
    /// Show the time of the nodes' clocks and the time that expiry uses, or accept a jump
    ///
    /// When most clocks jump, or the whole DAG was stopped, expiry catches up only gradually.
    /// Accept the time to end that delay.
    Time(TimeArgs),
    /// Resume service on the surviving nodes after the permanent loss of a majority
    ///
    /// One node with its data directory is enough. The most recent messages may be missing. Run the
    /// command with --plan first to see what may be lost.
    Recover(RecoverArgs),
    /// Restore the whole DAG from the backup onto nodes with empty data directories
    ///
    /// The new DAG may have any topology. All mailboxes receive mail within seconds, and each opens
    /// for its user as soon as it is complete. Without --apply, the command only shows what it would
    /// do. If it is interrupted, run it again to resume.
    Restore(Box<RestoreArgs>),
}

/// What can be done with hooks.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum HookCommand {
    /// Run an executable whenever an event occurs
    Add {
        /// Event name, such as database-moved, gate-closed or health-error
        event: String,
        /// File name of the executable, in the directory that `hooks` specifies in each node's
        /// holdfast.toml
        program: String,
        /// Kill the executable after this time, for example 30s or 5m. A number without a unit
        /// means seconds
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = units::duration::seconds)]
        limit: Duration,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Remove a hook
    Remove {
        /// Event name
        event: String,
        /// File name of the executable
        program: String,
        #[command(flatten)]
        how: ChangeArgs,
    },
}

/// Adds or removes a hook, and shows all settings.
pub async fn hook(command: HookCommand, admin: &Admin, form: Form) -> Result {
    let (request, how) = match command {
        HookCommand::Add { event, program, limit, how } => {
            let add_hook = Some(Hook { event, program, timeout_ms: millis(limit) });
            (ChangeSettingsRequest { add_hook, ..ChangeSettingsRequest::default() }, how)
        }
        HookCommand::Remove { event, program, how } => {
            let remove_hook = Some(Hook { event, program, timeout_ms: 0 });
            (ChangeSettingsRequest { remove_hook, ..ChangeSettingsRequest::default() }, how)
        }
    };
    change_settings(request, how, admin, form).await
}

/// What is left out stays as it is.
#[derive(Debug, Clone, clap::Args)]
pub struct SetArgs {
    /// Minimum time between two moves of a database for rebalancing or to another site, for example
    /// 10m. A number without a unit means seconds
    #[arg(long, value_name = "TIME", value_parser = units::duration::seconds)]
    move_block: Option<Duration>,
    /// Report drained nodes and suspended copies in every status after this time, for example 3d. A
    /// number without a unit means seconds
    #[arg(long, value_name = "TIME", value_parser = units::duration::seconds)]
    nag_after: Option<Duration>,
    /// Maximum number of log entries that the target copy of a move may be missing
    #[arg(long, value_name = "ENTRIES")]
    copy_queue_max: Option<u64>,
    /// Maximum number of log entries that the target copy of a move may still have to apply
    #[arg(long, value_name = "ENTRIES")]
    replay_queue_max: Option<u64>,
    /// Whether databases automatically move back to their preferred copies
    #[arg(long, value_name = "BOOL")]
    auto_balance: Option<bool>,
    /// Interval between scheduled snapshots of each database, from 10s to 40d. A number without a
    /// unit means seconds. 0 disables scheduled snapshots
    #[arg(long, value_name = "TIME", value_parser = units::duration::seconds)]
    snapshot_every: Option<Duration>,
    /// Number of scheduled snapshots to keep for each database
    #[arg(long, value_name = "COUNT")]
    snapshots_kept: Option<u32>,
    /// Fail over to the other site automatically after the active site has been unreachable for
    /// this time, for example 60s. A number without a unit means seconds. 0 disables this
    ///
    /// A witness at a third site must confirm the outage. The failover takes place only if at most
    /// 13.5 seconds of mail can be missing (16.5 with the `wan` timeouts), including what a site
    /// that is only cut off accepts until its lease expires.
    #[arg(long, value_name = "TIME", value_parser = units::duration::seconds)]
    site_failover: Option<Duration>,
    /// How long new mailboxes keep expunged messages, for example 14, 14d or 2w. 0 disables
    /// retention
    #[arg(long, value_name = "DAYS", value_parser = units::duration::days)]
    retention: Option<u64>,
    /// Interval between scheduled rehearsal checks of each standby site, from 10s to 40d. A number
    /// without a unit means seconds. 0 disables them
    #[arg(long, value_name = "TIME", value_parser = units::duration::seconds)]
    rehearsal_check: Option<Duration>,
    /// Expunge messages that have been in any mailbox's Junk folder for this long, for example 30d.
    /// Retention and holds apply. 0 disables this
    #[arg(long, value_name = "TIME")]
    expunge_junk: Option<units::Span>,
    /// Expunge messages that have been in any mailbox's Trash folder for this long, for example
    /// 30d. Retention and holds apply. 0 disables this
    #[arg(long, value_name = "TIME")]
    expunge_trash: Option<units::Span>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// The settings as they are shown.
#[derive(Debug, Serialize)]
struct SettingsLine {
    move_block_s: u64,
    nag_after_s: u64,
    copy_queue_max: u64,
    replay_queue_max: u64,
    auto_balance: bool,
    snapshot_every_s: u64,
    snapshots_kept: u32,
    /// 0: by hand only.
    site_failover_s: u64,
    /// Of new mailboxes.
    retention_s: u64,
    /// 0: no scheduled checks.
    rehearsal_check_s: u64,
    /// 0: messages stay.
    expunge_junk_s: u64,
    /// 0: messages stay.
    expunge_trash_s: u64,
    /// Event, executable, and after how many seconds it is killed.
    hooks: Vec<(String, String, u64)>,
}

/// Shows the settings.
pub async fn settings(admin: &Admin, form: Form) -> Result {
    let answer = admin
        .ask("Cannot read the settings.", &GetSettingsRequest {}, Client::get_settings)
        .await?;
    form.print(&line(&answer.settings.unwrap_or_default()), show_settings)
}

/// Changes settings, and shows all of them.
pub async fn set(args: SetArgs, admin: &Admin, form: Form) -> Result {
    let request = ChangeSettingsRequest {
        move_block_ms: args.move_block.map(millis),
        nag_after_ms: args.nag_after.map(millis),
        copy_queue_max: args.copy_queue_max,
        replay_queue_max: args.replay_queue_max,
        auto_balance: args.auto_balance,
        snapshot_every_ms: args.snapshot_every.map(millis),
        snapshots_kept: args.snapshots_kept,
        site_failover_ms: args.site_failover.map(millis),
        retention_ms: args.retention.map(|days| days.saturating_mul(86_400_000)),
        rehearsal_check_ms: args.rehearsal_check.map(millis),
        expunge_junk_ms: args.expunge_junk.map(|age| millis(age.0)),
        expunge_trash_ms: args.expunge_trash.map(|age| millis(age.0)),
        ..ChangeSettingsRequest::default()
    };
    change_settings(request, args.how, admin, form).await
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

async fn change_settings(
    request: ChangeSettingsRequest,
    how: ChangeArgs,
    admin: &Admin,
    form: Form,
) -> Result {
    if how.plan {
        let plan = Plan::new("The settings of the DAG", "be changed", Vec::new());
        let plan = plan.ask_leader(vec![Request::ChangeSettings(request)], admin).await?;
        return show_plan(&plan, form);
    }
    let request = ChangeSettingsRequest { reason: how.reason, ..request };
    let answer = admin
        .change("Cannot change the settings.", WRITE, &request, Client::change_settings)
        .await?;
    let settings = answer.settings.unwrap_or_default();
    form.print(&line(&settings), show_settings)?;
    // A node of an earlier release ignores the field.
    let ignored = [
        ("retention period", request.retention_ms > Some(0) && settings.retention_ms.is_none()),
        (
            "interval of the rehearsal check",
            request.rehearsal_check_ms.is_some() && settings.rehearsal_check_ms.is_none(),
        ),
        (
            "age limit of Junk and Trash",
            request.expunge_junk_ms.max(request.expunge_trash_ms) > Some(0)
                && settings.expunge_junk_ms.is_none(),
        ),
    ];
    if let Some((setting, _)) = ignored.iter().find(|(_, is_ignored)| *is_ignored) {
        return Err(Failure::new(Exit::Failed, format!("The {setting} was not set."))
            .why("the control leader runs an earlier release; finish the upgrade first")
            .next("dagctl dag version"));
    }
    Ok(())
}

fn line(settings: &DagSettings) -> SettingsLine {
    SettingsLine {
        move_block_s: settings.move_block_ms / 1000,
        nag_after_s: settings.nag_after_ms / 1000,
        copy_queue_max: settings.copy_queue_max,
        replay_queue_max: settings.replay_queue_max,
        auto_balance: settings.auto_balance,
        snapshot_every_s: settings.snapshot_every_ms / 1000,
        snapshots_kept: settings.snapshots_kept,
        site_failover_s: settings.site_failover_ms / 1000,
        retention_s: settings.retention_ms() / 1000,
        rehearsal_check_s: settings.rehearsal_check_ms() / 1000,
        expunge_junk_s: settings.expunge_junk_ms() / 1000,
        expunge_trash_s: settings.expunge_trash_ms() / 1000,
        hooks: settings
            .hooks
            .iter()
            .map(|hook| (hook.event.clone(), hook.program.clone(), hook.timeout_ms / 1000))
            .collect(),
    }
}

fn show_settings(line: &SettingsLine) -> String {
    let failover = match line.site_failover_s {
        0 => "manual".to_owned(),
        seconds => format!("{seconds} s"),
    };
    let age = |seconds: u64| match seconds {
        0 => "never".to_owned(),
        _ if seconds.is_multiple_of(86_400) => format!("after {} d", seconds / 86_400),
        _ => format!("after {seconds} s"),
    };
    let hooks = line.hooks.iter().map(|(event, program, limit)| {
        [format!("hook on {event}"), format!("{program}, killed after {limit} s")]
    });
    table(
        ["SETTING", "VALUE"],
        [
            ["move-block".to_owned(), format!("{} s", line.move_block_s)],
            ["nag-after".to_owned(), format!("{} s", line.nag_after_s)],
            ["copy-queue-max".to_owned(), format!("{} entries", line.copy_queue_max)],
            ["replay-queue-max".to_owned(), format!("{} entries", line.replay_queue_max)],
            ["auto-balance".to_owned(), line.auto_balance.to_string()],
            ["snapshot-every".to_owned(), format!("{} s", line.snapshot_every_s)],
            ["snapshots-kept".to_owned(), line.snapshots_kept.to_string()],
            ["site-failover".to_owned(), failover],
            ["retention".to_owned(), format!("{} d", line.retention_s / 86_400)],
            ["rehearsal-check".to_owned(), format!("{} s", line.rehearsal_check_s)],
            ["expunge-junk".to_owned(), age(line.expunge_junk_s)],
            ["expunge-trash".to_owned(), age(line.expunge_trash_s)],
        ]
        .into_iter()
        .chain(hooks),
    )
}

/// The answer of `dag create`.
#[derive(Debug, Serialize)]
struct Created {
    name: String,
    dag_id: String,
    nodes: usize,
    changed: bool,
    control_leader: u64,
}

const WRITE: Duration = Duration::from_secs(10);

/// Carries a command out.
pub async fn run(dag: Dag, target: &TargetArgs, deadline: &Deadline, form: Form) -> Result {
    let admin = || Ok::<_, Failure>(Invocation::current().admin(target.resolve()?, deadline));
    let (from, plan) = match dag {
        Dag::Create { from, plan } => (from, plan),
        Dag::Settings => return settings(&admin()?, form).await,
        Dag::Hook(command) => return hook(command, &admin()?, form).await,
        Dag::Time(args) => return time::run(args, &admin()?, form).await,
        Dag::Version(args) => return version::run(args, &admin()?, form).await,
        Dag::Recover(args) => return recover::run(args, &admin()?, form).await,
        Dag::Restore(args) => return restore::run(*args, target, deadline, form).await,
        Dag::Set(args) => return set(args, &admin()?, form).await,
    };
    let file = from.unwrap_or_else(|| target.definition());
    let way = target.way_to(&file)?.within(deadline.clone());
    create(&file, &way, plan, deadline.left(), form).await
}

/// Makes the DAG that a file defines, and waits until it can take the next command.
pub async fn create(file: &Path, way: &Way, plan: bool, patience: Duration, form: Form) -> Result {
    if !file.exists() {
        return Err(Failure::new(Exit::Failed, "Cannot create a DAG without its definition.")
            .why(format!("{} does not exist", file.display()))
            .next("dagctl dag create --from dag.toml    (docs/enrolment.md shows one)"));
    }
    let dag = DagFile::read(file)?;
    let members = dag.members().map(|(node, _)| node).collect();
    let creation = Creation { file, way, members, restoring: false };
    let definition = definition(&dag);
    let digest = definition.digest();
    let answers = creation.look(&digest).await?;
    let dag_id = creation.dag_id(&answers)?;
    let fresh = answers.iter().any(|answer| answer.state() != NodeState::Member);
    if plan && fresh {
        let verb = format!("be created with {} nodes", creation.members.len());
        return show_plan(&Plan::new(format!("DAG {}", dag.name), verb, Vec::new()), form);
    }
    let changed = creation.found(&definition, &dag_id, &answers).await?;
    let control_leader = creation.await_leader(patience, fresh).await?;
    let created = Created {
        name: dag.name.clone(),
        dag_id: hex(&dag_id),
        nodes: creation.members.len(),
        changed: changed && fresh,
        control_leader,
    };
    form.print(&created, show)?;
    form.say("\nNext: dagctl db create DB1");
    Ok(())
}

fn show(created: &Created) -> String {
    let what = if created.changed { "created" } else { "already exists" };
    let nodes = if created.nodes == 1 { "node" } else { "nodes" };
    format!("DAG {} {what}: {} {nodes}, id {}", created.name, created.nodes, created.dag_id)
}

/// The newest version of DAGs that all nodes can be nodes of; 0: the first, of programs that do not say.
fn readable_by_all(answers: &[GetNodeResponse]) -> u32 {
    answers.iter().map(|answer| answer.newest_dag_version).min().unwrap_or_default()
}

struct Creation<'a> {
    file: &'a Path,
    way: &'a Way,
    members: Vec<&'a NodeEntry>,
    /// The DAG is created by `dag restore`.
    restoring: bool,
}

impl Creation<'_> {
    fn refuse(&self) -> Failure {
        Failure::new(Exit::Failed, "Cannot create the DAG; nothing was changed.")
    }

    fn again(&self) -> String {
        match self.restoring {
            true => typed_command(),
            false => format!("dagctl dag create --from {}", self.file.display()),
        }
    }

    /// Runs the rounds that the nodes with these answers still need. Returns whether that changed anything.
    async fn found(
        &self,
        definition: &DagDefinition,
        dag_id: &[u8; 16],
        answers: &[GetNodeResponse],
    ) -> Result<bool> {
        let digest = definition.digest();
        let founders = match answers.iter().find(|answer| answer.state() == NodeState::Member) {
            Some(member) => member.founding_members.clone(),
            None => self.prepare(definition, &digest, dag_id).await?,
        };
        self.check_stores(answers, &founders)?;
        self.form(&digest, dag_id, &founders, readable_by_all(answers)).await
    }

    /// Asks every node what it is. All problems are named at once.
    async fn look(&self, digest: &[u8; 32]) -> Result<Vec<GetNodeResponse>> {
        let answers =
            join_all(self.members.iter().map(|node| get_node(self.way, &node.admin))).await;
        let mut failure = self.refuse();
        let mut found = Vec::new();
        for (node, answer) in self.members.iter().zip(answers) {
            match answer {
                Ok(answer) => {
                    for problem in problems(node, &answer, digest) {
                        failure = failure.why(problem);
                    }
                    found.push(answer);
                }
                Err(status) => {
                    let place = format!("node {} ({})", node.name, node.admin);
                    failure = failure.why(format!("{place}: {}", status.message()));
                    failure.exit = Exit::Unreachable;
                }
            }
        }
        if failure.why.is_empty() {
            return Ok(found);
        }
        Err(failure
            .next(format!("start or repair the nodes listed above, then run: {}", self.again())))
    }

    /// The id that an earlier attempt gave out, or a new one.
    fn dag_id(&self, answers: &[GetNodeResponse]) -> Result<[u8; 16]> {
        let mut ids: Vec<&[u8]> =
            answers.iter().map(|a| &a.dag_id[..]).filter(|id| !id.is_empty()).collect();
        ids.sort_unstable();
        ids.dedup();
        let any = |state| answers.iter().any(|answer| answer.state() == state);
        if any(NodeState::Member) && any(NodeState::Unprovisioned) {
            let mut failure = self.refuse();
            for (node, answer) in self.members.iter().zip(answers) {
                failure =
                    failure.why(format!("node {} is {}", node.name, node_state(answer.state())));
            }
            return Err(failure
                .why(
                    "a node that is empty while others are members has lost its disk; replace the \
                     node instead of creating the DAG again",
                )
                .next("dagctl node replace NODE"));
        }
        match ids.as_slice() {
            [] => Ok(*uuid::Uuid::new_v4().as_bytes()),
            [id] => {
                (*id).try_into().map_err(|_| self.refuse().why("a node's DAG id is not 16 bytes"))
            }
            several => {
                let ids: Vec<String> = several.iter().map(|id| hex(id)).collect();
                Err(self.refuse().why(format!(
                    "the nodes belong to {} different DAGs: {}",
                    ids.len(),
                    ids.join(", ")
                )))
            }
        }
    }

    /// The first round; gives the stores that the DAG is founded on.
    async fn prepare(
        &self,
        definition: &DagDefinition,
        digest: &[u8; 32],
        dag_id: &[u8; 16],
    ) -> Result<Vec<FoundingMember>> {
        let request = PrepareDagRequest {
            dag_id: dag_id.to_vec().into(),
            definition: Some(definition.clone()),
            definition_digest: digest.to_vec().into(),
        };
        // A node accepts one DAG id only. Asking one node first keeps two simultaneous commands from each claiming
        // some of the nodes, after which neither could continue.
        let what = "Cannot prepare the nodes; no DAG exists yet.";
        let members = self.members.iter().copied().min_by_key(|node| &node.name);
        let first = Creation { members: members.into_iter().collect(), ..*self };
        first.round(what, &request, Client::prepare_dag).await?;
        let answers = self.round(what, &request, Client::prepare_dag).await?;
        let founder = |answer: dag_api::admin::v1::PrepareDagResponse| {
            let node = answer.node?;
            Some(FoundingMember { node_id: node.node_id, store_id: node.store_id })
        };
        let founders: Option<Vec<_>> = answers.into_iter().map(founder).collect();
        founders.ok_or_else(|| self.refuse().why("a node did not report its identity"))
    }

    /// Nothing is formed over a disk that another one has taken the place of.
    fn check_stores(&self, answers: &[GetNodeResponse], founders: &[FoundingMember]) -> Result {
        let mut failure = self.refuse();
        for answer in answers {
            let Some(node) = &answer.node else { continue };
            let founded = founders.iter().find(|founder| founder.node_id == node.node_id);
            if founded.is_none_or(|founder| founder.store_id != node.store_id) {
                failure = failure.why(format!(
                    "node {} does not have the disk that it had when the DAG was created",
                    node.name
                ));
            }
        }
        if failure.why.is_empty() { Ok(()) } else { Err(failure.next("dagctl status")) }
    }

    /// The second round; says whether it changed anything.
    async fn form(
        &self,
        digest: &[u8; 32],
        dag_id: &[u8; 16],
        founders: &[FoundingMember],
        dag_version: u32,
    ) -> Result<bool> {
        let request = FormDagRequest {
            dag_version,
            dag_id: dag_id.to_vec().into(),
            definition_digest: digest.to_vec().into(),
            members: founders.to_vec(),
            // A repetition has it too.
            first_activation_id: dag_id.to_vec().into(),
            restoring: self.restoring,
        };
        let answers =
            self.round("Creating the DAG was interrupted.", &request, Client::form_dag).await?;
        Ok(answers.iter().any(|answer| answer.changed))
    }

    /// One call to every node at once; all must answer.
    async fn round<Q: Clone, T>(
        &self,
        what: &str,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> Result<Vec<T>> {
        let ask =
            async |node: &&NodeEntry| attempt(self.way, &node.admin, WRITE, request, &call).await;
        let calls = self.members.iter().map(ask);
        let mut failure = Failure::new(Exit::Failed, what);
        let mut done = Vec::new();
        for (node, answer) in self.members.iter().zip(join_all(calls).await) {
            match answer {
                Ok(answer) => done.push(answer),
                Err(status) => {
                    failure.reason = Problem::from_status(&status).map(|p| p.reason.as_str());
                    failure = failure.why(format!("node {}: {}", node.name, status.message()));
                }
            }
        }
        if failure.why.is_empty() { Ok(done) } else { Err(failure.next(self.again())) }
    }

    /// Waits until the control leader knows the DAG and, for a new one, until the directory is mounted. Gives the
    /// leader's number. The other nodes get a moment to see the same, because the next command may go to any of them.
    async fn await_leader(&self, patience: Duration, is_new: bool) -> Result<u64> {
        const FOLLOWERS: Duration = Duration::from_secs(3);
        let is_ready = |status: &GetStatusResponse| {
            let mut directory =
                status.copies.iter().filter(|it| it.database_id == DatabaseId::DIRECTORY.0);
            let serves = directory.any(|copy| copy.status() == CopyStatus::Mounted)
                && status.gates.iter().all(|gate| !gate.starting);
            knows_databases(status) && (serves || !is_new)
        };
        let ask = async |node: &&NodeEntry| {
            let (limit, request) = (Duration::from_millis(500), GetStatusRequest {});
            attempt(self.way, &node.admin, limit, &request, Client::get_status).await.ok()
        };
        let (mut end, mut leader) = (Instant::now() + patience, None);
        while Instant::now() < end {
            let responses = join_all(self.members.iter().map(ask)).await;
            let mut ready = responses.iter().flatten().filter(|status| is_ready(status));
            let all_ready = ready.clone().count() == responses.len();
            let leads = ready.find_map(|status| {
                let own = status.answered_by.as_ref()?.node_id;
                (status.control.as_ref()?.leader_node == own).then_some(own)
            });
            if leader.is_none() && leads.is_some() {
                (leader, end) = (leads, end.min(Instant::now() + FOLLOWERS));
            }
            if all_ready && leader.is_some() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        leader.ok_or_else(|| {
            Failure::new(Exit::Unknown, "The DAG was created, but it is not ready yet.")
                .why("its control group has no leader, or its directory is not mounted")
                .next("dagctl status --watch")
        })
    }
}

/// What keeps a node from being a founding member.
fn problems(entry: &NodeEntry, answer: &GetNodeResponse, digest: &[u8; 32]) -> Vec<String> {
    let mut problems = Vec::new();
    let place = format!("node {} ({})", entry.name, entry.admin);
    let node = answer.node.clone().unwrap_or_default();
    if node.node_id != entry.id {
        let (own, given) = (node.node_id, entry.id);
        problems.push(format!(
            "{place} has the number {own} in its configuration file, but {given} in the definition"
        ));
    }
    let provisioned = answer.state() != NodeState::Unprovisioned;
    if provisioned && answer.definition_digest[..] != digest[..] {
        let (name, id) = (&answer.dag_name, hex(&answer.dag_id));
        problems.push(format!(
            "{place} already belongs to a DAG with a different definition: {name}, id {id}"
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use dag_api::admin::v1::NodeIdentity;

    fn entry(id: u64, name: &str) -> NodeEntry {
        let address: units::HostPort =
            std::net::SocketAddr::from(([127, 0, 0, 1], 7_400 + id as u16)).into();
        NodeEntry {
            id,
            name: name.into(),
            site: "s".into(),
            peers: address.clone(),
            clients: address.clone(),
            admin: address,
        }
    }

    fn answer(state: NodeState, dag: &[u8], store: u8) -> GetNodeResponse {
        GetNodeResponse {
            node: Some(NodeIdentity {
                node_id: 1,
                store_id: vec![store; 16].into(),
                ..NodeIdentity::default()
            }),
            state: state.into(),
            dag_id: dag.to_vec().into(),
            definition_digest: if dag.is_empty() { vec![].into() } else { vec![9; 32].into() },
            ..GetNodeResponse::default()
        }
    }

    #[test]
    fn a_node_of_another_number_or_another_dag_is_named() {
        let empty = answer(NodeState::Unprovisioned, &[], 1);
        assert_eq!(problems(&entry(1, "a1"), &empty, &[9; 32]), Vec::<String>::new());
        assert!(problems(&entry(2, "a2"), &empty, &[9; 32])[0].contains("number 1 in its config"));
        let member = answer(NodeState::Member, &[7; 16], 1);
        assert!(
            problems(&entry(1, "a1"), &member, &[8; 32])[0].contains("already belongs to a DAG")
        );
        assert_eq!(problems(&entry(1, "a1"), &member, &[9; 32]), Vec::<String>::new());
    }

    #[test]
    fn an_interrupted_creation_goes_on_with_its_own_id() {
        let members = [entry(1, "a1"), entry(2, "a2")];
        let (file, way) = (Path::new("dag.toml"), &Way::default());
        let creation = Creation { file, way, members: members.iter().collect(), restoring: false };
        let half =
            [answer(NodeState::Prepared, &[7; 16], 1), answer(NodeState::Unprovisioned, &[], 2)];
        assert_eq!(creation.dag_id(&half).expect("goes on"), [7; 16]);
        let second =
            [answer(NodeState::Member, &[7; 16], 1), answer(NodeState::Prepared, &[7; 16], 2)];
        assert_eq!(creation.dag_id(&second).expect("goes on"), [7; 16]);
    }

    #[test]
    fn a_wiped_member_is_never_formed_over() {
        let members = [entry(1, "a1"), entry(2, "a2")];
        let (file, way) = (Path::new("dag.toml"), &Way::default());
        let creation = Creation { file, way, members: members.iter().collect(), restoring: false };
        let wiped =
            [answer(NodeState::Member, &[7; 16], 1), answer(NodeState::Unprovisioned, &[], 2)];
        let failure = creation.dag_id(&wiped).expect_err("refused");
        assert!(failure.to_string().contains("has lost its disk"), "{failure}");
        let founders = [FoundingMember { node_id: 1, store_id: vec![1; 16].into() }];
        let other = [answer(NodeState::Prepared, &[7; 16], 5)];
        assert!(creation.check_stores(&other, &founders).is_err());
    }
}
