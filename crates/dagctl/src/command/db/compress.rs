//! `dagctl db compress`: compresses the message bodies that are stored uncompressed.

use std::time::Duration;

use dag_api::admin::v1::{CompressBodiesRequest, CompressBodiesResponse};
use serde::Serialize;
use tokio::time::Instant;
use units::Rate;
use units::show::span_in_hours;

use super::bulk::{self, OutageGuard};
use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, table};
use crate::progress_line::ProgressLine;

/// How long the active node may take for one batch.
const ATTEMPT: Duration = Duration::from_secs(20);
/// Batches are sized so that this many are needed each second, which spreads the load.
const BATCHES_PER_SECOND: u64 = 4;

/// What is compressed, and how fast.
#[derive(Debug, clap::Args)]
pub struct CompressArgs {
    /// Databases to compress [default: all mailbox databases]
    #[arg(value_name = "DATABASE")]
    databases: Vec<String>,
    /// Maximum rate at which bodies are read, for example 50MB/s
    #[arg(long, value_name = "RATE", default_value = "8MiB/s", allow_hyphen_values = true)]
    rate: Rate,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Default, Serialize)]
struct Counts {
    /// The bodies that were compressed. In a plan, those that would be tried.
    bodies: u64,
    /// Their size before compression.
    plain_bytes: u64,
    /// Their size after compression. Null in a plan.
    stored_bytes: Option<u64>,
}

#[derive(Debug, Serialize)]
struct DatabaseLine {
    database: String,
    #[serde(flatten)]
    counts: Counts,
    /// Why the end of the database was not reached. Null if it was.
    problem: Option<String>,
}

#[derive(Debug, Serialize)]
struct Summary {
    applied: bool,
    /// The end of every database was reached.
    complete: bool,
    #[serde(flatten)]
    total: Counts,
    databases: Vec<DatabaseLine>,
}

impl Counts {
    fn new(is_plan: bool) -> Self {
        Self { stored_bytes: (!is_plan).then_some(0), ..Self::default() }
    }

    fn add(&mut self, batch: &CompressBodiesResponse) {
        self.bodies += batch.bodies;
        self.plain_bytes += batch.plain_bytes;
        self.stored_bytes = self.stored_bytes.map(|stored| stored + batch.stored_bytes);
    }
}

/// The time that reading so many bytes takes at this rate.
fn time_for(read_bytes: u64, rate: Rate) -> Duration {
    Duration::from_secs_f64(read_bytes as f64 / rate.0 as f64)
}

/// One run of the command. It works on one database at a time, so the rate applies to the whole DAG.
struct Run<'a> {
    args: &'a CompressArgs,
    admin: &'a Admin,
    progress: ProgressLine,
    total: Counts,
    /// The earliest start of the next batch.
    next_batch: Instant,
}

impl Run<'_> {
    /// Compresses one database to its end. `title` is its name in the progress line.
    async fn database(&mut self, line: &mut DatabaseLine, title: &str) -> Result {
        let CompressArgs { rate, how, .. } = self.args;
        let what = format!("Cannot compress database {}.", line.database);
        let mut request = CompressBodiesRequest {
            database_name: line.database.clone(),
            plan_only: how.plan,
            reason: how.reason.clone(),
            max_bytes: rate.0.div_ceil(BATCHES_PER_SECOND),
            ..CompressBodiesRequest::default()
        };
        let mut damaged = 0;
        loop {
            tokio::time::sleep_until(self.next_batch).await;
            let begun = Instant::now();
            let batch =
                self.admin.change(&what, ATTEMPT, &request, Client::compress_bodies).await?;
            self.next_batch = begun + time_for(batch.read_bytes, *rate);
            line.counts.add(&batch);
            self.total.add(&batch);
            damaged += batch.damaged_bodies;
            if batch.cursor.is_empty() && damaged > 0 {
                return Err(Failure::new(Exit::Failed, what).why(format!(
                    "the bodies of {} are damaged and were skipped; `dagctl mail repair --plan` \
                     lists those that the nodes cannot repair",
                    dag_admin::words::messages(damaged)
                )));
            }
            if batch.cursor.is_empty() {
                return Ok(());
            }
            let Counts { bodies, plain_bytes, .. } = line.counts;
            let (percent, size) = (batch.progress_permille / 10, bytes(plain_bytes));
            self.progress.show(&format!("{title}: {percent} %, {bodies} bodies, {size}"));
            request.cursor = batch.cursor;
        }
    }
}

/// Compresses the databases one after the other. A database that fails does not stop the others.
pub async fn run(args: CompressArgs, admin: &Admin, form: Form) -> Result {
    let names = bulk::chosen(&admin.get_status().await?, &args.databases, &[])?;
    let (is_plan, guard) = (args.how.plan, OutageGuard::new(admin));
    let (progress, total) = (ProgressLine::new(form), Counts::new(is_plan));
    let mut run = Run { args: &args, admin, progress, total, next_batch: Instant::now() };
    let (mut databases, mut first_failure) = (Vec::new(), None);
    for (number, name) in (1..).zip(&names) {
        let counts = Counts::new(is_plan);
        let mut line = DatabaseLine { database: name.clone(), counts, problem: None };
        let title = format!("{name} ({number} of {})", names.len());
        match guard.run(name, run.database(&mut line, &title)).await {
            Ok(()) => {}
            Err(failure) if bulk::is_general(&failure) => return Err(failure),
            Err(failure) => {
                line.problem = Some(bulk::cause(&failure));
                first_failure.get_or_insert(failure);
            }
        }
        databases.push(line);
    }
    drop(run.progress);
    let complete = first_failure.is_none();
    let summary = Summary { applied: !is_plan, complete, total: run.total, databases };
    form.print(&summary, page)?;
    conclude(&summary, first_failure, args.rate)
}

