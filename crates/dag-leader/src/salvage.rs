//! A database goes on from what is readable of a failed copy.
//!
//! Every node that has files of it builds a salvaged state, and `active_manager::salvage` chooses among them. The rest
//! is an ordinary [`super::reform`].

use active_manager::control::DatabaseRecord;
use active_manager::reform::{self, Survivor};
use active_manager::report::Reports;
use active_manager::restore::missing;
use active_manager::salvage::{self, Remains};
use dag_api::admin::v1 as api;
use dag_types::{Generation, NodeId, ReplicaId};
use futures::future::join_all;

use super::Leader;
use super::orders::Leadership;
use super::source::{self, Examined};

pub(super) const ADVICE: &str = "restore the database with `dagctl db restore`";

impl Leader {
    /// The plan, and what is known of its source. Nothing is chosen before every reachable node has read its copy.
    pub(super) async fn plan_salvage(
        &self,
        lead: &Leadership,
        reports: &Reports,
        database: &DatabaseRecord,
        left: &[Survivor],
    ) -> (reform::Reform, Option<Examined>) {
        let (state, wait) = (&lead.state, self.takeover_wait(lead, &missing(reports, database)));
        let unread = salvage::plan_salvage(state, reports, database, left, wait, &[]);
        if !source::is_needed(&unread.checks) {
            return (unread, None);
        }
        let request = api::ExamineSourceRequest {
            database_id: database.database,
            control_term: lead.term,
            generation: database.generation,
            salvage: true,
            ..api::ExamineSourceRequest::default()
        };
        let nodes = database.replicas.iter().map(|copy| copy.node());
        let nodes = nodes.filter(|node| left.iter().all(|it| it.node != *node));
        let asking = nodes.filter(|node| reports.reaches(*node)).map(|node| {
            let request = request.clone();
            async move { (node, self.examine(node, request).await) }
        });
        let (mut read, mut failures, mut pending, mut silence) = (vec![], vec![], None, None);
        for (node, examined) in join_all(asking).await {
            match examined {
                Examined::Usable(report) => read.push((node, report)),
                Examined::Unusable(why) => failures.push(format!("{}: {why}", state.name_of(node))),
                Examined::Pending(bytes) => *pending.get_or_insert(0) += bytes,
                Examined::Unanswered(why) => silence = Some(why),
            }
        }
        let unfinished = pending.map(Examined::Pending).or(silence.map(Examined::Unanswered));
        read.retain(|_| unfinished.is_none());
        let all: Vec<Remains> = read.iter().map(|(node, report)| remains(*node, report)).collect();
        let mut found = salvage::plan_salvage(state, reports, database, left, wait, &all);
        let chosen =
            read.into_iter().find(|it| found.best.as_ref().is_some_and(|best| best.node == it.0));
        if chosen.is_some() && !failures.is_empty() {
            found.reason.push_str(&format!("; not compared: {}", failures.join("; ")));
        }
        failures.extend(failures.is_empty().then(|| "no node with a copy responds".to_owned()));
        let examined = unfinished.or(chosen.map(|(_, report)| Examined::Usable(report)));
        let examined = examined.unwrap_or_else(|| Examined::Unusable(failures.join("; ")));
        found.checks.push(examined.check(ADVICE));
        (found, Some(examined))
    }
}

fn remains(node: NodeId, report: &api::SourceReport) -> Remains {
    Remains {
        node,
        generation: Generation(report.generation),
        replica: ReplicaId(report.replica_id),
        last: report.last.map(Into::into).unwrap_or_default(),
        lost_entries: report.lost_entries,
        tail_lost: report.tail_lost,
        rows_lost: report.rows_lost,
        lost_mailboxes: report.lost_mailboxes,
        lost_messages: report.lost_messages,
        bad_bodies: report.bad_bodies,
    }
}
