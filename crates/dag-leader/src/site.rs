//! Making a site the one that serves. `active_manager::site` says whether it may, and what becomes of each
//! database.
//!
//! ```text
//!  the others answer:  every database moves ──► primary site ──► control voters
//!  they are silent:    a new lineage without them ──► control voters ──► every database goes on here
//!  only databases are down:  every database goes on (recovery.rs)
//!  no majority here:   the control group anew (takeover.rs) ──► gates open ──► every database goes on ──► voters
//! ```
//! Giving a site up cannot be taken back: its nodes close their gates as soon as they hear of the lineage. The
//! entry that does it begins the operation, so no other one stands in its way.

use std::time::Duration;

use active_manager::control::command::{ActivateSite, ConfirmLink};
use active_manager::control::rehearsal::{is_rehearsed_activation, running_operation};
use active_manager::control::{ControlState, Operation, OperationState, Order};
use active_manager::course::{Next, Row};
use active_manager::movement::is_settled;
use active_manager::recovery::{self, step::Consent};
use active_manager::site::{
    Activation, Failover, Fate, Planned, control_voters, failover, may_gain_vote, plan_activation,
};
use active_manager::sources::Source;
use active_manager::takeover::is_confirmed;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_node::node::sites::show_losses;
use dag_node::request::named::{nodes_named, site_named};
use dag_types::{ActivationId, DatabaseId, Millis, NodeId};
use data_encoding::BASE64;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::balance::ToSite;
use super::operation::{Execution, StepError, StepResult, Steps, begun_by};
use super::orders::{Leadership, refuse, show_checks, unreadable};
use super::reform::ONE_DISK;
use super::{CONTROL, Caller, Leader, Plan};

/// How long a link may take until this node has read it from its control log.
const APPLIED: Duration = Duration::from_secs(10);
/// How long the last moves of a rehearsal that has ended may take.
const LAST_MOVES: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(200);

/// A site that becomes the one that serves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activate {
    /// The request that began it; a repetition finds the operation by it.
    pub request: String,
    pub site: String,
    /// The silent sites that are given up.
    pub lost: Vec<String>,
    pub steps: Vec<ActivateStep>,
    /// Those that move, or go on here.
    pub databases: Vec<(u64, String)>,
    /// The losses and the overrides that its plan has stated: an encoded [`Consent`] in base64.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub consent: String,
    /// The token of its plan, by which a repetition of the command is recognised.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
    /// The paired databases of which the plan has said that they lose nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paired: Vec<u64>,
}

/// A step of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ActivateStep {
    /// Enough nodes have the link of a takeover on disk.
    Confirm,
    /// Every database moves to the site.
    Move,
    /// The control log names the site as the primary one.
    Decide,
    /// The control group's majority stands there.
    Votes,
    /// What served in a lost site goes on here.
    GoOn,
}

impl Activate {
    /// `forms`: the control group is formed anew.
    pub(super) fn of(
        found: &Activation,
        consent: &Consent,
        request: &api::ActivateSiteRequest,
        forms: bool,
    ) -> Self {
        use ActivateStep::{Confirm, Decide, GoOn, Move, Votes};
        let is_lost =
            |it: &Planned| it.is_paired || (it.fate.may_lack_mail() && it.fate != Fate::Waits);
        let steps = match (forms, found.lost.is_empty()) {
            // A change of the voters may take the lead from the former; mail does not wait for that.
            (true, _) => vec![Confirm, GoOn, Votes],
            (false, false) => vec![Votes, GoOn],
            (false, true) if request.recover => vec![GoOn],
            (false, true) if found.databases.iter().any(is_lost) => vec![GoOn, Move, Decide, Votes],
            (false, true) => vec![Move, Decide, Votes],
        };
        // Without a loss those that stand here may still have their voters elsewhere.
        let goes = |it: &&Planned| steps.contains(&Move) || !matches!(it.fate, Fate::Serves(_));
        let databases = found.databases.iter().filter(goes);
        let paired = found.databases.iter().filter(|it| it.is_paired);
        Self {
            request: request.request_id.clone(),
            site: request.site.clone(),
            lost: found.lost.clone(),
            databases: databases.map(|it| (it.database.0, it.name.clone())).collect(),
            steps,
            consent: BASE64.encode(&consent.encode_to_vec()),
            token: found.token.clone(),
            paired: paired.map(|it| it.database.0).collect(),
        }
    }

