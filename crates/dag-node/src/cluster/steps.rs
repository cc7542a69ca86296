//! Steps of long operations that this node takes: each at most once, also where it is sent again.
//!
//! A control leader that slept through its deposition wakes and sends its step again; a new leader
//! finds a step begun and not answered, and sends it again on purpose. So the highest step of each
//! operation is on the disk before it is carried out. What is lower is refused; the very same step
//! is answered with what came of it the first time, as long as this process knows that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::ControlState;
use dac::step_fence::{Admission, StepFence, StepId};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::take_step_request::What;
use dag_api::{Problem, Reason};
use dag_format::meta::TakenStep;
use dag_types::{DatabaseId, ReplicaId};
use replication::{MembersError, TransferError};
use storage::identity::NodeRoot;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::cluster::ClusterNode;
use crate::journal::{Event, Journal, StepState};

/// How long the target's log may take to become level; writes are held meanwhile.
const LEVEL: Duration = Duration::from_secs(5);
/// How long the joint change of a database's voters may take.
const VOTERS: Duration = Duration::from_secs(8);
const LOOK: Duration = Duration::from_millis(10);
/// Why a step fails on a node whose copy no longer leads. The step is not passed on to the new leader, because only
/// this node's fence knows that it was taken.
pub const INTERRUPTED: &str = "an election in the database interrupted the move";

/// What came of a step, in words, or why it was not done.
pub type Outcome = Result<String, Problem>;

/// A step that is asked of this node.
#[derive(Debug, Clone, Copy)]
pub struct Asked {
    /// Of which operation.
    pub operation: u64,
    /// What it does, in a word for the journal.
    pub kind: &'static str,
    /// Which step, and of which control leader.
    pub id: StepId,
}

impl Asked {
    /// Tells the journal how far it is.
    pub fn tell(self, journal: &dyn Journal, state: StepState) {
        let Self { operation, kind, id: StepId { term, step } } = self;
        journal.write(&Event::Step { operation, kind, step: step.into(), term, state });
    }
}

/// The steps that this node took.
#[derive(Debug)]
pub struct Steps {
    taken: Mutex<Taken>,
    /// The last operation that changed the voters of each database here.
    voters_placed_by: std::sync::Mutex<BTreeMap<DatabaseId, u64>>,
}

#[derive(Debug)]
struct Taken {
    fence: StepFence,
    /// Of this process; none while the step is under way.
    outcomes: BTreeMap<(u64, u32), watch::Receiver<Option<Outcome>>>,
}

impl Steps {
    /// As the node's root remembers them.
    pub fn of(root: &NodeRoot) -> Self {
        let taken = root.taken_steps().into_iter();
        let taken =
            taken.map(|taken| (taken.operation, StepId { term: taken.term, step: taken.step }));
        let fence = StepFence::restore(taken.collect());
        Self {
            taken: Mutex::new(Taken { fence, outcomes: BTreeMap::new() }),
            voters_placed_by: std::sync::Mutex::default(),
        }
    }

    /// The last operation that changed the voters of this database here.
    pub fn voters_placed_by(&self, database: DatabaseId) -> Option<u64> {
        self.placements().get(&database).copied()
    }

    fn placements(&self) -> std::sync::MutexGuard<'_, BTreeMap<DatabaseId, u64>> {
        self.voters_placed_by.lock().expect("no holder of this lock panics")
    }

    /// Carries a step out, unless it was taken before or comes too late. The work goes on where
    /// whoever asked goes away.
    pub async fn take<W>(&self, node: &ClusterNode, asked: Asked, work: W) -> Outcome
    where
        W: Future<Output = Outcome> + Send + 'static,
    {
        let mut taken = self.taken.lock().await;
        let admission = taken.admit(node, asked).inspect_err(|_| {
            asked.tell(&*node.journal, StepState::Refused);
        })?;
        save(node, &taken.fence).await?;
        let key = (asked.operation, asked.id.step);
        let outcome = match admission {
            Admission::Repetition => taken.outcomes.get(&key).cloned(),
            Admission::Take => {
                let outcome = begin(node, asked, work);
                taken.outcomes.insert(key, outcome.clone());
                Some(outcome)
            }
        };
        drop(taken);
        let Some(mut outcome) = outcome else { return Err(forgotten(asked)) };
        let known = outcome.wait_for(Option::is_some).await.ok().and_then(|known| known.clone());
        known.unwrap_or_else(|| Err(forgotten(asked)))
    }
}

