//! Rehearsals of a site activation: the calls, and the scheduled check. `active_manager::rehearsal` decides.

mod hold;
mod steps;

use std::time::Duration;

use active_manager::control::command::RemoveDatabase;
use active_manager::control::rehearsal::{BeginRehearsal, Level, RehearsalRecord};
use active_manager::control::{ControlState, Order};
use active_manager::health::Code;
use active_manager::rehearsal::plan::{self, Evidence, HOLD_MS, RehearsalPlan, SKIPPABLE, Wish};
use active_manager::rehearsal::{self, course};
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_node::node::rehearsals::shown;
use dag_node::request::named::site_named;
use dag_types::{Millis, NodeId};
use tokio::time::Instant;

pub use self::steps::Rehearse;
use super::operation::Execution;
use super::orders::Leadership;
use super::{Caller, Leader, Look, Plan};

/// A new leader may not have heard from every node and console yet, so its first scheduled check waits this long.
const SETTLING: Duration = Duration::from_secs(60);
/// The pause before a scheduled check or a removal that failed is tried again.
const RETRY: Duration = Duration::from_secs(10);

impl Leader {
    /// Says whether and how a site would be rehearsed.
    pub async fn plan_rehearsal(
        &self,
        request: &api::RehearseSiteRequest,
        deadline: Instant,
    ) -> Result<api::PlanRehearsalResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        let wish = wish(&lead.state, request)?;
        admit(&lead.state, &wish)?;
        let found = self.judge_rehearsal(&lead.state, &wish).await;
        let planned = Rehearse::of(&found, "");
        let steps = course::steps(wish.level).iter().map(|step| planned.step_words(*step));
        Ok(api::PlanRehearsalResponse {
            report: Some(shown(&found.record, found.record.started_ms)),
            steps: steps.collect(),
            token: found.token,
        })
    }

    /// Runs a check, or starts a canary or a full rehearsal.
    pub async fn rehearse_site(
        &self,
        request: api::RehearseSiteRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::RehearseSiteResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        let wish = wish(&lead.state, &request)?;
        let record = if wish.level == Level::Check {
            admit(&lead.state, &wish)?;
            self.check_site(&lead.state, &wish, &caller).await?
        } else {
            let operation = match self.node.operation_of(&request.request_id)? {
                Some(operation) => operation,
                None => self.start_rehearsal(&lead, &wish, &request, caller).await?,
            };
            let state = self.confirm(deadline).await?.state;
            let is_it = |it: &RehearsalRecord| {
                it.operation == operation && it.site == wish.site && it.level() == wish.level
            };
            let text = "this request ID was already used for a different request";
            let found = state.rehearsals.into_iter().find(is_it);
            found.ok_or_else(|| Problem::new(Reason::RequestIdReused, text))?
        };
        Ok(api::RehearseSiteResponse { report: Some(shown(&record, self.node.wall().0)) })
    }

    async fn judge_rehearsal(&self, state: &ControlState, wish: &Wish) -> RehearsalPlan {
        let drift = self.node.drift_findings().await;
        let began = Instant::now();
        let reports = self.node.ask_all(STALE).await;
        let is_in_site = |node| state.site_of(NodeId(node)) == wish.site;
        let differs = |it: &api::Warning| {
            let is = |code: Code| it.code == code.name();
            is(Code::PostfixDiffers)
                || ([Code::PostfixStopped, Code::GatewayStopped, Code::UpkeepFailing]
                    .into_iter()
                    .any(is)
                    && is_in_site(it.node_id))
        };
        let machines = self.node.machine_warnings().into_iter().filter(differs);
        let machines = Vec::from_iter(machines.map(|it| format!("{}: {}", it.code, it.message)));
        let evidence = Evidence {
            machines: &machines,
            reports: &reports,
            asked: Millis(began.elapsed().as_millis() as u64),
            drift: drift.as_deref().map_err(|problem| problem.message.as_str()),
            probes: &hold::probes(&self.node),
        };
        plan::plan(state, evidence, wish)
    }

    /// Stores the report of a check, and returns it.
    async fn check_site(
        &self,
        state: &ControlState,
        wish: &Wish,
        caller: &Caller,
    ) -> Result<RehearsalRecord, Problem> {
        let mut record = self.judge_rehearsal(state, wish).await.record;
        record.who.clone_from(&caller.who);
        record.conclude(&format!("{} is ready to take over", wish.site), self.node.wall().0);
        self.order(Order::NoteRehearsal(record.clone()), caller).await?;
        let is_it =
            |it: &&RehearsalRecord| RehearsalRecord { number: 0, ..(*it).clone() } == record;
        self.await_state(|state| state.rehearsals.iter().rfind(is_it).cloned()).await
    }

    async fn start_rehearsal(
        &self,
        lead: &Leadership,
        wish: &Wish,
        request: &api::RehearseSiteRequest,
        caller: Caller,
    ) -> Result<u64, Problem> {
        dag_api::limits::check_request_id(&request.request_id)?;
        admit(&lead.state, wish)?;
        let found = self.judge_rehearsal(&lead.state, wish).await;
        if let Some(check) = found.record.checks.iter().find(|check| check.forbids()) {
            return Err(failed(&check.name, &format!("{}; {}", check.found, check.advice)));
        }
        check_token(&request.token, &found)?;
        let plan = Plan::Rehearse(Rehearse::of(&found, &request.request_id));
        let operation = plan.beginning(&request.request_id);
        let record = RehearsalRecord { who: caller.who.clone(), ..found.record };
        let order = Order::BeginRehearsal(BeginRehearsal { operation, record });
        let (operation, replayed) = self.begin(order, &caller).await?;
        if !replayed {
            self.carry_beside(Execution { operation, plan, term: lead.term, caller });
        }
        Ok(operation)
    }
}

