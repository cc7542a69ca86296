//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};

use crate::command::mailbox::MailboxCommand;
use crate::command::node::members;
use crate::command::{
    access, backup, cert, console, dag, db, events, gate, lint, local, mail, node as nodes, ops,
    site, snapshot, status,
};
use crate::invocation::GLOBAL;
use crate::output::Form;
use crate::target::TargetArgs;
use crate::{demo, examples};

/// Administer a Holdfast database availability group (DAG)
///
/// A DAG is a cluster of nodes that replicate mailbox databases. Without --nodes, dagctl contacts
/// the local cluster in data/local (or --cluster) if there is one, then the cluster of the profile
/// that `dagctl init` or `dagctl join` saved, and otherwise the node that is configured in
/// /etc/holdfast/holdfast.toml.
#[derive(Debug, Parser)]
#[command(name = "dagctl", version = daemon::VERSION, about, disable_help_subcommand = true, max_term_width = 100)]
#[command(after_help = examples::help("dagctl"), mut_subcommands = |command| examples::attach(command, "dagctl"))]
pub struct Cli {
    /// Output format
    #[arg(short, long, global = true, help_heading = GLOBAL, value_name = "FORMAT", value_enum, default_value_t)]
    pub output: Form,
    /// Time limit, for example 90s or 5m. For bulk, watching and following commands, it limits the
    /// time without progress. A number without a unit means seconds [default: 30s]
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "TIME", value_parser = units::duration::seconds)]
    pub timeout: Option<Duration>,
    #[command(flatten)]
    pub target: TargetArgs,
    #[command(subcommand)]
    pub command: Command,
}

