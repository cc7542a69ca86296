//! `dagctl ops`: long operations.

use dag_api::admin::v1::proposed_change::Request;
use dag_api::admin::v1::{CancelOperationRequest, Operation};

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, show_plan};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::operation::{ATTEMPT, OperationLine, follow, list};
use crate::output::{Form, table};
use crate::wording::readable;

/// Long operations.
#[derive(Debug, clap::Subcommand)]
pub enum Ops {
    /// List running and recently finished operations
    List,
    /// Show an operation and its steps
    Show {
        /// Operation number, as shown by `dagctl ops list`
        operation: u64,
    },
    /// Wait for an operation to finish, for at most --timeout
    Wait {
        /// Operation number, as shown by `dagctl ops list`
        operation: u64,
    },
    /// Cancel an operation
    ///
    /// No further steps are started, and a partly completed step is undone.
    Cancel {
        /// Operation number, as shown by `dagctl ops list`
        operation: u64,
        #[command(flatten)]
        how: ChangeArgs,
    },
}

/// Shows operations, waits for one, or ends one.
pub async fn run(ops: Ops, admin: &Admin, form: Form) -> Result {
    let within = Some(admin.patience());
    match ops {
        Ops::List => {
            let lines: Vec<_> = list(admin).await?.iter().map(OperationLine::of).collect();
            form.print(&lines, |lines| show_all(lines))
        }
        Ops::Show { operation } => {
            form.print(&OperationLine::of(&one(operation, admin).await?), show)
        }
        Ops::Wait { operation } => {
            one(operation, admin).await?;
            let lines = follow(operation, within, admin, form).await?;
            form.print(&lines, |lines| show_all(lines))?;
            lines[0].judge()
        }
        Ops::Cancel { operation, how } => {
            let request = CancelOperationRequest { operation, reason: how.reason };
            if how.plan {
                let known = one(operation, admin).await?;
                let verb = format!("be cancelled: {}", known.plan);
                let plan = Plan::new(format!("Operation {operation}"), verb);
                let plan = plan.ask_leader(vec![Request::CancelOperation(request)], admin).await?;
                return show_plan(&plan, form);
            }
            let what = format!("Cannot cancel operation {operation}.");
            admin.change(&what, ATTEMPT, &request, Client::cancel_operation).await?;
            let lines = follow(operation, within, admin, form).await?;
            form.print(&lines[0], show)
        }
    }
}

async fn one(operation: u64, admin: &Admin) -> Result<Operation> {
    let known = dag_admin::operation::list_including(operation, admin).await?;
    let newest = known.iter().map(|known| known.operation).max();
    known.into_iter().find(|known| known.operation == operation).ok_or_else(|| {
        let limit = newest.map_or("no operation has run yet".to_owned(), |newest| {
            format!("the newest is {newest}; only the last 100 finished operations are kept")
        });
        Failure::new(Exit::Failed, format!("There is no operation {operation}."))
            .why(limit)
            .next("dagctl ops list")
    })
}

/// Operations as a table.
pub fn show_all(lines: &[OperationLine]) -> String {
    let rows = lines.iter().map(|line| {
        [
            line.operation.to_string(),
            line.kind.clone(),
            line.object.clone(),
            line.state.clone(),
            line.who.clone(),
            line.began.clone().unwrap_or_default(),
            readable(&line.outcome),
        ]
    });
    table(["OP", "KIND", "OBJECT", "STATE", "WHO", "BEGAN", "OUTCOME"], rows)
}

fn show(line: &OperationLine) -> String {
    let mut text = format!(
        "operation {}: {} {}: {}\n  plan: {}\n  by {} at {}\n  {}",
        line.operation,
        line.kind,
        line.object,
        line.state,
        readable(&line.plan),
        line.who,
        line.began.as_deref().unwrap_or("?"),
        readable(&line.outcome)
    );
    for step in &line.steps {
        let how = match (&step.ended, step.succeeded) {
            (None, _) => "in progress",
            (Some(_), true) => "done",
            (Some(_), false) => "FAILED",
        };
        let (what, outcome) = (readable(&step.what), readable(&step.outcome));
        text.push_str(&format!("\n  {}. {what}: {how}; {outcome}", step.step));
    }
    text
}
