//! `dagctl mail repair`: lists the damaged messages, and gets their content back.

use backup_restore::repair::{MessageLine, Repair, Repairs, State};
use dag_admin::{text, words};
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, typed_command};
use crate::command::db::bulk::{self, OutageGuard};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, table};
use crate::progress_line::ProgressLine;
use crate::repository::RepositoryArgs;

/// Which databases, and from where.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("of_backup").args(["trust_until"]).requires("from_backup"))]
pub struct RepairArgs {
    /// Databases to repair [default: all mailbox databases]
    #[arg(value_name = "DATABASE")]
    databases: Vec<String>,
    /// Take the messages that no copy has from the backup repository. Every retained restore point
    /// is searched
    #[arg(long)]
    from_backup: bool,
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Default, Serialize)]
struct Summary {
    applied: bool,
    #[serde(flatten)]
    repairs: Repairs,
    /// Why some databases were not finished.
    problems: Vec<String>,
}

/// Repairs the databases one after the other. A database that fails does not stop the others.
pub async fn run(args: &RepairArgs, admin: &Admin, form: Form) -> Result {
    let status = admin.get_status().await?;
    let names = bulk::chosen(&status, &args.databases, &[])?;
    let repository = match args.from_backup {
        true => Some(args.repository.open().await?),
        false => None,
    };
    let repair =
        Repair::new((admin, &status), repository.as_ref(), args.how.plan, &args.how.reason)?;
    let (guard, progress) = (OutageGuard::new(admin), ProgressLine::new(form));
    let (mut repairs, mut problems, mut first_failure) = (Repairs::default(), Vec::new(), None);
    for database in status.databases.iter().filter(|it| names.contains(&it.name)) {
        let name = database.name.as_str();
        progress.show(&format!("{name}: looking for damaged messages"));
        let told =
            |done, all| progress.show(&format!("{name}: {done} of {all} bodies from the backup"));
        match guard.run(name, repair.run(database, &mut repairs, &told)).await {
            Ok(()) => {}
            Err(failure) if bulk::is_general(&failure) => return Err(failure),
            Err(failure) => {
                problems.push((name, bulk::cause(&failure)));
                first_failure.get_or_insert(failure);
            }
        }
    }
    drop(progress);
    let summary = Summary { applied: !args.how.plan, repairs, problems: bulk::by_cause(problems) };
    form.print(&summary, page)?;
    if let Some(failure) = first_failure {
        let what = "Cannot finish with every database. Run the command again to resume.".into();
        return Err(Failure { what, why: summary.problems, ..failure });
    }
    conclude(&summary, args.from_backup)
}

fn conclude(summary: &Summary, has_backup: bool) -> Result {
    let count =
        |state| summary.repairs.messages.iter().filter(|it| it.state == state).count() as u64;
    let (awaited, in_backup) = (count(State::Awaited), count(State::InBackup));
    let damaged = awaited + in_backup + count(State::Lost);
    if damaged == 0 {
        return Ok(());
    }
    if !summary.applied {
        let what = match has_backup {
            true => format!(
                "{} of {damaged} would be put back from the backup.",
                words::messages(in_backup)
            ),
            false => format!("The nodes would look for {} again.", words::messages(damaged)),
        };
        return Err(Failure::new(Exit::WouldChange, what).next(typed_command()));
    }
    let mut failure =
        Failure::new(Exit::Failed, format!("Cannot repair {}.", words::messages(damaged)));
    if awaited > 0 {
        failure = failure.why("a copy that has not answered may have the content; start its node");
    }
    Err(match has_backup {
        true if awaited > 0 => {
            failure.why("the backup cannot supply the content").next("dagctl status")
        }
        true => failure.why("the backup cannot supply the content").next(
            "if an object is archived or forbidden, make it readable and run this again; otherwise \
             import the same message from elsewhere, or tell its user and expunge it; see \
             docs/runbooks/message-damaged.md",
        ),
        false => failure
            .why("no copy that responds has the content")
            .next(typed_command() + " --from-backup"),
    })
}

fn page(summary: &Summary) -> String {
    let Repairs { from_copies, messages } = &summary.repairs;
    let row = |line: &MessageLine| {
        let mut state = match line.state {
            State::Awaited if line.awaited_nodes.is_empty() => "being repaired".to_owned(),
            State::Awaited => format!("waiting for {}", line.awaited_nodes.join(", ")),
            State::Lost => "lost on every copy".to_owned(),
            State::InBackup => "in the backup".to_owned(),
            State::Repaired => "put back from the backup".to_owned(),
        };
        state.extend(line.backup_problem.iter().map(|why| format!("; {why}")));
        [
            line.database.clone(),
            text::line(if line.address.is_empty() { &line.mailbox_id } else { &line.address }),
            text::line(line.folder.as_deref().unwrap_or("(expunged)")),
            line.uid.map_or_else(|| "-".to_owned(), |uid| uid.to_string()),
            bytes(line.size),
            state,
        ]
    };
    let mut page = match messages.is_empty() {
        true if summary.problems.is_empty() => "No message is known to be damaged.".to_owned(),
        true => String::new(),
        false => table(
            ["DATABASE", "MAILBOX", "FOLDER", "UID", "SIZE", "STATE"],
            messages.iter().map(row),
        ),
    };
    if *from_copies > 0 {
        page += &format!("\nRepaired from other copies: {}.", words::messages(*from_copies));
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_exits_with_0_only_if_no_message_stays_damaged() {
        let exit = |applied, states: &[State]| {
            let line = |state: &State| MessageLine {
                database: "DB1".into(),
                address: "ann@example.org".into(),
                mailbox_id: String::new(),
                folder: None,
                uid: None,
                size: 1,
                blake3: String::new(),
                state: *state,
                awaited_nodes: Vec::new(),
                backup_problem: None,
            };
            let repairs = Repairs { from_copies: 0, messages: states.iter().map(line).collect() };
            let summary = Summary { applied, repairs, problems: Vec::new() };
            conclude(&summary, true).err().map(|failure| failure.exit)
        };
        assert_eq!(exit(false, &[]), None);
        assert_eq!(exit(false, &[State::InBackup]), Some(Exit::WouldChange));
        assert_eq!(exit(true, &[State::Repaired]), None);
        for left in [State::Lost, State::Awaited] {
            assert_eq!(exit(true, &[State::Repaired, left]), Some(Exit::Failed));
        }
    }
}
