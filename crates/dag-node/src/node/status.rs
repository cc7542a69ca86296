//! The status of the DAG, built from this node's own knowledge without asking any other node.

use active_manager::control::{ActivationPolicy, ControlState};
use active_manager::health::advice::{Adviser, site_failover_in};
use active_manager::health::{self, Code};
use active_manager::reform::cannot_serve;
use active_manager::sources::{self, Loss};
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_format::links;
use dag_types::{DatabaseId, Millis, NodeId};
use prost::Message as _;
use replication::peer::PeerRegistry as _;
use replication::peer::Refusal;

use crate::cluster::reports::{Facts, STALE, as_warning, gates};
use crate::cluster::{Member, peers};
use crate::copies::reports::copies::known_copies;
use crate::copies::reports::seeds;
use crate::node::Node;

impl Node {
    /// The requested copies, with the facts that this node reports to the others.
    pub fn copies(
        &self,
        request: &api::ListCopiesRequest,
    ) -> Result<api::ListCopiesResponse, Problem> {
        let asking = NodeId(request.asking_node);
        let sent = Millis(request.sent_ms);
        let marks = self.member().map(|member| self.marks_for(member, asking, sent));
        let marks = marks.unwrap_or_default();
        if request.only_marks {
            return Ok(api::ListCopiesResponse { marks, ..Default::default() });
        }
        let is_report = asking.0 != 0 && request.node_id == self.id().0 && !self.is_seeding();
        let mut copies = if is_report {
            crate::copies::reports::copies::own_copies(self)
        } else {
            self.explained_copies()
        };
        let name = &request.database_name;
        copies.retain(|copy| {
            (name.is_empty() || copy.database_name.eq_ignore_ascii_case(name))
                && (request.node_id == 0 || copy.node_id == request.node_id)
        });
        let peers = self.member().map(|member| &member.peers);
        peers.iter().for_each(|peers| peers.heard(asking));
        let facts = api::NodeFacts {
            time_ms: self.own_wall_clock().0,
            steady_time: self.steady_time(),
            links: peers.map(|peers| links::beside(&peers.chain())).unwrap_or_default(),
            merged: self.merges.ended().map(|end| end.encode_to_vec().into()).unwrap_or_default(),
            access_revision: self.access.revision(),
            certificate_warnings: self.own_certificate_warnings(),
            consoles: self.consoles.heard(&self.access.policy()),
            backups: self.backups.all().iter().map(|it| it.encode_to_vec().into()).collect(),
            ..self.own_facts()
        };
        let acknowledged = self.store.entries_to_tell(asking);
        let age = Some(self.age());
        let gate = self.own_gate();
        Ok(api::ListCopiesResponse {
            copies,
            age,
            gate,
            facts: Some(facts),
            acknowledged,
            addresses: self.store.addresses.all(),
            witness_logs: if self.is_witness() { self.witness_logs() } else { Vec::new() },
            marks,
            node_hosts: self.access.node_hosts(),
        })
    }

    /// Every copy that this node knows of, with what each seed is waiting for.
    pub fn explained_copies(&self) -> Vec<api::DatabaseCopy> {
        let copies = known_copies(self);
        match self.control().filter(|_| copies.iter().any(|it| seeds::built(it).is_some())) {
            Some(state) => seeds::explain(&state, &self.cluster_reports(STALE), copies),
            None => copies,
        }
    }

    /// The part of the status by which callers choose the node that knows best.
    pub(super) fn status_summary(&self) -> api::GetStatusResponse {
        let stage = self.stage();
        let mut response = api::GetStatusResponse {
            answered_by: Some(self.identity()),
            state: self.state().into(),
            message: self.message(&stage),
            starting: self.is_starting(),
            rolled_back: matches!(self.not_counted(), Some((_, Refusal::OlderBoot { .. }))),
            absences: self.absences.all(),
            ..api::GetStatusResponse::default()
        };
        if let Some(formation) = stage.formation() {
            response.dag_id = formation.dag().0.to_vec().into();
            response.dag_name = formation.api_definition().name;
        }
        if self.member().is_ok() {
            // Clients prefer the youngest response, and a node that has just started has nothing older.
            response.age = (!response.starting).then(|| self.age());
            response.lineage = Some(self.lineage().into());
        }
        response
    }

