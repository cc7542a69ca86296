//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::admin::Admin;
use crate::command::mailbox::MailboxCommand;
use crate::command::node::members;
use crate::command::{
    access, cert, completion, copies, dag, db, events, gate, lint, local, mail, mailbox, manual,
    node as nodes, ops, site, snapshot, status,
};
use crate::demo;
use crate::exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, print};
use crate::target::TargetArgs;
use crate::waiting;

/// Version and commit; tools/commit.rs finds it out.
pub const PROGRAM: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("HOLDFAST_COMMIT"), ")");

/// The heading of the options that every command takes; help lists them after the command's own.
pub const GLOBAL: &str = "Global options";

/// Administers a Holdfast DAG.
///
/// Without --nodes, commands speak to the local cluster in data/local (or --cluster FOLDER), and else to the
/// node whose settings are in /etc/holdfast.
#[derive(Debug, Parser)]
#[command(name = "dagctl", version = PROGRAM, about, disable_help_subcommand = true, max_term_width = 100)]
pub struct Cli {
    /// Form of the answer
    #[arg(short, long, global = true, help_heading = GLOBAL, value_enum, default_value_t)]
    pub output: Form,
    /// How long to keep trying before giving up: 90s, 5m; a bare number is seconds [default: 30s]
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
    /// Run a cluster of real nodes on this machine
    #[command(subcommand)]
    Local(local::Local),
    /// Make a DAG of empty nodes
    #[command(subcommand)]
    Dag(dag::Dag),
    /// Mailbox databases: create, list, verify
    #[command(subcommand)]
    Db(db::Db),
    /// How the DAG is (Exchange: Test-ReplicationHealth); any single node answers
    Status(status::StatusArgs),
    /// Every copy with its queues (Exchange: Get-MailboxDatabaseCopyStatus)
    Copies {
        /// Only those of this database
        database: Option<String>,
        /// Only those on this node
        #[arg(long)]
        node: Option<String>,
    },
    /// Nodes: list, drain, undrain, block, allow, join, replace, remove (Exchange: Set-MailboxServer)
    #[command(subcommand)]
    Node(nodes::Node),
    /// The witness: replace (Exchange: Set-DatabaseAvailabilityGroup -WitnessServer)
    #[command(subcommand)]
    Witness(members::Witness),
    /// Sites: activate, status (Exchange: Stop-, Restore- and Start-DatabaseAvailabilityGroup)
    #[command(subcommand)]
    Site(site::Site),
    /// Copies: suspend, resume, seed, reseed, add, remove (Exchange: Update-MailboxDatabaseCopy)
    #[command(subcommand)]
    Copy(nodes::Copy),
    /// Who did what, the newest last; any single node answers
    Events(events::EventsArgs),
    /// Long operations: list, show, wait, cancel
    Ops {
        /// What to do with them [default: list]
        #[command(subcommand)]
        what: Option<ops::Ops>,
    },
    /// Why nodes may or may not serve (Exchange: Datacenter Activation Coordination)
    Gate {
        /// What to ask [default: explain]
        #[command(subcommand)]
        what: Option<gate::Gate>,
    },
    /// What is wrong with layout and settings while everything still works; changes nothing
    Lint(lint::LintArgs),
    /// Mailboxes: create, list, show, quota
    Mailbox {
        #[command(subcommand)]
        command: MailboxCommand,
        /// Why, for the audit
        #[arg(long, global = true, default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Databases as they were: list, create, delete, verify, and what is in them
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Mail: import, list, fetch, export, restore, trace
    Mail {
        #[command(subcommand)]
        command: mail::MailCommand,
        /// Why, for the audit
        #[arg(long, global = true, default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Who may do what: list, grant, revoke, block, whoami (Exchange: role groups)
    #[command(subcommand)]
    Access(access::Access),
    /// Make certificates: authority, node, operator, front-end
    #[command(subcommand)]
    Cert(cert::Cert),
    /// A cluster of two sites, mail in, its active node killed, every mail back
    Demo(demo::DemoArgs),
    /// The script that completes commands in a shell
    Completion {
        /// Which shell
        shell: completion::Shell,
    },
    /// Write the manual pages into a folder; for packages
    #[command(hide = true)]
    Man {
        /// Made when it is not there
        folder: PathBuf,
    },
    /// What may follow these words; for that script
    #[command(hide = true)]
    Complete {
        /// As typed so far
        #[arg(last = true)]
        words: Vec<String>,
    },
    /// Help on commands, or on a topic: commands, exit-codes
    Help {
        /// A command or a topic
        topic: Vec<String>,
    },
}

impl Command {
    /// Whether it may have to wait for nodes, and says nothing of them by itself.
    fn needs_others(&self) -> bool {
        matches!(
            self,
            Self::Db(_)
                | Self::Node(_)
                | Self::Witness(_)
                | Self::Copy(_)
                | Self::Site(_)
                | Self::Mailbox { .. }
                | Self::Snapshot(_)
                | Self::Mail { .. }
                | Self::Access(_)
        )
    }
}

/// Carries the command out, and says what it waits for.
pub async fn run(cli: Cli) -> Result {
    let form = cli.output;
    match cli.target.resolve().ok().filter(|_| cli.command.needs_others()) {
        Some(target) => {
            let admin = Admin::new(target, cli.timeout);
            waiting::tell(&admin, form, carry_out(cli)).await
        }
        None => carry_out(cli).await,
    }
}

async fn carry_out(cli: Cli) -> Result {
    let (form, timeout) = (cli.output, cli.timeout);
    let admin = || Ok::<_, Failure>(Admin::new(cli.target.resolve()?, timeout));
    match cli.command {
        Command::Local(local) => local::run(local, &cli.target, timeout, form).await,
        Command::Dag(dag) => dag::run(dag, &cli.target, timeout, form).await,
        Command::Db(db) => db::run(db, &admin()?, form).await,
        Command::Status(args) => status::run(&args, &admin()?, form).await,
        Command::Copies { database, node } => copies::run(database, node, &admin()?, form).await,
        Command::Node(command) => nodes::run(command, &admin()?, form).await,
        Command::Witness(command) => members::witness(command, &admin()?, form).await,
        Command::Site(command) => site::run(command, &admin()?, form).await,
        Command::Copy(command) => nodes::run_copy(command, &admin()?, form).await,
        Command::Events(args) => events::run(&args, &admin()?, form).await,
        Command::Ops { what } => ops::run(what.unwrap_or(ops::Ops::List), &admin()?, form).await,
        Command::Gate { what } => {
            gate::run(what.unwrap_or(gate::Gate::Explain { node: None }), &admin()?, form).await
        }
        Command::Lint(args) => lint::run(&args, &admin()?, form).await,
        Command::Mailbox { command, reason } => {
            mailbox::run(command, &admin()?.because(reason), form).await
        }
        Command::Snapshot(command) => snapshot::run(command, &admin()?, form).await,
        Command::Mail { command, reason } => {
            mail::run(command, &admin()?.because(reason), form).await
        }
        Command::Access(command) => access::run(command, &admin()?, form).await,
        Command::Cert(command) => cert::run(command, &cli.target, form),
        Command::Demo(args) => demo::run(args, form).await,
        Command::Completion { shell } => completion::script(shell),
        Command::Man { folder } => manual::write(&folder),
        Command::Complete { words } => completion::complete(&words, admin().ok()).await,
        Command::Help { topic } => help(&topic),
    }
}

fn help(topic: &[String]) -> Result {
    use clap::CommandFactory as _;
    if topic == ["exit-codes"] {
        return print(&exit::page());
    }
    if topic == ["commands"] {
        return print(completion::page().trim_end());
    }
    let mut command = Cli::command();
    command.build();
    let mut found = &mut command;
    for name in topic {
        found = found.find_subcommand_mut(name).ok_or_else(|| {
            Failure::new(exit::Exit::Usage, format!("There is no help on `{name}`."))
                .next("dagctl help")
        })?;
    }
    let mut text = found.render_long_help().to_string();
    if topic.is_empty() {
        text.push_str("\nTopics: dagctl help commands, dagctl help exit-codes\n");
    }
    print(text.trim_end())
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
