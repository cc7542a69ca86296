//! Brings every database that is down back into service. `active_manager::recovery` decides each step.

use std::collections::BTreeMap;
use std::time::Duration;

use active_manager::control::{ControlState, DatabaseRecord, OperationState};
use active_manager::recovery::plan::{self, Salvages};
use active_manager::recovery::step::{self, Start, Step};
use active_manager::reform::{Basis, survivors};
use active_manager::rehearsal::journey::is_moved;
use active_manager::report::Reports;
use active_manager::site::{Activation, serving};
use active_manager::{recovery, reform};
use dag_api::Problem;
use dag_node::cluster::reports::STALE;
use dag_types::Millis;
use futures::future::join_all;
use tokio::time::Instant;

use super::operation::{Execution, StepError, StepResult, part_of};
use super::orders::{Leadership, refuse};
use super::reform::Reform;
use super::site::Activate;
use super::{Leader, Plan};

/// How long databases may wait without a reform, beyond the takeover wait.
const WAITING: Duration = Duration::from_secs(90);
/// How long a database that needs an operator is waited for. One of its nodes may still answer.
const STOPPED: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(200);
const CAUSES_SHOWN: usize = 5;

impl Leader {
    /// The site of a recovery that names none.
    pub(super) async fn site_to_recover(&self, state: &ControlState) -> Result<String, Problem> {
        let reports = self.node.ask_all_now().await;
        refuse(&[plan::side_is_named(state, &reports)], "the DAG")?;
        Ok(recovery::site(state, &reports).unwrap_or(&state.dag.primary_site).clone())
    }

    /// Has the failed copies read that may be a database's best source, and chooses the sources.
    pub(super) async fn plan_recovery(
        &self,
        lead: &Leadership,
        (reports, asked): (&Reports, Millis),
        (site, mut activation): (&str, Activation),
    ) -> Activation {
        plan::spare_sites(&lead.state, reports, site, &mut activation);
        // The token of a salvage would not outlast the new lineage.
        let mut unread = plan::to_be_read(&lead.state, reports);
        unread.retain(|_| activation.lost.is_empty());
        let read = join_all(unread.into_iter().map(async |database| {
            let left = survivors(reports, database);
            (database, self.plan_salvage(lead, reports, database, &left).await)
        }));
        let (mut salvages, mut unfinished) = (Salvages::new(), None);
        for (database, (found, examined)) in read.await {
            let is_ranked = plan::is_measured(&lead.state, reports, database);
            unfinished = unfinished.or(examined.and_then(|it| it.unfinished(database, is_ranked)));
            salvages.insert(database.id(), found);
        }
        let mut found = plan::with_control(&lead.state, (reports, asked), activation, &salvages);
        found.checks.extend(unfinished);
        found
    }

    /// Takes the next step of every database that does not serve, until all do or none can.
    pub(super) async fn go_on(&self, at: &Execution, plan: &Activate) -> StepResult {
        let wait = Duration::from_millis(self.node.member()?.lease_times().takeover_wait().0);
        let (consent, mut attempts) = (plan.consent(), BTreeMap::<u64, u32>::new());
        let mut since = Instant::now();
        loop {
            let (lead, known) = self.record(at).await?;
            if known.state() == OperationState::Cancelling && !plan.has_link() {
                return Err(StepError::failed("cancelled"));
            }
            let (state, reports) = (&lead.state, self.node.cluster_reports(STALE));
            // What a node said before it had the link, it said before its gate closed.
            let is_current =
                |node| reports.node(node).is_some_and(|it| it.lineage == state.last_lineage());
            let (served, idle): (Vec<_>, Vec<_>) =
                (state.databases.iter().filter(|it| is_moved(it)))
                    .partition(|it| serving(&reports, it).is_some_and(is_current));
            let (mut causes, mut patience, mut is_reading) = (Vec::new(), STOPPED, false);
            let all = if idle.is_empty() { "all " } else { "" };
            for database in idle {
                let attempts = attempts.entry(database.database).or_default();
                let left = |nodes: &[_]| self.takeover_wait(&lead, nodes);
                let step = step::next(state, &reports, database, (&consent, *attempts), left);
                if !matches!(step, Step::Stop(_) | Step::Done) {
                    patience = wait + WAITING;
                }
                // A salvage or a restore takes as long as reading its source, and has its own limits.
                if is_being_read(state, database) {
                    (since, is_reading) = (Instant::now(), true);
                }
                let cause = match step {
                    Step::Done => continue,
                    Step::Wait(cause) | Step::Stop(cause) => cause,
                    Step::Lift(restrictions) => {
                        for restriction in restrictions {
                            self.order_at(at, restriction.order).await?;
                        }
                        "a restriction is being lifted".into()
                    }
                    Step::Begin(start) => {
                        *attempts += 1;
                        let begun = self.begin_reform(at, (state, database), *start, *attempts);
                        begun.await.map_or_else(|it| it.message, |_| "its reform has begun".into())
                    }
                };
                causes.push(format!("{}: {cause}", database.name));
            }
            let served = served.len();
            if causes.is_empty() {
                return Ok(format!("{all}{served} databases are serving"));
            }
            if since.elapsed() >= patience {
                let causes = causes.join("; ");
                return Err(StepError::failed(format!(
                    "{served} databases are serving, and these are not; {causes}; `dagctl recover \
                     --plan` shows what is left to do"
                )));
            }
            causes.truncate(CAUSES_SHOWN);
            self.report_wait(at, &causes.join("; "), (!is_reading).then_some(since + patience));
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn begin_reform(
        &self,
        at: &Execution,
        (state, database): (&ControlState, &DatabaseRecord),
        Start { basis, node, accepts_one_disk, reform }: Start,
        attempt: u32,
    ) -> Result<u64, Problem> {
        let request = format!("{}-{}-{attempt}", part_of(at.operation, database.database), at.term);
        let plan = Reform {
            node: node.0,
            // A damaged copy fails and is not chosen again. No other obstacle to reading it may prolong the outage.
            verifies: attempt as usize <= database.replicas.len(),
            is_urgent: matches!(basis, Basis::Copy | Basis::OldCopy),
            accepts_one_disk,
            ..Reform::of(state, database, (&basis, &reform), &request)
        };
        self.start(&request, Plan::Reform(plan), at.term, at.caller.clone()).await
    }
}

fn is_being_read(state: &ControlState, database: &DatabaseRecord) -> bool {
    let object = reform::object(database.database);
    let mut plans = state.running().filter(|it| it.object == object).filter_map(Plan::of);
    plans.any(|plan| matches!(plan, Plan::Reform(it) if !it.is_urgent))
}
