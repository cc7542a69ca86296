//! `dagctl dag time`: the majority's time, the time that expiry goes by, and accepting a jump.

use std::time::Duration;

use dag_api::admin::v1::AcceptTimeRequest;
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, plan_result};
use crate::failure::Result;
use crate::output::Form;
use crate::time::time;

const ATTEMPT: Duration = Duration::from_secs(15);
const ACCEPT: &str = "dagctl dag time --accept";

/// What is done.
#[derive(Debug, clap::Args)]
pub struct TimeArgs {
    /// Confirm that the time shown is correct. Everything whose retention period has ended by that
    /// time is then removed permanently
    #[arg(long)]
    accept: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct Times {
    /// By the majority of the clocks.
    time: Option<String>,
    /// What expiry went by before this command.
    expiry_time: Option<String>,
    differs: bool,
    accepted: bool,
}

/// Shows both times, or accepts the majority's.
pub async fn run(args: TimeArgs, admin: &Admin, form: Form) -> Result {
    let request =
        AcceptTimeRequest { plan_only: !args.accept || args.how.plan, reason: args.how.reason };
    let what = if args.accept { "The time was not accepted." } else { "Cannot read the time." };
    let answer = admin.change(what, ATTEMPT, &request, Client::accept_time).await?;
    let shown = Times {
        time: time(answer.time_ms),
        expiry_time: time(answer.expiry_time_ms),
        differs: answer.differs,
        accepted: answer.changed,
    };
    form.print(&shown, page)?;
    if args.how.plan && shown.differs {
        return Err(plan_result(&[], "The time", "be accepted", ACCEPT));
    }
    if shown.differs && !shown.accepted {
        form.say(format!("\nNext, only if the first time is correct: {ACCEPT}"));
    }
    Ok(())
}

fn page(shown: &Times) -> String {
    let [now, expiry] =
        [&shown.time, &shown.expiry_time].map(|time| time.as_deref().unwrap_or("unknown"));
    match shown.accepted {
        true => format!("Expiry now uses the time {now} instead of {expiry}"),
        false => format!("Time of most clocks:  {now}\nTime used for expiry: {expiry}"),
    }
}
