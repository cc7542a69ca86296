//! The DAG's version is raised, by a person or after a day in which every node ran the newer program.
//!
//! ```text
//!  control leader: every node reads it? ──► each node: only such programs from now on (node.meta)
//!                                           all did: RaiseVersion in the control log
//!                                           one did not: the others take it back
//! ```
//! So a node that is started with the older program is refused by its own root, before anything is opened, and
//! never meets an entry that it cannot read.

use std::time::Duration;

use active_manager::check::refusal;
use active_manager::control::Order;
use active_manager::control::command::RaiseVersion;
use active_manager::raising::{Raising, is_due, plan_raising};
use active_manager::report::{NodeReport, Reports};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_types::{DagVersion, NodeId, ReadableVersions};
use futures::future::join_all;
use tokio::time::Instant;

use super::orders::{Leadership, from_peer, refuse, show_checks, timed};
use super::{CONTROL, Caller, Leader, Look};

/// How long a node may take to write it down.
const STEP: Duration = Duration::from_secs(5);
/// The pause before an automatic raise that an old client has blocked is considered again.
const BLOCKED: Duration = Duration::from_secs(60);
const SUBJECT: &str = "the DAG's version";

impl Leader {
    /// Raises the version, or says whether it could be.
    pub async fn raise_version(
        &self,
        request: api::RaiseDagVersionRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::RaiseDagVersionResponse, Problem> {
        let api::RaiseDagVersionRequest { plan_only, skip, .. } = request;
        let (lead, lost) = self.confirm_unless_lost(plan_only, deadline).await?;
        // Another node may be the only one that an old gateway reports to.
        let (reports, _) = tokio::join!(self.node.ask_all(STALE), self.node.compare_machines(true));
        let mut plan = self.plan_raise(&lead, reports.clone(), skip).await?;
        plan.checks.splice(..0, lost);
        let response = show(&plan, &reports);
        if plan_only || plan.to == plan.from && refusal(&plan.checks, SUBJECT).is_none() {
            return Ok(response);
        }
        refuse(&plan.checks, SUBJECT)?;
        let nodes = lead.state.nodes.iter().map(|node| node.id()).collect();
        self.raise(&lead, nodes, plan.to, &caller).await?;
        Ok(api::RaiseDagVersionResponse { dag_version: plan.to.0, changed: true, ..response })
    }

    async fn plan_raise(
        &self,
        lead: &Leadership,
        reports: Reports,
        skip: Vec<String>,
    ) -> Result<Raising, Problem> {
        let state = lead.state.clone();
        let planning = self.node.with_ledger(move |_, ledger| {
            plan_raising(&state, &reports).with_clients(&state, &reports, ledger, &skip)
        });
        planning.await
    }

    async fn raise_by_itself(self) {
        let Ok(lead) = self.confirm(Instant::now() + STEP).await else { return };
        let plan = self.plan_raise(&lead, self.node.cluster_reports(STALE), Vec::new()).await;
        let Some(plan) = plan.ok().filter(Raising::is_possible) else {
            self.node.pause(BLOCKED).await;
            return;
        };
        let caller = Caller::node(&self.node, "every node has run the new release for a day");
        let nodes = lead.state.nodes.iter().map(|node| node.id()).collect();
        match self.raise(&lead, nodes, plan.to, &caller).await {
            Ok(()) => tracing::info!(version = %plan.to, "raised the DAG's version"),
            Err(problem) => {
                tracing::warn!(problem = problem.message, "the DAG's version was not raised");
            }
        }
    }

    /// Raises the version once all of these nodes have noted it.
    async fn raise(
        &self,
        lead: &Leadership,
        nodes: Vec<NodeId>,
        to: DagVersion,
        caller: &Caller,
    ) -> Result<(), Problem> {
        let _one_at_a_time = self.state.raising.lock().await;
        let ask = |version: DagVersion| {
            let request =
                api::RequireDagVersionRequest { dag_version: version.0, control_term: lead.term };
            join_all(nodes.iter().map(move |node| self.require_at(*node, request)))
        };
        let asked: Result<Vec<()>, Problem> = ask(to).await.into_iter().collect();
        if let Err(problem) = asked {
            // Another raise may have committed while this one waited.
            ask(lead.state.dag.version().max(self.node.dag_version())).await;
            return Err(problem);
        }
        self.adopt_default_retention(lead, to).await?;
        let order = RaiseVersion { version: to.0, term: lead.term };
        self.order(Order::RaiseVersion(order), caller).await.map(drop)
    }

    async fn require_at(
        &self,
        node: NodeId,
        request: api::RequireDagVersionRequest,
    ) -> Result<(), Problem> {
        if node == self.node.id() {
            return self.require_version(request).await.map(drop);
        }
        let answer = self.node.admin_client(node)?.require_dag_version(timed(request, STEP)).await;
        from_peer(node, answer).map(drop)
    }
}

/// Raises it without anybody asking, where that is due.
pub(super) fn look(look: &Look<'_>) {
    if is_due(look.state, look.reports) {
        look.under_way.once(
            &look.leader.node,
            SUBJECT.into(),
            look.leader.clone().raise_by_itself(),
        );
    }
}

impl Leader {
    /// Notes which programs may be this node from now on.
    pub async fn require_version(
        &self,
        request: api::RequireDagVersionRequest,
    ) -> Result<api::RequireDagVersionResponse, Problem> {
        let refused = |check, text: String| Problem::new(Reason::CheckFailed, text).check(check);
        // A failed copy of the control group may be waiting for this very raise.
        let has_failed = self.node.failed.of(CONTROL).is_some();
        let known = if has_failed { 0 } else { self.node.group(CONTROL)?.role().1 };
        if request.control_term < known {
            let text = format!(
                "this node is in term {known}, but the request is from term {}",
                request.control_term
            );
            return Err(refused("control-term", text));
        }
        let version = DagVersion::of(request.dag_version);
        let (reads, current) = (ReadableVersions::OURS, self.node.dag_version());
        if !reads.includes(version) || version < current {
            let text = format!(
                "version {version} was requested, but this release supports {reads} and the DAG \
                 is at version {current}"
            );
            return Err(refused("dag-version", text));
        }
        let node = self.node.clone();
        let state = self.state.clone();
        let noted = self.node.blocking(move || {
            let root = &node.store.root;
            let mut raise = state.tentative_raise.lock().expect("no panic while held");
            let noted = root.dag_version();
            match raise.decide(noted, version.max(node.dag_version()), request.control_term) {
                lower if lower < noted => root.withdraw_version(lower),
                version => root.require_version(version),
            }
        });
        match noted.await {
            Some(Ok(())) => Ok(api::RequireDagVersionResponse {}),
            Some(Err(fault)) => Err(Problem::new(Reason::Internal, fault.to_string())),
            None => {
                Err(Problem::new(Reason::Internal, "recording the DAG version was interrupted"))
            }
        }
    }
}

fn show(plan: &Raising, reports: &Reports) -> api::RaiseDagVersionResponse {
    let versions = |report: &NodeReport| api::NodeVersions {
        node_id: report.node.0,
        silent: !report.reachable,
        program_version: report.version.clone(),
        oldest_dag_version: report.reads.oldest.0,
        newest_dag_version: report.reads.newest.0,
    };
    api::RaiseDagVersionResponse {
        dag_version: plan.from.0,
        newest_dag_version: plan.to.0,
        checks: show_checks(&plan.checks),
        nodes: reports.nodes.iter().map(versions).collect(),
        changed: false,
    }
}