impl Taken {
    /// Decides about a step, and forgets those of operations that are over.
    fn admit(&mut self, node: &ClusterNode, asked: Asked) -> Result<Admission, Problem> {
        let Asked { operation, id, .. } = asked;
        let over = finished(node);
        if over(operation) {
            let text = format!("operation {operation} is over; its step {} is late", id.step);
            return Err(refused("operation-running", text));
        }
        self.fence.forget(&over);
        self.outcomes.retain(|(operation, _), _| !over(*operation));
        let admission = self.fence.admit(operation, id);
        admission.map_err(|stale| refused("step-term", stale.to_string()))
    }
}

impl ClusterNode {
    /// Takes a step of an operation. A sender that a later control leader has replaced moves nothing.
    pub async fn take_step(
        self: &Arc<Self>,
        request: api::TakeStepRequest,
    ) -> Result<api::TakeStepResponse, Problem> {
        let what = request.what.ok_or_else(|| {
            Problem::new(Reason::InvalidRequest, "the step says nothing").check("what")
        })?;
        let kind = match what {
            What::Transfer(_) => "transfer",
            What::Voters(_) => "voters",
        };
        let id = StepId { term: request.control_term, step: request.step };
        let asked = Asked { operation: request.operation, kind, id };
        let (_, known) = self.group(DatabaseId::CONTROL)?.role();
        if request.control_term < known {
            asked.tell(&*self.journal, StepState::Refused);
            let text = format!(
                "step {} of operation {} comes from the control leader of term {}, and term {known} \
                 is known here",
                request.step, request.operation, request.control_term
            );
            return Err(Problem::new(Reason::CheckFailed, text).check("control-term"));
        }
        let (this, operation) = (self.clone(), request.operation);
        let work = async move {
            match what {
                What::Transfer(step) => this.transfer(&step).await,
                What::Voters(step) => this.change_voters(operation, &step).await,
            }
        };
        let outcome = self.steps.take(self, asked, work).await?;
        Ok(api::TakeStepResponse { outcome })
    }

    /// Hands the leadership of a database that is active here to another copy.
    async fn transfer(&self, step: &api::TransferStep) -> Result<String, Problem> {
        let database = DatabaseId(step.database_id);
        let group = self.group(database)?;
        let to = ReplicaId(step.to_replica);
        let moved = group.transfer(to, Instant::now() + LEVEL).await;
        moved.map_err(|error| not_transferred(database, &error))?;
        Ok(format!("handed to replica {to}"))
    }

    /// Waits until the control log says here that the operation runs. Before, this node's own driver would
    /// take its changes for something left behind, and undo them.
    async fn until_known(&self, operation: u64, end: Instant) -> Result<(), Problem> {
        while !self.control().is_some_and(|state| runs(&state, operation)) {
            if Instant::now() >= end {
                let text = format!("operation {operation} does not run, as far as is known here");
                return Err(Problem::new(Reason::CheckFailed, text).check("operation-running"));
            }
            tokio::time::sleep(LOOK).await;
        }
        Ok(())
    }

