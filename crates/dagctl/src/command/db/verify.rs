//! `dagctl db verify`: whether the copies of a database have the same content.

use std::time::{Duration, Instant};

use dag_admin::view::verification::{Comparison, Verification};
use dag_api::admin::v1::{GetStatusResponse, VerifyDatabaseRequest};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::command::db::deep::{self, Deep};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::{Form, table};

/// How many databases are compared at the same time: one that waits for a copy holds up no other.
const VERIFIED_AT_ONCE: usize = 16;
/// How long lagging copies are waited for unless `--wait` is given.
const WAIT: Duration = Duration::from_secs(10);
/// What a copy may need for the last entries although the time for waiting is over.
const SHORTEST_WAIT: Duration = Duration::from_secs(2);

/// The answer of `db verify` for one database.
#[derive(Debug, Serialize)]
struct Verified {
    #[serde(flatten)]
    copies: Verification,
    /// Mailbox by mailbox; null: not asked for, or no copy reached the mark.
    deep: Option<Deep>,
}

impl Verified {
    fn comparison(&self) -> Comparison {
        match self.deep.as_ref().is_some_and(|deep| !deep.differing.is_empty()) {
            true => Comparison::Different,
            false => self.copies.comparison,
        }
    }
}

/// Compares the copies of one database, or of all. Unreachable nodes are waited for only if `wait` is given.
pub async fn run(
    name: Option<String>,
    wait: Option<Duration>,
    deep: bool,
    admin: &Admin,
    form: Form,
) -> Result {
    let status = &admin.get_status().await?;
    let all = || status.databases.iter().map(|database| database.name.clone()).collect();
    let names: Vec<String> = name.map_or_else(all, |name| vec![name]);
    let end = Instant::now() + wait.unwrap_or(WAIT);
    let marked = |name: String| async move {
        if let Some(stopped) = Verification::of_stopped(&name, status) {
            return Ok(stopped);
        }
        let left = end.saturating_duration_since(Instant::now()).max(SHORTEST_WAIT);
        compare(&name, left, (deep, wait.is_none()), status, admin).await
    };
    let compared = stream::iter(names).map(marked).buffered(VERIFIED_AT_ONCE);
    let mut results = Vec::new();
    for copies in compared.try_collect::<Vec<_>>().await? {
        let deep = match deep && copies.mark_index > 0 {
            true => Some(deep::compare(&copies, admin).await?),
            false => None,
        };
        results.push(Verified { copies, deep });
    }
    form.print(&results, |results| show(results))?;
    conclude(&results)
}

/// Compares the copies of one database, and waits for all of them.
pub async fn verify_one(name: &str, wait: Duration, admin: &Admin) -> Result<Verification> {
    compare(name, wait, (false, false), &admin.get_status().await?, admin).await
}

async fn compare(
    name: &str,
    wait: Duration,
    (deep, skip_unreachable): (bool, bool),
    status: &GetStatusResponse,
    admin: &Admin,
) -> Result<Verification> {
    // The node has to respond with what it has before the call is cut off.
    let wait = admin.timeout().map_or(wait, |timeout| wait.min(timeout * 2 / 3));
    let request = VerifyDatabaseRequest {
        database_name: name.to_owned(),
        wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX).max(1),
        request_id: uuid::Uuid::new_v4().to_string(),
        deep,
        nodes: Vec::new(),
        skip_unreachable,
    };
    let (what, limit) = (format!("Cannot verify database {name}."), wait + Duration::from_secs(5));
    let response = admin.change(&what, limit, &request, Client::verify_database).await?;
    Ok(Verification::of(name, &response, &Names::of(status)))
}

fn conclude(results: &[Verified]) -> Result {
    let with = |wanted: Comparison| {
        let found = results.iter().filter(|result| result.comparison() == wanted);
        found.map(|result| &*result.copies.database).collect::<Vec<_>>().join(", ")
    };
    let (what, next) = match (with(Comparison::Different), with(Comparison::NotCompared)) {
        (differing, _) if !differing.is_empty() => {
            (format!("Not all copies are identical: {differing}."), "dagctl copies")
        }
        (_, incomplete) if !incomplete.is_empty() => (
            format!("No difference was found, but not all copies were compared: {incomplete}."),
            "dagctl status",
        ),
        _ => return Ok(()),
    };
    let incomplete = results.iter().map(|result| &result.copies).filter(|copies| !copies.equal);
    let why = incomplete.map(|copies| format!("{}: {}", copies.database, copies.counts()));
    Err(why.fold(Failure::new(Exit::Unhealthy, what), Failure::why).next(next))
}

fn show(results: &[Verified]) -> String {
    if results.is_empty() {
        return "The DAG has no database to verify.".to_owned();
    }
    let rows = results.iter().flat_map(|Verified { copies: found, .. }| {
        found.copies.iter().map(|copy| {
            [
                format!("{}\\{}", found.database, copy.node),
                if found.mark_index == 0 { "-".to_owned() } else { found.mark_index.to_string() },
                copy.state.to_owned(),
                copy.digest.as_ref().map_or("-".to_owned(), |it| it.chars().take(16).collect()),
                copy.comparison.words().to_owned(),
                copy.message.clone(),
            ]
        })
    });
    let copies = table(["COPY", "MARK", "STATE", "DIGEST", "VERDICT", "MESSAGE"], rows);
    let mailboxes = results.iter().filter_map(|result| {
        Some(format!("{}: {}", result.copies.database, deep::show(result.deep.as_ref()?)))
    });
    mailboxes.fold(copies, |text, found| format!("{text}\n{found}"))
}
