//! `dagctl user sync`: makes the accounts match a list from another system.
//!
//! The whole file is checked before anything changes. Nothing is kept on this machine: a rerun compares again, and
//! finds what is left to do.

mod addressing;
mod difference;
#[cfg(test)]
mod difference_test;
mod lists;
mod report;
mod source;
#[cfg(test)]
mod source_test;
mod table;

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dag_admin::accounts::{Accounts, Mode, is_retryable, key, rejection};
use dag_admin::addresses::arrivals;
use dag_admin::check::refused;
use dag_admin::connect::connect;
use dag_client::v1::{ExportAccountsRequest, ItemResult, ListForwardsRequest};
use futures::stream::{self, StreamExt as _};

use self::addressing::{Addressing, Calls};
use self::difference::{Difference, Policy, Step};
use self::lists::{Kind, ListArgs, Lists};
use self::report::{InvalidLine, Rejected, Report};
use self::source::{ReadArgs, Secret, Source};
use crate::admin::Admin;
use crate::change::{ChangeArgs, typed_command};
use crate::checks::CheckLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;

const VALID_LINES: &str = "valid-lines";
const COMPLETE_FILE: &str = "complete-file";
/// Enough for several million users.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// The changes of one request, which keep it below the size limit even with the longest values.
const BATCH: usize = 500;
const BATCHES_IN_FLIGHT: usize = 3;
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// Before accounts are tried again whose database was unavailable, or that were changed meanwhile.
const PAUSE: Duration = Duration::from_secs(1);
/// So many clear-text passwords take long enough to be mentioned.
const MANY_CLEAR: usize = 2_000;

/// The file, and how it is applied.
#[derive(Debug, clap::Args)]
pub struct SyncArgs {
    /// A passwd file, or rows of address, password and optionally active, separated by tabs, | or
    /// commas. Use - for standard input
    file: PathBuf,
    #[command(flatten)]
    policy: Policy,
    /// The most accounts that this run may disable or remove [default: a tenth of the enabled ones,
    /// and at least 1]. Aliases, forwards and alias domains together have the same limit
    #[arg(long, value_name = "COUNT")]
    max_removals: Option<usize>,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    lists: ListArgs,
    /// Proceed even if this check fails. Accounts with an invalid line stay as they are
    #[arg(long, value_name = "CHECK", value_parser = [VALID_LINES, COMPLETE_FILE])]
    skip: Vec<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

pub async fn run(args: &SyncArgs, admin: &Admin, form: Form) -> Result {
    let source = read(&args.file).map_err(|error| error.to_string());
    let source = source.and_then(|bytes| Source::parse(&bytes, &args.read));
    let unreadable = |name: String, why: String| {
        let failure =
            Failure::new(Exit::Failed, format!("Cannot read {name}; nothing was changed."));
        Failure { reason: Some("SYNC_FILE_INVALID"), ..failure.why(why) }
    };
    let source = source.map_err(|why| unreadable(args.name(), why))?;
    let mut lists = Lists::default();
    for (kind, path) in args.lists.files() {
        // Standard input would appear empty after the users.
        let bytes = File::open(path).and_then(read_from).map_err(|error| error.to_string());
        let added = bytes.and_then(|bytes| lists.add(kind, &bytes));
        added.map_err(|why| unreadable(path.display().to_string(), why))?;
    }
    let mut report = Report::default();
    args.check((&source, &lists), None, &mut report, form)?;
    let clear = source.entries.iter().filter(|it| matches!(it.secret, Secret::Clear(_))).count();
    if clear >= MANY_CLEAR {
        form.say(format!("Hashing {clear} clear-text passwords."));
    }

    let admin = admin.clone().because(args.how.reason.clone());
    let accounts = Accounts::connect(&admin).await?;
    let sync = Transfer { args, source: &source, lists: &lists, accounts: &accounts, form };
    let difference = sync.compare().await?;
    report.unchanged = difference.unchanged;
    report.kept.clone_from(&difference.kept);
    report.warnings = warnings(&source, &difference);
    let created = difference.created();
    if !created.is_empty() {
        let forwards = accounts.forwards(ListForwardsRequest::default()).await?;
        report.warnings.extend(arrivals(&forwards, &created));
    }
    report.skipped = [&difference.deleted[..], &difference.unhosted].concat();
    let addressing = sync.compare_lists().await?;
    args.check((&source, &lists), Some((&difference, &addressing)), &mut report, form)?;

    report.applied = !args.how.plan;
    let mut outcome = sync.apply(difference.steps, admin.patience(), &mut report).await;
    if outcome.is_ok() && !lists.kinds.is_empty() {
        outcome = sync.apply_lists(addressing, &admin, &mut report).await;
    }
    report.added_domains.sort();
    report.added_domains.dedup();
    form.print(&report, Report::page)?;
    args.conclude(outcome, &report)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    if path == Path::new("-") { read_from(io::stdin()) } else { read_from(File::open(path)?) }
}

fn read_from(input: impl Read) -> io::Result<Vec<u8>> {
    let mut input = input.take(FILE_BYTES_MAX);
    let mut bytes = Vec::new();
    // A device or a large binary file is recognised by its start.
    input.by_ref().take(1 << 16).read_to_end(&mut bytes)?;
    if !bytes.contains(&0) || source::is_utf16(&bytes) {
        input.read_to_end(&mut bytes)?;
    }
    if input.limit() == 0 {
        return Err(io::Error::other("it has 1 GiB or more"));
    }
    Ok(bytes)
}

fn warnings(source: &Source, difference: &Difference) -> Vec<String> {
    let ignored = source.ignored.iter().map(|field| format!("the field `{field}` has no effect"));
    let unhosted = difference.unhosted.iter().map(|address| {
        format!("{address} is skipped, because it is inactive and its domain is not hosted")
    });
    ignored.chain(difference.deleted.iter().map(|it| deleted(it))).chain(unhosted).collect()
}

fn deleted(address: &str) -> String {
    format!("{address} is skipped, because its mailbox is deleted")
}

impl SyncArgs {
    fn name(&self) -> String {
        if self.file == Path::new("-") {
            "the input".into()
        } else {
            self.file.display().to_string()
        }
    }

