//! Admits requests, proposes commands, and opens linearizable reads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dag_api::{Problem, Token};
use dag_types::DatabaseId;
use replication::{Committed, Confirmed, Group};
use storage::flusher::Pressure;
use storage::state::StateRead;
use tokio::time::Instant;

use super::ClusterNode;
use crate::journal::{Acknowledged, CopyOf, Event};
use crate::request::admission::{Kind, Permit, Refusal};
use crate::request::calls::{self, Part};
use crate::request::lanes::Passage;
use crate::request::{deadline, status};

/// How long a proposal waits while the flusher is behind.
const SLOW_DOWN: Duration = Duration::from_millis(5);

/// The result of a proposal.
pub struct Answer {
    /// The state machine's reply.
    pub reply: Bytes,
    /// The position of the entry.
    pub token: Token,
}

/// A state to read from.
pub struct Reading {
    pub view: Arc<dyn StateRead>,
    /// The view includes every entry up to this position.
    pub token: Token,
    /// `None` if the response is labelled as possibly stale, and so needs no permission to serve.
    pub confirmed: Option<(Group, Confirmed)>,
}

impl Reading {
    /// Fails unless this node still serves what was read. Call this immediately before responding.
    pub fn still(&self) -> Result<(), Problem> {
        let Some((group, confirmed)) = &self.confirmed else { return Ok(()) };
        let still = group.still_read(confirmed);
        still.map_err(|error| status::read(&error, self.token.database, None))
    }
}

impl ClusterNode {
    /// Admits a request, unless the node is overloaded.
    pub fn admit(&self, database: DatabaseId, kind: Kind, bytes: u64) -> Result<Permit, Problem> {
        calls::about(database);
        let stops = kind != Kind::Read && self.store.pressure(database) == Pressure::Stop;
        let refusal = match stops {
            true => Refusal::Flushing,
            false => match self.admission.admit(database, kind, bytes) {
                Ok(permit) => return Ok(permit),
                Err(refusal) => refusal,
            },
        };
        // The node that serves the database may have capacity.
        let serves = || self.group(database).is_ok_and(|group| group.serving().is_ok());
        match kind != Kind::Read && !serves() {
            true => Err(status::not_active(database, self.hint(database))),
            false => Err(status::admission(&refusal)),
        }
    }

    /// Proposes a command, and waits until it is applied.
    pub async fn propose(
        &self,
        database: DatabaseId,
        request: &str,
        command: impl Into<replication::Command>,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        self.propose_through(None, database, request, command.into(), deadline).await
    }

    /// As [`Self::propose`], but with a passage the deadline is not shortened to one attempt.
    pub async fn propose_through(
        &self,
        passage: Option<Passage>,
        database: DatabaseId,
        request: &str,
        command: replication::Command,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        let group = self.find_group(database, deadline).await?;
        if self.store.pressure(database) == Pressure::Slow {
            calls::spend(Part::HeldBack, tokio::time::sleep(SLOW_DOWN)).await;
        }
        deadline::check(deadline)?;
        self.check_jumped(database, &group)?;
        let committed = match passage {
            None => calls::spend(Part::Commit, group.propose(command, deadline)).await,
            Some(passage) => Box::pin(passage.propose(&group, command, deadline)).await,
        };
        let committed =
            committed.map_err(|error| status::propose(&error, database, self.hint(database)))?;
        if self.journal.is_kept() {
            self.journal_answer(&group, &committed, request, deadline);
        }
        let token = Token { log_part: committed.part, ..self.token(&group, committed.at.index) };
        Ok(Answer { reply: committed.reply, token })
    }

    /// Waits until the other site has everything that this active copy has applied.
    pub async fn pair_applied(
        &self,
        database: DatabaseId,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let paired = calls::spend(Part::Commit, self.group(database)?.pair_applied(deadline)).await;
        paired.map_err(|error| status::propose(&error, database, self.hint(database)))
    }

    /// A linearizable view.
    pub async fn read(&self, database: DatabaseId, deadline: Instant) -> Result<Reading, Problem> {
        let (reading, ()) = self.read_with(database, deadline, |_, _| async {}).await?;
        Ok(reading)
    }

    /// As [`Self::read`], but runs `work` on the view while the voters are being asked. Its result is discarded unless
    /// they confirm the read, so it must have no other effect that depends on the view being current.
    pub async fn read_with<F: Future>(
        &self,
        database: DatabaseId,
        deadline: Instant,
        work: impl FnOnce(Arc<dyn StateRead>, Token) -> F,
    ) -> Result<(Reading, F::Output), Problem> {
        let group = self.find_group(database, deadline).await?;
        let refused = |error| status::read(&error, database, self.hint(database));
        let read =
            calls::spend(Part::Confirm, group.begin_read(deadline)).await.map_err(refused)?;
        self.check_jumped(database, &group)?;
        let view = group.view();
        let token = self.token(&group, read.at().index);
        let result = work(view.clone(), token).await;
        let confirmed =
            calls::spend(Part::Confirm, group.finish_read(read)).await.map_err(refused)?;
        Ok((Reading { view, token, confirmed: Some((group, confirmed)) }, result))
    }

    /// The token for a position in a group's log.
    pub fn token(&self, group: &Group, log_index: u64) -> Token {
        let spec = group.spec();
        let lineage = self.lineage();
        Token {
            database: spec.database,
            lineage,
            generation: spec.generation,
            log_index,
            log_part: 0,
        }
    }

    fn journal_answer(
        &self,
        group: &Group,
        committed: &Committed,
        request: &str,
        deadline: Instant,
    ) {
        let at = committed.at;
        let spec = group.spec();
        let Some(copy) = self.store.copy(spec.database) else { return };
        let log = copy.log();
        let left = deadline.saturating_duration_since(Instant::now());
        let unleased = || self.host.boottime_ns() + left.as_nanos() as u64;
        let leased = committed.counts_until.map(|until| until.0 * 1_000_000);
        self.journal.write(&Event::Acknowledged(Acknowledged {
            copy: CopyOf::new(spec.database, spec.generation, spec.replica),
            term: at.term,
            index: at.index,
            chain: log.chain_at(at.index).map(|chain| chain.to_string()).unwrap_or_default(),
            durable: log.bounds().durable.map_or(0, |at| at.index),
            // It was applied before the response.
            applied: at.index,
            request,
            deadline: leased.unwrap_or_else(unleased),
            checked: committed.checked.map(|at| at.0 * 1_000_000),
        }));
    }
}
