//! The loop in which the control leader starts the work that no operator has to ask for.

use std::collections::BTreeMap;
use std::time::Duration;

use active_manager::control::ControlState;
use dag_node::cluster::reports::{INTERVAL, STALE};
use dag_types::DagVersion;
use tokio::time::Instant;

use crate::{
    Leader, Look, UnderWay, access, backups, balance, cut_link, hook_events, operation,
    raise_version, reach, rebuild, reform, rehearsal, seed, site_failover, site_return, spool,
    timeouts, upgrade, witness,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while a copy is being seeded on any node.
const SEEDING_INTERVAL: Duration = Duration::from_millis(100);

/// What a leader remembers between two checks in one term.
#[derive(Default)]
struct Duties {
    term: u64,
    orphans: BTreeMap<u64, Instant>,
    seeds: seed::Waiting,
    lost: active_manager::reform::LostSince,
    whole: site_return::WholeSince,
    next_spool_seed_ms: u64,
    balance: balance::Waiting,
    in_office: rehearsal::InOffice,
    tenure: reach::Tenure,
    closing_site: Option<String>,
    applicants: active_manager::reach::Applicants,
    adoption: active_manager::control::timing::Adoption,
    hooks: hook_events::Cursor,
    under_way: UnderWay,
}

/// Starts whatever is due while this node leads the control group, until the node is stopped.
pub(crate) async fn run(leader: Leader) {
    let node = leader.node.clone();
    let mut duties = Duties::default();
    let mut control = node.control_changes();
    while !node.stopping.is_cancelled() {
        let term = leader.term().unwrap_or_default();
        if term != duties.term {
            duties = Duties { term, ..Duties::default() };
        }
        if let Some(state) = node.control().filter(|_| term > 0) {
            duties.look(&leader, &state).await;
        }
        let pause = if node.is_seeding() {
            SEEDING_INTERVAL
        } else {
            node.paced(CHECK_INTERVAL).min(2 * INTERVAL)
        };
        let due = Instant::now() + pause;
        tokio::select! {
            () = tokio::time::sleep_until(due) => {}
            _ = control.changed() => {}
            () = node.stopping.cancelled() => {}
        }
        // After a pause of this node, its reports are old through no fault of the others.
        if term > 0 && due.elapsed() > INTERVAL {
            node.ask_all(STALE).await;
        }
    }
}

impl Duties {
    async fn look(&mut self, leader: &Leader, state: &ControlState) {
        let reports = &leader.node.cluster_reports(STALE);
        let look = Look { leader, term: self.term, state, reports, under_way: &self.under_way };
        if state.dag.version() < DagVersion::SERVING {
            return upgrade::look(&look);
        }
        operation::resume_orphaned(&look, &mut self.orphans);
        seed::look(&look, &mut self.seeds);
        reform::look(&look, &mut self.lost);
        rebuild::look(&look);
        raise_version::look(&look);
        timeouts::look(&look, &mut self.adoption);
        witness::look(&look);
        spool::look(&look, &mut self.next_spool_seed_ms);
        access::look(&look);
        backups::look(&look);
        reach::look(&look, &mut self.tenure, &mut self.applicants);
        cut_link::look(&look, &mut self.closing_site);
        site_failover::look(&look);
        rehearsal::look(&look, &mut self.in_office);
        site_return::look(&look, &mut self.whole);
        balance::look(&look, &mut self.balance).await;
        hook_events::look(&look, &mut self.hooks).await;
    }
}
