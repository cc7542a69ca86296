//! `dagctl dag deferral`: whether mail for unknown addresses is deferred, and the operator's decision about that.

use std::time::Duration;

use dag_api::admin::v1::DeferAddressesRequest;
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, plan_result, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::time::time;

const ATTEMPT: Duration = Duration::from_secs(15);

/// What is done.
#[derive(Debug, clap::Args)]
pub struct DeferralArgs {
    /// Reject mail for unknown addresses again
    #[arg(long)]
    end: bool,
    /// Defer it for this time from now on, for example 12h or 5d. At most 30 days
    #[arg(long = "for", value_name = "TIME", conflicts_with = "end")]
    period: Option<units::Span>,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct Deferral {
    deferred: bool,
    /// The latest end. Null if nothing is deferred, and during a restore.
    until: Option<String>,
    ends_with_merge: bool,
    restoring: bool,
}

/// Shows the deferral, or changes it.
pub async fn run(args: DeferralArgs, admin: &Admin, form: Form) -> Result {
    let period = args.period.map(|span| span.0).or(args.end.then_some(Duration::ZERO));
    let for_ms = period.map(super::millis);
    let request =
        DeferAddressesRequest { for_ms, plan_only: args.how.plan, reason: args.how.reason };
    let what = if for_ms.is_some() {
        "The deferral was not changed."
    } else {
        "Cannot read the deferral."
    };
    let answer = admin.change(what, ATTEMPT, &request, Client::defer_addresses).await?;
    let shown = Deferral {
        deferred: answer.restoring || answer.until_ms != 0,
        until: time(answer.until_ms),
        ends_with_merge: answer.ends_with_merge,
        restoring: answer.restoring,
    };
    if answer.restoring && for_ms == Some(0) {
        return Err(Failure::new(Exit::Refused, "The deferral cannot end yet.")
            .why("the DAG is being restored from a backup; finish that restore first")
            .next("dagctl status"));
    }
    form.print(&shown, page)?;
    if args.how.plan && !answer.was_so {
        let verb = if for_ms == Some(0) { "end" } else { "be set" };
        return Err(plan_result(&[], "The deferral", verb, &typed_command()));
    }
    Ok(())
}

fn page(shown: &Deferral) -> String {
    let state = match &shown.until {
        _ if shown.restoring => "deferred until the restore of the DAG has finished".to_owned(),
        Some(until) if shown.ends_with_merge => {
            format!("deferred until the directory's old copies are merged, or until {until}")
        }
        Some(until) => format!("deferred until {until}"),
        None => "rejected".to_owned(),
    };
    format!("Mail for unknown addresses is {state}.")
}
