//! `dagctl backup verify`: reads every byte of the repository, and keeps none.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::{Findings, Object, ObjectName, Repository};
use backup_restore::repository::cannot_use;
use dag_api::admin::v1::BackupFindings;
use files::Access;
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};
use units::Rate;

use super::report::{Reporter, findings, has_damage, with_report};
use super::status::{losses, shortened};
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes};
use crate::progress::{BYTES, Progress};
use crate::repository::{RepositoryArgs, SettingsArgs, in_same_repository, until_steady};

/// The objects that are read concurrently. Each needs up to 16 MiB of memory.
const READS: usize = 8;
/// How often the position is saved and shown.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often damage is reported while the verification runs.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
const TASK: &str = "verify the backup";

/// Which repository is read, and how.
#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    file: SettingsArgs,
    /// Read at most this much per second, such as 20MiB/s [default: no limit]
    #[arg(long, value_name = "RATE")]
    rate: Option<Rate>,
    /// File that records the position, so that an interrupted verification resumes. Remove it to
    /// start again [default: the configuration file, with the extension .verification]
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Do not report the result to the DAG. The agent then repairs nothing
    #[arg(long)]
    no_report: bool,
}

/// How far a verification is.
#[derive(Debug, Serialize, Deserialize)]
struct Position {
    repository: String,
    /// By the target's clock.
    started_ms: u64,
    /// The last object that was read. They are read in the order of the listing.
    last: Option<String>,
    findings: Findings,
}

#[derive(Debug, Serialize)]
struct Verified {
    passed: bool,
    /// Every object that existed at this time was read.
    started: String,
    resumed: bool,
    objects: usize,
    size_bytes: u64,
    /// What is missing or damaged.
    problems: Vec<String>,
    reported: bool,
}

/// Runs or resumes a verification. `admin` is an error if the command line names no cluster.
pub async fn run(args: &VerifyArgs, admin: &Result<Admin>, form: Form) -> Result {
    let settings = args.file.read()?;
    let repository = RepositoryArgs { file: args.file.clone(), trust_until: None }.open().await?;
    let reporter =
        Reporter { admin, settings: &args.file, repository: &repository, is_off: args.no_report };
    let path =
        args.state.clone().unwrap_or_else(|| args.file.path().with_extension("verification"));
    let mut position = Position::open(&path, &repository).await?;
    let (started, resumed) = (backup::timestamp(position.started_ms), position.last.is_some());
    if resumed {
        form.say(format!("Resuming the verification that started at {started:.0}."));
    }
    position.save(&path, &repository).await?;
    let objects = repository.objects(|_| true);
    let read = read_all(&objects, &mut position, &path, args.rate, &reporter, form).await;
    position.save(&path, &repository).await?;
    read?;

    let survey = async |_| losses(&repository, &settings).await.map_err(cannot_use(TASK));
    let problems = until_steady(survey, Vec::as_slice).await?;
    repository.adopt_findings(&Findings { verified: Some(started), ..Findings::default() });
    let mut findings = found(&repository);
    // Findings name only objects that exist. Any name makes the DAG warn, and the agent look for missing ones.
    if !problems.is_empty() && findings.objects.is_empty() {
        findings.objects.push("missing".to_owned());
    }
    let reported = reporter.send(None, findings).await;
    if reported.is_ok() {
        std::fs::remove_file(&path).map_err(|error| unusable(&path, error))?;
    }
    let verified = Verified {
        passed: problems.is_empty(),
        started: format!("{started:.0}"),
        resumed,
        objects: objects.len(),
        size_bytes: objects.iter().map(|object| object.size).sum(),
        problems,
        reported: reported == Ok(true),
    };
    form.print(&verified, show)?;
    if verified.passed {
        return reported.map(drop);
    }
    let failure = Failure::new(Exit::Unhealthy, "Objects of the backup are missing or damaged.");
    Err(with_report(failure.next(in_same_repository("dagctl backup status")), reported))
}

