//! `dagctl mail limit` and `dagctl mail limits`: the recipients per hour of accounts and domains.

use dag_admin::connect::{cannot, connect};
use dag_admin::plan::Plan;
use dag_client::v1::{SendingLimit, SetSendingLimitRequest};
use serde::Serialize;
use serde_json::json;

use crate::admin::Admin;
use crate::change::{ChangeArgs, show_plan};
use crate::failure::Result;
use crate::items::name;
use crate::output::{Form, table};

const UNLIMITED: u32 = u32::MAX;

/// Whose limit changes.
#[derive(Debug, clap::Args)]
pub struct LimitArgs {
    /// An address, @DOMAIN for the total of a domain, or `accounts` or `domains` for their default
    #[arg(value_parser = name)]
    subject: String,
    /// Recipients per hour, `unlimited` or `default`
    #[arg(value_parser = limit)]
    recipients: Limit,
    #[command(flatten)]
    how: ChangeArgs,
}

/// None stands for the default.
#[derive(Debug, Clone, Copy)]
struct Limit(Option<u32>);

fn limit(text: &str) -> std::result::Result<Limit, &'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "default" => Ok(Limit(None)),
        "unlimited" => Ok(Limit(Some(UNLIMITED))),
        number => number
            .parse()
            .map(|it| Limit(Some(it)))
            .map_err(|_| "use a number such as 5000, `unlimited` or `default`"),
    }
}

#[derive(Serialize)]
struct LimitLine {
    subject: String,
    /// Null: no limit.
    recipients_per_hour: Option<u32>,
    inherited: bool,
    sent: u32,
    exceeded: bool,
}

pub async fn set(args: LimitArgs, admin: &Admin, form: Form) -> Result {
    let LimitArgs { subject, recipients: Limit(recipients_per_hour), how } = args;
    let object = format!("The sending limit of {subject}");
    let done = match recipients_per_hour {
        None => "reset to the default".into(),
        Some(UNLIMITED) => "lifted".into(),
        Some(count) => format!("set to {count} recipients per hour"),
    };
    let request = SetSendingLimitRequest { subject, recipients_per_hour, dry_run: how.plan };
    let client = connect(&admin.clone().because(how.reason)).await?;
    let response = client.set_sending_limit(request).await.map_err(cannot("set the sending limit"));
    if how.plan {
        let plan =
            Plan::new(object, format!("be {done}")).judged(response.map(|it| !it.changed))?;
        return show_plan(&plan, form);
    }
    form.print(&json!({"changed": response?.changed}), |_| format!("{object} is {done}."))
}

pub async fn list(admin: &Admin, form: Form) -> Result {
    let response = connect(admin).await?.list_sending_limits(Default::default()).await;
    let line =
        |SendingLimit { subject, recipients_per_hour, inherited, sent, exceeded }| LimitLine {
            subject,
            recipients_per_hour: Some(recipients_per_hour).filter(|it| *it != UNLIMITED),
            inherited,
            sent,
            exceeded,
        };
    let limits = response.map_err(cannot("list the sending limits"))?.limits;
    let mut lines = Vec::from_iter(limits.into_iter().map(line));
    lines.sort_by_key(|it| (it.subject.contains('@'), !it.exceeded, it.subject.clone()));
    let row = |line: &LimitLine| {
        let limit = line.recipients_per_hour.map_or("unlimited".into(), |it| it.to_string());
        let is_default = ["accounts", "domains"].contains(&&*line.subject);
        [
            line.subject.clone(),
            limit + if line.inherited { " (default)" } else { "" },
            if is_default { "-".into() } else { line.sent.to_string() },
            if line.exceeded { "exceeded" } else { "" }.into(),
        ]
    };
    form.print(&lines, |lines| {
        table(["SUBJECT", "PER HOUR", "LAST HOUR", ""], lines.iter().map(row))
    })
}
