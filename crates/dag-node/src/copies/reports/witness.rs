//! The witness's logs: on the witness by what it knows, elsewhere by its last word.

use active_manager::control::{DatabaseRecord, ReplicaRecord};
use active_manager::report::WitnessReport;
use active_manager::witness::held_for;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, LogId, ReplicaId};

use crate::cluster::Member;
use crate::cluster::reports::STALE;
use crate::copies::CopyNode;

impl CopyNode {
    /// One for each database that has one.
    pub(crate) fn witness_logs(&self) -> Vec<api::WitnessLog> {
        let state = self.control();
        let records = state.iter().flat_map(|state| &state.databases);
        records
            .filter_map(|record| Some(self.witness_log(record, record.witness.as_ref()?)))
            .collect()
    }

    /// The same with whom each holds mail for.
    pub(crate) fn explained_witness_logs(
        &self,
        member: &Member,
        status: &api::GetStatusResponse,
    ) -> Vec<api::WitnessLog> {
        let mut logs = self.witness_logs();
        let Some(state) = self.control().filter(|_| !logs.is_empty()) else { return logs };
        let reports = self.reports_of(member, STALE, &status.copies, &status.gates);
        for log in &mut logs {
            let record = state.database(DatabaseId(log.database_id)).into_iter();
            log.held_for =
                record.flat_map(|it| held_for(&state, &reports, it)).map(|node| node.0).collect();
        }
        logs
    }

    /// The same for decisions.
    pub(super) fn witness_reports(&self) -> Vec<WitnessReport> {
        let report = |log: api::WitnessLog| WitnessReport {
            replica: ReplicaId(log.replica_id),
            running: log.running,
            failure: log.failure,
            last: log.last_log_index,
            released: log.released_index,
            held_bytes: log.held_bytes,
            room_bytes: log.room_bytes,
            voters: log.voters.into_iter().map(ReplicaId).collect(),
            last_change: (log.last_change_term > 0)
                .then_some(LogId { term: log.last_change_term, index: log.last_change_index }),
        };
        self.witness_logs().into_iter().map(report).collect()
    }

    fn witness_log(&self, record: &DatabaseRecord, log: &ReplicaRecord) -> api::WitnessLog {
        let blank = api::WitnessLog {
            database_id: record.database,
            database_name: record.name.clone(),
            node_id: log.node,
            replica_id: log.replica,
            ..api::WitnessLog::default()
        };
        if log.node() != self.id() {
            let said = self.reports.of(log.node()).and_then(|report| {
                let said =
                    report.witness_logs.iter().find(|said| said.replica_id == log.replica)?;
                Some(api::WitnessLog { running: said.running && report.is_fresh(), ..said.clone() })
            });
            return said.unwrap_or(blank);
        }
        if let Some(failure) = self.failed.of_copy(record.id(), log.id()) {
            return api::WitnessLog { failure, ..blank };
        }
        let group = self.member().ok().and_then(|member| member.registry.get(record.id()));
        let Some(group) = group.filter(|group| group.replica() == log.id()) else { return blank };
        let status = group.witness_status();
        let free = self.admission.free_bytes(group.spec().database).unwrap_or(u64::MAX);
        api::WitnessLog {
            running: true,
            voter: group.is_voter(log.id()),
            last_log_index: group.last().map_or(0, |last| last.index),
            released_index: status.released.unwrap_or(0),
            held_bytes: status.held_bytes,
            voters: status.voters.iter().map(|voter| voter.0).collect(),
            last_change_term: status.last_change.map_or(0, |last| last.term),
            last_change_index: status.last_change.map_or(0, |last| last.index),
            room_bytes: free.saturating_sub(self.settings.budget.disk_reserve.0),
            ..blank
        }
    }
}
