//! Which loss databases outlast. A command only notes the choice; the voters follow it at each look, as
//! `active_manager::witness` says.

use active_manager::control::command::SetSurvive;
use active_manager::control::{ControlState, DatabaseRecord, Order};
use active_manager::report::Reports;
use active_manager::witness::{self, layout};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::access::caller::one_line;
use dag_node::cluster::reports::STALE;
use dag_node::request::named::named;
use tokio::time::Instant;

use super::orders::{refuse, show_checks};
use super::{Caller, Leader, Look};

pub(super) fn look(look: &Look<'_>) {
    if let Some(order) = active_manager::disks::ended_consents(look.state, look.reports) {
        let why = "there is a second disk again".into();
        look.order("consents".into(), Order::AcceptOneDisk(order), why);
    }
    for database in &look.state.databases {
        if let Some((order, why)) = witness::due(look.state, look.reports, database) {
            // The log is deleted, so only the audit log can tell later what was wrong with it.
            let old = look.reports.witness(database);
            let why = match old.filter(|log| order.renews && !log.failure.is_empty()) {
                Some(log) => one_line(&format!("{why}; its old one failed: {}", log.failure)),
                None => why.into(),
            };
            look.order(
                format!("voters of database {}", database.database),
                Order::PlaceWitness(order),
                why,
            );
        }
    }
}

impl Leader {
    /// Notes which loss databases shall outlast, or says what that takes and how far it is.
    pub async fn set_survive(
        &self,
        request: api::SetSurviveRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::SetSurviveResponse, Problem> {
        let state = self.confirm(deadline).await?.state;
        check_choice(request.survive())?;
        let databases = match request.database_names.as_slice() {
            [] => state.databases.iter().map(|it| it.database).collect(),
            names => names
                .iter()
                .map(|name| named(&state, name).map(|it| it.database))
                .collect::<Result<_, _>>()?,
        };
        let order = SetSurvive { databases, survive: request.survive };
        let chosen: Vec<DatabaseRecord> = layout::with_survive(&state, &order).collect();
        if !request.plan_only {
            chosen.iter().rev().try_for_each(|it| refuse(&layout::checks(&state, it), &it.name))?;
            self.change(Order::SetSurvive(order), &caller).await?;
        }
        let reports = self.node.ask_all(STALE).await;
        Ok(api::SetSurviveResponse {
            databases: chosen.iter().map(|it| plan(&state, &reports, it)).collect(),
        })
    }
}

/// Refuses a choice that is none, or that some node could not read.
pub(super) fn check_choice(survive: api::Survive) -> Result<(), Problem> {
    if survive == api::Survive::Unspecified {
        return Err(Problem::new(Reason::InvalidRequest, "survive must be either node or site")
            .check("survive"));
    }
    Ok(())
}

fn plan(state: &ControlState, reports: &Reports, chosen: &DatabaseRecord) -> api::SurvivePlan {
    let active = reports.active(chosen.id());
    let after = witness::wanted(state, chosen, active);
    let round_trip = |record| witness::round_trip_us(reports, record, active?);
    api::SurvivePlan {
        database_name: chosen.name.clone(),
        checks: show_checks(&layout::checks(state, chosen)),
        voters: after.voters().map(|voter| voter.node).collect(),
        round_trip_us_before: round_trip(chosen),
        round_trip_us: round_trip(&after),
        done: state.database(chosen.id()) == Some(chosen) && witness::is_reached(reports, &after),
    }
}