    /// An unreadable consent accepts nothing.
    pub(super) fn consent(&self) -> Consent {
        let encoded = BASE64.decode(self.consent.as_bytes()).unwrap_or_default();
        Consent::decode(&encoded[..]).unwrap_or_default()
    }

    /// Whether it only recovers databases, and leaves the sites as they are.
    pub(super) fn keeps_sites(&self) -> bool {
        self.steps == [ActivateStep::GoOn]
    }

    /// For a site that has all databases already.
    pub(super) fn after_moves(site: &str, request: &str) -> Self {
        Self {
            request: request.to_owned(),
            site: site.to_owned(),
            steps: vec![ActivateStep::Decide, ActivateStep::Votes],
            ..Self::default()
        }
    }

    /// Whether it begins with a link of the lineage.
    pub(super) fn has_link(&self) -> bool {
        !self.steps.contains(&ActivateStep::Decide) && !self.keeps_sites()
    }

    /// The order that appends that link.
    pub(super) fn order(&self, id: ActivationId, term: u64) -> Order {
        Order::ActivateSite(ActivateSite {
            site: self.site.clone(),
            lost: self.lost.clone(),
            activation: id.0.to_vec().into(),
            term,
            plan: Plan::Activate(self.clone()).written(),
            paired: self.paired.clone(),
        })
    }

    pub(super) fn show(&self, found: &Activation) -> api::ActivateSiteResponse {
        let given_up =
            self.lost.iter().map(|it| format!("declare {it} lost: its gates can no longer open"));
        let failed = found.checks.iter().filter(|check| !check.passed);
        let steps = self.steps.iter().map(|step| self.step_words(*step));
        let consent =
            found.databases.iter().any(|it| it.accepts_one_disk).then(|| ONE_DISK.to_owned());
        api::ActivateSiteResponse {
            checks: show_checks(&found.checks),
            to_declare_lost: failed.flat_map(|check| check.to_declare_lost.clone()).collect(),
            steps: given_up.chain(steps).chain(consent).collect(),
            lost: found.lost.clone(),
            databases: found.databases.iter().map(show_database).collect(),
            token: found.token.clone(),
            was_so: found.is_so,
            site: self.site.clone(),
            ..api::ActivateSiteResponse::default()
        }
    }

    pub(super) fn words(&self) -> String {
        match self.lost.as_slice() {
            [] if self.keeps_sites() => "the databases that were down are recovered".into(),
            [] => format!("site {} is active", self.site),
            lost => {
                format!("site {} is active and continues without {}", self.site, lost.join(", "))
            }
        }
    }

    pub(super) fn step_words(&self, step: ActivateStep) -> String {
        let site = &self.site;
        match step {
            ActivateStep::Move => format!("move all databases to {site}"),
            ActivateStep::Decide => format!("make {site} the primary site"),
            ActivateStep::Confirm => format!("wait until {site} follows the new control group"),
            ActivateStep::Votes => format!("give {site} the majority of the control group"),
            ActivateStep::GoOn if self.keeps_sites() => {
                "recover the databases that are down".into()
            }
            ActivateStep::GoOn => {
                format!("recover {} databases in {site}", self.databases.len())
            }
        }
    }

    /// The planned databases that are not at home in the site yet. Some were there before, or were recovered there.
    async fn still_away(
        &self,
        leader: &Leader,
        at: &Execution,
    ) -> Result<Vec<(u64, String)>, Problem> {
        // A move of the rehearsal that this activation has ended could take a database away again.
        let have_finished = |lead: &Leadership, _: &_| {
            let mut plans = lead.state.running().filter_map(Plan::of);
            !plans.any(|plan| plan.is_part_of_rehearsal(&lead.state))
        };
        let waited = leader.until(at, "no rehearsal moves a database", LAST_MOVES, have_finished);
        if let Err(StepError::LetGo(problem)) = waited.await {
            return Err(problem);
        }
        let (Leadership { state, .. }, _) = leader.record(at).await?;
        let reports = leader.node.ask_all(STALE).await;
        let is_home = |id: DatabaseId| {
            state.database(id).is_none_or(|record| {
                reports.active(id).is_some_and(|at| is_settled(&state, record, at, &self.site))
            })
        };
        Ok(self.databases.iter().filter(|(id, _)| !is_home(DatabaseId(*id))).cloned().collect())
    }

