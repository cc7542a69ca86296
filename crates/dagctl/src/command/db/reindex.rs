//! `dagctl db reindex`: has the copies of a database discard their index and build it again.
//!
//! Every chosen copy is checked before any of them discards anything. The nodes then work without the command, which
//! only follows their backlogs.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use dag_admin::check::refused;
use dag_admin::member::{Member, is_transient, retry};
use dag_admin::view::indexes::IndexLine;
use dag_api::admin::v1::{
    CopyStatus, DatabaseCopy, GetStatusResponse, IndexStatus, RebuildIndexRequest,
};
use dag_api::{Problem, Reason};
use futures::future::join_all;
use serde::Serialize;
use tonic::Status;

use super::bulk::{self};
use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, show_plan, typed_command};
use crate::checks::CheckLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::{self, Names};
use crate::output::{Form, bytes, table};
use crate::progress_line::ProgressLine;

/// How long one call may take. The node responds without waiting for the new index.
const CALL: Duration = Duration::from_secs(20);
/// The pause between two calls starts with the first value, and doubles up to the second.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Which copies rebuild their index.
#[derive(Debug, clap::Args)]
pub struct ReindexArgs {
    /// Database whose index is rebuilt
    #[arg(value_name = "DATABASE")]
    database: String,
    /// Rebuild only the index of the copy on this node [default: all copies]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Rebuilt,
    /// The old index is gone, and the node has not finished the new one.
    Rebuilding,
    /// The node has not confirmed that it discarded the old index.
    Unconfirmed,
}

#[derive(Debug, Serialize)]
struct CopyOutcome {
    node: String,
    state: State,
    /// Why it is not rebuilt. Null if it is.
    problem: Option<String>,
    /// What the node last reported. Null if it reported nothing.
    index: Option<IndexLine>,
}

#[derive(Debug, Serialize)]
struct Report {
    database: String,
    /// Every chosen copy has a new index without a backlog.
    complete: bool,
    copies: Vec<CopyOutcome>,
}

/// A copy whose index is to be rebuilt.
struct ChosenCopy<'a> {
    copy: &'a DatabaseCopy,
    member: Member,
    admin: &'a Admin,
}

/// Checks the copies, and then shows the plan or follows the rebuild to its end.
pub async fn run(args: ReindexArgs, admin: &Admin, form: Form) -> Result {
    let admin = &admin.clone().changing_nothing(args.how.plan);
    let status = admin.get_status().await?;
    let database = names::database(&status, &args.database)?.name.clone();
    let copies = choose(&status, &database, args.node.as_deref(), admin)?;
    let checks = join_all(copies.iter().map(ChosenCopy::check)).await;
    let checks = checks.into_iter().collect::<Result<Vec<_>>>()?;
    if args.how.plan {
        return show_plan(&plan(&database, &copies, checks), form);
    }
    if let Some(failure) = refused(&checks, cannot(&database)) {
        return Err(failure.why("no index was changed").next(format!("dagctl copies {database}")));
    }
    let outcomes = rebuild_all(&copies, &args.how.reason, form).await;
    let complete = outcomes.iter().all(|outcome| outcome.state == State::Rebuilt);
    let report = Report { database, complete, copies: outcomes };
    form.print(&report, page)?;
    conclude(&report, &typed_command())
}

fn cannot(database: &str) -> String {
    format!("Cannot rebuild the index of {database}.")
}

fn choose<'a>(
    status: &'a GetStatusResponse,
    database: &str,
    node: Option<&str>,
    admin: &'a Admin,
) -> Result<Vec<ChosenCopy<'a>>> {
    let names = Names::of(status);
    let wanted = node.map(|node| names.number(node)).transpose()?;
    let mut chosen = Vec::new();
    for member in &status.nodes {
        let id = member.node.as_ref().map_or(0, |identity| identity.node_id);
        let is_here = |copy: &&DatabaseCopy| copy.database_name == database && copy.node_id == id;
        if let Some(copy) = status.copies.iter().find(is_here)
            && wanted.is_none_or(|wanted| wanted == id)
        {
            let member = Member::new(admin, member);
            chosen.push(ChosenCopy { copy, member, admin });
        }
    }
    if chosen.is_empty() {
        let why = format!("{} has no copy of it", node.unwrap_or("the DAG"));
        let failure = Failure::new(Exit::Failed, cannot(database)).why(why);
        return Err(failure.next(format!("dagctl copies {database}")));
    }
    Ok(chosen)
}

