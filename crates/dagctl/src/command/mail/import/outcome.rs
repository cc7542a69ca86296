//! Prints the reports of an import, and ends the command with the exit code that they justify.

use mail_import::import::report::{Mode, RUN_AGAIN, Report};
use serde::Serialize;

use crate::command::mail::planned;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table};

/// Reasons that are shown for each of many users.
const REASONS_PER_USER: usize = 3;

/// What became of one user's mails.
#[derive(Debug, Serialize)]
pub struct OfUser {
    address: String,
    #[serde(flatten)]
    report: Report,
    /// Why the import of this user did not run to its end.
    error: Option<String>,
}

impl OfUser {
    /// The entry for a run that ended with this result.
    pub fn new(address: String, result: Result<Report>) -> Self {
        match result {
            Ok(report) => Self { address, report, error: None },
            Err(failure) => {
                let error = Some([vec![failure.what], failure.why].concat().join(" "));
                Self { address, report: Report::default(), error }
            }
        }
    }

    /// The address and the report, to complete it.
    pub fn parts(&mut self) -> (&str, &mut Report) {
        (&self.address, &mut self.report)
    }

    /// Succeeds only if this user's import is complete.
    pub fn check(&self, mode: Mode) -> Result {
        match &self.error {
            Some(error) => Err(Failure::new(Exit::Failed, "The import failed.").why(error)),
            None => self.report.check(mode),
        }
    }
}

/// Ends the import of one mailbox.
pub fn of_one(address: &str, report: &Report, mode: Mode, form: Form) -> Result {
    let result = report.check(mode);
    form.print(report, |report| {
        let verdict = verdict(mode, result.is_ok(), &[report]);
        text(report, address, mode) + &verdict
    })?;
    result?;
    planned(mode == Mode::Plan && report.has_changes(), &format!("Mailbox {address}"))
}

/// For people.
fn text(report: &Report, address: &str, mode: Mode) -> String {
    let mut lines = vec![report.headline(address, mode)];
    lines.extend(report.changes(mode));
    lines.extend(report.notes());
    if report.folders.len() > 1 {
        let row = |(folder, count): (&String, &u64)| [folder.clone(), count.to_string()];
        lines.push(String::new());
        lines.push(table(["FOLDER", "MESSAGES"], report.folders.iter().map(row)));
    }
    lines.join("\n")
}

/// Ends the import of many mailboxes. `outside` accounts for the files that belong to no user.
pub fn of_many(users: &[OfUser], outside: &Report, mode: Mode, form: Form) -> Result {
    let result = check(users, outside, mode);
    form.print(&users, |users| {
        let reports: Vec<&Report> = users.iter().map(|user| &user.report).collect();
        show(users, outside, mode) + &verdict(mode, result.is_ok(), &reports)
    })?;
    result?;
    let has_changes = users.iter().any(|user| user.report.has_changes());
    planned(mode == Mode::Plan && has_changes, "Some mailboxes")
}

fn check(users: &[OfUser], outside: &Report, mode: Mode) -> Result {
    let mut failures: Vec<Failure> = outside.check(mode).err().into_iter().collect();
    for user in users {
        let Err(mut failure) = user.check(mode) else { continue };
        let more = failure.why.len().saturating_sub(REASONS_PER_USER);
        failure.why.truncate(REASONS_PER_USER);
        failure.why.extend((more > 0).then(|| format!("{more} more; -o json lists them all")));
        failure.why = failure.why.iter().map(|why| format!("{}: {why}", user.address)).collect();
        failures.push(failure);
    }
    if failures.is_empty() {
        return Ok(());
    }
    let failure = if mode == Mode::Verify {
        let what = "Not every mailbox matches its source. Do not switch the old server off.";
        Failure::new(Exit::Unhealthy, what)
            .next("run the same command without --verify, and then verify again")
    } else if failures.iter().all(|failure| failure.exit == Exit::Refused) {
        let most = users.iter().map(|user| user.report.deletions_refused).max().unwrap_or(0);
        Failure::new(Exit::Refused, "Nothing was deleted in some mailboxes.").next(format!(
            "to delete them here as well, run the same command with --allow-deletions {most}"
        ))
    } else if users.iter().all(|it| it.error.is_none() && it.report.failed == it.report.left_behind)
        && outside.failed == 0
        && users.iter().any(|it| it.report.left_behind > 0)
    {
        Failure::new(Exit::Failed, "Not everything of these users is imported.").next(RUN_AGAIN)
    } else {
        Failure::new(Exit::Failed, "Some messages were skipped.").next(RUN_AGAIN)
    };
    Err(failures.into_iter().flat_map(|failure| failure.why).fold(failure, Failure::why))
}

/// The closing statement of a verification that found no difference.
fn verdict(mode: Mode, is_complete: bool, reports: &[&Report]) -> String {
    if mode != Mode::Verify || !is_complete {
        return String::new();
    }
    let equal: u64 = reports.iter().map(|report| report.already_there).sum();
    let has_ignored =
        reports.iter().flat_map(|it| it.ignored.values()).any(|it| !it.names.is_empty());
    let mut text = match equal {
        0 if has_ignored => "\n\nVerified: the source has no other messages.".to_owned(),
        0 => "\n\nVerified: the source has no messages.".to_owned(),
        all => format!(
            "\n\nVerified: every message of the source ({all}) is in Holdfast with identical \
             content."
        ),
    };
    if has_ignored {
        text += " The ignored and excluded folders above were not compared.";
    }
    text
}

fn show(users: &[OfUser], outside: &Report, mode: Mode) -> String {
    let rows = users.iter().map(|user| {
        let OfUser { address, report, error } = user;
        let failed = report.failed + if mode == Mode::Verify { report.deleted } else { 0 };
        let counts = [report.in_source, report.stored, report.already_there, failed];
        let [source, stored, there, failed] = counts.map(|count| count.to_string());
        [address.clone(), source, stored, there, failed, error.clone().unwrap_or_default()]
    });
    let mut lines = vec![match mode {
        Mode::Verify => table(
            ["ADDRESS", "IN SOURCE", "IDENTICAL", "MISSING OR DIFFERENT", "ERROR"],
            rows.map(|[address, source, _, there, failed, error]| {
                [address, source, there, failed, error]
            }),
        ),
        _ => {
            let stored = if mode == Mode::Plan { "TO IMPORT" } else { "STORED" };
            table(["ADDRESS", "IN SOURCE", stored, "ALREADY PRESENT", "SKIPPED", "ERROR"], rows)
        }
    }];
    for OfUser { address, report, .. } in users {
        let notes = report.changes(mode).into_iter().chain(report.notes());
        lines.extend(notes.map(|note| format!("{address}: {note}")));
    }
    lines.extend(outside.notes());
    lines.join("\n")
}
