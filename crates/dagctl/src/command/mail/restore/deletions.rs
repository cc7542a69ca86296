//! `dagctl mail restore --deleted-since`: undoes a mass deletion in a mailbox or a domain.

use backup_restore::deletions::{MailboxLine, Report, Request};
use backup_restore::restore::FolderPlan;
use backup_restore::saved::selection::Whose;
use dag_admin::words;
use jiff::Timestamp;

use super::{RestoreArgs, complete_unless, planned};
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, table};

/// Plans or restores each mailbox, and continues past those that fail.
pub async fn run(since: Timestamp, args: &RestoreArgs, admin: &Admin, form: Form) -> Result {
    let whose = Whose::parse(&args.address)?;
    let usage = |why| Failure::new(Exit::Usage, "Cannot restore the deleted messages.").why(why);
    if args.to.as_ref().is_some_and(|to| to.contains('@')) {
        return Err(usage("with --deleted-since, --to takes a folder and not an address"));
    }
    if since > args.backup.point.at.unwrap_or_else(Timestamp::now) {
        return Err(usage(
            "--deleted-since is later than --at, or in the future; times are in UTC",
        ));
    }
    let (repository, end) = args.backup.point.open().await?;
    let finished = |line: &MailboxLine| {
        if line.restored > 0 && whose.is_plural() {
            form.say(format!("{}: {} restored", line.address, line.restored));
        }
    };
    let request = Request { whose: &whose, since, to: args.to.as_deref(), apply: !args.plan };
    let report = request.run(&repository, &end, admin, finished).await?;
    form.print(&report, |report| page(report, args.plan))?;
    let problems = report.mailboxes.iter().flat_map(|line| {
        line.problems.iter().map(|problem| format!("{}: {problem}", line.address))
    });
    let problems: Vec<String> = problems.collect();
    // The plan approves, because the real run restores the rest.
    let count = report.mailboxes.iter().filter(|line| !line.folders.is_empty()).count();
    if args.plan && count > 0 {
        problems.iter().for_each(|problem| form.say(format!("Warning: {problem}")));
        return planned(true, &words::mailboxes(count as u64));
    }
    complete_unless(problems)
}

fn page(report: &Report, is_plan: bool) -> String {
    let row = |line: &MailboxLine, folder: &FolderPlan| {
        let (messages, size) = (folder.messages.to_string(), bytes(folder.bytes));
        [line.address.clone(), folder.destination(), messages, size]
    };
    let rows = report.mailboxes.iter().flat_map(|it| it.folders.iter().map(move |of| row(it, of)));
    let mut lines = Vec::new();
    if report.mailboxes.iter().any(|line| !line.folders.is_empty()) {
        lines.push(table(["MAILBOX", "FOLDER", "MISSING", "SIZE"], rows));
    }
    let Report { first_point_time: first, last_point_time: last, missing, restored, .. } = report;
    let compared = words::mailboxes(report.mailboxes.len() as u64);
    lines.push(format!("Compared {compared} with the restore points from {first} to {last}."));
    lines.push(match is_plan {
        true => format!("Missing messages: {missing}."),
        false => format!("Missing messages restored: {restored} of {missing}."),
    });
    if report.moved > 0 {
        lines.push(format!(
            "Messages left in another folder, which may be the trash: {}.",
            report.moved
        ));
    }
    for line in &report.mailboxes {
        let notes = line.folders.iter().flat_map(FolderPlan::notes);
        lines.extend(notes.map(|note| format!("Note: {}: {note}", line.address)));
    }
    lines.extend(report.notes.iter().map(|note| format!("Note: {note}")));
    lines.join("\n")
}