    /// What is decided is seen through, also where a person would rather not.
    fn course(&self, known: &Operation) -> Next<ActivateStep> {
        let mut known = known.clone();
        if self.has_link() {
            known.state = OperationState::Running.into();
        }
        let row = Row { forward: self.steps.clone(), back: |_: &ActivateStep| None, halves: false };
        let stays = format!("cancelled; what moved to {} stays there", self.site);
        row.next(&known, self.words(), stays)
    }
}

impl Steps for Activate {
    type Step = ActivateStep;

    async fn next(
        &self,
        _: &Leader,
        _: &ControlState,
        known: &Operation,
    ) -> Result<Next<ActivateStep>, Problem> {
        Ok(self.course(known))
    }

    fn describe(&self, step: &ActivateStep, _: bool) -> (u64, String) {
        (0, self.step_words(*step))
    }

    async fn perform(
        &self,
        leader: &Leader,
        at: &Execution,
        _: u32,
        step: &ActivateStep,
    ) -> StepResult {
        match step {
            ActivateStep::Move => {
                let skip = vec!["move-block-time".to_owned()];
                let (site, databases) = (self.site.clone(), self.still_away(leader, at).await?);
                let moves = ToSite { site, skip, databases }.moves(at);
                match leader.move_all(at, moves).await? {
                    (OperationState::Done, outcome) => Ok(outcome),
                    (_, outcome) => Err(StepError::failed(outcome)),
                }
            }
            ActivateStep::Decide => {
                let order =
                    ActivateSite { site: self.site.clone(), term: at.term, ..Default::default() };
                leader.order_at(at, Order::ActivateSite(order)).await
            }
            ActivateStep::Confirm => leader.confirm_link(at).await,
            ActivateStep::Votes => leader.settle_control_voters(at).await,
            ActivateStep::GoOn => {
                let outcome = leader.go_on(at, self).await;
                // A failure ends the operation, but the databases that do serve need the new control voters.
                let is_takeover = self.steps.contains(&ActivateStep::Confirm);
                if is_takeover && matches!(outcome, Err(StepError::Failed(_))) {
                    leader.settle_control_voters(at).await?;
                }
                outcome
            }
        }
    }
}

impl Leader {
    /// Makes a site the one that serves, or says whether and how it would.
    pub async fn activate_site(
        &self,
        mut request: api::ActivateSiteRequest,
        caller: Caller,
    ) -> Result<api::ActivateSiteResponse, Problem> {
        // A takeover changes everything that its own repetition would be judged by.
        let begun = self.node.control().and_then(|state| begun_by(&state, &request.request_id));
        if let Some(operation) = begun {
            return Ok(api::ActivateSiteResponse { operation, ..Default::default() });
        }
        if let Some(state) = self.node.control() {
            request.site = match request.recover && request.site.is_empty() {
                true => self.site_to_recover(&state).await?,
                false => site_named(&state, &request.site)?,
            };
        }
        if let Some(response) = self.take_over(&request, &caller).await? {
            return Ok(response);
        }
        let result = self.activate_with_majority(request.clone(), caller.clone()).await;
        let Err(problem) = &result else { return result };
        // Meanwhile a database may have begun to run alone, or another operator may have begun the same plan.
        let lead = self.confirm(Instant::now() + self.node.settings.attempt);
        let is_overtaken = problem.facts.check.as_deref() == Some("sites-paired")
            || !request.token.is_empty()
                && lead.await.is_ok_and(|lead| repeated(&lead.state, &request.token).is_some());
        if is_overtaken { self.activate_with_majority(request, caller).await } else { result }
    }