    /// The status of the DAG, as far as this node knows it.
    pub fn status(&self) -> api::GetStatusResponse {
        // Checked first, so that the summary of a member has its age and lineage.
        let member = self.member();
        let mut response = self.status_summary();
        let Ok(member) = member else {
            response.warnings = self.own_warnings();
            return response;
        };
        response.control = self.control_status();
        response.copies = self.explained_copies();
        if let Some(state) = self.control() {
            response.dag_version = state.dag.version().0;
            response.backups = self.backup_status(&state);
            response.restoring = state.dag.restoring;
            response.directory_restored = state.dag.directory_complete;
            response.rehearsals = self.latest_rehearsals(&state);
            response.probe_outage = self.probe_outage(&state);
            let databases = state.databases.iter().filter(|record| record.is_mailbox_database());
            response.databases = databases.map(|record| self.api_database(record)).collect();
            self.add_recoveries(&state, &mut response.databases);
            response.interruptions = self.interruptions(&state, &response.databases);
            if state.sites.len() > 1 && !response.interruptions.is_empty() {
                let left = site_failover_in(&state, &self.cluster_reports(STALE));
                response.site_failover_in_ms = left.map(|left| left.0);
            }
            self.show_gateways(&state, &mut response);
            self.show_sites(member, &state, &mut response);
        }
        let members = member.peers.members();
        let nodes = members.iter().map(|(id, peer)| self.node_status(*id, peer, &response.copies));
        response.nodes = nodes.collect();
        response.gates = self.gates(member);
        response.certificates = self.certificate_expiries();
        response.queues = self.mail_queues();
        response.witness_logs = self.explained_witness_logs(member, &response);
        response.warnings = self.warnings(member, &response.copies, &response.gates);
        response
    }

    fn add_recoveries(&self, state: &ControlState, databases: &mut [api::Database]) {
        let shown = |it: sources::Recovery| api::Recovery {
            source: it.source.name().to_owned(),
            description: it.words,
            command: it.command.unwrap_or_default(),
            lossless: it.loss == Loss::Nothing,
            unmeasured: it.loss == Loss::Unmeasured,
            complete_until_ms: if let Loss::After(time) = it.loss { time.0 } else { 0 },
        };
        let mut reports = None;
        for database in databases.iter_mut().filter(|it| it.active_node == 0) {
            let Some(record) = state.database(DatabaseId(database.database_id)) else { continue };
            let reports = reports.get_or_insert_with(|| self.cluster_reports(STALE));
            database.recoveries =
                sources::ranked(state, reports, record).into_iter().map(shown).collect();
            let id = record.id();
            let copies = record.replicas.iter();
            let failed = copies.filter(|copy| cannot_serve(state, reports, id, copy));
            database.failed_copy_nodes = failed.map(|copy| copy.node).collect();
            database.superseded = state.is_fenced(id)
                && state.databases.iter().all(|it| !it.holding)
                && self.is_emptied(state, id).unwrap_or(false);
        }
    }

    /// The state of this node's copies, and all warnings.
    pub fn survey(&self) -> Survey {
        let Ok(member) = self.member() else {
            return Survey { copies: Vec::new(), warnings: self.own_warnings() };
        };
        let mut copies = known_copies(self);
        let gates = self.gates(member);
        let warnings = self.warnings(member, &copies, &gates);
        copies.retain(|copy| copy.node_id == self.id().0);
        Survey { copies, warnings }
    }