fn plan(database: &str, copies: &[ChosenCopy<'_>], checks: Vec<CheckLine>) -> Plan {
    let nodes: Vec<&str> = copies.iter().map(|copy| copy.member.name.as_str()).collect();
    let would = format!("be rebuilt on {}", nodes.join(", "));
    let mut plan = Plan::new(format!("The index of {database}"), would).checked(checks);
    let active = copies.iter().find(|chosen| chosen.copy.status() == CopyStatus::Mounted);
    plan.warnings.extend(active.map(|ChosenCopy { member: Member { name, .. }, .. }| {
        format!("searching, sorting and listing are slower until the copy on {name} has finished")
    }));
    plan
}

async fn rebuild_all(copies: &[ChosenCopy<'_>], reason: &str, form: Form) -> Vec<CopyOutcome> {
    let progress = &ProgressLine::new(form);
    let backlogs = &RefCell::new(vec![None; copies.len()]);
    let work = copies.iter().enumerate().map(|(at, copy)| {
        copy.rebuild(reason, move |backlog| {
            let mut backlogs = backlogs.borrow_mut();
            backlogs[at] = backlog;
            let counts = copies.iter().zip(backlogs.iter()).map(|(copy, backlog)| match backlog {
                Some(count) => format!("{} {count}", copy.member.name),
                None => format!("{} ?", copy.member.name),
            });
            let counts = counts.collect::<Vec<_>>().join(", ");
            progress.show(&format!("Indexing; messages left: {counts}"));
        })
    });
    join_all(work).await
}

impl ChosenCopy<'_> {
    /// Whether the copy can rebuild its index. Fails if the node rejects the caller.
    async fn check(&self) -> Result<CheckLine> {
        use CopyStatus::{Failed, FailedAndSuspended, Seeding, ServiceDown, Suspended};
        let (node, status) = (&self.member.name, self.copy.status());
        if matches!(status, Failed | FailedAndSuspended | Seeding | ServiceDown | Suspended) {
            return Ok(not_running(format!("that the copy on {node} is {status}")));
        }
        let error = match self.insist(true, "").await {
            Ok(_) => return Ok(CheckLine::new(RUNNING, node, "a running copy", true)),
            Err(error) => error,
        };
        let failure = Failure::of_status(cannot(&self.copy.database_name), &error);
        if bulk::is_general(&failure) {
            return Err(failure);
        }
        Ok(failed_check(node, &error))
    }

    /// Starts the rebuild, and follows it for as long as it makes progress. `tell` gets each backlog.
    async fn rebuild(&self, reason: &str, tell: impl Fn(Option<u64>)) -> CopyOutcome {
        let outcome = |state, problem, index: Option<&IndexStatus>| CopyOutcome {
            node: self.member.name.clone(),
            state,
            problem,
            index: index.map(IndexLine::of),
        };
        let mut index = match self.insist(false, reason).await {
            Ok(index) => index,
            Err(error) => return outcome(State::Unconfirmed, Some(cause(&error)), None),
        };
        let (mut progress, mut pause) = (Progress::new(Instant::now()), PAUSE.0);
        while index.backlog_messages != Some(0) {
            tell(index.backlog_messages);
            if progress.idle_for(index.backlog_messages, Instant::now()) >= self.admin.patience() {
                let problem = match index.obstacle.as_str() {
                    "" => "its backlog has not shrunk within the timeout".to_owned(),
                    obstacle => obstacle.to_owned(),
                };
                return outcome(State::Rebuilding, Some(problem), Some(&index));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE.1);
            index = match self.insist(true, "").await {
                Ok(index) => index,
                Err(error) => return outcome(State::Rebuilding, Some(cause(&error)), Some(&index)),
            };
        }
        tell(Some(0));
        outcome(State::Rebuilt, None, Some(&index))
    }

    /// Retries a call for the time of the timeout, so that a restart of the node does not end the command.
    async fn insist(&self, plan_only: bool, reason: &str) -> Result<IndexStatus, Status> {
        let database_name = self.copy.database_name.clone();
        let request = RebuildIndexRequest { database_name, plan_only, reason: reason.to_owned() };
        let call = || self.member.call(CALL, &request, Client::rebuild_index);
        let response = retry(self.admin.patience(), is_transient, call).await?;
        response.index.ok_or_else(|| Status::internal("its response describes no index"))
    }
}

/// The name of the check that a copy passes if its node would rebuild the index.
const RUNNING: &str = "copy-running";

fn not_running(found: String) -> CheckLine {
    let advice = "restore the copy first, or choose another one with --node".to_owned();
    CheckLine { advice, ..CheckLine::new(RUNNING, found, "a running copy", false) }
}

/// The check that a node's error stands for.
fn failed_check(node: &str, error: &Status) -> CheckLine {
    match Problem::from_status(error) {
        Some(problem) if problem.reason == Reason::CheckFailed => {
            let found = format!("that {node} has the word index turned off");
            let advice = "turn it on in the node's configuration and restart the node, or choose \
                          another copy with --node";
            CheckLine {
                advice: advice.to_owned(),
                ..CheckLine::new("index-enabled", found, "a word index", false)
            }
        }
        _ => not_running(format!("that {node} is not ready ({})", cause(error))),
    }
}

fn cause(error: &Status) -> String {
    bulk::cause(&Failure::of_status("", error))
}

/// When a backlog last shrank. A node counts its mailboxes one by one, so the backlog may also grow at first.
struct Progress {
    backlog: Option<u64>,
    at: Instant,
}

impl Progress {
    fn new(now: Instant) -> Self {
        Self { backlog: None, at: now }
    }

    /// Notes the current backlog, and returns the time since the last progress.
    fn idle_for(&mut self, backlog: Option<u64>, now: Instant) -> Duration {
        if backlog.is_some_and(|backlog| self.backlog.is_none_or(|before| backlog < before)) {
            self.at = now;
        }
        self.backlog = backlog;
        now.saturating_duration_since(self.at)
    }
}

fn page(report: &Report) -> String {
    let rows = report.copies.iter().map(|CopyOutcome { node, state, index, .. }| {
        let backlog = index.as_ref().and_then(|index| index.backlog_messages);
        [
            format!("{}\\{node}", report.database),
            format!("{state:?}").to_lowercase(),
            backlog.map_or_else(|| "?".to_owned(), |count| count.to_string()),
            index.as_ref().map_or_else(|| "?".to_owned(), |index| bytes(index.bytes())),
        ]
    });
    table(["COPY", "INDEX", "BACKLOG", "SIZE"], rows)
}

/// `again` is the command that was typed.
fn conclude(report: &Report, again: &str) -> Result {
    if report.complete {
        return Ok(());
    }
    let database = &report.database;
    let what = format!("The index of {database} has not been rebuilt on every copy.");
    let problems = report.copies.iter();
    let problems = problems.filter_map(|it| Some((it.node.as_str(), it.problem.clone()?)));
    let failure = Failure { why: bulk::by_cause(problems), ..Failure::new(Exit::Unknown, what) };
    if report.copies.iter().any(|copy| copy.state == State::Unconfirmed) {
        return Err(failure.next(again));
    }
    let failure = failure.why("the nodes finish the rebuild without this command");
    Err(failure.next(format!("dagctl copies {database}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_count_or_a_shrinking_backlog_is_progress() {
        let start = Instant::now();
        let mut progress = Progress::new(start);
        let backlogs = [None, Some(9), Some(9), Some(12), Some(11), None, None];
        let idle = (1..).zip(backlogs).map(|(second, backlog)| {
            progress.idle_for(backlog, start + Duration::from_secs(second)).as_secs()
        });
        assert_eq!(idle.collect::<Vec<_>>(), [1, 0, 1, 2, 0, 1, 2]);
    }

    #[test]
    fn each_refusal_of_a_node_has_its_own_check() {
        let off = Problem::new(Reason::CheckFailed, "off").check("index-enabled").to_status();
        for (error, name, found) in [
            (Status::unimplemented(""), RUNNING, "upgrade the node"),
            (off, "index-enabled", "n2 has the word index turned off"),
            (Status::unavailable("is not responding"), RUNNING, "is not responding"),
        ] {
            let check = failed_check("n2", &error);
            assert!(
                check.fails() && check.name == name && check.value.contains(found),
                "{check:?}"
            );
        }
    }

    #[test]
    fn the_command_is_suggested_again_only_if_a_node_may_have_kept_its_old_index() {
        let next = |state| {
            let problem = Some("the disk is full".to_owned());
            let copy = CopyOutcome { node: "n2".into(), state, problem, index: None };
            let report = Report { database: "DB1".into(), complete: false, copies: vec![copy] };
            let failure = conclude(&report, "again").unwrap_err();
            assert_eq!((failure.exit, &*failure.why[0]), (Exit::Unknown, "n2: the disk is full"));
            failure.next.unwrap()
        };
        assert_eq!(next(State::Unconfirmed), "again");
        assert_eq!(next(State::Rebuilding), "dagctl copies DB1");
    }
}
