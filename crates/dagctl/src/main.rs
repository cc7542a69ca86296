//! `dagctl`: what operators type. Calls, retries and failures are in [`dag_admin`].
//!
//! | module | what it does |
//! | --- | --- |
//! | [`cli`], [`dispatch`] | the command line; running the command that was typed |
//! | [`target`] | which nodes a command speaks to |
//! | [`enrol`] | setting up machines with tokens |
//! | [`invocation`] | which deadline a command has |
//! | [`suggestion`] | suggested commands, completed with the options that were typed |
//! | [`way`] | plainly or with TLS |
//! | [`change`] | the one way of every command that changes something: plan, begin, follow, show |
//! | [`operation`], [`progress`] | the progress of long operations, and of work on much mail |
//! | [`command`] | one file per noun: local, dag, db, status, copies, mailbox, mail |
//! | [`items`] | the results of changes to accounts, domains and forwards |
//! | [`repository`] | which backup repository and restore point a command reads |
//! | [`restore`] | the options and the output of a restore of whole mailboxes |
//! | [`mail`] | exports and the demo's deliveries |
//! | [`demo`] | the whole story in a minute |
//! | [`waiting`] | what a command waits for, said while it waits |
//! | [`usage`] | the right form of a command that was mistyped |
//! | [`help`] | the list of commands by task, and the topics |
//! | [`examples`], [`reference`](mod@reference) | the examples in help; the generated command reference |
//! | [`completion`], [`manual`] | the scripts for tab completion; the manual pages |
//! | [`output`] | what people and programs get to see |

// Text leaves through `output`, which escapes it.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod change;
mod checks;
mod cli;
mod command;
mod completion;
mod demo;
mod dispatch;
#[cfg(test)]
mod docs_test;
mod enrol;
mod examples;
mod help;
mod invocation;
mod items;
mod mail;
mod manual;
mod moment;
mod operation;
mod output;
mod progress;
mod progress_line;
mod reference;
mod repository;
mod restore;
mod suggestion;
mod target;
mod upkeep;
mod usage;
mod waiting;
mod way;

use std::process::ExitCode;
use std::time::Duration;

use clap::FromArgMatches as _;
use dag_admin::{admin, exit, failure, names, time, wording};

/// How long the end of the program waits for work that cannot be cancelled, such as the lookup of a name.
const SHUTDOWN: Duration = Duration::from_millis(50);

fn parse() -> Result<cli::Cli, clap::Error> {
    let command = help::grouped();
    daemon::reject_keys(&command);
    let matches = command.try_get_matches()?;
    invocation::Invocation::of(&matches).install();
    cli::Cli::from_arg_matches(&matches)
}

fn main() -> ExitCode {
    let cli = match parse() {
        Ok(cli) => cli,
        Err(error) => return usage::explain(error),
    };
    let form = cli.output;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let done = match runtime {
        Ok(runtime) => {
            let done = runtime.block_on(dispatch::run(cli));
            runtime.shutdown_timeout(SHUTDOWN);
            done
        }
        Err(error) => Err(error.into()),
    };
    match done.map_err(target::blame_expiry) {
        Ok(()) => ExitCode::from(exit::Exit::Done as u8),
        Err(failure) => {
            form.fail(&failure);
            ExitCode::from(failure.exit as u8)
        }
    }
}
