//! `dagctl site activate`: a site becomes the one that serves. `dagctl recover` shows its plan and its result in the
//! same way.

mod growth;
mod rehearse;
mod site_status;
mod unmerged;

use std::time::Duration;

use dag_admin::change::Approval;
use dag_admin::change::activation::{Activated, DatabaseLine, Goal, plan, served, start};
use dag_api::admin::v1::{ActivateSiteResponse, GetStatusResponse};

use crate::admin::Admin;
use crate::change::{Change, ChangeArgs, Object, typed_command};
use crate::checks::CheckLine;
use crate::failure::{Failure, Result};
use crate::output::{Form, span, table};
use crate::target::TargetArgs;

/// Covers the two lease periods of silence and the reform of the databases, unless `--timeout` is given.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// What can be done with sites.
#[derive(Debug, clap::Subcommand)]
pub enum Site {
    /// Move all databases to a site, for a site switchover or disaster recovery
    ///
    /// An unreachable site is declared lost. Messages that only that site holds are unavailable
    /// until it returns, and are lost if it never does. Run the command with --plan first to see
    /// what may be missing.
    Activate(ActivateArgs),
    /// Add a site to a cluster that `dagctl init` created, while mail is served
    ///
    /// Changes the timeout profile to wan, prints a `dagctl join` command for each server in turn,
    /// and gives the site up to two copies of every database. If it is interrupted, run it again.
    Add(growth::AddArgs),
    /// Remove a site with its copies and nodes
    Remove(growth::RemoveArgs),
    /// Test whether a site could take over, and keep a report
    ///
    /// Without options, this checks the activation plan, the differences between the sites and the
    /// probes, and changes nothing. --canary moves a temporary database to the site and back. --full
    /// serves all mail from the site for a while. No level can lose mail.
    Rehearse(rehearse::RehearseArgs),
    /// List the reports of rehearsals. Works without quorum
    Rehearsals(rehearse::RehearsalsArgs),
    /// Show the active site, what its loss would cost, and what was recovered from a lost site
    Status,
    /// List the changes of a lost site that were not merged, with the commands that repeat them
    Unmerged,
    /// Dismiss the list of unmerged changes, and release the old copies that were kept
    ///
    /// A node keeps an old copy while it has mail that could not be merged. A released copy goes to
    /// the trash, so export that mail first. Without --apply, the command only shows what it would do.
    Release(unmerged::ReleaseArgs),
}

/// Which site serves, and what is accepted for it.
#[derive(Debug, clap::Args)]
pub struct ActivateArgs {
    /// Site to activate
    site: String,
    /// Confirm that these unreachable sites or nodes are powered off. Required only if the plan
    /// asks for it
    #[arg(long, value_name = "SITE|NODE", value_delimiter = ',')]
    lost: Vec<String>,
    /// Execute the plan that --plan printed with this token, and accept the possible data loss that
    /// it reported
    #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
    apply: Option<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

impl Object for Activated {
    fn name(&self) -> &str {
        if self.is_recovery { "The DAG" } else { &self.site }
    }

    fn mark_changed(&mut self) {
        self.active = true;
    }

