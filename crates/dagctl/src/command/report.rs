//! `dagctl report`: the evidence report for a mailbox or domain.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use dag_admin::customer::Customer;
use dag_admin::evidence::{Evidence, Period, Query, Report, Time};

use super::console::call::{Caller, ConsoleAt};
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::target::TargetArgs;

/// All lines are held in memory.
const LINES_MAX: usize = 250_000;

/// Whom the report is about, and what it contains.
#[derive(Debug, clap::Args)]
pub struct ReportArgs {
    /// Address of a mailbox, or a domain
    #[arg(value_name = "CUSTOMER", value_parser = Customer::parse)]
    customer: Customer,
    /// Start of the period: a date, a time in UTC, or an age such as 7d [default: 30 days before its end]
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    /// End of the period. A date includes that day [default: now]
    #[arg(long, value_name = "WHEN")]
    until: Option<String>,
    /// Add a line for each message, with its sender and recipient
    #[arg(long)]
    messages: bool,
    /// Search every database, to include mailboxes and aliases that no longer exist
    #[arg(long)]
    all_databases: bool,
    /// Also write the report to this file, as a printable page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    #[command(flatten)]
    at: ConsoleAt,
    /// Leave out availability, interruptions and public notes, which only a console service knows
    #[arg(long)]
    without_console: bool,
    /// Reason for the request, recorded in the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Prints the report even if it is incomplete, and then fails.
pub async fn run(args: ReportArgs, admin: Admin, target: &TargetArgs, form: Form) -> Result {
    let since = args.since.unwrap_or_default();
    let period = Period::parse(&since, &args.until.unwrap_or_default(), Time::now())
        .map_err(|mistake| Failure::new(Exit::Usage, mistake))?;
    let admin = admin.because(args.reason.unwrap_or_default());
    let console = (!args.without_console).then(|| Caller::new(&args.at, target, admin.deadline()));
    let console = console.transpose().map_err(|failure| {
        failure.why("the console knows the interruptions; --without-console leaves them out")
    })?;
    let lines_max = args.messages.then_some(LINES_MAX);
    let query =
        Query { customer: args.customer, period, lines_max, all_databases: args.all_databases };
    let evidence = Evidence::gather(query, &admin, &admin, &admin.get_status().await?).await?;
    let mut measurements = None;
    if let Some(console) = console {
        let what = format!("Cannot read the measurements of {}.", console.service);
        measurements = Some(console.post(what, "/api/measurements", &evidence.question()).await);
    }
    let (report, causes) = evidence.report(measurements);
    form.print(&report, Report::summary)?;
    if let Some(path) = &args.html {
        write(path, &report.html(None))
            .with_context(|| format!("Cannot write {}.", path.display()))?;
    }
    if report.complete {
        return Ok(());
    }
    Err(Failure {
        why: causes,
        ..Failure::new(Exit::Failed, "The report is incomplete, and says so.")
    })
}

/// A report has a customer's addresses, so a new file is private.
fn write(path: &Path, page: &str) -> std::io::Result<()> {
    let mut options = File::options();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?
        .write_all(page.as_bytes())
}