    /// Makes these copies the voters of a database that is active here; all others become learners.
    async fn change_voters(
        &self,
        operation: u64,
        step: &api::VotersStep,
    ) -> Result<String, Problem> {
        let database = DatabaseId(step.database_id);
        let group = self.group(database)?;
        let by = Instant::now() + VOTERS;
        self.until_known(operation, by).await?;
        self.steps.placements().insert(database, operation);
        let members = group.status().members.into_iter();
        let members = members
            .map(|known| {
                (known.replica, replication::Member { node: known.node, log_only: known.log_only })
            })
            .collect();
        let voters = step.replicas.iter().copied().map(ReplicaId).collect();
        let changed = group.change_members(&members, &voters, by).await;
        changed.map_err(|error| {
            let text = match error {
                MembersError::NotLeader(_) => INTERRUPTED.to_owned(),
                error => error.to_string(),
            };
            Problem::new(Reason::CheckFailed, text).check("voters").database(database)
        })?;
        Ok(format!("{} copies vote", step.replicas.len()))
    }
}

/// Whether an operation runs, by the control log as it is applied here.
fn runs(state: &ControlState, operation: u64) -> bool {
    state.running().any(|known| known.operation == operation)
}

fn not_transferred(database: DatabaseId, error: &TransferError) -> Problem {
    let check = match error {
        TransferError::NotLeader(_) => "active",
        TransferError::NotAVoter { .. } => "voter",
        TransferError::Target(_) => "reachable",
        TransferError::MayNotCampaign => "may-campaign",
        TransferError::Behind { .. } => "level",
        TransferError::Repaired { .. } => "transfer",
    };
    let text = match error {
        TransferError::NotLeader(_) => INTERRUPTED.to_owned(),
        error => error.to_string(),
    };
    Problem::new(Reason::CheckFailed, text).check(check).database(database)
}

/// Does the work beside the caller, who may go away. The journal knows first.
fn begin<W>(node: &ClusterNode, asked: Asked, work: W) -> watch::Receiver<Option<Outcome>>
where
    W: Future<Output = Outcome> + Send + 'static,
{
    let (done, outcome) = watch::channel(None);
    let journal = node.journal.clone();
    asked.tell(&*journal, StepState::Begun);
    node.spawn(async move {
        let ended = work.await;
        asked.tell(&*journal, if ended.is_ok() { StepState::Done } else { StepState::Failed });
        drop(done.send(Some(ended)));
    });
    outcome
}

/// Which operations are over, by this node's own control log.
fn finished(node: &ClusterNode) -> impl Fn(u64) -> bool + use<> {
    let state = node.control();
    move |operation| state.as_ref().is_some_and(|state| is_over(state, operation))
}

/// Whether an operation is over. Numbers only grow, so one that is not above the newest known and
/// does not run has ended.
pub fn is_over(state: &ControlState, operation: u64) -> bool {
    let newest = state.operations.iter().map(|known| known.operation).max().unwrap_or(0);
    operation <= newest && !state.running().any(|known| known.operation == operation)
}

async fn save(node: &ClusterNode, fence: &StepFence) -> Result<(), Problem> {
    let steps = fence.taken().iter();
    let steps = steps.map(|(operation, taken)| TakenStep {
        operation: *operation,
        term: taken.term,
        step: taken.step,
    });
    let (root, steps) = (node.store.root.clone(), steps.collect());
    match node.blocking(move || root.save_steps(steps)).await {
        Some(Ok(())) => Ok(()),
        Some(Err(fault)) => Err(Problem::new(Reason::CopyFailed, fault.to_string())),
        None => Err(crate::request::status::shutting_down()),
    }
}

fn refused(check: &'static str, text: String) -> Problem {
    Problem::new(Reason::CheckFailed, text).check(check).database(DatabaseId::CONTROL)
}

fn forgotten(asked: Asked) -> Problem {
    let Asked { operation, id, .. } = asked;
    let text = format!(
        "step {} of operation {operation} was taken here before this node started again, and what \
         came of it is not known",
        id.step
    );
    Problem::new(Reason::OutcomeUnknown, text).database(DatabaseId::CONTROL)
}