fn conclude(summary: &Summary, first_failure: Option<Failure>, rate: Rate) -> Result {
    if let Some(failure) = first_failure {
        let problems = summary.databases.iter();
        let problems = problems.filter_map(|it| Some((it.database.as_str(), it.problem.clone()?)));
        let (what, next) = match summary.applied {
            true => (
                "Not every database was compressed. Run the command again to resume.",
                typed_command(),
            ),
            false => ("Cannot check every database.", "dagctl status".to_owned()),
        };
        return Err(
            Failure { what: what.into(), why: bulk::by_cause(problems), ..failure }.next(next)
        );
    }
    let Counts { bodies, plain_bytes, .. } = summary.total;
    if summary.applied || bodies == 0 {
        return Ok(());
    }
    let time = span_in_hours(time_for(plain_bytes, rate).as_millis() as u64);
    let what = format!("Up to {bodies} bodies of {} would be compressed.", bytes(plain_bytes));
    Err(Failure::new(Exit::WouldChange, what)
        .why(format!("at {}/s, this takes at least {time}", bytes(rate.0)))
        .why("a body that does not shrink stays as it is")
        .next(typed_command()))
}

fn page(summary: &Summary) -> String {
    if summary.databases.is_empty() {
        return "The DAG has no database to compress.".to_owned();
    }
    let rows = summary.databases.iter().map(|DatabaseLine { database, counts, problem }| {
        let after = counts.stored_bytes.map_or_else(|| "-".to_owned(), bytes);
        let note = if problem.is_some() { "not finished" } else { "" };
        [database.clone(), counts.bodies.to_string(), bytes(counts.plain_bytes), after, note.into()]
    });
    let Counts { bodies, plain_bytes, stored_bytes } = summary.total;
    let result = match stored_bytes {
        _ if bodies == 0 && summary.complete => "Nothing is left to compress.".to_owned(),
        Some(stored) if bodies > 0 => format!(
            "Compressed {bodies} bodies from {} to {} in each copy. The nodes reclaim the disk \
             space within minutes, unless snapshots still link the old files.",
            bytes(plain_bytes),
            bytes(stored)
        ),
        _ => String::new(),
    };
    format!("{}\n\n{result}", table(["DATABASE", "BODIES", "BEFORE", "AFTER", ""], rows))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    const RATE: Rate = Rate(8 << 20);

    fn summary(is_plan: bool, bodies: u64, problem: Option<&str>) -> Summary {
        let counts = || {
            let (plain_bytes, stored_bytes) = (bodies << 20, bodies << 19);
            let mut counts = Counts::new(is_plan);
            counts.add(&CompressBodiesResponse {
                bodies,
                plain_bytes,
                stored_bytes,
                ..Default::default()
            });
            counts
        };
        let line = DatabaseLine {
            database: "DB1".into(),
            counts: counts(),
            problem: problem.map(Into::into),
        };
        Summary {
            applied: !is_plan,
            complete: problem.is_none(),
            total: counts(),
            databases: vec![line],
        }
    }

    #[test]
    fn a_rate_that_is_zero_or_nonsense_is_rejected_with_the_cause() {
        for (rate, cause) in [
            ("0", "greater than 0"),
            ("0MB/s", "greater than 0"),
            ("8", "the unit is missing"),
            ("-1MB", "not in an accepted form"),
            ("fast", "not in an accepted form"),
        ] {
            let error =
                Cli::try_parse_from(["dagctl", "db", "compress", "--rate", rate]).unwrap_err();
            assert!(error.to_string().contains(cause), "{rate}: {error}");
        }
    }

    #[test]
    fn a_plan_exits_with_0_only_if_there_is_nothing_to_compress() {
        assert_eq!(conclude(&summary(true, 0, None), None, RATE), Ok(()));
        let plan = conclude(&summary(true, 16, None), None, RATE).unwrap_err();
        assert_eq!(plan.exit, Exit::WouldChange);
        assert_eq!(plan.why[0], "at 8.0 MiB/s, this takes at least 2.0 s");
    }

    #[test]
    fn an_unfinished_database_is_named_and_its_progress_is_kept() {
        let summary = summary(false, 4, Some("no quorum"));
        let failure = conclude(&summary, Some(Failure::new(Exit::Unknown, "")), RATE).unwrap_err();
        assert_eq!((failure.exit, failure.why), (Exit::Unknown, vec!["DB1: no quorum".to_owned()]));
        let page = page(&summary);
        assert!(
            page.contains("not finished") && page.contains("from 4.0 MiB to 2.0 MiB"),
            "{page}"
        );
    }
}