    pub(super) async fn activate_with_majority(
        &self,
        request: api::ActivateSiteRequest,
        caller: Caller,
    ) -> Result<api::ActivateSiteResponse, Problem> {
        let lead = self.confirm(Instant::now() + self.node.settings.attempt).await?;
        let site = site_named(&lead.state, &request.site)?;
        let named = nodes_named(&lead.state, &request.lost)?;
        let began = Instant::now();
        let reports = self.node.ask_all(STALE).await;
        let asked = Millis(began.elapsed().as_millis() as u64);
        let found = plan_activation(&lead.state, (&reports, asked), &site, &named);
        let found = match request.recover {
            true => self.plan_recovery(&lead, (&reports, asked), (&site, found)).await,
            false => found,
        };
        // Typed by two people, it is one activation.
        let running = under_way(&lead.state, &site).filter(|_| found.lost.is_empty());
        let begun = begun_by(&lead.state, &request.request_id);
        // With nothing left to start, success would claim that this token's plan was carried out.
        let is_idle = begun.is_none() && (running.is_some() || found.is_so);
        let last = repeated(&lead.state, &request.token);
        if is_idle && !request.token.is_empty() && last.is_none() {
            check_accepted(&found, &request)?;
        }
        if let Some(operation) = begun.or(running) {
            return Ok(api::ActivateSiteResponse { operation, site, ..Default::default() });
        }
        let plan =
            Activate::of(&found, &Consent::to(&lead.state, &reports, &found), &request, false);
        let lost: Vec<NodeId> =
            found.lost.iter().flat_map(|it| lead.state.data_nodes(it)).collect();
        let wait = self.takeover_wait(&lead, &lost).filter(|_| !lost.is_empty());
        let wait_ms = wait.map_or(0, |wait| wait.0);
        let mut response = api::ActivateSiteResponse { wait_ms, ..plan.show(&found) };
        response.steps.splice(..0, recovery::overrides(&lead.state, &reports, &found));
        if let Some(rehearsal) = running_operation(&lead.state).filter(|_| !found.is_so) {
            let number = rehearsal.operation;
            response.steps.insert(0, format!("end the rehearsal (operation {number}) where it is"));
        }
        let is_resumed = request.recover && last.is_some_and(|it| it.consent().covers_rest(&found));
        if request.plan_only || found.is_so || is_resumed {
            return Ok(response);
        }
        refuse(&found.checks, &site)?;
        check_accepted(&found, &request)?;
        let operation = match plan.has_link() {
            true => self.give_up(&lead, &plan, &caller).await?,
            false => {
                self.start(&request.request_id, Plan::Activate(plan), lead.term, caller).await?
            }
        };
        Ok(api::ActivateSiteResponse { operation, ..response })
    }

    /// Gives up a site without which every database serves. None is formed anew for it, whatever happens meanwhile.
    pub(super) async fn give_up_outlasted(
        &self,
        due: &Failover,
        caller: &Caller,
    ) -> Result<(), Problem> {
        let lead = self.confirm(Instant::now() + self.node.settings.attempt).await?;
        if failover(&lead.state, &self.node.ask_all(STALE).await).as_ref() != Some(due) {
            return Ok(());
        }
        let mut lost: Vec<String> =
            due.silent.iter().map(|node| lead.state.site_of(*node).to_owned()).collect();
        lost.dedup();
        let without_moves = Activate::after_moves(&due.site, &self.node.new_id());
        let plan = Activate { lost, steps: vec![ActivateStep::Votes], ..without_moves };
        self.give_up(&lead, &plan, caller).await.map(drop)
    }

    /// Appends the link. Gives the operation that began with it.
    async fn give_up(
        &self,
        lead: &Leadership,
        plan: &Activate,
        caller: &Caller,
    ) -> Result<u64, Problem> {
        let nodes: Vec<NodeId> = lead.state.nodes.iter().map(|node| node.id()).collect();
        let id = ActivationId::made_by(self.node.id(), &nodes, false, self.node.random());
        self.order(plan.order(id, lead.term), caller).await?;
        self.await_state(|state| {
            let is_behind = state.last_lineage() == lead.state.last_lineage();
            last_activation(state).filter(|_| !is_behind)
        })
        .await
    }

    /// What is found in this node's control state as soon as that has it.
    pub(super) async fn await_state<T>(
        &self,
        find: impl Fn(&ControlState) -> Option<T>,
    ) -> Result<T, Problem> {
        let (mut changes, mut found) = (self.node.control_changes(), None);
        let waiting = changes.wait_for(|state| {
            found = state.as_deref().and_then(&find);
            found.is_some()
        });
        drop(tokio::time::timeout(APPLIED, waiting).await);
        found.ok_or_else(unreadable)
    }

    /// Waits without a limit: a node that is missing may start again, or is named by the next takeover.
    async fn confirm_link(&self, at: &Execution) -> StepResult {
        loop {
            let (lead, _) = self.record(at).await?;
            let status = self.node.group(CONTROL)?.status();
            // Only a node with the link on its disk is sent the new log.
            let follows = |node| {
                node == self.node.id()
                    || super::members::matched(&lead.state, &status, node).is_some()
            };
            if is_confirmed(&lead.state, follows) {
                return self.order_at(at, Order::ConfirmLink(ConfirmLink { term: at.term })).await;
            }
            self.report_wait(at, "too few of the site's nodes follow the new control group", None);
            tokio::time::sleep(LOOK / 4).await;
        }
    }