/// What can be done.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster with TLS, roles, a database and gateways
    ///
    /// Run it as root on the first server. It prints a `dagctl join` command for each other machine,
    /// and waits on port 7400 until they have joined. If it is interrupted, run it again to resume.
    Init(Box<crate::command::init::InitArgs>),
    /// Set this machine up with a token from `dagctl init` or `dagctl invite`
    ///
    /// Creates this machine's keys, writes its configuration and starts its services. It refuses a
    /// machine that has data. If it is interrupted, run it again to resume.
    Join(crate::command::join::JoinArgs),
    /// Add, replace or renew a machine of a cluster that `dagctl init` created
    ///
    /// Run it on a machine that has the CA keys. It prints a `dagctl join` command, and waits on port
    /// 7400 until the machine has joined. If it is interrupted, run it again to resume.
    Invite(Box<crate::command::invite::InviteArgs>),
    /// Run a test cluster of real nodes on this machine
    #[command(subcommand)]
    Local(local::Local),
    /// Create, recover and restore the DAG, and manage its settings, hooks and version
    #[command(subcommand)]
    Dag(dag::Dag),
    /// Create, move, verify and recover mailbox databases
    #[command(subcommand)]
    Db(db::Db),
    /// Show the health of the DAG. Works without quorum
    ///
    /// Exchange equivalent: Test-ReplicationHealth.
    Status(status::StatusArgs),
    /// Bring every database back into service, with the least loss
    ///
    /// Shows for each database that is down the source that loses least, and what would be missing.
    /// It covers lost nodes, sites and majorities, old and failed copies, snapshots and the backup,
    /// and overrides drains and limits. A recovery that loses nothing starts at once; any other needs
    /// the token of its plan. If it is interrupted, run it again to resume.
    Recover(crate::command::recover::RecoverArgs),
    /// Open the web console
    ///
    /// Starts a personal console on this machine and prints a link to it. The console acts with
    /// your certificate and runs until you press Ctrl-C. With --at, prints a sign-in link for a
    /// console that runs as a service instead.
    ///
    /// Exchange equivalent: Exchange admin center.
    Console(console::ConsoleArgs),
    /// Write notes on the public status page. Works without any node
    ///
    /// Speaks to a console service, which identifies you by your certificate. Writing needs the
    /// role operator or support.
    Notice(crate::command::notice::NoticeArgs),
    /// Create an evidence report for a mailbox or domain
    ///
    /// Shows interruptions, messages stored and rejected, periods of possible loss, and what the
    /// report cannot know. Needs the role operator or support, and is audited. Exits with 1 if
    /// something could not be read; the report then says so.
    Report(crate::command::report::ReportArgs),
    /// Manage private links that tell a customer whether they are affected
    ///
    /// Speaks to the console service that publishes the status page. Needs the role operator or
    /// support.
    Link(crate::command::link::LinkArgs),
    /// List database copies with their state and replication lag
    ///
    /// Exchange equivalent: Get-MailboxDatabaseCopyStatus.
    Copies {
        /// List only the copies of this database
        database: Option<String>,
        /// List only the copies on this node
        #[arg(long)]
        node: Option<String>,
    },
    /// List, drain, add, replace and remove nodes
    ///
    /// Exchange equivalent: Set-MailboxServer.
    #[command(subcommand)]
    Node(nodes::Node),
    /// Manage the witness, a node that votes but holds no database copies
    ///
    /// Exchange equivalent: Set-DatabaseAvailabilityGroup -WitnessServer.
    #[command(subcommand)]
    Witness(members::Witness),
    /// Show and activate sites, for switchovers and disaster recovery
    ///
    /// Exchange equivalent: Stop-, Restore- and Start-DatabaseAvailabilityGroup.
    #[command(subcommand)]
    Site(site::Site),
    /// Add, remove, suspend, resume and reseed database copies
    #[command(subcommand)]
    Copy(nodes::Copy),
    /// Show the audit log, oldest event first. Works without quorum
    Events(events::EventsArgs),
    /// List, follow and cancel long-running operations
    ///
    /// Without a subcommand, lists the operations.
    Ops {
        /// What to do with them [default: list]
        #[command(subcommand)]
        what: Option<ops::Ops>,
    },
    /// Show why nodes may or may not serve databases
    ///
    /// Each node has a gate that prevents split brain: the node serves databases only while its
    /// gate is open. Without a subcommand, explains every gate.
    ///
    /// Exchange equivalent: Datacenter Activation Coordination.
    Gate {
        /// What to ask [default: explain]
        #[command(subcommand)]
        what: Option<gate::Gate>,
    },
    /// Check the topology and settings for risks, and the machines for differences
    Lint(lint::LintArgs),
    /// Manage the accounts with which users log in, and sync them from a passwd file or SQL
    #[command(subcommand)]
    User(crate::command::user::UserCommand),
    /// Add, list and remove the domains for which mail is received
    #[command(subcommand)]
    Domain(crate::command::domain::DomainCommand),
    /// Manage forwards and catch-alls
    #[command(subcommand)]
    Forward(crate::command::forward::ForwardCommand),
    /// Manage and test Sieve filters
    #[command(subcommand)]
    Sieve(crate::command::sieve::SieveCommand),
    /// Create, move, delete and restore mailboxes, and manage their addresses and quotas
    Mailbox {
        #[command(subcommand)]
        command: MailboxCommand,
        /// Reason for the request, recorded in the audit log
        #[arg(
            long,
            global = true,
            value_name = "TEXT",
            default_value = "",
            hide_default_value = true
        )]
        reason: String,
    },
    /// Create, verify and browse point-in-time snapshots of databases
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Set up, inspect and test the off-site backup
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Reset the usual traffic that a console has learned
    #[command(subcommand)]
    Baseline(crate::command::baseline::BaselineCommand),
    /// Import, export, list, restore and trace messages
    Mail {
        #[command(subcommand)]
        command: mail::MailCommand,
        /// Reason for the request, recorded in the audit log
        #[arg(
            long,
            global = true,
            value_name = "TEXT",
            default_value = "",
            hide_default_value = true
        )]
        reason: String,
    },
    /// Manage roles and access control
    ///
    /// Exchange equivalent: role groups.
    #[command(subcommand)]
    Access(access::Access),
    /// List, renew, install and create TLS certificates
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Run the service that renews certificates and watches Postfix
    ///
    /// The package runs this as holdfast-upkeep on every machine. It runs until it is stopped.
    Upkeep(crate::command::upkeep::UpkeepArgs),
    /// Connect this machine's Postfix to its gateway
    #[command(subcommand)]
    Postfix(crate::command::postfix::Postfix),
    /// Demonstrate a failover on a local two-site cluster
    ///
    /// Starts the cluster, kills the active node during delivery, and verifies that every message
    /// is intact.
    Demo(demo::DemoArgs),
    /// Print the tab completion script for a shell
    Completion {
        /// Shell to print the script for
        shell: Shell,
    },
    /// Write the manual pages to a directory, for packaging
    #[command(hide = true)]
    Man {
        /// Output directory, created if it does not exist
        folder: PathBuf,
    },
    /// Show help for a command or a topic
    Help {
        /// A command, or one of the topics `recovery`, `commands` and `exit-codes`
        topic: Vec<String>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    /// GNU Bash
    Bash,
    /// Z shell
    Zsh,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        use clap::CommandFactory as _;
        Cli::command().debug_assert();
    }

    #[test]
    fn help_lists_the_options_of_a_command_before_the_global_ones() {
        let help = Cli::try_parse_from(["dagctl", "db", "move", "--help"]).unwrap_err().to_string();
        let (own, global) = help.split_once("Global options:").unwrap();
        let shared = "output timeout nodes cluster tls-authority tls-certificate tls-key";
        for option in shared.split(' ').map(|name| format!("--{name} <")) {
            assert!(global.contains(&option) && !own.contains(&option), "{option} in {help}");
        }
        assert!(own.contains("--to <") && !global.contains("--to <"), "{help}");
    }

    #[test]
    fn help_lists_the_checks_that_a_move_can_skip() {
        let checks = active_manager::check::SKIPPABLE.join(", ");
        for command in [["dagctl", "db", "move", "--help"], ["dagctl", "node", "drain", "--help"]] {
            let help = Cli::try_parse_from(command).unwrap_err().to_string();
            let unwrapped = help.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(unwrapped.contains(&checks), "{help}");
        }
    }

    #[test]
    fn an_empty_name_is_no_database_to_remove() {
        let error = Cli::try_parse_from(["dagctl", "db", "remove", "--plan", ""]).unwrap_err();
        assert_eq!(error.kind(), clap::error::ErrorKind::InvalidValue, "{error}");
    }

    #[test]
    fn the_usual_commands_are_understood() {
        for line in [
            "dagctl local up three-node --set budget.requests=64 --timeouts fast",
            "dagctl local kill --all --cluster /tmp/x",
            "dagctl local up three-node --tls",
            "dagctl dag create --from dag.toml -o json",
            "dagctl status --tls-authority a.pem --tls-certificate c.pem --tls-key c.key",
            "dagctl db create DB1 DB2 --copies n1,n2",
            "dagctl db verify",
            "dagctl status --watch",
            "dagctl status -w 5 --nodes 127.0.0.1:7403,127.0.0.2:7403",
            "dagctl console --listen 127.0.0.1:7407",
            "dagctl console --at https://console.example.org:7407",
            "dagctl copies DB1 --node n1",
            "dagctl db move DB1 --to n2 --plan",
            "dagctl db move DB1 --to n2 --apply p1-00000000-00000000-00000000-00000000",
            "dagctl db move DB1 --skip copy-queue --skip node-policy",
            "dagctl db move --from-node n1",
            "dagctl db move DB1 --to-site beta --plan",
            "dagctl db reform --all --plan",
            "dagctl db reform DB1 DB2 --apply r1-0123456789abcdef --reason fire",
            "dagctl db move --all --to-site alpha --reason home",
            "dagctl db rebalance --dry-run",
            "dagctl site status",
            "dagctl site activate beta --plan",
            "dagctl site activate beta --apply s1-0123456789abcdef --lost alpha --reason fire",
            "dagctl db rebalance --reason evening",
            "dagctl node drain n1 --reason disks",
            "dagctl node undrain n1",
            "dagctl node block n1",
            "dagctl node remove n1 --plan",
            "dagctl node limit n1 --maximum-active 20",
            "dagctl dag settings",
            "dagctl dag hook add database-moved tell-the-pager --limit 5",
            "dagctl dag hook remove database-moved tell-the-pager",
            "dagctl dag set --move-block 600 --auto-balance false",
            "dagctl dag set --snapshot-every 86400 --snapshots-kept 3",
            "dagctl copy suspend DB1@n1 --activation-only",
            "dagctl copy reseed DB1@n1 --from n2 --limit 100MB/s --follow",
            "dagctl copy seed DB1@n1",
            "dagctl copy add DB1@n4 --reason growth",
            "dagctl copy remove DB1@n4",
            "dagctl events --last 5",
            "dagctl events --follow",
            "dagctl ops list",
            "dagctl ops show 3",
            "dagctl ops wait 3 --timeout 60",
            "dagctl db verify --wait 1m --timeout 90s",
            "dagctl status --watch 10s",
            "dagctl mail trace --to a@example.org --hours 90m",
            "dagctl dag set --move-block 10m --nag-after 3d --snapshot-every 24h",
            "dagctl ops cancel 3 --reason mistake",
            "dagctl status --exit-when-healthy",
            "dagctl gate explain",
            "dagctl gate explain n1 -o json",
            "dagctl lint --allow SINGLE_SITE --allow NO_MAXIMUM",
            "dagctl mailbox create a@example.org --db DB1",
            "dagctl mail import folder more.mbox --to a@example.org",
            "dagctl mail fetch a@example.org 7",
            "dagctl mail trace --to a@example.org --hours 2",
            "dagctl mail export a@example.org out --form maildir --folder Sent",
            "dagctl mail export a@example.org out --from-snapshot 0123abcd --folder Sent",
            "dagctl mail restore a@example.org --from-snapshot 0123abcd --plan",
            "dagctl mail restore a@example.org --from-snapshot 0123abcd --folder A/B --to C",
            "dagctl snapshot list DB1",
            "dagctl snapshot create DB1 --node n2 --protect --reason upgrade",
            "dagctl snapshot delete 0123abcd --skip snapshot-protected",
            "dagctl snapshot verify 0123abcd",
            "dagctl snapshot messages 0123abcd a@example.org INBOX",
            "dagctl mailbox show a@example.org",
            "dagctl mailbox set-quota a@example.org --storage 2GiB --hold true",
            "dagctl mailbox set-quota a@example.org --storage 5GB --append-limit 1G --retention-days 7d",
            "dagctl mailbox set-quota a@example.org --hold false --reason settled",
            "dagctl access grant ann=operator clients/webmail=mail,creator --plan",
            "dagctl access block clients/webmail --reason stolen",
            "dagctl cert node n1 --from dag.toml --address 192.0.2.1 --days 90",
            "dagctl help local up",
        ] {
            let words = line.split_whitespace();
            Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}
