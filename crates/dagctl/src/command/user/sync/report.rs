//! What a sync would do, and what it has done.

use dag_admin::text;
use serde::Serialize;

use super::addressing::Change;
use super::difference::{Action, Kept, Step};
use crate::checks::CheckLine;
use crate::items::first_few;

/// The plan or the result of a sync.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// False for a plan, whose counts say what would happen.
    pub applied: bool,
    pub created: usize,
    pub updated: usize,
    pub disabled: usize,
    pub removed: usize,
    pub unchanged: usize,
    pub added_domains: Vec<String>,
    pub changes: Vec<Step>,
    /// The changes of aliases, forwards, alias domains and quotas.
    pub list_changes: Vec<Change>,
    pub kept: Vec<Kept>,
    /// Users who get no mailbox.
    #[serde(skip)]
    pub skipped: Vec<String>,
    /// Accounts whose change the nodes rejected.
    pub failed: Vec<Rejected>,
    /// Lines that cannot be used.
    pub invalid_lines: Vec<InvalidLine>,
    pub warnings: Vec<String>,
    pub checks: Vec<CheckLine>,
}

#[derive(Debug, Serialize)]
pub struct Rejected {
    pub address: String,
    pub line: Option<usize>,
    pub why: String,
}

#[derive(Debug, Serialize)]
pub struct InvalidLine {
    pub line: usize,
    pub why: String,
}

impl Report {
    /// Counts a step that has succeeded.
    pub fn add(&mut self, step: Step) {
        *match step.action {
            Action::Create => &mut self.created,
            Action::Update => &mut self.updated,
            Action::Disable => &mut self.disabled,
            Action::Remove => &mut self.removed,
        } += 1;
        self.changes.push(step);
    }

    /// Records the change of a list's item, or why it was rejected.
    pub fn record(&mut self, change: Change, rejection: Option<String>) {
        let Some(why) = rejection else { return self.list_changes.push(change) };
        let why = format!("{}: {why}", change.kind.noun());
        self.failed.push(Rejected { address: change.name, line: change.line, why });
    }

    pub fn invalid(&self) -> Vec<String> {
        first_few(
            self.invalid_lines.iter().map(|it| format!("line {}: {}", it.line, it.why)).collect(),
        )
    }

    pub fn rejected(&self) -> Vec<String> {
        first_few(self.failed.iter().map(|it| format!("{}: {}", it.address, it.why)).collect())
    }

    pub fn page(&self) -> String {
        let Self { created, updated, disabled, removed, unchanged, .. } = self;
        let mut page = if self.applied {
            format!(
                "Accounts: {created} created, {updated} updated, {disabled} disabled, {removed} \
                 removed, {unchanged} unchanged.\n"
            )
        } else {
            format!(
                "Accounts: {created} to create, {updated} to update, {disabled} to disable, \
                 {removed} to remove, {unchanged} unchanged.\n"
            )
        };
        let mut section = |title: &str, lines: Vec<String>| {
            if !lines.is_empty() {
                let lines: Vec<String> = lines.iter().map(|line| text::line(line)).collect();
                page += &format!("\n{title}:\n  {}\n", lines.join("\n  "));
            }
        };
        for (action, planned, done) in [
            (Action::Create, "Create", None),
            (Action::Update, "Update", Some("Updated")),
            (Action::Disable, "Disable", Some("Disabled")),
            (Action::Remove, "Remove", Some("Removed")),
        ] {
            let Some(title) = (if self.applied { done } else { Some(planned) }) else { continue };
            let steps = self.changes.iter().filter(|step| step.action == action);
            section(title, first_few(steps.map(describe).collect()));
        }
        let change = |it: &Change| match &it.after[..] {
            [] => format!("{} {}: removed", it.kind.noun(), it.name),
            after => format!("{} {}: {}", it.kind.noun(), it.name, after.join(", ")),
        };
        section(
            "Aliases, forwards and quotas",
            first_few(self.list_changes.iter().map(change).collect()),
        );
        section("New hosted domains", first_few(self.added_domains.clone()));
        let kept = self.kept.iter().map(|it| format!("{}: {}", it.address, it.fields.join(", ")));
        section(
            "Changed in Holdfast and kept (--overwrite replaces them)",
            first_few(kept.collect()),
        );
        if self.checks.iter().any(|check| check.skipped && check.name == super::VALID_LINES) {
            section("Skipped", self.invalid());
        }
        section("Warnings", first_few(self.warnings.clone()));
        page
    }
}

fn describe(step: &Step) -> String {
    let address = &step.address;
    let field = |field: &&'static str| match *field {
        "disabled" if step.change.disabled == Some(false) => "enabled",
        "app_passwords" => "app passwords revoked",
        field => field,
    };
    match step.line {
        None => format!("{address}: not in the file"),
        Some(_) if step.action == Action::Create && step.change.disabled == Some(true) => {
            format!("{address}: disabled")
        }
        Some(_) if step.action == Action::Create => address.clone(),
        Some(_) if step.fields.is_empty() => format!("{address}: only the record of the last sync"),
        Some(_) => {
            format!("{address}: {}", step.fields.iter().map(field).collect::<Vec<_>>().join(", "))
        }
    }
}
