//! `dagctl baseline`: the usual traffic that a console service has learned.

use dag_admin::console::BaselineReset;
use dag_admin::deadline::Deadline;
use dag_admin::text;
use serde_json::json;

use crate::command::console::call::{Caller, ConsoleAt};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::target::TargetArgs;

/// What can be done with baselines.
#[derive(Debug, clap::Subcommand)]
pub enum BaselineCommand {
    /// Accept a new level of traffic, and end its warning
    ///
    /// A baseline of deliveries is discarded, and raises no warning during the three weeks in which
    /// it is learned again. A baseline of deletions takes the latest peak as usual. Each console
    /// learns for itself, so run the command for every console.
    Reset(ResetArgs),
}

/// Which baseline is reset, and where.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("which").args(["dag", "group", "db"]).required(true))]
pub struct ResetArgs {
    /// Reset the deliveries of the whole DAG
    #[arg(long)]
    dag: bool,
    /// Reset the deliveries of this group of databases
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Reset the deletions of this database
    #[arg(long, value_name = "DATABASE")]
    db: Option<String>,
    /// Show the effect without changing anything. Exits with 10 if the reset would be accepted
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    at: ConsoleAt,
}

/// Runs the command on one console.
pub async fn run(
    BaselineCommand::Reset(args): BaselineCommand,
    target: &TargetArgs,
    deadline: &Deadline,
    form: Form,
) -> Result {
    let caller = Caller::new(&args.at, target, deadline)?;
    let which = match (args.group, args.db) {
        (Some(group), _) => json!({ "group": group }),
        (_, Some(database)) => json!({ "database": database }),
        (None, None) => json!("dag"),
    };
    let request = json!({ "target": which, "plan": args.plan });
    let reset: BaselineReset =
        caller.post("Cannot reset the baseline.", "/baselines/reset", &request).await?;
    form.print(&reset, |BaselineReset { console, ended_warning, message }| {
        let (when, ended) = if args.plan {
            (", after the reset", " Its warning would end.")
        } else {
            ("", " Its warning has ended.")
        };
        let ended = if *ended_warning { ended } else { "" };
        text::line(&format!("{console}{when}: {message}.{ended}"))
    })?;
    if args.plan {
        return Err(Failure::new(Exit::WouldChange, "This was only a plan. Nothing was changed."));
    }
    Ok(())
}
