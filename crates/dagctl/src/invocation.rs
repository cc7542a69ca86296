//! What was typed, as far as it concerns every command: its deadline, and the options that select the cluster.

use std::sync::OnceLock;
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use dag_admin::admin::Admin;
use dag_admin::deadline::Deadline;
use dag_admin::target::Target;

/// The heading of the options that every command takes; help lists them after the command's own.
pub const GLOBAL: &str = "Global options";

/// The commands of the top level, by task.
pub const GROUPS: [(&str, &str); 7] = [
    ("Inspect", "status console copies gate events ops lint"),
    ("Users and mail", "user domain forward mailbox mail sieve"),
    ("Maintain", "db copy node witness site dag baseline"),
    ("Back up and recover", "recover backup snapshot"),
    ("Customers", "notice link report"),
    ("Set up", "init join invite postfix cert upkeep access completion"),
    ("Try", "demo local help"),
];

/// The options that say which cluster is meant, and who asks it.
pub const TARGET: [&str; 5] = ["nodes", "cluster", "tls-authority", "tls-certificate", "tls-key"];

/// Commands whose work grows with their input or with the data, even in a plan, and those that contact no node.
/// An entry includes its subcommands.
const BULK: [&str; 42] = [
    "backup",
    "cert",
    "cert install",
    "cert renew",
    "cert uninstall",
    "completion",
    "dag recover",
    "dag restore",
    "db compress",
    "db erase",
    "db verify",
    "demo",
    "help",
    "init",
    "invite",
    "join",
    "recover",
    "local",
    "mail export",
    "mail fetch",
    "mail import",
    "mail list",
    "mail recover",
    "mail recoverable",
    "mail repair",
    "mail restore",
    "mailbox apply-retention",
    "mailbox list",
    "mailbox restore",
    "man",
    "postfix",
    "report",
    "site add",
    "snapshot fetch",
    "snapshot folders",
    "snapshot mailboxes",
    "snapshot messages",
    "snapshot verify",
    "upkeep",
    "user export",
    "user list",
    "user sync",
];

/// Commands that are bulk commands only with a file, or with several values of this argument.
const LISTS: [(&str, &str); 2] = [("mailbox create", "addresses"), ("mailbox delete", "mailboxes")];

/// Commands that work through databases or follow an operation, unless they only plan.
const FOLLOWING: [&str; 23] = [
    "dag timeouts",
    "db create",
    "db move",
    "db rebalance",
    "db reform",
    "db reindex",
    "db remove",
    "db restore",
    "db salvage",
    "db set",
    "mailbox join",
    "mailbox move",
    "node drain",
    "node join",
    "node remove",
    "node replace",
    "node undrain",
    "ops cancel",
    "site activate",
    "site rehearse",
    "site remove",
    "snapshot create",
    "witness replace",
];

/// Options that make any command watch or follow.
const WATCHING: [&str; 3] = ["watch", "follow", "cursor"];

static CURRENT: OnceLock<Invocation> = OnceLock::new();

/// See the module.
#[derive(Debug, Default)]
pub struct Invocation {
    /// Such as `db move`.
    path: String,
    /// The options of [`TARGET`] that were typed, with their values. Variables stay set without being repeated.
    pub target: Vec<(&'static str, String)>,
    /// It only reads or plans.
    pub changes_nothing: bool,
    is_short: bool,
}

impl Invocation {
    /// Reads a parsed command line.
    pub fn of(matches: &ArgMatches) -> Self {
        let (mut words, mut leaf) = (Vec::new(), matches);
        while let Some((name, below)) = leaf.subcommand() {
            words.push(name);
            leaf = below;
        }
        let source = |id: &str| leaf.ids().any(|it| it == id).then(|| leaf.value_source(id))?;
        let is_typed = |id: &str| source(id) == Some(ValueSource::CommandLine);
        let typed = |option: &'static str| {
            let id = option.replace('-', "_");
            let values = is_typed(&id).then(|| leaf.get_raw(&id))??;
            Some((option, values.map(|it| it.to_string_lossy()).collect::<Vec<_>>().join(",")))
        };
        // Every command that changes something has `--plan`.
        let changes_nothing = source("plan").is_none() || is_typed("plan") || is_typed("dry_run");
        let target = TARGET.into_iter().filter_map(typed).collect();
        let it = Self { path: words.join(" "), target, changes_nothing, is_short: false };
        let has_list = |(path, id): (&str, &str)| {
            it.path == path && leaf.get_raw(id).is_none_or(|values| values.len() > 1)
        };
        let is_long = it.is_among(&BULK)
            || is_typed("from_backup")
            || LISTS.into_iter().any(has_list)
            || (it.is_among(&FOLLOWING) && !changes_nothing)
            || (WATCHING.into_iter().any(is_typed) && !is_typed("plan"));
        Self { is_short: !is_long, ..it }
    }

