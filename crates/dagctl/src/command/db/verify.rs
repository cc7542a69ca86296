//! `dagctl db verify`: whether the copies of a database have the same content.

use std::time::{Duration, Instant};

use dag_api::admin::v1::{
    DigestState, ListDatabasesRequest, VerifyDatabaseRequest, VerifyDatabaseResponse,
};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::command::db::deep::{self, Deep};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::{Form, hex, state_name, table};

/// How many databases are compared at the same time: one that waits for a copy holds up no other.
const VERIFIED_AT_ONCE: usize = 16;
/// What a copy may need for the last entries although the time for waiting is over.
const SHORTEST_WAIT: Duration = Duration::from_secs(2);

/// One copy's line of `db verify`.
#[derive(Debug, Serialize)]
pub struct DigestLine {
    pub node: String,
    pub node_id: u64,
    /// The copy's Raft id.
    pub replica_id: u64,
    /// KNOWN, PENDING, UNREACHABLE, FAILED or FORGOTTEN.
    pub state: &'static str,
    /// The digest of its content; null where it is not known.
    pub digest: Option<String>,
    /// Its log up to the mark; null where it is not known.
    pub chain: Option<String>,
    /// How far it has applied.
    pub applied_index: u64,
    /// More, for people.
    pub message: String,
}

/// The answer of `db verify` for one database.
#[derive(Debug, Serialize)]
pub struct Verdict {
    pub database: String,
    /// Where in the log the copies were compared.
    pub mark_index: u64,
    /// All copies reached the mark and have the same content.
    pub equal: bool,
    /// Copy by copy.
    pub copies: Vec<DigestLine>,
    /// Mailbox by mailbox; null: not asked for.
    pub deep: Option<Deep>,
}

/// Compares the copies of one database, or of all.
pub async fn run(
    name: Option<String>,
    wait: Duration,
    deep: bool,
    admin: &Admin,
    form: Form,
) -> Result {
    let names = match name {
        Some(name) => vec![name],
        None => all_names(admin).await?,
    };
    let end = Instant::now() + wait;
    let marked = |name: String| async move {
        let left = end.saturating_duration_since(Instant::now());
        verify_one(&name, left.max(SHORTEST_WAIT), deep, admin).await
    };
    let verdicts = stream::iter(names).map(marked).buffered(VERIFIED_AT_ONCE);
    let mut verdicts: Vec<Verdict> = verdicts.try_collect().await?;
    if deep {
        for verdict in &mut verdicts {
            verdict.deep = Some(deep::compare(verdict, admin).await?);
        }
    }
    form.print(&verdicts, |verdicts| {
        let found = verdicts.iter().filter_map(|verdict| verdict.deep.as_ref()).map(deep::show);
        found.fold(show_verdicts(verdicts), |text, found| format!("{text}\n{found}"))
    })?;
    let differs = |verdict: &&Verdict| {
        !verdict.equal || verdict.deep.as_ref().is_some_and(|deep| !deep.differing.is_empty())
    };
    let differing: Vec<&str> =
        verdicts.iter().filter(differs).map(|v| v.database.as_str()).collect();
    if differing.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Unhealthy,
        format!("Not all copies are identical: {}.", differing.join(", ")),
    )
    .next("dagctl copies"))
}

/// Every database that there is.
pub async fn all_names(admin: &Admin) -> Result<Vec<String>> {
    let answer = admin
        .ask("Cannot list the databases.", &ListDatabasesRequest {}, Client::list_databases)
        .await?;
    Ok(answer.databases.into_iter().map(|database| database.name).collect())
}

/// Compares the copies of one database.
pub async fn verify_one(name: &str, wait: Duration, deep: bool, admin: &Admin) -> Result<Verdict> {
    let request = VerifyDatabaseRequest {
        database_name: name.to_owned(),
        wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        request_id: uuid::Uuid::new_v4().to_string(),
        deep,
        ..VerifyDatabaseRequest::default()
    };
    let names = Names::of(&admin.get_status().await?);
    let (what, limit) = (format!("Cannot verify database {name}."), wait + Duration::from_secs(5));
    let answer = admin.change(&what, limit, &request, Client::verify_database).await?;
    Ok(verdict(name, &answer, &names))
}

fn verdict(name: &str, answer: &VerifyDatabaseResponse, names: &Names) -> Verdict {
    let known = |bytes: &[u8], state| (state == DigestState::Known).then(|| hex(bytes));
    let copies = answer.copies.iter().map(|copy| DigestLine {
        node: names.name(copy.node_id),
        node_id: copy.node_id,
        replica_id: copy.replica_id,
        state: state_name(copy.state().as_str_name(), "DIGEST_STATE_"),
        digest: known(&copy.digest, copy.state()),
        chain: known(&copy.chain, copy.state()),
        applied_index: copy.applied_index,
        message: copy.message.clone(),
    });
    Verdict {
        database: name.to_owned(),
        mark_index: answer.mark_index,
        equal: answer.equal,
        copies: copies.collect(),
        deep: None,
    }
}

fn show_verdicts(verdicts: &[Verdict]) -> String {
    let rows = verdicts.iter().flat_map(|verdict| {
        verdict.copies.iter().map(|copy| {
            [
                format!("{}\\{}", verdict.database, copy.node),
                verdict.mark_index.to_string(),
                copy.state.to_owned(),
                copy.digest
                    .as_ref()
                    .map_or("-".to_owned(), |digest| digest[..16.min(digest.len())].to_owned()),
                if verdict.equal { "equal" } else { "NOT EQUAL" }.to_owned(),
                copy.message.clone(),
            ]
        })
    });
    table(["COPY", "MARK", "STATE", "DIGEST", "VERDICT", "MESSAGE"], rows)
}