    /// The control group's voters stand where the started sites want them. After a loss silent nodes are left out,
    /// and get their votes when they are back.
    pub(super) async fn settle_control_voters(&self, at: &Execution) -> StepResult {
        let (Leadership { state, .. }, _) = self.record(at).await?;
        let reports = self.node.ask_all(STALE).await;
        let nodes = state.nodes.iter().map(|node| node.id()).filter(|_| state.lineage.len() > 1);
        let silent: Vec<NodeId> =
            nodes.filter(|it| !may_gain_vote(&state, &reports, *it)).collect();
        let wanted = control_voters(&state, &silent);
        let wanted: Vec<u64> = wanted.iter().map(|node| node.0).collect();
        self.place_control_voters(at, &wanted).await
    }
}

/// The activations on record, whether they are over or not, the newest first.
fn activations(state: &ControlState) -> impl Iterator<Item = (&Operation, Activate)> {
    state.operations.iter().rev().filter_map(|known| match Plan::of(known)? {
        Plan::Activate(planned) => Some((known, planned)),
        _ => None,
    })
}

pub(super) fn last_activation(state: &ControlState) -> Option<u64> {
    activations(state).next().map(|(known, _)| known.operation)
}

/// The last activation, if it began with the plan of this token.
fn repeated(state: &ControlState, token: &str) -> Option<Activate> {
    activations(state).next().map(|(_, planned)| planned).filter(|it| it.token == token)
}

/// The activation of a site that is under way.
fn under_way(state: &ControlState, site: &str) -> Option<u64> {
    let (known, _) = activations(state).find(|(known, planned)| {
        !known.is_over() && planned.site == site && !is_rehearsed_activation(state, known)
    })?;
    Some(known.operation)
}

fn show_database(planned: &Planned) -> api::SiteDatabase {
    let (fate, node) = match planned.fate {
        Fate::Serves(node) => (api::SiteFate::Serves, Some(node)),
        Fate::Moves(node) => (api::SiteFate::Moves, Some(node)),
        Fate::Waits => (api::SiteFate::Waits, None),
        ref fate => (api::SiteFate::GoesOn, fate.source_node()),
    };
    let missing = match planned.fate {
        Fate::Waits => api::LossVerdict::Unspecified,
        ref fate if fate.may_lack_mail() => api::LossVerdict::Unknown,
        _ => api::LossVerdict::Zero,
    };
    let source = match planned.fate {
        Fate::Salvaged(_) => Source::Salvage.name(),
        Fate::FromSnapshot(..) => Source::Snapshot.name(),
        Fate::FromBackup(_) => Source::Backup.name(),
        _ => "",
    };
    api::SiteDatabase {
        name: planned.name.clone(),
        fate: fate.into(),
        node_id: node.map_or(0, |node| node.0),
        missing: missing.into(),
        missing_after_ms: planned.fate.whole_until().map_or(0, |after| after.0),
        source: source.to_owned(),
        findings: planned.salvage.as_ref().map(|it| it.reason.clone()).unwrap_or_default(),
        earlier_losses: show_losses(&planned.name, &planned.earlier),
        from_old_copy: matches!(planned.fate, Fate::FromOldCopy(..)),
        failed_copy_nodes: planned.failed_copies.iter().map(|node| node.0).collect(),
    }
}

/// What may be missing is accepted by the token of the plan that stated it.
pub(super) fn check_accepted(
    found: &Activation,
    request: &api::ActivateSiteRequest,
) -> Result<(), Problem> {
    let unknown = found.databases.iter().filter(|planned| planned.fate.may_lack_mail()).count();
    let (check, text) = match request.token.as_str() {
        "" if unknown == 0 => return Ok(()),
        "" => (
            "loss-acknowledged",
            format!(
                "databases that may be missing mail: {unknown}, needed: 0, or the token of a \
                 plan that names them"
            ),
        ),
        token if token == found.token => return Ok(()),
        token => (
            "plan-token",
            format!(
                "{token}, needed: the token of a current plan; the DAG has changed since the \
                 plan was created"
            ),
        ),
    };
    let next = match request.recover {
        true => "dagctl recover --plan".to_owned(),
        false => format!("dagctl site activate {} --plan", request.site),
    };
    Err(Problem::new(Reason::CheckFailed, format!("{check}: {text}")).check(check).next(next))
}