    /// Makes the checks of the file, and with `difference` also those that need the accounts.
    fn check(
        &self,
        (source, lists): (&Source, &Lists),
        differences: Option<(&Difference, &Addressing)>,
        report: &mut Report,
        form: Form,
    ) -> Result {
        let (difference, addressing) = differences.unzip();
        let problems = source.problems.iter().chain(difference.iter().flat_map(|it| &it.problems));
        let invalid = problems.map(|it| InvalidLine { line: it.line, why: it.text.clone() });
        report.invalid_lines = invalid.collect();
        let invalid =
            lists.problems.iter().map(|(line, why)| InvalidLine { line: *line, why: why.clone() });
        report.invalid_lines.extend(invalid);
        report.checks = self.checks(source, lists, report.invalid_lines.len());
        report.checks.extend(difference.map(|it| {
            let found = format!("accounts to disable or remove, with {} enabled", it.enabled);
            self.removal_check("mass-removal", it.losses(), it.enabled, &found)
        }));
        report.checks.extend(addressing.filter(|_| !lists.kinds.is_empty()).map(|it| {
            let found = format!("of {} aliases and forwards to remove", it.existing);
            self.removal_check("mass-address-removal", it.losses(), it.existing, &found)
        }));
        let what = format!("Cannot sync {}; nothing was changed.", self.name());
        let Some(mut failure) = refused(&report.checks, what) else { return Ok(()) };
        let failed = report.checks.iter().find(|check| check.fails()).map(|it| it.name.clone());
        if failed.as_deref() == Some(VALID_LINES) || source.entries.is_empty() {
            failure.why.extend(report.invalid());
        }
        if self.how.plan {
            let steps = difference.iter().flat_map(|it| &it.steps);
            steps.for_each(|step| report.add(step.clone()));
            report.list_changes.extend(addressing.iter().flat_map(|it| it.changes.clone()));
            if difference.is_some() || form == Form::Json {
                form.print(report, Report::page)?;
            }
        } else if difference.is_some() {
            failure = failure.next(format!("{} --plan", typed_command()));
        }
        Err(Failure { reason: Some("CHECK_FAILED"), check: failed, ..failure })
    }

