//! Shows the plan and the result of a restore, and chooses the exit code.

use backup_restore::report::{DatabaseLine, Note, Report};
use dag_admin::text;
use dag_admin::words;

use super::applying_command;
use crate::change::plan_result;
use crate::checks::show_checks;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, span, table};
use crate::repository::in_same_repository;

/// The mailboxes of one list that the text shows. JSON has all of them.
const LISTED: usize = 20;

/// Shows the plan or the result. `outcome` is what ended the restore; it has also failed if any mailbox has.
pub fn conclude(report: &Report, outcome: Result, form: Form) -> Result {
    if !report.applied {
        outcome?;
        form.print(report, plan)?;
        return Err(plan_result(
            &report.checks,
            &report.object,
            "be restored",
            &applying_command(),
        ));
    }
    let is_complete = outcome.is_ok() && report.failed.is_empty();
    form.print(report, |report| result(report, is_complete))?;
    if let Err(failure) = outcome {
        return Err(failure.why("the restore is not finished").next(applying_command()));
    }
    if report.failed.is_empty() && !report.damaged_messages.is_empty() {
        let count = words::messages(report.damaged_messages.len() as u64);
        let what = format!("The restore is finished, except for the content of {count}.");
        let failure =
            Failure { why: lines(&report.damaged_messages), ..Failure::new(Exit::Failed, what) };
        let advice = "these messages have kept their UIDs, and can be repaired once the backup can \
                      supply them";
        return Err(failure
            .why(advice)
            .next(in_same_repository("dagctl mail repair --from-backup --plan")));
    }
    if report.failed.is_empty() {
        return Ok(());
    }
    let what = format!("{} could not be restored.", words::mailboxes(report.failed.len() as u64));
    let mut failure = Failure { why: lines(&report.failed), ..Failure::new(Exit::Failed, what) };
    if report.found_damage {
        failure = failure.why(
            "make the object readable, restore the mailbox from another point with `dagctl \
             mailbox restore ADDRESS --from-backup --at TIME`, or add --empty-if-damaged",
        );
    }
    Err(failure.next(applying_command()))
}

fn plan(report: &Report) -> String {
    let resumed = if report.resumed { " An earlier run has started this restore." } else { "" };
    let mut page = format!(
        "Nothing was changed.{resumed} The restore point is that of {}.\n{}",
        report.point_time,
        loss(report, "would be")
    );
    page += &format!("{}\n", dag_admin::plan::RIGHTS_RETURN);
    page += &details(report, "Would be created empty", "Would be skipped");
    page + "\n" + &show_checks(&report.checks)
}

fn result(report: &Report, is_complete: bool) -> String {
    let planned: u64 = report.databases.iter().map(|line| line.mailboxes).sum();
    let mut page = match is_complete {
        true => format!("Restored {}: {}.\n", report.object, words::mailboxes(report.restored)),
        false => format!("Restored {} of {}.\n", report.restored, words::mailboxes(planned)),
    };
    page += &loss(report, "are");
    if let Some(after) = report.receiving_after_ms {
        page += &format!(
            "Mail was accepted after {}. Messages held during the restore and added to \
             INBOX: {}.\n",
            span(after),
            report.held_messages
        );
    }
    page + &details(report, "Created empty", "Skipped")
}

fn loss(report: &Report, verb: &str) -> String {
    report.complete_until.as_ref().map_or_else(String::new, |time| {
        format!(
            "The point has everything that was acknowledged before {time}. Later messages and \
             changes that it does not have {verb} lost.\n"
        )
    })
}

fn details(report: &Report, empty: &str, skipped: &str) -> String {
    let mut page = String::new();
    let row = |line: &DatabaseLine| {
        [
            line.database.clone(),
            line.mailboxes.to_string(),
            line.messages.to_string(),
            bytes(line.size_bytes),
            line.complete_until.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    };
    if !report.databases.is_empty() {
        let heads = ["DATABASE", "MAILBOXES", "MESSAGES", "SIZE", "COMPLETE UNTIL"];
        page += &format!("\n{}\n", table(heads, report.databases.iter().map(row)));
    }
    if report.accounts > 0 {
        page += &format!("\nAccounts, with their latest saved passwords: {}.\n", report.accounts);
    }
    let shown = |all: &[String]| shortened(all.iter().map(|it| text::line(it)).collect());
    for (title, lines) in [
        (empty, lines(&report.empty)),
        (skipped, lines(&report.skipped)),
        ("Restored without their content", lines(&report.damaged_messages)),
        ("Forwards", shown(&report.forwards)),
        ("Warnings", shown(&report.warnings)),
        ("Notes", report.notes.clone()),
    ] {
        if !lines.is_empty() {
            page += &format!("\n{title}:\n  {}\n", lines.join("\n  "));
        }
    }
    page
}

/// The first notes as lines.
pub fn lines(notes: &[Note]) -> Vec<String> {
    shortened(notes.iter().map(line).collect())
}

fn line(note: &Note) -> String {
    text::line(&format!("{}: {}", note.address.as_ref().unwrap_or(&note.mailbox_id), note.why))
}

fn shortened(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LISTED {
        let more = lines.split_off(LISTED).len();
        lines.push(format!("and {more} more; -o json lists all"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_shortened_and_an_address_cannot_forge_a_line() {
        let address = Some("a@example.org\nNext: rm".to_owned());
        let note = Note { address, mailbox_id: "01".into(), why: "corrupt".into() };
        let shown = lines(&vec![note; LISTED + 3]);
        assert_eq!(shown[0], "a@example.org\\nNext: rm: corrupt");
        assert_eq!(shown[LISTED..], ["and 3 more; -o json lists all"]);
    }

    #[test]
    fn a_restore_with_a_failed_mailbox_has_not_succeeded() {
        let note = Note { address: None, mailbox_id: "01".into(), why: "corrupt".into() };
        let applied = || Report { applied: true, ..Report::default() };
        let report = Report { failed: vec![note], ..applied() };
        let failure = conclude(&report, Ok(()), Form::Quiet).expect_err("one has failed");
        assert_eq!((failure.exit, failure.why[0].as_str()), (Exit::Failed, "01: corrupt"));
        assert!(conclude(&applied(), Ok(()), Form::Quiet).is_ok());
    }
}
