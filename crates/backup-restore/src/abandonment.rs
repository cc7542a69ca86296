//! Ends a restore that will never finish, so that its point can expire and mailboxes can be erased again.

use backup::{Mark, Repository, Restore, Scope};
use dag_admin::check::CheckLine;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_admin::words;
use jiff::Timestamp;
use serde::Serialize;

use crate::holding;
use crate::repository::cannot_use;
use crate::saved::exact;

/// The plan to abandon one restore.
#[derive(Debug, Serialize)]
pub struct Abandonment {
    /// The number that selects the restore.
    pub restore: u32,
    /// What it restores, where to, and since when.
    pub description: String,
    /// The checks that it has to pass.
    pub checks: Vec<CheckLine>,
    /// The mark has been written.
    pub abandoned: bool,
    #[serde(skip)]
    start: Restore,
}

impl Abandonment {
    /// Plans it for the unfinished restore with this number, or else for the only one.
    pub async fn plan(repository: &Repository, number: Option<u32>) -> Result<Self> {
        let marks = repository.marks().await.map_err(cannot_use("read the restore marks"))?;
        let open = marks.unfinished_restores();
        let is_meant = |mark: &&Restore| number.is_none_or(|number| number == mark.jump);
        let start = match open.iter().copied().filter(is_meant).collect::<Vec<_>>()[..] {
            [only] => only.clone(),
            [] if open.is_empty() => return Err(unclear("No restore is unfinished.", &open)),
            [] => return Err(unclear("No unfinished restore has this number.", &open)),
            _ => return Err(unclear("Several restores are unfinished; give a number.", &open)),
        };
        let checks = vec![point_unneeded(repository, &start).await?];
        let (restore, description) = (start.jump, describe(&start));
        Ok(Self { restore, description, checks, abandoned: false, start })
    }

    /// Writes the mark. The caller has looked at the checks.
    pub async fn apply(&mut self, repository: &Repository) -> Result {
        let mark = Mark::Restore(self.start.abandonment(Timestamp::now()));
        repository.write_mark(mark).await.map_err(cannot_use("abandon the restore"))?;
        self.abandoned = true;
        Ok(())
    }
}

fn unclear(what: &str, open: &[&Restore]) -> Failure {
    let why = open.iter().map(|mark| format!("{}: {}", mark.jump, describe(mark))).collect();
    Failure { why, reason: Some("RESTORE_NOT_FOUND"), ..Failure::new(Exit::Failed, what) }
}

fn describe(Restore { scope, point, dag, time, .. }: &Restore) -> String {
    let what = match scope {
        Scope::Dag => "everything".to_owned(),
        Scope::Database(name) => format!("database {name}"),
        Scope::Mailboxes(ids) => words::mailboxes(ids.len() as u64),
    };
    format!("{what} from point {point} into DAG {dag}, started at {}", exact(*time))
}

/// A point that was taken during the restore has only the held messages of the mailboxes that were waiting.
async fn point_unneeded(repository: &Repository, start: &Restore) -> Result<CheckLine> {
    let mut is_needed = false;
    if let Some((latest, name)) = repository.latest().zip(holding::name(&start.scope)) {
        let header = repository.header(latest.number).await;
        let header = header.map_err(cannot_use("read the latest restore point"))?;
        let mut holding = header.databases.iter().filter(|it| it.is_holding);
        is_needed =
            header.dag == start.dag && holding.any(|it| it.name.eq_ignore_ascii_case(&name));
    }
    let limit = "a latest point that does not depend on this restore";
    let value = if is_needed { "a latest point that was taken during this restore" } else { limit };
    Ok(CheckLine {
        advice:
            "the mail of the waiting mailboxes would expire. Finish the restore, or if its DAG \
                 is lost, restore the latest point onto new nodes"
                .to_owned(),
        ..CheckLine::new("point-unneeded", value, limit, !is_needed)
    })
}