fn failed(check: &str, text: &str) -> Problem {
    Problem::new(Reason::CheckFailed, format!("{check}: {text}")).check(check)
}

fn wish(state: &ControlState, request: &api::RehearseSiteRequest) -> Result<Wish, Problem> {
    let bad = |field, wanted| Err(BadMessage { field, wanted }.into());
    let level = Level::try_from(request.level).unwrap_or(Level::Unspecified);
    match level {
        Level::Unspecified => return bad("level", "a check, a canary or a full rehearsal"),
        Level::Full if !HOLD_MS.contains(&request.hold_ms) => {
            return bad("hold_ms", "5 seconds to 7 days");
        }
        Level::Check | Level::Canary if request.hold_ms != 0 => {
            return bad("hold_ms", "0, except for a full rehearsal");
        }
        Level::Check if !request.skip.is_empty() => return bad("skip", "empty for a check"),
        _ => {}
    }
    if request.skip.iter().any(|name| !SKIPPABLE.contains(&name.as_str())) {
        return bad("skip", "drift or probes");
    }
    let site = site_named(state, request.site.trim())?;
    Ok(Wish { site, level, hold_ms: request.hold_ms, skip: request.skip.clone() })
}

/// Rejects what would make a report meaningless.
fn admit(state: &ControlState, wish: &Wish) -> Result<(), Problem> {
    if let Some(other) = rehearsal::running(state) {
        let text = format!("a {} of {} is in progress", other.level().words(), other.site);
        let next = format!("dagctl ops show {}", other.operation);
        return Err(failed("operation-running", &text).next(next));
    }
    match plan::not_standby(state, &wish.site) {
        Some(why) => Err(failed("standby-site", &why).next("dagctl site status")),
        None => Ok(()),
    }
}

/// A full rehearsal moves users' mail, so it starts only from a plan.
fn check_token(token: &str, found: &RehearsalPlan) -> Result<(), Problem> {
    let why = match token {
        "" if found.record.level() != Level::Full => return Ok(()),
        "" => "a full rehearsal needs the token of a plan",
        token if token == found.token => return Ok(()),
        _ => "the token is not that of a current plan with these options; create a new plan",
    };
    Err(failed("plan-token", why))
}

/// Since when this node has led.
#[derive(Debug, Default)]
pub(super) struct InOffice(Option<Instant>);

/// Runs the scheduled checks, and removes a canary that an interrupted rehearsal has left.
pub(super) fn look(look: &Look<'_>, in_office: &mut InOffice) {
    let node = &look.leader.node;
    let state = look.state;
    let left = state.databases.iter().find(|database| database.canary);
    if let Some(canary) = left.filter(|_| rehearsal::is_quiet(state)) {
        let order = Order::RemoveDatabase(RemoveDatabase { database: canary.database });
        let leader = look.leader.clone();
        look.under_way.once(node, "canary".into(), async move {
            let caller = Caller::node(&leader.node, "its rehearsal has ended");
            if leader.order(order, &caller).await.is_err() {
                leader.node.pause(RETRY).await;
            }
        });
    }
    let settling = SETTLING.min(Duration::from_millis(state.settings.rehearsal_check()));
    if in_office.0.get_or_insert_with(Instant::now).elapsed() < settling {
        return;
    }
    let Some(site) = rehearsal::due_check(state, look.reports.at_ms) else { return };
    let wish = Wish { site: site.into(), level: Level::Check, hold_ms: 0, skip: Vec::new() };
    let leader = look.leader.clone();
    look.under_way.once(node, "rehearsal check".into(), async move {
        let Some(state) = leader.node.control() else { return };
        let caller = Caller::node(&leader.node, "scheduled");
        if let Err(error) = leader.check_site(&state, &wish, &caller).await {
            tracing::debug!(%error, "failed to record a scheduled rehearsal check");
            leader.node.pause(RETRY).await;
        }
    });
}
