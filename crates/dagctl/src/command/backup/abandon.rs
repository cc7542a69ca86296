//! `dagctl backup abandon`: ends a restore that will never finish.

use backup_restore::abandonment::Abandonment;

use crate::change::{plan_result, typed_command};
use crate::checks::CheckLine;
use crate::failure::Result;
use crate::output::Form;
use crate::repository::SettingsArgs;

/// Which restore is abandoned.
#[derive(Debug, clap::Args)]
pub struct AbandonArgs {
    /// Number of the restore, which the command lists if several are unfinished
    restore: Option<u32>,
    /// Abandon the restore
    #[arg(long, conflicts_with = "plan")]
    apply: bool,
    /// Show what would be done without changing anything
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    file: SettingsArgs,
}

/// Shows the plan, or writes the mark.
pub async fn run(args: &AbandonArgs, form: Form) -> Result {
    let repository = args.file.open(None).await?;
    let mut plan = Abandonment::plan(&repository, args.restore).await?;
    let name = format!("Restore {}", plan.restore);
    if !args.apply || plan.checks.iter().any(CheckLine::fails) {
        form.print(&plan, |plan| format!("{name}: {}.", plan.description))?;
        // Another restore may be the only one by then.
        let number = args.restore.map_or(format!(" {}", plan.restore), |_| String::new());
        let apply = format!("{}{number} --apply", typed_command());
        return Err(plan_result(&plan.checks, &name, "be abandoned", &apply));
    }
    plan.apply(&repository).await?;
    form.print(&plan, |plan| {
        format!("{name} is abandoned: {}.\nIts restore point may expire now.", plan.description)
    })
}
