//! What the commands share that work through many databases and continue when one of them fails.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dag_api::admin::v1::{CopyStatus, GetStatusResponse};
use futures::lock::Mutex;

use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names;

/// How long the list of mounted databases is reused.
const MOUNTED_FOR: Duration = Duration::from_secs(5);
/// A list in a message has at most this many names.
const LISTED: usize = 8;

/// The databases that were typed, each once and in its own spelling, or all of them. `others` are further names
/// that the command accepts.
pub fn chosen(
    status: &GetStatusResponse,
    typed: &[String],
    others: &[&str],
) -> Result<Vec<String>> {
    if typed.is_empty() {
        let all = status.databases.iter().map(|it| it.name.as_str()).chain(others.iter().copied());
        return Ok(all.map(str::to_owned).collect());
    }
    let mut found = Vec::new();
    for name in typed {
        let name = match others.iter().find(|other| other.eq_ignore_ascii_case(name)) {
            Some(other) => (*other).to_owned(),
            None => names::database(status, name)?.name.clone(),
        };
        if !found.contains(&name) {
            found.push(name);
        }
    }
    Ok(found)
}

/// Names for a message. A long list is cut short.
pub fn listed(names: &[impl AsRef<str>]) -> String {
    let first: Vec<&str> = names.iter().take(LISTED).map(AsRef::as_ref).collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// One line for each distinct cause, with everything that it affects.
pub fn by_cause<'a>(problems: impl IntoIterator<Item = (&'a str, String)>) -> Vec<String> {
    let mut causes: Vec<(String, Vec<&str>)> = Vec::new();
    for (name, cause) in problems {
        match causes.iter_mut().find(|(known, _)| *known == cause) {
            Some((_, names)) => names.push(name),
            None => causes.push((cause, vec![name])),
        }
    }
    causes.iter().map(|(cause, names)| format!("{}: {cause}", listed(names))).collect()
}

/// The reasons of a failure on one line.
pub fn cause(failure: &Failure) -> String {
    failure.why.join("; ")
}

/// Whether every other database would fail in the same way.
pub fn is_general(failure: &Failure) -> bool {
    failure.is_about_caller() || failure.check.as_deref() == Some("dag-version")
}

/// Keeps an outage from costing the whole timeout once for every database.
pub struct OutageGuard<'a> {
    admin: &'a Admin,
    has_waited: Cell<bool>,
    mounted: Mutex<Option<(Instant, BTreeSet<String>)>>,
}

impl<'a> OutageGuard<'a> {
    /// A guard that has seen no failure yet.
    pub fn new(admin: &'a Admin) -> Self {
        Self { admin, has_waited: Cell::new(false), mounted: Mutex::new(None) }
    }

    /// Runs the work on one database. Once a database has been waited for in vain, any other one that has no active
    /// copy fails immediately.
    pub async fn run<T>(&self, database: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        if self.has_waited.get() && !self.is_mounted(database).await {
            let failure = Failure::new(Exit::Failed, format!("Cannot reach database {database}."));
            return Err(Failure { gave_up: true, ..failure.why("no copy is known to be active") });
        }
        work.await
            .inspect_err(|failure| self.has_waited.set(self.has_waited.get() || failure.gave_up))
    }

    async fn is_mounted(&self, database: &str) -> bool {
        let mut known = self.mounted.lock().await;
        if known.as_ref().is_none_or(|(at, _)| at.elapsed() >= MOUNTED_FOR) {
            let copies = self.admin.get_status().await.map(|it| it.copies).unwrap_or_default();
            let mounted = copies.into_iter().filter(|copy| copy.status() == CopyStatus::Mounted);
            *known = Some((Instant::now(), mounted.map(|copy| copy.database_name).collect()));
        }
        known.as_ref().is_some_and(|(_, mounted)| mounted.contains(database))
    }
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::Database;

    use super::*;

    #[test]
    fn each_typed_database_is_chosen_once_in_its_own_spelling() {
        let database = |name: &str| Database { name: name.into(), ..Database::default() };
        let databases = ["DB1", "DB2"].map(database).to_vec();
        let status = GetStatusResponse { databases, ..GetStatusResponse::default() };
        let chosen = |typed: &str, others: &[&str]| {
            let typed: Vec<String> = typed.split_whitespace().map(str::to_owned).collect();
            chosen(&status, &typed, others).map(|names| names.join(" "))
        };
        assert_eq!(chosen("", &["directory"]).unwrap(), "DB1 DB2 directory");
        assert_eq!(chosen("db2 Directory DB2", &["directory"]).unwrap(), "DB2 directory");
        assert_eq!(
            chosen("DB1 directory", &[]).unwrap_err().what,
            "There is no database directory."
        );
    }

    #[test]
    fn a_cause_that_affects_500_databases_takes_one_short_line() {
        let names: Vec<String> = (0..500).map(|number| number.to_string()).collect();
        let down = names.iter().map(|name| (name.as_str(), "down".to_owned()));
        let lines = by_cause(down.chain([("x", "full".to_owned())]));
        assert_eq!(lines, ["0, 1, 2, 3, 4, 5, 6, 7 and 492 more: down", "x: full"]);
    }
}
