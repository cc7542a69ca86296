//! The checks before each round.

use anyhow::{Context as _, ensure};
use backup::{ObjectName, Scope};
use backup_rules::{accepts_dag, is_sole_writer};
use dag_types::DagId;

use crate::context::Context;
use crate::mirror::Saved;

/// The repository has a segment that this agent did not write.
#[derive(Debug, thiserror::Error)]
#[error(
    "another agent is writing to the repository at {location}: it has uploaded {segment}. This one \
     stops, so that the chain of restore points does not fork. Give each agent its own repository. \
     If the other one has been stopped, start this one again"
)]
pub struct SecondAgent {
    location: String,
    segment: ObjectName,
}

/// The repository is still there, its clock agrees with the agent's, and nobody else writes to it.
pub async fn check_repository(
    context: &Context,
    own: Option<ObjectName>,
    sending: Option<ObjectName>,
) -> anyhow::Result<()> {
    let repository = &context.repository;
    repository.refresh().await?;
    let numbered = |name: Option<ObjectName>| name.and_then(|it| Some((it.kind.point()?, it)));
    let latest = repository.latest().map(|latest| latest.segment);
    if let Some(segment) = latest
        && !is_sole_writer(numbered(latest), numbered(own), numbered(sending))
    {
        return Err(SecondAgent { location: repository.location().to_owned(), segment }.into());
    }
    context.checked_now_ms().await.map(drop)
}

/// The nodes belong to the DAG that the repository is for, or to the one that it was restored to.
pub async fn check_dag(context: &Context, saved: &Saved, found: DagId) -> anyhow::Result<()> {
    let repository = &context.repository;
    let known = Some(saved.ledger.dag).filter(|dag| *dag != DagId::NIL).or(repository.config().dag);
    if accepts_dag(found, known, None) {
        return Ok(());
    }
    let marks = repository.marks().await.context("the records of restores cannot be read")?;
    let restored_to = marks.restores.iter().rfind(|it| it.scope == Scope::Dag).map(|it| it.dag);
    ensure!(
        accepts_dag(found, known, restored_to),
        "the nodes belong to the DAG {found}, but the repository at {} is for the DAG {}, and no \
         `dagctl dag restore` has connected the two. Nothing is saved, so that the existing backup \
         stays. Correct `nodes`, or restore the DAG. If it was restored from another repository or \
         with --marks, run `dagctl backup connect`. Any other DAG needs a new repository",
        repository.location(),
        known.unwrap_or_default(),
    );
    Ok(())
}
