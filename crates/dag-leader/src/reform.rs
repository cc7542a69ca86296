//! A database that lost its majority goes on from the best copy that is left. `active_manager::reform` says
//! whether it may, from which copy, and what is lost.
//!
//! ```text
//!  dagctl ──► control leader: checks, verdict, token      (plan only: that was all)
//!               ├──► every node with a copy: stop it, say where its log ends
//!               ├──► the node of the best one: read it (source.rs)
//!               │  the next generation, from the one that ends last       in the control log
//!               ├──► its node makes the first copy of it (driver.rs), and serves
//!               ▼  the others are built anew like any failed copy
//! ```
//! Until the record of the next generation stands nothing has changed but that copies stand still,
//! and a hold ends with its operation. Where it is known that nothing is lost, nobody has to ask.

mod formation;

use std::time::Duration;

use active_manager::control::command::EndReform;
use active_manager::control::pairing::AcceptOneDisk;
use active_manager::control::{ControlState, DatabaseRecord, Operation, OperationState, Order};
use active_manager::course::{Next, Row};
use active_manager::old_copy::last_resort;
use active_manager::reform::{
    self, Basis, LostSince, Survivor, Verdict, in_started_sites, survivors,
};
use active_manager::report::{CopyReport, Reports};
use active_manager::restore::SnapshotPlace;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_node::request::named::named;
use dag_types::{CopyStatus, DatabaseId, Generation, Millis, NodeId};
use seeding::snapshot::SnapshotId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::operation::{Execution, StepError, StepResult, Steps, begun_by};
use super::orders::{Leadership, refuse, show_checks};
use super::source::{self, Examined};
use super::{Caller, Leader, Look, Plan};

/// How long the first copy of a generation may take until it serves.
const SERVE: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(200);
/// What a plan says if its token includes that consent.
pub(super) const ONE_DISK: &str = "accept new mail on one disk until a second copy is level";

/// A database whose majority is lost, and that goes on from one copy, or from a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reform {
    /// The request that began it; a repetition finds the operation by it.
    pub request: String,
    pub database: u64,
    pub name: String,
    /// The incarnation that lost its majority.
    pub generation: u32,
    /// The node whose copy was the best when it was planned.
    pub node: u64,
    /// It is known that nothing is lost; else a person said that it may be.
    pub lossless: bool,
    /// What may be lost, and why, for people.
    pub verdict: String,
    /// 32 hexadecimal digits: no copy is left, and `node` has this snapshot. Empty: it goes on from a copy.
    #[serde(default)]
    pub snapshot: String,
    /// The generation that it begins; 0: the next number.
    #[serde(default)]
    pub next: u32,
    /// No current copy is left, and an operator has accepted a copy of an earlier generation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_old_copy: bool,
    /// An operator has accepted the loss of the salvage plan with this token. Empty: no salvage.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub salvage: String,
    /// The source is read before the generation is formed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verifies: bool,
    /// It is part of a site activation, and waits only a few seconds for the source to be read. Every copy is kept until
    /// it has been merged and its replacement has been admitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_urgent: bool,
    /// An operator has accepted new mail on one disk, until there is a second.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_one_disk: bool,
    /// The term and the index at which the log on `node` ended when it was planned.
    #[serde(default)]
    pub last: (u64, u64),
}

/// A step of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReformStep {
    /// All copies that are left stand still, and the best one begins the next generation.
    Form,
    /// It serves.
    Serve,
}

impl Reform {
    const STEPS: [ReformStep; 2] = [ReformStep::Form, ReformStep::Serve];