    /// Makes it the invocation of this process.
    pub fn install(self) {
        if self.changes_nothing {
            dag_admin::connect::declare_read_only();
        }
        CURRENT.set(self).expect("a process has one command line");
    }

    /// The invocation of this process. It is empty until the command line has been parsed.
    pub fn current() -> &'static Self {
        static EMPTY: OnceLock<Invocation> = OnceLock::new();
        CURRENT.get().unwrap_or_else(|| EMPTY.get_or_init(Self::default))
    }

    /// Whether it is one of these commands, or a subcommand of one.
    pub fn is_among(&self, commands: &[&str]) -> bool {
        let rest = |command: &&str| self.path.strip_prefix(*command);
        commands.iter().filter_map(rest).any(|rest| rest.is_empty() || rest.starts_with(' '))
    }

    /// The client through which it reaches these nodes.
    pub fn admin(&self, target: Target, deadline: &Deadline) -> Admin {
        Admin::within(target, deadline.clone()).changing_nothing(self.changes_nothing)
    }

    /// What `--timeout` means for it, counted from now. A command that is not listed above is short.
    pub fn deadline(&self, timeout: Option<Duration>) -> Deadline {
        if self.is_short { Deadline::overall(timeout) } else { Deadline::per_step(timeout) }
    }
}

/// The arguments of another command that this one runs, with its defaults.
pub fn arguments<T: clap::Args>(words: &[&str]) -> anyhow::Result<T> {
    parse(T::augment_args(clap::Command::new("dagctl")), words)
}

/// The same for one of a group of commands.
pub fn subcommand<T: clap::Subcommand>(words: &[&str]) -> anyhow::Result<T> {
    parse(T::augment_subcommands(clap::Command::new("dagctl")), words)
}

fn parse<T: clap::FromArgMatches>(command: clap::Command, words: &[&str]) -> anyhow::Result<T> {
    Ok(T::from_arg_matches(&command.no_binary_name(true).try_get_matches_from(words)?)?)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn typed(line: &str) -> Invocation {
        Invocation::of(&Cli::command().get_matches_from(format!("dagctl {line}").split(' ')))
    }

    #[test]
    fn the_listed_commands_exist() {
        for path in BULK.iter().chain(&FOLLOWING) {
            let root = Cli::command();
            let found = path.split(' ').try_fold(&root, |at, name| at.find_subcommand(name));
            assert!(found.is_some(), "{path}");
        }
    }

    #[test]
    fn only_bulk_watching_and_following_commands_may_outlast_their_timeout() {
        for (line, is_short, changes_nothing) in [
            ("status", true, true),
            ("status --wait-healthy", true, true),
            ("status --watch", false, true),
            ("ops wait 3", true, true),
            ("node drain n1", false, false),
            ("node drain n1 --plan", true, true),
            ("db move-path DB1 --to /x", true, false),
            ("db restore DB1 --from-backup --to DB2 --plan", false, true),
            ("copy seed DB1@n1 --follow", false, false),
            ("mail import x --to a@example.org --plan", false, true),
            ("mailbox create a@example.org", true, false),
            ("mailbox create a@example.org b@example.org", false, false),
            ("mailbox create --from users.csv --plan", false, true),
            ("mailbox delete a@example.org --plan", true, true),
            ("mailbox join a@example.org --into b@example.org", false, false),
            ("mailbox set-quota a@example.org --hold true", true, false),
        ] {
            let found = typed(line);
            assert_eq!(
                (found.is_short, found.changes_nothing),
                (is_short, changes_nothing),
                "{line}"
            );
        }
    }

    #[test]
    fn the_target_is_found_wherever_it_is_typed() {
        let found = typed("--nodes a:1,b:2 db --tls-key k list --cluster=c").target;
        let wanted = [("nodes", "a:1,b:2"), ("cluster", "c"), ("tls-key", "k")];
        assert_eq!(found, wanted.map(|(option, value)| (option, value.to_owned())));
    }
}