    fn warnings(
        &self,
        member: &Member,
        copies: &[api::DatabaseCopy],
        gates: &[api::GateStatus],
    ) -> Vec<api::Warning> {
        let members = member.peers.members();
        let name = |id| {
            let known = members.iter().find(|(member, _)| *member == id);
            known.map_or_else(|| format!("node {id}"), |(_, peer)| peer.name.clone())
        };
        let mut warnings = self.own_warnings();
        warnings.extend(self.reported_certificate_warnings(&members, &warnings));
        warnings.extend(gates::warnings(gates, name));
        warnings.extend(self.access_warnings(&members));
        warnings.extend(self.duplicate_warnings(member));
        let found = self.findings(member, copies, gates, &warnings);
        warnings.extend(found);
        warnings.extend(self.console_warnings());
        warnings.extend(self.machine_warnings());
        warnings
    }

    fn control_status(&self) -> Option<api::ControlGroupStatus> {
        let group = self.member().ok()?.registry.get(DatabaseId::CONTROL)?;
        let status = group.status();
        let voters = status.members.iter().filter(|member| member.voter);
        Some(api::ControlGroupStatus {
            leader_node: self.current_active(DatabaseId::CONTROL).map_or(0, |leader| leader.0),
            term: status.term,
            applied_index: status.applied.map_or(0, |at| at.index),
            voters: voters.map(|member| member.node.0).collect(),
        })
    }

    fn node_status(
        &self,
        id: NodeId,
        peer: &peers::Member,
        copies: &[api::DatabaseCopy],
    ) -> api::NodeStatus {
        let own = id == self.id();
        let report = self.reports.of(id);
        let here = |copy: &&api::DatabaseCopy| copy.node_id == id.0;
        let mounted =
            |copy: &&api::DatabaseCopy| here(copy) && copy.status() == api::CopyStatus::Mounted;
        let unheard = self.started.elapsed().as_millis() as u64;
        let Facts { insecure, version, commit, .. } = self.facts_of(id);
        api::NodeStatus {
            node: Some(api::NodeIdentity {
                node_id: id.0,
                name: peer.name.clone(),
                site: peer.site.clone(),
                store_id: peer.store.0.to_vec().into(),
                boot_counter: if own { self.boot().counter } else { peer.boot.counter },
                boot_id: if own { self.boot().id } else { peer.boot.id },
            }),
            api_address: peer.client_address.clone(),
            peer_address: peer.peer_address.clone(),
            admin_address: peer.admin_address.clone(),
            witness: peer.witness,
            reachable: own || report.as_ref().is_some_and(|report| report.is_fresh()),
            last_heard_ms: if own { 0 } else { report.map_or(unheard, |r| r.age_ms()) },
            active_copies: copies.iter().filter(mounted).count() as u32,
            copies: copies.iter().filter(here).count() as u32,
            insecure,
            maintenance: self.maintenance(id).to_owned(),
            version,
            commit,
            maximum_active: self.control().map_or(0, |it| it.node_policy(id).maximum_active),
        }
    }

