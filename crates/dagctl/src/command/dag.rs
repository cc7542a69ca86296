//! `dagctl dag`: makes a DAG of nodes that belong to none.

mod deferral;
mod one_disk;
pub mod restore;
mod time;
mod version;

use std::path::{Path, PathBuf};
use std::time::Duration;

use dag_admin::creation::Creation;
use dag_admin::dag_file::DagFile;
use dag_admin::deadline::Deadline;
use dag_admin::definition::definition;
use dag_api::admin::v1::proposed_change::Request;
use dag_api::admin::v1::{ChangeSettingsRequest, DagSettings, GetSettingsRequest, Hook, NodeState};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, show_plan};
use crate::command::dag::deferral::DeferralArgs;
use crate::command::dag::restore::RestoreArgs;
use crate::command::dag::time::TimeArgs;
use crate::command::dag::version::VersionArgs;
use crate::command::recover::{self, RecoverArgs, Scope};
use crate::command::timeouts;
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
    /// Show whether mail for unknown addresses is deferred, or end or extend that
    ///
    /// After a recovery that may have lost addresses, such mail is deferred for three days instead
    /// of being rejected. Add the addresses that are missing before you end the deferral.
    Deferral(DeferralArgs),
    /// Accept new mail although only one disk stores it, for the present outage
    ///
    /// A database with several copies defers new mail while it has no second disk. With this consent,
    /// the loss of that one disk loses the mail. The consent ends when a second copy is level.
    AcceptOneDisk(ChangeArgs),
    /// Show or change the timeout profile
    ///
    /// The change needs every node and takes about 15 seconds. Mail is served meanwhile.
    Timeouts(timeouts::TimeoutsArgs),
    /// Resume service on the surviving nodes after the permanent loss of a majority
    ///
    /// This is `dagctl recover` for the primary site. One node with its data directory is enough.
    Recover(RecoverArgs),
    /// Restore the whole DAG from the backup onto nodes with empty data directories
    ///
    /// The new DAG may have any topology. Mailboxes without Sieve scripts receive mail early, and
    /// each opens for its user as soon as it is complete. Without --apply, the command only shows
    /// what it would do. If it is interrupted, run it again to resume.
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
    /// Acknowledge changes before the other site has them. The loss of a site can then lose mail
    #[arg(long, value_name = "BOOL")]
    asynchronous: Option<bool>,
    /// Fail over to the other site after the active site has been unreachable for this time, even if
    /// a little mail may be missing, for example 60s. A number without a unit means seconds. With
    /// 0, only a failover that loses nothing is automatic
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
    /// Storage quota of new mailboxes, for example 2GiB. 0 means no limit
    #[arg(long, value_name = "SIZE")]
    quota: Option<units::Size>,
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
    asynchronous: bool,
    /// 0: only without loss.
    site_failover_s: u64,
    /// Of new mailboxes.
    retention_s: u64,
    /// Of new mailboxes; 0: none.
    quota_bytes: u64,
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
        asynchronous: args.asynchronous,
        site_failover_ms: args.site_failover.map(millis),
        retention_ms: args.retention.map(|days| days.saturating_mul(86_400_000)),
        quota_bytes: args.quota.map(|it| it.0),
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
        let plan = Plan::new("The settings of the DAG", "be changed");
        let plan = plan.ask_leader(vec![Request::ChangeSettings(request)], admin).await?;
        return show_plan(&plan, form);
    }
    let request = ChangeSettingsRequest { reason: how.reason, ..request };
    let answer = admin
        .change("Cannot change the settings.", WRITE, &request, Client::change_settings)
        .await?;
    form.print(&line(&answer.settings.unwrap_or_default()), show_settings)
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
        asynchronous: settings.asynchronous,
        site_failover_s: settings.site_failover_ms / 1000,
        retention_s: settings.retention_ms() / 1000,
        quota_bytes: settings.quota_bytes(),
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
        0 => "only without loss".to_owned(),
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
            ["asynchronous".to_owned(), line.asynchronous.to_string()],
            ["site-failover".to_owned(), failover],
            ["retention".to_owned(), format!("{} d", line.retention_s / 86_400)],
            [
                "quota".to_owned(),
                if line.quota_bytes == 0 {
                    "none".into()
                } else {
                    units::show::bytes(line.quota_bytes)
                },
            ],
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
        Dag::Timeouts(args) => return timeouts::run(args, &admin()?, form).await,
        Dag::Deferral(args) => return deferral::run(args, &admin()?, form).await,
        Dag::AcceptOneDisk(how) => return one_disk::run(how, &admin()?, form).await,
        Dag::Time(args) => return time::run(args, &admin()?, form).await,
        Dag::Version(args) => return version::run(args, &admin()?, form).await,
        Dag::Recover(args) => return recover::run(args, Scope::PrimarySite, &admin()?, form).await,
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
    let again = &format!("dagctl dag create --from {}", file.display());
    let creation = Creation { again, way, members, restoring: false };
    let definition = definition(&dag);
    let digest = definition.digest();
    let answers = creation.look(&digest).await?;
    let dag_id = creation.dag_id(&answers)?;
    let fresh = answers.iter().any(|answer| answer.state() != NodeState::Member);
    if plan && fresh {
        let verb = format!("be created with {} nodes", creation.members.len());
        return show_plan(&Plan::new(format!("DAG {}", dag.name), verb), form);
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
