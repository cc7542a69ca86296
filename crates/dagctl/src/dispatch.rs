//! Runs the command that was typed.

use dag_admin::deadline::Deadline;
use dag_admin::identity;

use crate::admin::Admin;
use crate::cli::{Cli, Command};
use crate::command::node::members;
use crate::command::recover;
use crate::command::{
    access, backup, baseline, cert, console, copies, dag, db, domain, events, forward, gate, init,
    invite, join, link, lint, local, mail, mailbox, node as nodes, notice, ops, postfix, report,
    sieve, site, snapshot, status, upkeep, user,
};
use crate::failure::Result;
use crate::invocation::Invocation;
use crate::{completion, demo, help, manual, waiting};

/// Whether a command may have to wait for nodes, and does not report on them itself.
fn needs_others(command: &Command) -> bool {
    matches!(
        command,
        Command::Db(_)
            | Command::Node(_)
            | Command::Witness(_)
            | Command::Copy(_)
            | Command::Site(_)
            | Command::Recover(_)
            | Command::User(_)
            | Command::Domain(_)
            | Command::Forward(_)
            | Command::Sieve(_)
            | Command::Mailbox { .. }
            | Command::Snapshot(_)
            | Command::Mail { .. }
            | Command::Access(_)
    )
}

/// Executes the command, and reports what it waits for.
pub async fn run(mut cli: Cli) -> Result {
    if let Command::User(command) = &mut cli.command {
        command.read_password()?;
    }
    let form = cli.output;
    crate::repository::set_patience(cli.timeout, form);
    // An export from a data directory or a backup contacts no node.
    if let Command::Mail { command: mail::MailCommand::Export(args), .. } = &cli.command {
        if let Some(root) = &args.from_data_dir {
            return mail::export::offline::run(args, root, form).await;
        }
        if args.backup.from_backup {
            return mail::export::saved::run(args, form).await;
        }
    }
    let deadline = Invocation::current().deadline(cli.timeout);
    let admin = cli.target.resolve().map(|target| Invocation::current().admin(target, &deadline));
    let needs_others = needs_others(&cli.command);
    let work = waiting::limit(&deadline, Box::pin(carry_out(cli, &admin, &deadline)));
    let Ok(admin) = &admin else { return work.await };
    let done = if needs_others { waiting::tell(admin, form, work).await } else { work.await };
    if let Some(node) = admin.rejected_source() {
        crate::output::warn(&format!(
            "warning: the other nodes reject {node}, so its view is out of date; ask them on their \
             own machines"
        ));
    }
    match done {
        Ok(()) => Ok(()),
        Err(failure) => Err(identity::explain(failure, admin).await),
    }
}

async fn carry_out(cli: Cli, admin: &Result<Admin>, deadline: &Deadline) -> Result {
    let form = cli.output;
    let timeout = cli.timeout;
    let known = admin;
    let admin = || known.clone();
    match cli.command {
        Command::Init(args) => init::run(&args, deadline, form).await,
        Command::Join(args) => join::run(&args, form).await,
        Command::Invite(args) => invite::run(&args, &cli.target, deadline, form).await,
        Command::Local(local) => local::run(local, &cli.target, timeout, form).await,
        Command::Dag(dag) => dag::run(dag, &cli.target, deadline, form).await,
        Command::Db(db) => db::run(db, &admin()?, form).await,
        Command::Status(args) => status::run(&args, &admin()?, form).await,
        Command::Console(args) => console::run(&args, &cli.target, deadline, form).await,
        Command::Notice(args) => notice::run(args, &cli.target, deadline, form).await,
        Command::Copies { database, node } => copies::run(database, node, &admin()?, form).await,
        Command::Report(args) => report::run(args, admin()?, &cli.target, form).await,
        Command::Link(args) => link::run(args, &cli.target, deadline, form).await,
        Command::Node(command) => nodes::run(command, &admin()?, form).await,
        Command::Witness(command) => members::witness(command, &admin()?, form).await,
        Command::Recover(args) => {
            recover::run(args, recover::Scope::AnySite, &admin()?, form).await
        }
        Command::Site(command) => site::run(command, &cli.target, &admin()?, form).await,
        Command::Copy(command) => nodes::run_copy(command, &admin()?, form).await,
        Command::Events(args) => events::run(&args, &admin()?, form).await,
        Command::Ops { what } => ops::run(what.unwrap_or(ops::Ops::List), &admin()?, form).await,
        Command::Gate { what } => {
            gate::run(what.unwrap_or(gate::Gate::Explain { node: None }), &admin()?, form).await
        }
        Command::Lint(args) => lint::run(args, &admin()?, form).await,
        Command::Mailbox { command, reason } => {
            mailbox::run(command, &admin()?.because(reason), form).await
        }
        Command::User(command) => user::run(command, &admin()?, form).await,
        Command::Domain(command) => domain::run(command, &cli.target, &admin()?, form).await,
        Command::Forward(command) => forward::run(command, &admin()?, form).await,
        Command::Sieve(command) => sieve::run(command, &admin()?, form).await,
        Command::Snapshot(command) => snapshot::run(command, &admin()?, form).await,
        Command::Backup(command) => backup::run(command, known, &cli.target, form).await,
        Command::Baseline(command) => baseline::run(command, &cli.target, deadline, form).await,
        Command::Mail { command, reason } => {
            mail::run(command, &admin()?.because(reason), form).await
        }
        Command::Access(command) => access::run(command, &admin()?, form).await,
        Command::Cert(cert::CertCommand::Files(command)) => cert::run(command, &cli.target, form),
        Command::Cert(cert::CertCommand::Running(command)) => {
            cert::running::run(command, &cli.target, &admin()?, form).await
        }
        Command::Upkeep(args) => upkeep::run(&args, &cli.target).await,
        Command::Postfix(command) => postfix::run(command, form).await,
        Command::Demo(args) => demo::run(args, form).await,
        Command::Completion { shell } => completion::run(shell),
        Command::Man { folder } => manual::write(&folder),
        Command::Help { topic } => help::run(&topic),
    }
}