    pub(super) fn of(
        state: &ControlState,
        database: &DatabaseRecord,
        (basis, found): (&Basis, &reform::Reform),
        request: &str,
    ) -> Self {
        Self {
            request: request.to_owned(),
            database: database.database,
            name: database.name.clone(),
            generation: database.generation,
            node: found.best.as_ref().map_or(0, |best| best.node.0),
            lossless: found.verdict == Verdict::Zero,
            verdict: match found.missing_after {
                None if found.no_loss_found => format!("no loss was found: {}", found.reason),
                None => format!("{}: {}", verdict_words(&found.verdict), found.reason),
                after => format!("it is missing {}", missing_words(&found.verdict, after)),
            },
            snapshot: match basis {
                Basis::Snapshot(place) => SnapshotId(place.snapshot).to_string(),
                _ => String::new(),
            },
            next: state.next_generation(database).0,
            from_old_copy: *basis == Basis::OldCopy,
            salvage: if let Basis::Salvage(token) = basis { token.clone() } else { String::new() },
            verifies: true,
            is_urgent: false,
            accepts_one_disk: found.accepts_one_disk,
            last: found.best.as_ref().map_or((0, 0), |best| (best.last.term, best.last.index)),
        }
    }

    fn basis(&self) -> Basis {
        match self.snapshot.parse() {
            Ok(SnapshotId(snapshot)) => {
                Basis::Snapshot(SnapshotPlace { node: NodeId(self.node), snapshot })
            }
            Err(_) if self.from_old_copy => Basis::OldCopy,
            Err(_) if self.salvage.is_empty() => Basis::Copy,
            Err(_) => Basis::Salvage(self.salvage.clone()),
        }
    }

    pub(super) fn id(&self) -> DatabaseId {
        DatabaseId(self.database)
    }

    /// The generation that it begins.
    pub(super) fn next_generation(&self) -> Generation {
        Generation(self.next.max(self.generation + 1))
    }

    pub(super) fn words(&self) -> String {
        let Self { name, node, verdict, .. } = self;
        let next = self.next_generation();
        let copy = match self.basis() {
            Basis::Snapshot(_) => "snapshot",
            Basis::OldCopy => "old copy",
            Basis::Copy => "copy",
            Basis::Salvage(_) => "failed copy",
        };
        format!("{name} is reformed from the {copy} on node {node} in generation {next}: {verdict}")
    }

    pub(super) fn step_words(&self, step: ReformStep) -> String {
        let (name, next) = (&self.name, self.next_generation());
        match step {
            ReformStep::Form if !self.snapshot.is_empty() => {
                format!("form generation {next} of {name} from snapshot {}", self.snapshot)
            }
            ReformStep::Form if !self.salvage.is_empty() => format!(
                "form generation {next} of {name} from what is readable; the damaged files go to \
                 the trash once they have been replaced"
            ),
            ReformStep::Form if self.from_old_copy => {
                format!("form generation {next} of {name} from an old copy")
            }
            ReformStep::Form => {
                format!("stop every copy of {name} and form generation {next} from the best one")
            }
            ReformStep::Serve if self.accepts_one_disk => {
                format!("wait until generation {next} of {name} serves, and {ONE_DISK}")
            }
            ReformStep::Serve => format!("wait until generation {next} of {name} serves"),
        }
    }

    /// The request to read the copy or the snapshot that it goes on from; `operation` is 0 for a plan.
    fn examination(
        &self,
        (operation, control_term): (u64, u64),
        found: &reform::Reform,
    ) -> api::ExamineSourceRequest {
        api::ExamineSourceRequest {
            database_id: self.database,
            control_term,
            operation,
            generation: found.generation.0,
            replica_id: found.best.as_ref().map_or(0, |best| best.replica.0),
            snapshot_id: self.snapshot.clone(),
            salvage: false,
        }
    }

    /// What to do if that source is damaged.
    fn without_source(&self) -> String {
        let name = &self.name;
        match self.snapshot.is_empty() {
            true => format!(
                "run `dagctl db reform {name} --plan` again for another copy, or `dagctl db salvage \
                 {name} --plan` if none is left"
            ),
            false => format!(
                "choose another snapshot, or compare with `dagctl db salvage {name} --plan`"
            ),
        }
    }

