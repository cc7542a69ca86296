//! The control group is formed anew, where it has no majority or sites went on apart. `active_manager::takeover`
//! says whether it may, and by whom. No node leads yet: any of them takes the request.
//!
//! ```text
//!  dagctl ──► any node ── who answers, with which control log? ──► the former
//!    the former: its own promise ──► those of the others ──► what the group is made of ──► the link     each fsynced
//!    its driver makes the new copy (control_copy.rs), which leads and carries the activation on (site.rs)
//! ```

use std::sync::Arc;
use std::time::Duration;

use active_manager::control::{ControlState, FormControl, LineageLink};
use active_manager::recovery::{self, step::Consent};
use active_manager::reform::Survivor;
use active_manager::report::Reports;
use active_manager::site::named_are_silent;
use active_manager::takeover::{self, Participant};
use dac::keeper::Heard;
use dac::message::Message;
use dag_api::admin::v1 as api;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::{LocateMailboxRequest, locate_mailbox_request};
use dag_api::{Problem, Reason};
use dag_node::cluster::peer_calls::HEARING;
use dag_node::cluster::reports::STALE;
use dag_node::node::Node;
use dag_node::request::named::{nodes_named, site_named, with_names};
use dag_node::request::status;
use dag_types::{
    ActivationId, DatabaseId, Generation, Kinship, LineageChain, LogId, NodeId, ReplicaId,
};
use futures::future::{join, join_all};
use replication::gate_wire;
use replication::peer::PeerRegistry as _;
use tokio::time::Instant;

use super::orders::{from_peer, peer_error, refuse, timed};
use super::site::{Activate, check_accepted, last_activation};
use super::{CONTROL, Caller, Leader};

/// How long a node may take to have its promise on disk.
const PROMISE: Duration = Duration::from_secs(3);
/// How long the former may take for a request that was handed to it.
const FORWARD: Duration = Duration::from_secs(20);
const LOOK: Duration = Duration::from_millis(10);

/// Who answers at this moment.
struct Survey {
    state: Arc<ControlState>,
    /// This node's, before anybody was asked.
    chain: LineageChain,
    /// They reach the participants alone.
    reports: Reports,
    participants: Vec<Participant>,
    /// The link that this node would make.
    id: ActivationId,
}

impl Survey {
    fn apart(&self) -> impl Iterator<Item = NodeId> {
        self.reports.nodes.iter().filter(|node| node.apart.is_some()).map(|node| node.node)
    }

    fn request(&self, promise: bool) -> api::TakePartRequest {
        let answering = self.reports.nodes.iter().filter(|it| it.reachable || it.answers_apart);
        api::TakePartRequest {
            dag_id: self.state.dag.dag.clone(),
            activation_id: self.id.0.to_vec().into(),
            answering: answering.map(|node| node.node.0).collect(),
            promise,
        }
    }
}

fn ask_again(text: impl Into<String>) -> Problem {
    Problem::new(Reason::NotActiveCopy, text).database(CONTROL).retry_after(status::SOON)
}

fn being_formed() -> Problem {
    ask_again("the control group is being reformed; try again")
}