    fn checks(&self, source: &Source, lists: &Lists, invalid: usize) -> Vec<CheckLine> {
        let skippable = |check: CheckLine, advice: &str| CheckLine {
            skippable: true,
            skipped: !check.passed && self.skip.contains(&check.name),
            advice: format!("{advice}, or add --skip {}", check.name),
            ..check
        };
        let users = source.entries.iter().filter(|it| self.policy.covers(&it.address)).count();
        let scope = if self.policy.domain.is_empty() { "" } else { " in the domains of --domain" };
        let end = source.truncation.as_deref().or(lists.truncation.as_deref());
        vec![
            CheckLine {
                advice: "check the query or the program that wrote the file".into(),
                ..CheckLine::new(
                    "not-empty",
                    format!("{users} valid users{scope}"),
                    "at least 1",
                    users > 0,
                )
            },
            skippable(
                CheckLine::new(
                    COMPLETE_FILE,
                    end.unwrap_or("its end"),
                    "a complete file",
                    end.is_none(),
                ),
                "the file may have been cut off. If it is complete, end it with a line break",
            ),
            skippable(
                CheckLine::new(VALID_LINES, format!("{invalid} invalid"), "none", invalid == 0),
                "correct these lines",
            ),
        ]
    }

    fn removal_check(&self, name: &str, losses: usize, total: usize, found: &str) -> CheckLine {
        let limit = self.max_removals.unwrap_or((total / 10).max(1));
        let value = format!("{losses} {found}");
        CheckLine {
            advice: format!(
                "if that is intended, add --max-removals {losses}. If the file lists only some \
                 users, add --missing keep or --domain"
            ),
            ..CheckLine::new(name, value, &format!("at most {limit}"), losses <= limit)
        }
    }

    fn conclude(&self, outcome: Result, report: &Report) -> Result {
        match outcome {
            Err(failure) if self.how.plan => return Err(failure),
            Err(failure) => {
                let failure = failure.why("the sync is not finished; run it again to resume");
                return Err(if failure.gave_up { failure.next(typed_command()) } else { failure });
            }
            Ok(()) => {}
        }
        if !report.failed.is_empty() {
            let verb = if self.how.plan { "would be" } else { "were" };
            let items = if self.lists.files().next().is_some() { "items" } else { "accounts" };
            let what = format!("The changes of {} {items} {verb} rejected.", report.failed.len());
            let failure = Failure { why: report.rejected(), ..Failure::new(Exit::Failed, what) };
            return Err(Failure { reason: Some("SYNC_INCOMPLETE"), ..failure });
        }
        if self.how.plan && !(report.changes.is_empty() && report.list_changes.is_empty()) {
            return Err(
                Failure::new(Exit::WouldChange, "Nothing was changed.").next(typed_command())
            );
        }
        Ok(())
    }
}

/// The calls of one run.
struct Transfer<'a> {
    args: &'a SyncArgs,
    source: &'a Source,
    lists: &'a Lists,
    accounts: &'a Accounts,
    form: Form,
}