    /// The operator's setting that keeps active copies away from a node, if any.
    fn maintenance(&self, id: NodeId) -> &'static str {
        let Some(policy) = self.control().map(|state| state.node_policy(id)) else {
            return "";
        };
        match ActivationPolicy::try_from(policy.policy) {
            _ if policy.maintenance.is_some() => "drained",
            Ok(ActivationPolicy::Blocked) => "blocked",
            _ => "",
        }
    }

    /// What is wrong with this node itself.
    fn own_warnings(&self) -> Vec<api::Warning> {
        let mut warnings = Vec::new();
        let own = self.id().0;
        let name = self.identity().name;
        let warning = |code: &str, severity, text: &str, node, database| {
            warning(code, severity, &format!("{name}: {text}"), node, database)
        };
        if self.is_insecure() {
            let text = "a listener is open to other machines without TLS; anyone on the network \
                        path can read mail (insecure = true)";
            warnings.push(warning("INSECURE_LISTENER", api::Severity::Warning, text, own, 0));
        }
        warnings.extend(self.own_certificate_warnings());
        if let [volume, others @ ..] = &self.admission.low_volumes()[..] {
            let text = format!(
                "the volume of {}{} has {} MiB free, which is less than the reserve of {} MiB; {}",
                volume.path.display(),
                if others.is_empty() { "" } else { " (and of other copies)" },
                volume.free >> 20,
                self.settings.budget.disk_reserve.0 >> 20,
                Code::DiskLow.advice().replace("NODE", &name),
            );
            warnings.push(warning(Code::DiskLow.name(), api::Severity::Error, &text, own, 0));
        }
        warnings
    }

    /// What is wrong with the DAG as this node knows it.
    fn findings(
        &self,
        member: &Member,
        copies: &[api::DatabaseCopy],
        gates: &[api::GateStatus],
        told: &[api::Warning],
    ) -> Vec<api::Warning> {
        let control = self.control();
        let name = |id| control.as_ref().map_or_else(|| format!("node {id}"), |it| it.name_of(id));
        let failed = copies.iter().filter_map(|copy| failure(copy, name));
        let Some(state) = control.as_ref().filter(|_| !self.is_starting()) else {
            return failed.collect();
        };
        let mut reports = self.reports_of(member, STALE, copies, gates);
        reports.control.leader = self.current_active(DatabaseId::CONTROL);
        let mut found = health::findings(state, &reports);
        found.retain(|found| !is_redundant(found, gates, told));
        found.iter_mut().for_each(|found| add_obstacle(found, copies));
        let mut adviser = Adviser::new(state, &reports, &found);
        if self.not_counted().is_some() {
            adviser.distrust_outage();
        }
        failed.chain(found.iter().map(|found| as_warning(found, adviser.advice(found)))).collect()
    }
}

/// What a node knows at one moment.
pub struct Survey {
    /// Its own copies.
    pub copies: Vec<api::DatabaseCopy>,
    /// Everything that is wrong in the DAG.
    pub warnings: Vec<api::Warning>,
}

/// The warning for a failed copy, with the reason that its node reports.
fn failure(copy: &api::DatabaseCopy, name: impl Fn(NodeId) -> String) -> Option<api::Warning> {
    if !copy.status().is_failed() {
        return None;
    }
    let node = copy.node_id;
    let database = copy.database_id;
    let text = format!("{} on {}: {}", copy.database_name, name(NodeId(node)), copy.message);
    Some(warning(Code::CopyFailed.name(), api::Severity::Error, &text, node, database))
}

/// Adds the reason why the seed of a new copy is not progressing.
fn add_obstacle(found: &mut health::Finding, copies: &[api::DatabaseCopy]) {
    let is_meant = |copy: &&api::DatabaseCopy| {
        found.code == Code::CopyInitializing
            && found.node == Some(NodeId(copy.node_id))
            && found.database == Some(DatabaseId(copy.database_id))
    };
    let seed = copies.iter().find(is_meant).and_then(|copy| copy.seed.as_ref());
    if let Some(seed) = seed.filter(|seed| !seed.message.is_empty()) {
        found.message = format!("{} ({})", found.message, seed.message);
    }
}

/// Failed copies and closed gates have more precise warnings of their own. A node that has not reported its lineage
/// cannot be judged by it.
fn is_redundant(found: &health::Finding, gates: &[api::GateStatus], told: &[api::Warning]) -> bool {
    let node = found.node.map_or(0, |node| node.0);
    match found.code {
        Code::CopyFailed | Code::GateClosed => true,
        Code::DiskLow if found.database.is_none() => {
            told.iter().any(|told| told.code == Code::DiskLow.name() && told.node_id == node)
        }
        Code::LineageDiffers => {
            let gate = gates.iter().find(|gate| gate.node_id == node);
            gate.is_none_or(|gate| gate.lineage.is_none())
        }
        _ => false,
    }
}

pub(super) fn warning(
    code: &str,
    severity: api::Severity,
    message: &str,
    node_id: u64,
    database_id: u64,
) -> api::Warning {
    let code = code.to_owned();
    let message = message.to_owned();
    let severity = severity.into();
    api::Warning { code, severity, message, node_id, database_id, ..api::Warning::default() }
}