impl Leader {
    /// Forms the control group anew for a site, or says whether and how it would. None: that is not needed.
    pub(super) async fn take_over(
        &self,
        request: &api::ActivateSiteRequest,
        caller: &Caller,
    ) -> Result<Option<api::ActivateSiteResponse>, Problem> {
        drop(self.state.forming.try_lock().map_err(|_| being_formed())?);
        let Some(state) = self.node.control() else { return Ok(None) };
        let (site, named) =
            (site_named(&state, &request.site)?, nodes_named(&state, &request.lost)?);
        let survey = self.survey(state, &site).await?;
        let Survey { state, reports, participants, .. } = &survey;
        let to_other_side = |text: String| {
            let mut chosen =
                survey.apart().filter(|it| state.site_of(*it) == site && !named.contains(it));
            match chosen.find_map(|it| Some((it, self.node.endpoint(it, CONTROL)?))) {
                Some((node, endpoint)) => ask_again(text).active(node, endpoint),
                None => ask_again(text),
            }
        };
        if reports.is_forked() && state.dag.primary_site != site {
            let own = &state.dag.primary_site;
            return Err(to_other_side(format!(
                "FORKED: this node follows {own}; send the request to a node that follows {site}"
            )));
        }
        if reports.is_forked() && named.contains(&self.node.id()) {
            let text = "FORKED: this node is declared lost; send the request to the other side";
            return Err(to_other_side(text.into()));
        }
        let is_needed = |former: &&Participant| {
            takeover::is_needed(state, reports, former)
                || takeover::declares_most_lost(state, reports, (&site, &named))
        };
        let Some(former) = takeover::former(participants).filter(is_needed) else {
            // A node may answer on this port alone, and then nobody leads who could say so.
            refuse(&[named_are_silent(state, reports, &named)], &site)?;
            return Ok(None);
        };
        if former.node != self.node.id() {
            return self.forward(former.node, request, caller).await.map(Some);
        }
        let found = takeover::plan(state, reports, participants, (&site, &named));
        let found = match request.recover {
            true => recovery::plan::without_control(state, reports, found),
            false => found,
        };
        let plan = Activate::of(&found, &Consent::to(state, reports, &found), request, true);
        let mut response = plan.show(&found);
        let name = state.name_of(former.node);
        let mut first = vec![format!("reform the control group from the copy on {name}")];
        let lost = takeover::lost_nodes(state, reports, &site);
        first.extend(lost.iter().map(|node| {
            format!("declare {} lost until it returns or is replaced", state.name_of(*node))
        }));
        first.extend(recovery::overrides(state, reports, &found));
        response.steps.splice(..0, first);
        response.former_node = former.node.0;
        response.forked_nodes =
            survey.apart().filter(|_| reports.is_forked()).map(|it| it.0).collect();
        if request.plan_only {
            return Ok(Some(response));
        }
        let _turn = self.state.forming.try_lock().map_err(|_| being_formed())?;
        let is_behind = reports.nodes.iter().any(|node| node.apart == Some(Kinship::Newer));
        if self.node.lineage() != survey.chain.last() || (is_behind && !reports.is_forked()) {
            return Err(being_formed());
        }
        refuse(&found.checks, &site)?;
        check_accepted(&found, request)?;
        response.operation = self.form(&survey, &plan, caller).await?;
        Ok(Some(response))
    }

    /// Asks every known node, on all its ports.
    async fn survey(&self, state: Arc<ControlState>, site: &str) -> Result<Survey, Problem> {
        let (node, began) = (&self.node, Instant::now());
        let chain = node.member()?.peers.chain();
        let others = state.nodes.iter().filter(|other| other.id() != node.id());
        join(node.ask_all(STALE), join_all(others.map(|other| knock(node, other.id())))).await;
        let reports = node.cluster_reports(began.elapsed() + LOOK);
        let id = takeover::link_id(&state, &reports, (site, node.id()), node.random());
        let mut survey = Survey { state, chain, reports, participants: Vec::new(), id };
        let answering = survey.reports.nodes.iter().filter(|report| report.reachable);
        let asking = answering.map(|report| self.ask_participant(&survey, report.node, false));
        survey.participants = join_all(asking).await;
        Ok(survey)
    }

