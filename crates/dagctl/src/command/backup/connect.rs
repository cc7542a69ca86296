//! `dagctl backup connect`: lets a repository continue with a DAG whose restore it has not recorded.

use std::path::PathBuf;

use backup::MarkDirectory;
use backup_restore::connection::{Connection, SKIPPABLE};

use crate::admin::Admin;
use crate::change::plan_result;
use crate::checks::{CheckLine, show_checks};
use crate::failure::Result;
use crate::output::Form;
use crate::repository::{SettingsArgs, in_same_repository};
use crate::restore::applying_command;
use crate::restore::outcome::lines;

/// Which repository is connected.
#[derive(Debug, clap::Args)]
pub struct ConnectArgs {
    /// Copy the marks of this DAG's restores from this directory into the repository
    #[arg(long, value_name = "DIR")]
    marks: Option<PathBuf>,
    /// Proceed even if this check fails
    #[arg(long, value_name = "CHECK", value_parser = SKIPPABLE)]
    skip: Vec<String>,
    /// Connect the repository
    #[arg(long, conflicts_with = "plan")]
    apply: bool,
    /// Show what would be done without changing anything
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    file: SettingsArgs,
}

/// Shows the plan, or sets the holds and writes the marks.
pub async fn run(args: &ConnectArgs, admin: &Admin, form: Form) -> Result {
    let (repository, marks) = (args.file.open(None).await?, args.marks.clone().map(MarkDirectory));
    let mut plan = Connection::plan(&repository, marks.as_ref(), admin).await?;
    for check in plan.checks.iter_mut().filter(|it| args.skip.contains(&it.name)) {
        check.skipped = check.fails();
    }
    if !args.apply || plan.checks.iter().any(CheckLine::fails) {
        form.print(&plan, |plan| format!("{}\n{}", page(plan), show_checks(&plan.checks)))?;
        let name = format!("The repository at {}", plan.repository);
        return Err(plan_result(&plan.checks, &name, "be connected", &applying_command()));
    }
    plan.apply(&repository, admin).await?;
    form.print(&plan, page)?;
    form.say("\nNext: start holdfast-backup with the nodes of this DAG");
    Ok(())
}

fn page(plan: &Connection) -> String {
    let Connection { repository, dag_id, .. } = plan;
    let mut page = match plan.connected {
        true => format!("The repository at {repository} is connected to DAG {dag_id}.\n"),
        false => format!("Nothing was changed. The nodes belong to DAG {dag_id}.\n"),
    };
    if let Some(time) = &plan.point_time {
        page += &format!(
            "The repository's point of {time} may have newer mail than the DAG. Until it expires, \
             `{}` adds that mail.\n",
            in_same_repository(&format!("dagctl mail restore ADDRESS --from-backup --at {time}"))
        );
    }
    for (heading, notes) in [
        ("Left behind", &plan.left_behind),
        ("Litigation holds that are carried over", &plan.holds),
        ("Litigation holds that may lapse", &plan.holds_left_behind),
    ] {
        if !notes.is_empty() {
            page += &format!("\n{heading}:\n  {}\n", lines(notes).join("\n  "));
        }
    }
    page
}
