//! `dagctl mailbox create`: a few addresses one after the other, or those of a file concurrently.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dag_admin::connect::{cannot, connect, failure};
use dag_admin::plan::Plan;
use dag_api::Reason;
use dag_api::admin::v1::GetStatusResponse;
use dag_api::mailbox::v1::CreateMailboxRequest;
use dag_api::mailbox::v1::plan_mailbox_change_request::Request;
use dag_client::{Client, Place};
use dag_types::DatabaseId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::Serialize;
use tokio::sync::OnceCell;

use super::{
    MailboxLine, address_list, database_in, expect_database, forwards, name_in, plan, show,
};
use crate::admin::Admin;
use crate::change::{show_plan, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::items::first_few;
use crate::names;
use crate::output::Form;

/// The fewest and the most creations in flight. They share the writes to the directory's log and to the audit file.
const CONCURRENT: (usize, usize) = (4, 128);
/// A creation that takes longer is close to the limit of an attempt, beyond which the nodes only repeat their work.
const SLOW: Duration = Duration::from_millis(800);
/// The most consecutive mailboxes that follow the directory's choice for the first of them. Creations in one database
/// share its log entries and read barriers, which more than halves their cost.
const GROUP_MAX: usize = 32;
/// Outlasts the reservations that an interrupted run has left, unless `--timeout` is given.
const PATIENCE: Duration = Duration::from_millis(directory::RESERVED_MS + 15_000);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Which mailboxes are created, and where.
#[derive(Debug, clap::Args)]
pub struct CreateArgs {
    /// Email addresses. One mailbox is created for each
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    addresses: Vec<String>,
    /// Read the addresses from this file, or from standard input with -. Each line has ADDRESS or
    /// ADDRESS,DATABASE, unless a header names the columns. Existing mailboxes are left as they are
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
    /// Database in which to create the mailboxes [default: chosen automatically]
    #[arg(long, value_name = "DATABASE")]
    db: Option<String>,
    /// Show what would be done without changing anything
    #[arg(long)]
    plan: bool,
}

/// A mailbox of a file.
struct Wanted {
    /// Its position in the list, from 0.
    number: usize,
    line: usize,
    address: String,
    database: Option<DatabaseId>,
}

/// The result for a mailbox of a file.
#[derive(Debug, Serialize)]
struct Provisioned {
    #[serde(flatten)]
    mailbox: MailboxLine,
    /// It was there before, and was not changed.
    existed: bool,
}

/// Creates the mailboxes, or plans that.
pub async fn run(args: CreateArgs, admin: &Admin, form: Form) -> Result {
    let list = args.from.as_deref().map(|file| read(file).map(|list| (file, list))).transpose()?;
    let status = admin.get_status().await?;
    let database = args.db.as_deref().map(|name| database_in(&status, name)).transpose()?;
    expect_database(&status)?;
    let Some((file, list)) = list else {
        return match args.plan {
            true => plan_each(&args.addresses, database, admin, form).await,
            false => create_each(&args.addresses, database, &status, admin, form).await,
        };
    };
    let wanted = resolve(file, list, database, &status)?;
    let client = connect(&admin.at_least(PATIENCE)).await?;
    match args.plan {
        true => plan_all(&wanted, &client, form).await,
        false => create_all(&wanted, &client, &status, admin, form).await,
    }
}

/// The request that a plan evaluates.
pub fn request(address: &str, database: Option<DatabaseId>) -> Request {
    let (address, database_id) = (address.to_owned(), database.map_or(0, |id| id.0));
    Request::Create(CreateMailboxRequest { address, database_id, ..Default::default() })
}

async fn create(client: &Client, address: &str, database: Option<DatabaseId>) -> Result<Place> {
    let made = client.create_mailbox_in(address, database, uuid::Uuid::new_v4().to_string()).await;
    Ok(made.map_err(cannot(format!("create mailbox {address}")))?.place)
}

fn line(address: &str, place: Place, status: &GetStatusResponse) -> MailboxLine {
    MailboxLine {
        address: address.to_owned(),
        mailbox_id: place.mailbox.to_string(),
        database: name_in(status, place.database),
        reserved_only: false,
        alias_of: None,
        undelete_until: None,
        moving_to: None,
    }
}

/// Stops at the first address that is rejected.
async fn create_each(
    addresses: &[String],
    database: Option<DatabaseId>,
    status: &GetStatusResponse,
    admin: &Admin,
    form: Form,
) -> Result {
    let client = connect(admin).await?;
    let mut lines = Vec::new();
    for address in addresses {
        match create(&client, address, database).await {
            Ok(place) => lines.push(line(address, place, status)),
            Err(failure) if lines.is_empty() => return Err(failure),
            Err(failure) => {
                return Err(failure.why("the mailboxes listed before this one were created"));
            }
        }
    }
    form.print(&lines, |lines| show(lines))?;
    forwards::show(forwards::of_new(addresses, &[], false, admin).await);
    form.say(format!("\nNext: dagctl mail import FILE-OR-DIRECTORY --to {}", addresses[0]));
    Ok(())
}

async fn plan_each(
    addresses: &[String],
    database: Option<DatabaseId>,
    admin: &Admin,
    form: Form,
) -> Result {
    // Each dry run stands alone, so it does not see the addresses before it.
    let mut seen = HashSet::new();
    if let Some(twice) = addresses.iter().find(|it| !seen.insert(it.to_ascii_lowercase())) {
        let failure = Failure::new(Exit::Failed, format!("{twice} would not be created."));
        let reason = Some(Reason::MailboxExists.as_str());
        return Err(Failure { reason, ..failure.why("the address is listed twice") });
    }
    let changes = addresses.iter().map(|it| (it.as_str(), request(it, database))).collect();
    let mut plan = plan::judge(changes, "be created", admin).await?;
    if plan.is_accepted() {
        plan.warnings.extend(first_few(forwards::of_new(addresses, &[], false, admin).await));
    }
    show_plan(&plan, form)
}

fn read(file: &Path) -> Result<Vec<address_list::Entry>> {
    let path = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let text = mail_import::files::read_sheet(path)
        .map_err(|error| unusable(file, vec![error.to_string()]));
    address_list::parse(&text?).map_err(|problems| unusable(file, problems))
}

/// Finds the databases that the list names. `default` is for the lines without one.
fn resolve(
    file: &Path,
    list: Vec<address_list::Entry>,
    default: Option<DatabaseId>,
    status: &GetStatusResponse,
) -> Result<Vec<Wanted>> {
    let (mut wanted, mut problems) = (Vec::new(), Vec::new());
    for address_list::Entry { line, address, database } in list {
        match database.map(|name| names::database(status, &name)).transpose() {
            Ok(found) => {
                let database = found.map(|found| DatabaseId(found.database_id)).or(default);
                wanted.push(Wanted { number: wanted.len(), line, address, database });
            }
            Err(failure) => problems.push(format!("line {line}: {}", failure.what)),
        }
    }
    if problems.is_empty() {
        Ok(wanted)
    } else {
        Err(unusable(file, problems).next("dagctl db list"))
    }
}

fn unusable(file: &Path, problems: Vec<String>) -> Failure {
    let what = format!("Cannot use {}; no mailbox was created.", file.display());
    Failure { why: first_few(problems), ..Failure::new(Exit::Failed, what) }
}

/// What became of the mailboxes of a file.
struct Tally<T> {
    done: Vec<T>,
    /// With their lines.
    failed: Vec<(usize, Failure)>,
    /// Those after a failure that would only have repeated itself.
    untried: usize,
}

/// How many creations may be in flight after one that took this long. Busy nodes get fewer, so that they still finish
/// them and keep serving mail.
fn adapted(window: usize, took: Duration) -> usize {
    let wanted = if took < SLOW { window + 1 } else { window * 3 / 4 };
    wanted.clamp(CONCURRENT.0, CONCURRENT.1)
}

/// Works on the mailboxes concurrently. Starts no more once the nodes stop responding or reject the caller.
async fn for_all<T>(
    wanted: &[Wanted],
    form: Form,
    work: impl AsyncFn(&Wanted) -> Result<T>,
) -> Tally<T> {
    let work = &work;
    let mut waiting =
        wanted.iter().map(|one| async move { (Instant::now(), one, work(one).await) });
    let (mut running, mut window, mut is_stopped) = (FuturesUnordered::new(), CONCURRENT.0, false);
    let (mut done, mut failed, mut reported) = (Vec::new(), Vec::new(), Instant::now());
    loop {
        let room = if is_stopped { 0 } else { window.saturating_sub(running.len()) };
        running.extend(waiting.by_ref().take(room));
        let Some((begun, one, result)) = running.next().await else { break };
        window = adapted(window, begun.elapsed());
        match result {
            Ok(value) => done.push((one.line, value)),
            Err(failure) => {
                is_stopped |= failure.gave_up || failure.is_about_caller();
                failed.push((one.line, failure));
            }
        }
        if reported.elapsed() >= REPORT_EVERY {
            form.say(format!("{} of {} addresses", done.len() + failed.len(), wanted.len()));
            reported = Instant::now();
        }
    }
    done.sort_by_key(|(line, _)| *line);
    failed.sort_by_key(|(line, _)| *line);
    let untried = wanted.len() - done.len() - failed.len();
    Tally { done: done.into_iter().map(|(_, value)| value).collect(), failed, untried }
}

impl<T> Tally<T> {
    /// One error for all lines that failed. An outcome that is in doubt decides the exit code.
    fn failure(&self, what: String) -> Option<Failure> {
        let in_doubt = self.failed.iter().find(|(_, failure)| failure.exit == Exit::Unknown);
        let (_, first) = in_doubt.or(self.failed.first())?;
        let line = |(line, failure): &(usize, Failure)| {
            format!("line {line}: {} {}", failure.what, failure.why.join("; "))
        };
        let mut why = first_few(self.failed.iter().map(line).collect());
        if self.untried > 0 {
            why.push(format!("{} further addresses were not tried", self.untried));
        }
        Some(Failure { what, why, ..first.clone() })
    }
}

/// Where the live mailbox is that caused this rejection. A deleted one keeps its address, and stays an error.
async fn existing(client: &Client, address: &str, rejection: Failure) -> Result<Place> {
    if !rejection.is(Reason::MailboxExists) {
        return Err(rejection);
    }
    client.locate(address).await.map_err(|error| match error.problem() {
        Some(problem) if problem.reason == Reason::MailboxNotFound => rejection,
        _ => failure(format!("Cannot find mailbox {address}."), &error),
    })
}

/// The first of a group lets the directory choose the database, and the others wait for that choice.
async fn create_in_group(
    client: &Client,
    address: &str,
    chosen: &OnceCell<Option<DatabaseId>>,
) -> Result<Place> {
    let mut first = None;
    let choose = async {
        let created = first.insert(create(client, address, None).await);
        created.as_ref().ok().map(|place| place.database)
    };
    let database = *chosen.get_or_init(|| choose).await;
    match first {
        Some(created) => created,
        None => create(client, address, database).await,
    }
}

async fn create_all(
    wanted: &[Wanted],
    client: &Client,
    status: &GetStatusResponse,
    admin: &Admin,
    form: Form,
) -> Result {
    // A group is at most a quarter of what each database gets, so that they stay level.
    let size = (wanted.len() / (4 * status.databases.len())).clamp(1, GROUP_MAX);
    let groups: Vec<OnceCell<Option<DatabaseId>>> =
        wanted.chunks(size).map(|_| OnceCell::new()).collect();
    let tally = for_all(wanted, form, async |Wanted { number, address, database, .. }: &Wanted| {
        let created = match database {
            Some(_) => create(client, address, *database).await,
            None => create_in_group(client, address, &groups[number / size]).await,
        };
        let (place, existed) = match created {
            Ok(place) => (place, false),
            Err(rejection) => (existing(client, address, rejection).await?, true),
        };
        Ok(Provisioned { mailbox: line(address, place, status), existed })
    });
    let tally = tally.await;
    let existed = tally.done.iter().filter(|mailbox| mailbox.existed).count();
    let created = tally.done.len() - existed;
    form.print(&tally.done, |_| format!("Created {}; {existed} already existed.", count(created)))?;
    if created > 0 {
        let new = tally.done.iter().filter(|it| !it.existed).map(|it| it.mailbox.address.clone());
        forwards::show(forwards::of_new(&new.collect::<Vec<_>>(), &[], false, admin).await);
    }
    let left = count(wanted.len() - tally.done.len());
    match tally.failure(format!("{left} could not be created.")) {
        Some(failure) if failure.gave_up => Err(failure.next(typed_command())),
        Some(failure) => Err(failure),
        None => Ok(()),
    }
}

async fn plan_all(wanted: &[Wanted], client: &Client, form: Form) -> Result {
    let tally =
        for_all(
            wanted,
            form,
            async |Wanted { address, database, .. }: &Wanted| match plan::dry_run(
                client,
                address,
                request(address, *database),
            )
            .await
            {
                Ok(_) => Ok(false),
                Err(rejection) => existing(client, address, rejection).await.map(|_| true),
            },
        );
    let tally = tally.await;
    let existed = tally.done.iter().filter(|existed| **existed).count();
    let new = tally.done.len() - existed;
    let (object, dry_run) = match tally.failure(String::new()) {
        Some(failure) => (count(wanted.len() - tally.done.len()), Err(failure)),
        None if new == 0 => (count(existed), Ok(true)),
        None => (count(new), Ok(false)),
    };
    if existed > 0 {
        form.say(format!("{existed} of the {} addresses already have a mailbox.", wanted.len()));
    }
    show_plan(&Plan::new(object, "be created").judged(dry_run)?, form)
}

fn count(mailboxes: usize) -> String {
    dag_admin::words::mailboxes(mailboxes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrency_grows_while_the_nodes_are_quick_and_collapses_when_they_are_slow() {
        let after = |window, count, took| (0..count).fold(window, |it, _| adapted(it, took));
        assert_eq!(after(CONCURRENT.0, 10, SLOW / 2), CONCURRENT.0 + 10);
        assert_eq!(after(CONCURRENT.0, 1_000, SLOW / 2), CONCURRENT.1);
        assert_eq!(after(CONCURRENT.1, 12, SLOW), CONCURRENT.0);
    }
}