    async fn ask_participant(&self, survey: &Survey, node: NodeId, promise: bool) -> Participant {
        let objection =
            |why: String| Participant { node, objections: vec![why], ..Default::default() };
        let answer = match self.take_part_at(node, survey.request(promise)).await {
            Ok(answer) => answer,
            Err(problem) => return objection(problem.message),
        };
        if survey.state.node(node).is_none_or(|known| known.store != answer.store_id) {
            return objection("it is running from a disk other than the registered one".into());
        }
        let applied = LogId { term: answer.applied_term, index: answer.applied_index };
        let copy = Survivor {
            node,
            replica: ReplicaId::default(),
            last: answer.last.map_or(applied, LogId::from),
            committed: Some(applied),
            terms: answer.terms.into_iter().map(LogId::from).collect(),
            voters: Vec::new(),
            joint: false,
            whole: None,
        };
        let generation = answer.control_generation;
        let named = |why: &String| with_names(&survey.state, why);
        Participant {
            node,
            control: (generation != 0).then_some((Generation(generation), copy)),
            voters: answer.control_voters.into_iter().map(NodeId).collect(),
            objections: answer.objections.iter().map(named).collect(),
        }
    }

    async fn take_part_at(
        &self,
        node: NodeId,
        request: api::TakePartRequest,
    ) -> Result<api::TakePartResponse, Problem> {
        if node == self.node.id() {
            return take_part(&self.node, &request).await;
        }
        from_peer(node, self.node.admin_client(node)?.take_part(timed(request, PROMISE)).await)
    }

    /// The operator may not reach the former, which can be the witness.
    async fn forward(
        &self,
        former: NodeId,
        request: &api::ActivateSiteRequest,
        caller: &Caller,
    ) -> Result<api::ActivateSiteResponse, Problem> {
        if caller.is_forwarded {
            return Err(ask_again(
                "the nodes disagree about which has the most recent control log; try again",
            ));
        }
        let (caller, request) = (Some(caller.forwarded()), Some(request.clone()));
        let request = timed(api::ForwardSiteActivationRequest { caller, request }, FORWARD);
        let answer = self.node.admin_client(former)?.forward_site_activation(request).await;
        let problem =
            |status| Problem::from_status(&status).unwrap_or_else(|| peer_error(former, &status));
        answer.map(|answer| answer.into_inner().response.unwrap_or_default()).map_err(problem)
    }

    /// Gives the operation that the new control group begins with.
    async fn form(
        &self,
        survey: &Survey,
        plan: &Activate,
        caller: &Caller,
    ) -> Result<u64, Problem> {
        let own = self.node.id();
        self.collect_promises(survey, [own]).await?;
        let others = survey.participants.iter().map(|it| it.node).filter(|node| *node != own);
        self.collect_promises(survey, others).await?;

        let branches = survey.apart().filter(|_| survey.reports.is_forked());
        let branches = branches.filter_map(|node| self.node.reports.of(node)?.chain.clone());
        let chain = survey.chain.taken_over(survey.id, &branches.collect::<Vec<_>>());
        let (node, form) = (self.node.clone(), self.form_control(survey, &chain, plan, caller));
        let saved = self.node.blocking(move || node.save_takeover(&form)).await;
        saved.ok_or_else(status::shutting_down)?.map_err(|fault| {
            Problem::new(Reason::Internal, format!("failed to save the new control group: {fault}"))
        })?;
        let link = chain.last();
        tracing::warn!(lineage = %link, "this node is reforming the control group");
        self.node.member()?.gate.tell(Heard::Complete(chain));
        self.await_state(|state| last_activation(state).filter(|_| state.last_lineage() == link))
            .await
    }

