//! `dagctl lint accept`, `revoke` and `forget`.

use std::time::Duration;

use dag_admin::text::line;
use dag_api::admin::v1::change_drift_request::Change;
use dag_api::admin::v1::{AcceptDifference, ChangeDriftRequest, DriftReport};
use jiff::Timestamp;
use serde::Serialize;

use super::drift::AcceptanceLine;
use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, show_plan};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::suggestion;
use crate::output::Form;

const ATTEMPT: Duration = Duration::from_secs(10);

/// Which difference is accepted, and for how long.
#[derive(Debug, clap::Args)]
pub struct AcceptArgs {
    /// The difference's id, as `dagctl lint` shows it
    #[arg(value_parser = id)]
    difference: String,
    /// When the acceptance expires, at most a year ahead: a date in UTC such as 2027-03-01, or a
    /// duration such as 30d
    #[arg(long, value_name = "WHEN", value_parser = until)]
    until: Timestamp,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Which acceptance is revoked.
#[derive(Debug, clap::Args)]
pub struct RevokeArgs {
    /// The difference's id, as `dagctl lint drift` shows it
    #[arg(value_parser = id)]
    difference: String,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Which gateway is forgotten.
#[derive(Debug, clap::Args)]
pub struct ForgetArgs {
    /// The gateway's name, as `dagctl lint drift` shows it
    gateway: String,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct Changed {
    was_so: bool,
    acceptance: Option<AcceptanceLine>,
}

/// Accepts a difference, or plans to.
pub async fn accept(args: AcceptArgs, admin: &Admin, form: Form) -> Result {
    let object = format!("Difference {}", args.difference);
    let until_ms = u64::try_from(args.until.as_millisecond()).unwrap_or_default();
    let change = Change::Accept(AcceptDifference { id: args.difference, until_ms });
    let done = format!("accepted until {:.0}", args.until);
    let note = "It is reported again if any of its values changes.";
    run(change, args.how, [&object, &done, note], admin, form).await
}

/// Revokes an acceptance, or plans to.
pub async fn revoke(args: RevokeArgs, known: &DriftReport, admin: &Admin, form: Form) -> Result {
    let object = format!("The acceptance of difference {}", args.difference);
    let ids: Vec<&str> = known.acceptances.iter().map(|it| it.id.as_str()).collect();
    if !ids.contains(&args.difference.as_str()) {
        return Err(unknown("accepted difference", &args.difference, &ids));
    }
    let note = "The difference counts again while it exists.";
    run(Change::Revoke(args.difference), args.how, [&object, "revoked", note], admin, form).await
}

/// Forgets a gateway, or plans to.
pub async fn forget(args: ForgetArgs, known: &DriftReport, admin: &Admin, form: Form) -> Result {
    let typed = args.gateway.trim();
    let gateways = known.machines.iter().filter(|it| it.kind == "gateway");
    let names: Vec<&str> = gateways.map(|it| it.name.as_str()).collect();
    let exact = names.iter().find(|name| **name == typed);
    let Some(name) = exact.or_else(|| names.iter().find(|it| it.eq_ignore_ascii_case(typed)))
    else {
        return Err(unknown("gateway", typed, &names));
    };
    let note = "It returns with its next report if it is still running.";
    let words = [&format!("Gateway {name}"), "forgotten", note];
    run(Change::ForgetGateway((*name).to_owned()), args.how, words, admin, form).await
}

async fn run(
    change: Change,
    how: ChangeArgs,
    [object, done, note]: [&str; 3],
    admin: &Admin,
    form: Form,
) -> Result {
    let request =
        ChangeDriftRequest { change: Some(change), plan_only: how.plan, reason: how.reason };
    let what = format!("{object} was not {done}.");
    let response = admin.change(&what, ATTEMPT, &request, Client::change_drift).await;
    let described = |it: &AcceptanceLine| line(&format!("{}  {}", it.code, it.description));
    let changed = response.map(|it| Changed {
        was_so: it.was_so,
        acceptance: it.acceptance.map(AcceptanceLine::from),
    });
    if how.plan {
        let mut plan = Plan::new(object, format!("be {done}"));
        plan.steps.extend(changed.iter().filter_map(|it| it.acceptance.as_ref()).map(described));
        for step in &plan.steps {
            form.say(step);
        }
        return show_plan(&plan.judged(changed.map(|it| it.was_so))?, form);
    }
    form.print(&changed?, |changed| {
        let about = changed.acceptance.as_ref().map(|it| format!("\n  {}", described(it)));
        format!("{object} is {done}. {note}{}", about.unwrap_or_default())
    })
}

fn unknown(kind: &str, typed: &str, known: &[&str]) -> Failure {
    let failure = Failure::new(Exit::Failed, format!("The DAG knows no {kind} `{}`.", line(typed)));
    let failure = failure.next("dagctl lint drift");
    if known.is_empty() {
        return failure;
    }
    failure.why(suggestion(typed, known, &format!("{kind}s")))
}

fn id(text: &str) -> Result<String, String> {
    let id = text.trim().to_ascii_lowercase();
    if id.len() == 8 && id.bytes().all(|it| it.is_ascii_hexdigit()) {
        return Ok(id);
    }
    Err("expected the eight characters of an id from `dagctl lint drift`; to accept every finding \
         with a code, use `dagctl lint --allow CODE`"
        .into())
}

fn until(text: &str) -> Result<Timestamp, String> {
    let text = text.trim();
    let in_utc = || {
        let time: jiff::civil::DateTime = text.parse().ok()?;
        let is_date = !text.contains([' ', 'T', 't']);
        jiff::tz::Offset::UTC.to_timestamp(if is_date { time.tomorrow().ok()? } else { time }).ok()
    };
    let ahead = || {
        let units::Span(span) = text.parse().ok()?;
        Timestamp::from_second(Timestamp::now().as_second()).ok()?.checked_add(span).ok()
    };
    text.parse().ok().or_else(ahead).or_else(in_utc).ok_or_else(|| {
        "expected a date such as 2027-03-01 or \"2027-03-01 09:30\", or a duration such as 30d"
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_and_a_time_are_read_as_people_type_them() {
        assert_eq!(id(" 0A1b2C3d\r\n").as_deref(), Ok("0a1b2c3d"));
        assert!(id("SETTINGS_DIFFER").unwrap_err().contains("--allow"));
        assert_eq!(until(" 2027-03-01 ").unwrap().to_string(), "2027-03-02T00:00:00Z");
        assert_eq!(until("2027-03-01 09:30").unwrap().to_string(), "2027-03-01T09:30:00Z");
        assert!(until("30D").unwrap() > until("29d").unwrap());
        assert!(until("30").is_err() && until("2027-02-30").is_err());
    }
}
