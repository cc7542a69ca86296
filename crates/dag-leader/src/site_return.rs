//! A site that was given up comes back, without a command. No database moves for it.
//!
//! ```text
//!  its nodes answer ──► old copies merged (crate::mailboxes::merge), new ones built ──► started ──► votes
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use active_manager::control::command::{self, PlaceControlVoters, SettleVoters};
use active_manager::control::{
    ControlState, DatabaseRecord, Operation, Order, needs_settling, voters,
};
use active_manager::course::{Next, Row};
use active_manager::reform;
use active_manager::removal::MEMBERS;
use active_manager::site::{SITES, can_settle, control_voters, may_gain_vote, whole_again};
use dag_api::Problem;
use dag_types::{DatabaseId, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::operation::{Execution, StepResult, Steps};
use super::{CONTROL, Caller, Leader, Look, Plan};

/// How long a site that was given up is whole before it counts again.
const WHOLE: Duration = Duration::from_secs(5);

/// A site that was given up and counts again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartSite {
    pub site: String,
}

/// A step of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartStep {
    /// Gates open there.
    Start,
    /// Its nodes vote in the control group.
    Votes,
}

impl StartSite {
    pub(super) fn words(&self) -> String {
        format!("site {} has recovered and rejoined the DAG", self.site)
    }
}

impl Steps for StartSite {
    type Step = StartStep;

    async fn next(
        &self,
        _: &Leader,
        _: &ControlState,
        known: &Operation,
    ) -> Result<Next<StartStep>, Problem> {
        let forward = vec![StartStep::Start, StartStep::Votes];
        let row = Row { forward, back: |_: &StartStep| None, halves: false };
        Ok(row.next(known, self.words(), "cancelled".into()))
    }

    fn describe(&self, step: &StartStep, _: bool) -> (u64, String) {
        let site = &self.site;
        let words = match step {
            StartStep::Start => format!("allow gates to open in {site}"),
            StartStep::Votes => format!("let {site} vote in the control group"),
        };
        (0, words)
    }

    async fn perform(
        &self,
        leader: &Leader,
        at: &Execution,
        _: u32,
        step: &StartStep,
    ) -> StepResult {
        match step {
            StartStep::Start => {
                let order = command::StartSite { site: self.site.clone(), term: at.term };
                leader.order_at(at, Order::StartSite(order)).await
            }
            StartStep::Votes => leader.settle_control_voters(at).await,
        }
    }
}

/// Since when each site that was given up is whole.
pub(super) type WholeSince = BTreeMap<String, Instant>;

/// Lets a site count again once it is whole, and databases vote where the started sites want it.
pub(super) fn look(look: &Look<'_>, whole: &mut WholeSince) {
    // A reform from an old copy starts a round of merges even if no site was ever activated.
    note_merges(look);
    if look.state.lineage.len() < 2 {
        return;
    }
    restore_votes(look);
    let now: BTreeSet<String> = whole_again(look.state, look.reports).into_iter().collect();
    whole.retain(|site, _| now.contains(site));
    for site in now {
        let since = *whole.entry(site.clone()).or_insert_with(Instant::now);
        if since.elapsed() >= WHOLE && !look.state.running().any(|known| known.object == SITES) {
            let work = look.leader.clone().start_site(site, look.term);
            look.under_way.once(&look.leader.node, SITES.into(), work);
        }
    }
    for database in look.state.databases.iter().filter(|database| is_misplaced(look, database)) {
        let order = SettleVoters { database: database.database, term: look.term };
        let about = format!("voters of database {}", database.database);
        look.order(
            about,
            Order::SettleVoters(order),
            "a site was declared lost or has rejoined".into(),
        );
    }
}

/// Notes what nodes say that they have merged.
fn note_merges(look: &Look<'_>) {
    let node = &look.leader.node;
    for pending in look.state.pending_merges() {
        let said = match NodeId(pending.node) {
            own if own == node.id() => node.merges.ended(),
            other => node.reports.of(other).and_then(|report| report.merged.clone()),
        };
        if let Some(end) = said.filter(|end| end.round == pending.round) {
            let (messages, changes) = (end.result.messages, end.result.changes);
            let reason = format!("recovered messages: {messages}, changes: {changes}");
            look.order(format!("merge on node {}", end.node), Order::EndMerge(end), reason);
        }
    }
}

/// Nodes that were away when the control group's votes were placed get theirs.
fn restore_votes(look: &Look<'_>) {
    let Look { state, reports, term, .. } = *look;
    let wanted = control_voters(state, &[]);
    let mut now = state.database(CONTROL).map(voters).unwrap_or_default();
    now.sort_unstable();
    let runs = |node: &NodeId| may_gain_vote(state, reports, *node);
    let is_changing = state.running().any(|known| [SITES, MEMBERS].contains(&&*known.object))
        || state.nodes.iter().any(|node| node.is_joining() || node.is_leaving());
    if now != wanted && wanted.iter().all(runs) && !is_changing {
        let order = PlaceControlVoters { nodes: wanted.iter().map(|node| node.0).collect(), term };
        look.order(
            MEMBERS.into(),
            Order::PlaceControlVoters(order),
            "lost nodes have returned".into(),
        );
    }
}

/// Whether a database that serves has a vote in a site that was given up, or lacks one that came back.
fn is_misplaced(look: &Look<'_>, database: &DatabaseRecord) -> bool {
    let (state, id) = (look.state, database.id());
    let is_built = state.seeds.iter().any(|seed| seed.database() == id);
    // Where the witness has a log, `super::witness` places the voters.
    if id == DatabaseId::CONTROL
        || database.witness.is_some()
        || is_built
        || look.reports.settled_voters(id).is_none()
    {
        return false;
    }
    let about = [reform::object(id.0), active_manager::control::move_object(id.0)];
    if state.running().any(|known| about.contains(&known.object)) {
        return false;
    }
    needs_settling(state, database) && can_settle(state, look.reports, database)
}

impl Leader {
    async fn start_site(self, site: String, term: u64) {
        let caller = Caller::node(&self.node, format!("every copy in {site} is healthy"));
        let request = self.node.new_id();
        match self.start(&request, Plan::StartSite(StartSite { site }), term, caller).await {
            Ok(op) => tracing::info!(op, "a site that was declared lost is rejoining the DAG"),
            Err(problem) => tracing::debug!(problem = problem.message, "failed to start a site"),
        }
    }
}
