//! `dagctl site activate`: a site becomes the one that serves.

mod growth;
mod rehearse;
mod site_status;
mod unmerged;

use std::time::Duration;

use dag_admin::change::Approval;
use dag_admin::change::activation::{Activated, Goal, plan, served, start};

use crate::admin::Admin;
use crate::change::{Change, ChangeArgs, Object};
use crate::checks::CheckLine;
use crate::failure::{Failure, Result};
use crate::names::Names;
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
        &self.site
    }

    fn mark_changed(&mut self) {
        self.active = true;
    }

    fn headline(&self) -> String {
        let Self { site, lost, databases, wait_ms, .. } = self;
        let lost = lost.join(", ");
        if self.was_so {
            return format!("{site} is already active; nothing was changed");
        }
        if self.active {
            return match lost.is_empty() {
                true => format!("{site} is active"),
                false => {
                    format!(
                        "{site} is active without {lost}, which rejoins once it has fully \
                         recovered"
                    )
                }
            };
        }
        let mut text = self.situation();
        if self.is_unreachable {
            return text;
        }
        if *wait_ms > 0 {
            text.push_str(&format!(
                "\nThe gates there are guaranteed to be closed in {}.",
                span(*wait_ms)
            ));
        }
        let rows = databases
            .iter()
            .filter(|line| line.fate != "serves" || !line.missing_earlier.is_empty())
            .map(|line| {
                let after = line.missing_after.as_deref().unwrap_or_default();
                let earlier =
                    line.missing_earlier.iter().map(|it| format!("; earlier: {}", it.words()));
                let now = format!("{} {after}", line.missing).trim().to_owned();
                let takes = match line.source.as_deref() {
                    _ if line.fate == "waits" => "-",
                    None => "seconds",
                    Some(_) if line.needs_backup() => "one download of it",
                    Some(_) => "one read of it",
                };
                [
                    line.database.clone(),
                    line.origin(),
                    now + &earlier.collect::<String>(),
                    takes.into(),
                ]
            });
        let rows: Vec<_> = rows.collect();
        if !rows.is_empty() {
            text.push_str(&format!(
                "\n\n{}\n",
                table(["DATABASE", "FROM", "MISSING", "TAKES"], rows)
            ));
        }
        text + &self.caveats().iter().map(|it| format!("{it}\n")).collect::<String>()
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
        answer = start(goal, Approval::new(apply, how.reason), admin).await?;
    }
    let activated = Activated::of(goal, &answer, &Names::of(&status)).compared(&status);
    let shortfall = activated.shortfall();
    let mut change = Change::new(activated, answer.steps, &answer.checks);
    if answer.was_so {
        return change.done(form);
    }
    change.apply = format!("{} --apply {}", change.apply, answer.token);
    change.look = "dagctl site status".into();
    let (operation, verb) = (answer.operation, "become the active site");
    if operation == 0 {
        let shortfall = if change.checks.iter().any(CheckLine::fails) { "" } else { &shortfall };
        return change.end(0, &format!("{verb}{shortfall}"), admin, form).await;
    }
    let Err(failure) = change.end(operation, verb, admin, form).await else { return Ok(()) };
    let Ok(status) = admin.get_status().await else { return Err(failure) };
    let why = std::iter::once(failure.what.clone()).chain(failure.why.iter().cloned()).collect();
    Err(Failure { what: served(&status, &site), why, ..failure })
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{ActivateSiteResponse, LossVerdict, SiteDatabase, SiteFate};

    use super::*;

    #[test]
    fn a_plan_says_what_is_missing_of_each_database() {
        let names = Names::of(&Default::default());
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
            Activated::of(Goal { site: "beta", lost: &[], is_recovery: false }, &plan, &names)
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