    /// There is no way back: before the first step is done nothing has changed, and after it the old
    /// generation is no more.
    pub(super) fn course(&self, known: &Operation) -> Next<ReformStep> {
        let mut known = known.clone();
        if known.steps.first().is_some_and(|formed| formed.succeeded) {
            // What is formed is seen through, also where a person would rather not.
            known.state = OperationState::Running.into();
        }
        let row = Row { forward: Self::STEPS.to_vec(), back: |_: &ReformStep| None, halves: false };
        let served = format!("{} serves in generation {}", self.name, self.next_generation());
        row.next(&known, served, format!("{} is unchanged", self.name))
    }
}

impl Steps for Reform {
    type Step = ReformStep;

    async fn next(
        &self,
        _: &Leader,
        _: &ControlState,
        known: &Operation,
    ) -> Result<Next<ReformStep>, Problem> {
        Ok(self.course(known))
    }

    fn describe(&self, step: &ReformStep, _: bool) -> (u64, String) {
        (self.node, self.step_words(*step))
    }

    async fn perform(
        &self,
        leader: &Leader,
        at: &Execution,
        _: u32,
        step: &ReformStep,
    ) -> StepResult {
        match step {
            ReformStep::Form => leader.form_generation(at, self).await,
            ReformStep::Serve => leader.await_generation(at, self).await,
        }
    }
}

/// The basis that a request asks for. One that names none gets the best current copy, or else the best old one.
fn basis_of(request: &api::ReformDatabaseRequest, has_last_resort: bool) -> Result<Basis, Problem> {
    let invalid = |text: String| Problem::new(Reason::InvalidRequest, text);
    match (request.snapshot_id.as_str(), request.salvage) {
        ("", true) => Ok(Basis::Salvage(request.token.clone())),
        ("", false) => Ok(if has_last_resort { Basis::OldCopy } else { Basis::Copy }),
        (_, true) => {
            Err(invalid("a salvage does not use a snapshot; specify only one of them".into()))
        }
        (id, false) => {
            let SnapshotId(snapshot) = id.parse().map_err(|_| {
                invalid(format!("{id} is not a valid snapshot ID")).next("dagctl snapshot list")
            })?;
            Ok(Basis::Snapshot(SnapshotPlace { node: NodeId(request.snapshot_node_id), snapshot }))
        }
    }
}

