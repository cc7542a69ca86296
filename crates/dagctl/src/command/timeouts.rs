//! `dagctl dag timeouts`: shows or changes the timeout profile.

use std::time::{Duration, Instant};

use dag_admin::dag_file::Timeouts;
use dag_admin::definition::timeouts as shape;
use dag_api::admin::v1::{ChangeTimeoutsRequest, ChangeTimeoutsResponse, TimeoutShape};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, plan_result, typed_command};
use crate::command::local::parse_timeouts;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;

const ATTEMPT: Duration = Duration::from_secs(15);
const PATIENCE: Duration = Duration::from_secs(90);

/// What is done.
#[derive(Debug, clap::Args)]
pub struct TimeoutsArgs {
    /// The new profile: fast, default or wan. The present one cancels an unfinished change
    #[arg(value_parser = parse_timeouts)]
    profile: Option<Timeouts>,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Serialize)]
struct Shown {
    /// `custom` for values that were set through the API.
    profile: &'static str,
    changing_to: Option<&'static str>,
    awaited_nodes: Vec<String>,
}

/// Executes the command.
pub async fn run(args: TimeoutsArgs, admin: &Admin, form: Form) -> Result {
    let ChangeArgs { plan, reason } = args.how;
    let response = match args.profile.filter(|_| !plan) {
        Some(profile) => change(profile, reason, admin, form).await?,
        None => {
            ask(
                ChangeTimeoutsRequest {
                    timeouts: args.profile.map(shape),
                    plan_only: true,
                    reason,
                },
                admin,
            )
            .await?
        }
    };
    let shown = Shown {
        profile: response.timeouts.as_ref().map_or("custom", name),
        changing_to: response.next_timeouts.as_ref().map(name),
        awaited_nodes: response.awaited_nodes,
    };
    form.print(&shown, |it| match (it.changing_to, it.awaited_nodes.join(", ")) {
        (None, _) => format!("The timeout profile is {}.", it.profile),
        (Some(next), awaited) => {
            let awaited = if awaited.is_empty() { "older leases to end" } else { &awaited };
            format!(
                "The timeout profile is changing from {} to {next}, and waits for {awaited}.",
                it.profile
            )
        }
    })?;
    if plan && !response.was_so {
        return Err(plan_result(&[], "The timeout profile", "be changed", &typed_command()));
    }
    Ok(())
}

/// Changes the profile, and waits until every node uses it.
pub async fn change(
    profile: Timeouts,
    reason: String,
    admin: &Admin,
    form: Form,
) -> Result<ChangeTimeoutsResponse> {
    let end = Instant::now() + admin.timeout().unwrap_or(PATIENCE);
    let request =
        ChangeTimeoutsRequest { timeouts: Some(shape(profile)), plan_only: false, reason };
    let mut response = ask(request, admin).await?;
    if response.next_timeouts.is_some() {
        form.say(format!(
            "Changing the timeout profile to {}. Mail is served meanwhile.",
            profile.name()
        ));
    }
    while response.next_timeouts.is_some() {
        if Instant::now() >= end {
            let failure = Failure::new(
                Exit::Unknown,
                "The change of the timeout profile has not completed yet.",
            );
            let awaited =
                response.awaited_nodes.iter().map(|it| format!("{it} has not adopted it"));
            return Err(awaited.fold(failure, Failure::why).next(
                "start, replace or remove these nodes; the change then completes automatically",
            ));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        response = ask(ChangeTimeoutsRequest::default(), admin).await?;
    }
    if response.timeouts.as_ref().map(name) != Some(profile.name()) {
        return Err(Failure::new(
            Exit::Failed,
            "Somebody else has changed the timeout profile meanwhile.",
        )
        .next("dagctl events"));
    }
    Ok(response)
}

async fn ask(request: ChangeTimeoutsRequest, admin: &Admin) -> Result<ChangeTimeoutsResponse> {
    let what = if request.timeouts.is_some() {
        "Cannot change the timeout profile."
    } else {
        "Cannot read the timeout profile."
    };
    admin.change(what, ATTEMPT, &request, Client::change_timeouts).await
}

fn name(found: &TimeoutShape) -> &'static str {
    let is_found =
        |it: &Timeouts| TimeoutShape { name: found.name.clone(), ..shape(*it) } == *found;
    [Timeouts::Fast, Timeouts::Default, Timeouts::Wan]
        .into_iter()
        .find(is_found)
        .map_or("custom", |it| it.name())
}