async fn read_all(
    objects: &[Object],
    position: &mut Position,
    path: &Path,
    rate: Option<Rate>,
    reporter: &Reporter<'_>,
    form: Form,
) -> Result {
    let repository = reporter.repository;
    let last: Option<ObjectName> = position.last.as_ref().and_then(|name| name.parse().ok());
    let (done, rest) = objects.split_at(objects.partition_point(|it| Some(it.name) <= last));
    let size = |objects: &[Object]| objects.iter().map(|object| object.size).sum::<u64>();
    let progress = Progress::new(BYTES, size(objects), form);
    progress.reach(size(done));
    let mut turn = Instant::now();
    let read = |object: &Object| {
        // Time that was not used is not saved up, so the rate also holds after a pause.
        let (name, size, start) = (object.name, object.size, turn.max(Instant::now()));
        turn = start
            + rate.map_or(Duration::ZERO, |it| Duration::from_secs_f64(size as f64 / it.0 as f64));
        async move {
            if rate.is_some() {
                sleep_until(start).await;
            }
            repository.recheck(name).await.map(|()| (name, size))
        }
    };
    let mut reads = stream::iter(rest).map(read).buffered(READS);
    let (mut saved, mut reported, mut sent) = (Instant::now(), Instant::now(), None);
    while let Some(read) = reads.next().await {
        let (name, size) =
            read.map_err(|error| cannot_use(TASK)(error).why("run the command again to resume"))?;
        position.last = Some(name.to_string());
        progress.add(size);
        if let Some((done, all)) = progress.line_due(INTERVAL) {
            progress.say(&format!("{} of {} are read.", bytes(done), bytes(all)));
        }
        if saved.elapsed() >= INTERVAL {
            position.save(path, repository).await?;
            saved = Instant::now();
        }
        // The repair need not wait for days. If this fails, the report at the end has the same findings.
        if reported.elapsed() >= REPORT_INTERVAL {
            position.save(path, repository).await?;
            let findings = found(repository);
            if has_damage(&findings) && sent.as_ref() != Some(&findings) {
                sent = reporter.send(None, findings.clone()).await.ok().map(|_| findings);
            }
            reported = Instant::now();
        }
    }
    Ok(())
}

fn found(repository: &Repository) -> BackupFindings {
    findings(repository, &[], repository.latest().map_or(0, |point| point.number))
}

impl Position {
    /// The position in the file, or else the start. The repository adopts what was found so far.
    async fn open(path: &Path, repository: &Repository) -> Result<Self> {
        let id = &repository.config().id;
        let text = match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let now = repository
                    .target()
                    .now()
                    .await
                    .map_err(|it| cannot_use(TASK)(backup::Error::Target(it)))?;
                let (started_ms, findings) = (backup::millis(now), Findings::default());
                return Ok(Self { repository: id.clone(), started_ms, last: None, findings });
            }
            text => text.map_err(|error| unusable(path, error))?,
        };
        let position = serde_json::from_slice::<Self>(&text).map_err(|error| {
            unusable(path, format!("it is not a position ({error}); remove it to start again"))
        })?;
        if position.repository != *id {
            return Err(unusable(path, "it does not record a verification of this repository"));
        }
        repository.adopt_findings(&position.findings);
        Ok(position)
    }

    async fn save(&mut self, path: &Path, repository: &Repository) -> Result {
        repository.trace_findings().await.map_err(cannot_use(TASK))?;
        self.findings = repository.sum_up_findings();
        let text = serde_json::to_vec(self).expect("a position has no map");
        files::replace(path, &text, Access::mode(0o600)).map_err(|error| unusable(path, error))
    }
}

fn unusable(path: &Path, why: impl ToString) -> Failure {
    Failure::new(Exit::Failed, format!("Cannot keep the position in {}.", path.display()))
        .why(why.to_string())
        .why("choose another file with --state")
}

fn show(verified: &Verified) -> String {
    let verdict = if verified.passed { "PASSED" } else { "FAILED" };
    let reported = if verified.reported { "was" } else { "was not" };
    let summary = format!(
        "{verdict}: {} objects ({}) were read. The result {reported} reported to the DAG.",
        verified.objects,
        bytes(verified.size_bytes),
    );
    let problems = shortened(&verified.problems).into_iter().map(|it| format!("\nProblem: {it}"));
    problems.fold(summary, |text, line| text + &line)
}