impl Leader {
    /// Lets a database go on, or says whether and how it would.
    pub async fn reform_database(
        &self,
        request: api::ReformDatabaseRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::ReformDatabaseResponse, Problem> {
        let (lead, lost) = self.confirm_unless_lost(request.plan_only, deadline).await?;
        if let Some(operation) = begun_by(&lead.state, &request.request_id) {
            return Ok(api::ReformDatabaseResponse { operation, ..Default::default() });
        }
        let database = named(&lead.state, &request.database_name)?.clone();
        let reports = self.node.ask_all(STALE).await;
        let mut basis =
            basis_of(&request, last_resort(&lead.state, &reports, &database).is_some())?;
        let left = survivors(&reports, &database);
        let (mut found, mut examined) =
            self.plan_from(&lead, &reports, &database, (&basis, left)).await;
        if let Basis::Salvage(token) = &mut basis {
            token.clone_from(&found.token);
        }
        let plan = Reform::of(&lead.state, &database, (&basis, &found), &request.request_id);
        // The operation reads its source itself, and a plan must not get in its way.
        let is_idle = found.checks.iter().all(|it| it.passed || it.name != "operation-running");
        let has_source = plan.node != 0 && source::is_needed(&found.checks);
        if request.plan_only && !request.salvage && is_idle && has_source {
            let examination = plan.examination((0, lead.term), &found);
            let source = self.examine(NodeId(plan.node), examination).await;
            found.checks.push(source.check(&plan.without_source()));
            examined = Some(source);
        }
        let fenced = active_manager::restore::fenced(&lead.state, &database);
        found.checks.splice(..0, lost.into_iter().chain(fenced));
        let mut response = show(&found, &plan);
        examined.into_iter().for_each(|examined| examined.show(&mut response));
        if request.plan_only || response.examined_bytes.is_some() {
            return Ok(response);
        }
        refuse(&found.checks, &database.name)?;
        check_accepted(&database, &found, &request)?;
        let request_id = request.request_id;
        let operation = self.start(&request_id, Plan::Reform(plan), lead.term, caller).await?;
        Ok(api::ReformDatabaseResponse { operation, ..response })
    }

    /// The plan as things stand now. Only a salvage has its source read for that.
    async fn plan_from(
        &self,
        lead: &Leadership,
        reports: &Reports,
        database: &DatabaseRecord,
        (basis, left): (&Basis, Vec<Survivor>),
    ) -> (reform::Reform, Option<Examined>) {
        if matches!(basis, Basis::Salvage(_)) {
            return self.plan_salvage(lead, reports, database, &left).await;
        }
        let left = in_started_sites(&lead.state, left);
        let wait = |nodes: &[_]| self.takeover_wait(lead, nodes);
        (reform::plan((&lead.state, reports, database), basis, &left, wait), None)
    }

    /// What is left until the gates of these nodes are surely closed; none where this node cannot say.
    pub(super) fn takeover_wait(&self, lead: &Leadership, nodes: &[NodeId]) -> Option<Millis> {
        // They were silent for two lease times before this control group was formed.
        if !nodes.is_empty() && nodes.iter().all(|node| lead.state.is_outside(*node)) {
            return Some(Millis(0));
        }
        let fenced = self.node.fence(nodes);
        fenced.filter(|fenced| fenced.term == lead.term).map(|fenced| fenced.left)
    }

    async fn await_generation(&self, at: &Execution, planned: &Reform) -> StepResult {
        let end = Instant::now() + SERVE;
        let (id, next) = (planned.id(), planned.next_generation());
        if planned.accepts_one_disk {
            let consent = AcceptOneDisk { databases: vec![planned.database], accepts: true };
            self.order_at(at, Order::AcceptOneDisk(consent)).await?;
        }
        loop {
            let (Leadership { state, .. }, _) = self.record(at).await?;
            let reports = self.node.cluster_reports(STALE);
            if let Some(node) = reports.serving(id, next) {
                return Ok(format!("mounted on node {node}"));
            }
            // It serves when that node returns. Until then, this operation must not block another recovery.
            let mut voters = state.database(id).into_iter().flat_map(DatabaseRecord::voters);
            if let Some(lost) = voters.find(|copy| !reports.reaches(copy.node())) {
                let name = state.name_of(lost.node());
                let text =
                    format!("generation {next} was formed, but {name} has become unreachable");
                return Err(StepError::failed(text));
            }
            if let Some(why) = first_copy_failed(&reports, id, next) {
                let text = format!("the first copy of generation {next} failed: {why}");
                return Err(StepError::failed(text));
            }
            if Instant::now() >= end {
                let text = format!("generation {next} was formed, but is not serving after");
                let text = format!("{text} {} s; `dagctl status` shows why", SERVE.as_secs());
                return Err(StepError::failed(text));
            }
            self.report_wait(at, &format!("{} is starting", planned.name), Some(end));
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Begins a reform that loses nothing, where the takeover wait is over.
    async fn reform_by_itself(self, database: DatabaseRecord, found: reform::Reform, term: u64) {
        let fenced = self.node.fence(&found.missing);
        if fenced.is_none_or(|fenced| fenced.term != term || fenced.left > Millis(0)) {
            return;
        }
        let (request, Some(state)) = (self.node.new_id(), self.node.control()) else { return };
        let plan = Plan::Reform(Reform::of(&state, &database, (&Basis::Copy, &found), &request));
        tracing::warn!(db = %database.database, "the database lost its majority but no mail; \
            reforming it automatically");
        let caller = Caller::node(&self.node, "a majority of its voters was lost");
        if let Err(problem) = self.start(&request, plan, term, caller).await {
            tracing::debug!(problem = problem.message, "failed to reform a database");
        }
    }
}

/// Databases that lost their majority, and nothing else, go on; those that serve again are no longer new.
pub(super) fn look(look: &Look<'_>, lost: &mut LostSince) {
    let Look { leader, term, state, reports, under_way } = *look;
    let anew = state.databases.iter().filter(|database| database.reforming != 0);
    for database in anew.filter(|it| reports.serving(it.id(), it.generation()).is_some()) {
        let DatabaseRecord { database, generation, .. } = *database;
        let end = Order::EndReform(EndReform { database, generation, term });
        look.order(reform::object(database), end, String::new());
    }
    let now = leader.node.boottime().0;
    for (database, found) in reform::due_by_itself(state, reports, lost, now) {
        let work = leader.clone().reform_by_itself(database.clone(), found, term);
        under_way.once(&leader.node, reform::object(database.database), work);
    }
}

/// Why the one copy that a generation begins with is not made; the others say that they were left behind.
fn first_copy_failed(
    reports: &Reports,
    database: DatabaseId,
    generation: Generation,
) -> Option<&str> {
    let failed = |copy: &&CopyReport| {
        copy.database == database
            && copy.generation == generation
            && copy.voter
            && copy.status == CopyStatus::Failed
    };
    reports.copies.iter().find(failed).map(|copy| copy.message.as_str())
}

pub(super) fn verdict_words(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Zero => "ZERO",
        Verdict::Unknown => "UNKNOWN",
    }
}

/// The same with the time before which nothing is missing.
fn missing_words(verdict: &Verdict, after: Option<Millis>) -> String {
    let Some(Millis(after)) = after else { return verdict_words(verdict).to_owned() };
    let (day, tenths) = (after / 1000 % 86_400, after % 1000 / 100);
    let (hour, minute, second) = (day / 3600, day / 60 % 60, day % 60);
    format!("nothing that was acknowledged before {hour:02}:{minute:02}:{second:02}.{tenths} UTC")
}

/// A loss is accepted by the token of the plan that stated it.
fn check_accepted(
    database: &DatabaseRecord,
    found: &reform::Reform,
    request: &api::ReformDatabaseRequest,
) -> Result<(), Problem> {
    let refused = |check, text: String| {
        let next = match request.salvage {
            true => format!("dagctl db salvage {} --plan", database.name),
            false => format!("dagctl db reform {} --plan", database.name),
        };
        let text = format!("{check}: {text}");
        Err(Problem::new(Reason::CheckFailed, text).check(check).database(database.id()).next(next))
    };
    match (request.token.as_str(), &found.verdict) {
        ("", Verdict::Zero) => Ok(()),
        ("", Verdict::Unknown) => refused(
            "loss-acknowledged",
            format!(
                "acknowledged mail may be lost: {}; to accept this, pass the token of a plan",
                found.reason
            ),
        ),
        (token, _) if token == found.token => Ok(()),
        _ => refused(
            "plan-token",
            "the plan is out of date: the DAG has changed since it was created".into(),
        ),
    }
}

fn show(found: &reform::Reform, plan: &Reform) -> api::ReformDatabaseResponse {
    api::ReformDatabaseResponse {
        checks: show_checks(&found.checks),
        steps: Reform::STEPS.iter().map(|step| plan.step_words(*step)).collect(),
        verdict: show_verdict(&found.verdict).into(),
        verdict_reason: found.reason.clone(),
        node_id: plan.node,
        generation: plan.next_generation().0,
        missing: found.missing.iter().map(|node| node.0).collect(),
        token: found.token.clone(),
        operation: 0,
        estimated_loss: found.estimated_loss,
        missing_after_ms: found.missing_after.map_or(0, |at| at.0),
        examined_bytes: None,
        source: None,
        no_loss_found: found.no_loss_found,
    }
}

fn show_verdict(verdict: &Verdict) -> api::LossVerdict {
    match verdict {
        Verdict::Zero => api::LossVerdict::Zero,
        Verdict::Unknown => api::LossVerdict::Unknown,
    }
}