    async fn collect_promises(
        &self,
        survey: &Survey,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Result<(), Problem> {
        let answers =
            join_all(nodes.into_iter().map(|node| self.ask_participant(survey, node, true)));
        let refused = answers.await.into_iter().find(|answer| !answer.objections.is_empty());
        let Some(Participant { node, objections, .. }) = refused else { return Ok(()) };
        let (name, why) = (survey.state.name_of(node), objections.join("; "));
        let text = format!(
            "all-take-part: found that {name} does not take part ({why}); needed a promise from \
             every reachable node"
        );
        Err(Problem::new(Reason::CheckFailed, text)
            .check("all-take-part")
            .next("dagctl site status"))
    }

    fn form_control(
        &self,
        survey: &Survey,
        chain: &LineageChain,
        plan: &Activate,
        caller: &Caller,
    ) -> FormControl {
        let Survey { state, reports, id, .. } = survey;
        let mut links: Vec<LineageLink> = chain.links().iter().map(LineageLink::of).collect();
        let here = state.data_nodes(&plan.site).filter(|node| reports.reaches(*node));
        links.last_mut().expect("a chain has a link").awaited = here.map(|node| node.0).collect();
        let old = state.database(CONTROL).and_then(|control| control.replica_on(self.node.id()));
        let lost = takeover::lost_nodes(state, reports, &plan.site);
        FormControl {
            lost_nodes: lost.into_iter().map(|node| node.0).collect(),
            command: self.command(plan.order(*id, 0), caller),
            links,
            former: self.node.id().0,
            from_generation: state.control_generation().0,
            from_replica: old.map_or(0, |old| old.replica),
        }
    }
}

/// Says how this node's control log stands and what it has against a takeover; promises where it is asked to.
pub async fn take_part(
    node: &Node,
    request: &api::TakePartRequest,
) -> Result<api::TakePartResponse, Problem> {
    let (member, id) = (node.member()?, dag_api::convert::activation_id(&request.activation_id)?);
    let answering: Vec<NodeId> = request.answering.iter().copied().map(NodeId).collect();
    let objections = member.gate.objections(id, &answering);
    let mut objections: Vec<String> = objections.iter().map(ToString::to_string).collect();
    if request.promise && objections.is_empty() {
        member.gate.tell(Heard::TakePart(id, answering));
        let end = Instant::now() + PROMISE;
        while node.store.root.promise() != Some(id) && objections.is_empty() {
            tokio::time::sleep(LOOK).await;
            objections.extend(
                (Instant::now() >= end).then(|| "its promise has not been saved to disk".into()),
            );
        }
    }
    let state = node.control().filter(|_| node.has_own_control());
    let status = member.registry.get(CONTROL).map(|group| group.status());
    let voters = status.iter().flat_map(|status| &status.members).filter(|it| it.voter);
    let generation = state.map(|state| state.control_generation());
    let current = status.as_ref().filter(|status| Some(status.generation) == generation);
    let applied = current.and_then(|status| status.applied).unwrap_or_default();
    let log = current.and(node.store.copy(CONTROL)).map(|copy| copy.log().clone());
    Ok(api::TakePartResponse {
        store_id: node.store_id().0.to_vec().into(),
        control_generation: generation.map_or(0, |generation| generation.0),
        control_voters: voters.map(|voter| voter.node.0).collect(),
        applied_index: applied.index,
        applied_term: applied.term,
        last: log.as_ref().and_then(|log| log.bounds().last).map(Into::into),
        terms: log.iter().flat_map(|log| log.terms()).map(Into::into).collect(),
        objections,
    })
}

/// Tries a node's ports for other nodes and for front ends. The gate hears of any answer.
async fn knock(node: &Node, other: NodeId) -> Option<()> {
    let member = node.member().ok()?;
    member.registry.tell(other, gate_wire::write(&Message::AskLineage));
    let connection = node.host.connect(&node.endpoint(other, DatabaseId::DIRECTORY)?).ok()?;
    let mailbox = Some(locate_mailbox_request::Mailbox::Address("nobody@invalid".into()));
    let request = LocateMailboxRequest { mailbox, authoritative: false };
    let mut client = MailboxServiceClient::new(connection);
    if let Err(status) = tokio::time::timeout(HEARING, client.locate_mailbox(request)).await.ok()? {
        // An empty machine at an old address is nobody.
        Problem::from_status(&status).filter(|it| it.reason != Reason::Unprovisioned)?;
    }
    member.peers.heard(other);
    Some(())
}