    fn headline(&self) -> String {
        let site = &self.site;
        let lost = self.lost.join(", ");
        match (self.was_so, self.active) {
            (false, false) => consequences(self),
            (true, _) if self.is_recovery => {
                "Every database is serving, so the DAG needs no recovery.".into()
            }
            (true, _) => format!("{site} is already active; nothing was changed"),
            _ if self.is_recovery => "The DAG has resumed service. `dagctl status` shows what is \
                                      left to do, such as replacing lost nodes."
                .into(),
            _ if lost.is_empty() => format!("{site} is active"),
            _ => format!(
                "{site} is active without {lost}, which rejoins once it has fully recovered"
            ),
        }
    }
}

/// What a plan would do, with a table of the databases that it affects.
fn consequences(plan: &Activated) -> String {
    let mut text = plan.situation();
    if plan.is_unreachable {
        return text;
    }
    if plan.wait_ms > 0 {
        let wait = span(plan.wait_ms);
        text += &format!("\nThe gates there are guaranteed to be closed in {wait}.");
    }
    let is_affected = |it: &&DatabaseLine| it.fate != "serves" || !it.missing_earlier.is_empty();
    let rows: Vec<_> = plan.databases.iter().filter(is_affected).map(row).collect();
    if !rows.is_empty() {
        text += &format!("\n\n{}\n", table(["DATABASE", "FROM", "MISSING", "TAKES"], rows));
    }
    text + &plan.caveats().iter().map(|it| format!("{it}\n")).collect::<String>()
}

fn row(line: &DatabaseLine) -> [String; 4] {
    let after = line.missing_after.as_deref().unwrap_or_default();
    let mut missing = format!("{} {after}", line.missing).trim().to_owned();
    missing.extend(line.missing_earlier.iter().map(|it| format!("; earlier: {}", it.words())));
    let takes = match line.source {
        _ if line.fate == "waits" => "-",
        None => "seconds",
        Some(_) if line.needs_backup() => "one download of it",
        Some(_) => "one read of it",
    };
    [line.database.clone(), line.origin(), missing, takes.into()]
}

/// The response of the nodes to an activation or a recovery, before anything has come of it.
pub fn change_of(
    goal: Goal<'_>,
    answer: &ActivateSiteResponse,
    status: &GetStatusResponse,
) -> Change<Activated> {
    let mut change =
        Change::new(Activated::of(goal, answer, status), answer.steps.clone(), &answer.checks);
    change.apply += &format!(" --apply {}", answer.token);
    change
}

/// Shows a plan, and returns its exit code.
pub async fn show_plan(change: Change<Activated>, verb: &str, admin: &Admin, form: Form) -> Result {
    let is_rejected = change.checks.iter().any(CheckLine::fails);
    let shortfall = if is_rejected { String::new() } else { change.object.shortfall() };
    change.end(0, &format!("{verb}{shortfall}"), admin, form).await
}

/// A new plan needs the options that were typed.
pub fn with_next_command(failure: Failure, token: Option<&str>) -> Failure {
    match failure.check.as_deref() {
        Some("plan-token" | "loss-acknowledged") => {
            let typed = typed_command().replace("--apply=", "--apply ");
            let applied = format!(" --apply {}", token.unwrap_or_default());
            failure.next(format!("{} --plan", typed.replace(&applied, "")))
        }
        Some("lost-is-silent") => failure.next("dagctl status"),
        _ => failure,
    }
}

/// Carries a command about sites out.
pub async fn run(command: Site, target: &TargetArgs, admin: &Admin, form: Form) -> Result {
    match command {
        Site::Activate(args) => activate(args, admin, form).await,
        Site::Add(args) => growth::add(args, target, admin, form).await,
        Site::Remove(args) => growth::remove(args, admin, form).await,
        Site::Rehearse(args) => rehearse::run(args, admin, form).await,
        Site::Rehearsals(args) => rehearse::list(args, admin, form).await,
        Site::Status => site_status::run(admin, form).await,
        Site::Unmerged => unmerged::list(admin, form).await,
        Site::Release(args) => unmerged::release(args, admin, form).await,
    }
}

async fn activate(args: ActivateArgs, admin: &Admin, form: Form) -> Result {
    let ActivateArgs { site, lost, apply, how } = args;
    let admin = &if how.plan { admin.clone() } else { admin.at_least(PATIENCE) };
    let status = admin.get_status().await?;
    let goal = Goal { site: &site, lost: &lost, is_recovery: false };
    let mut answer = plan(goal, admin.patience(), admin, |text| form.say(text)).await?;
    if apply.is_some() || (!how.plan && !answer.was_so && answer.operation == 0) {
        let started = start(goal, Approval::new(apply.clone(), how.reason), admin).await;
        answer = started.map_err(|failure| with_next_command(failure, apply.as_deref()))?;
    }
    let mut change = change_of(goal, &answer, &status);
    let verb = "become the active site";
    if answer.was_so {
        return change.done(form);
    }
    if answer.operation == 0 {
        return show_plan(change, verb, admin, form).await;
    }
    change.look = "dagctl site status".into();
    let Err(failure) = change.end(answer.operation, verb, admin, form).await else { return Ok(()) };
    let Ok(status) = admin.get_status().await else { return Err(failure) };
    let why = std::iter::once(failure.what.clone()).chain(failure.why.iter().cloned()).collect();
    Err(Failure { what: served(&status, &site), why, ..failure })
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{LossVerdict, SiteDatabase, SiteFate};

    use super::*;

    #[test]
    fn a_plan_says_what_is_missing_of_each_database() {
        let status = GetStatusResponse::default();
        let database = |name: &str, fate: SiteFate, missing: LossVerdict| SiteDatabase {
            name: name.into(),
            fate: fate.into(),
            node_id: 0,
            missing: missing.into(),
            missing_after_ms: if name == "DB5" { 1_766_400_000_900 } else { 0 },
            from_old_copy: name == "DB5",
            failed_copy_nodes: if name == "DB1" { vec![4] } else { vec![] },
            ..SiteDatabase::default()
        };
        let databases = [
            database("DB1", SiteFate::GoesOn, LossVerdict::Unknown),
            database("DB2", SiteFate::GoesOn, LossVerdict::Zero),
            database("DB3", SiteFate::Waits, LossVerdict::Unspecified),
            database("DB4", SiteFate::Serves, LossVerdict::Zero),
            database("DB5", SiteFate::GoesOn, LossVerdict::Unknown),
        ];
        let planned = |databases: &[SiteDatabase]| {
            let (lost, databases) = (vec!["alpha".into()], databases.to_vec());
            let plan =
                ActivateSiteResponse { lost, databases, wait_ms: 8_400, ..Default::default() };
            Activated::of(Goal { site: "beta", lost: &[], is_recovery: false }, &plan, &status)
        };
        let activated = planned(&databases);
        let page = activated.headline();
        for words in [
            "alpha is unreachable",
            "3 databases start",
            "AFTER 2025-12-22T10:40:00.9Z",
            "1 pause",
            "UNKNOWN",
            "NO COPY",
            "8.4 s",
            "old copies are left of DB5.",
            "no copy of DB3,",
            "Failed or replaced copies of DB1 (",
        ] {
            assert!(page.contains(words), "{words}: {page}");
        }
        assert!(!page.contains("DB4") && !page.contains("old password"), "{page}");
        for (missing, is_warned) in [(LossVerdict::Unknown, true), (LossVerdict::Zero, false)] {
            let page = planned(&[database("directory", SiteFate::GoesOn, missing)]).headline();
            assert_eq!(page.contains("old password"), is_warned, "{page}");
        }
        assert_eq!(activated.shortfall(), ", but DB3 would not serve");
        assert_eq!(planned(&databases[2..3]).shortfall(), ", but no database would serve");
    }
}