impl Transfer<'_> {
    async fn compare(&self) -> Result<Difference> {
        let accounts = self.accounts.export(ExportAccountsRequest::default()).await?;
        let mut difference = Difference::between(self.source, &accounts, &self.args.policy);
        if !difference.created().is_empty() {
            let hosted = self.accounts.domains().await?.iter().map(|it| key(it)).collect();
            difference.skip_unhosted(hosted, &self.args.policy);
        }
        Ok(difference)
    }

    async fn compare_lists(&self) -> Result<Addressing> {
        if self.lists.kinds.iter().all(|kind| *kind == Kind::Quota) {
            return Ok(Addressing::default());
        }
        let accounts = self.accounts.export(ExportAccountsRequest::default()).await?;
        let forwards = self.accounts.forwards(ListForwardsRequest::default()).await?;
        let (_, synced_domains) = self.accounts.domains_with_synced().await?;
        Ok(Addressing::between(
            (self.source, self.lists),
            (&accounts, &forwards, &synced_domains),
            &self.args.policy,
        ))
    }

    async fn apply_lists(
        &self,
        addressing: Addressing,
        admin: &Admin,
        report: &mut Report,
    ) -> Result {
        let (client, is_plan) = (&connect(admin).await?, self.args.how.plan);
        let calls = Calls { accounts: self.accounts, client, policy: &self.args.policy, is_plan };
        report.warnings.extend(addressing.strays.iter().map(|domain| {
            format!(
                "{domain} has forwards, but no user and no row in the files; if its customer has left, remove them \
                 (`dagctl forward list`)"
            )
        }));
        for (change, why) in addressing.conflicts {
            report.record(change, Some(why));
        }
        let mut changes = calls.host(addressing.changes, report).await?;
        calls.aliases(&changes, report).await?;
        // The forwards that named a removed alias have followed its mailbox.
        if !is_plan && changes.iter().any(|it| it.kind == Kind::Alias && !it.before.is_empty()) {
            let rejected: HashSet<&str> = report.failed.iter().map(|it| &*it.address).collect();
            changes = self.compare_lists().await?.changes;
            changes.retain(|it| !rejected.contains(&*it.name));
        }
        calls.forwards(&changes, report).await?;
        calls.quotas(self.lists, report).await
    }

    /// Sends the steps. Those that may succeed later are compared and sent again, while there is progress.
    async fn apply(&self, mut steps: Vec<Step>, patience: Duration, report: &mut Report) -> Result {
        let mut progress = Instant::now();
        loop {
            let count = steps.len();
            let postponed = self.send(steps, report).await?;
            if postponed.len() < count {
                progress = Instant::now();
            }
            if postponed.is_empty() || self.args.how.plan || progress.elapsed() >= patience {
                report.failed.extend(postponed.iter().map(|(step, result)| rejected(step, result)));
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
            let addresses: HashSet<&str> = postponed.iter().map(|(it, _)| &*it.address).collect();
            steps = self.compare().await?.steps;
            steps.retain(|step| addresses.contains(&*step.address));
            // A step that is no longer needed was executed by an attempt whose response was lost.
            let left: HashSet<&str> = steps.iter().map(|step| &*step.address).collect();
            for (step, _) in postponed.iter().filter(|(it, _)| !left.contains(&*it.address)) {
                report.add(step.clone());
            }
        }
    }

    /// Returns the steps that may succeed later, with their results.
    async fn send(&self, steps: Vec<Step>, report: &mut Report) -> Result<Vec<(Step, ItemResult)>> {
        let mode =
            Mode { dry_run: self.args.how.plan, add_domains: !self.args.policy.no_new_domains };
        let requests = steps.chunks(BATCH).map(|batch| async move {
            let changes = batch.iter().map(|step| step.change.clone()).collect();
            (batch, self.accounts.set(changes, mode).await)
        });
        let mut responses = stream::iter(requests).buffered(BATCHES_IN_FLIGHT);
        let mut postponed = Vec::new();
        let mut sent = 0;
        let mut reported = Instant::now();
        while let Some((batch, response)) = responses.next().await {
            let response = response?;
            report.added_domains.extend(response.added_domains);
            for (step, result) in batch.iter().zip(response.results) {
                let check = rejection(&result, "").and_then(|failure| failure.check);
                let is_outdated =
                    matches!(check.as_deref(), Some("version" | "exists" | "not-found"));
                if result.failure.is_none() {
                    report.add(step.clone());
                } else if check.as_deref() == Some("mailbox-deleted") {
                    report.warnings.push(deleted(&step.address));
                } else if is_outdated || is_retryable(&result) {
                    postponed.push((step.clone(), result));
                } else {
                    report.failed.push(rejected(step, &result));
                }
            }
            sent += batch.len();
            if reported.elapsed() >= REPORT_EVERY {
                self.form.say(format!("{sent} of {} accounts", steps.len()));
                reported = Instant::now();
            }
        }
        Ok(postponed)
    }
}

fn rejected(step: &Step, result: &ItemResult) -> Rejected {
    let why = result.failure.as_ref().map(|it| it.message.clone()).unwrap_or_default();
    Rejected { address: step.address.clone(), line: step.line, why }
}
