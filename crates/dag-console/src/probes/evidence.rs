//! Turns unmeasured time into an interruption once the nodes or a person have confirmed an outage.

use std::collections::BTreeMap;
use std::ops::Range;

use dag_api::admin::v1::Absence;
use service_health::availability::overlap;
use service_health::incident::START_MAX_MS;
use service_health::probe::Component;

use crate::console::Console;
use crate::state::calendar::HOUR;
use crate::state::probes::Outage;
use crate::watch::Snapshot;

pub fn outages(console: &Console, now: u64) -> Vec<Outage> {
    let databases: Vec<String> = console.probes.record().databases().map(str::to_owned).collect();
    let mut outages = of_nodes(&console.watch.current(), now);
    outages.extend(console.status_page.stated_outages(&console.settings.groups, &databases));
    outages
}

/// A database was down while none of its copies ran, or while the control group had no majority to keep a gate open.
/// Voters change more often than copies do, so they are evidence for a shorter time.
fn of_nodes(snapshot: &Snapshot, now: u64) -> Vec<Outage> {
    let Some(status) = snapshot.best().filter(|_| snapshot.is_live()) else { return Vec::new() };
    let mut absences: BTreeMap<u64, Vec<Range<u64>>> = BTreeMap::new();
    for response in snapshot.responses.iter().filter(|it| it.dag_id == status.dag_id) {
        let Some(node) = &response.answered_by else { continue };
        let seconds = |it: &Absence| it.from_ms / 1_000..it.until_ms / 1_000;
        absences.insert(node.node_id, response.absences.iter().map(seconds).collect());
    }
    let without = |nodes: &[u64], needed: usize, age_max: u64| {
        let known = nodes.iter().filter_map(|id| absences.get(id).map(Vec::as_slice));
        let mut periods = overlap(known, needed);
        periods.retain(|it| it.end + age_max > now);
        periods
    };
    let voters = status.control.as_ref().map_or(&[][..], |it| &it.voters);
    let gates_closed = without(voters, voters.len().div_ceil(2), HOUR);
    let mut outages = Vec::new();
    for database in &status.databases {
        let copies = status.copies.iter().filter(|it| it.database_id == database.database_id);
        let nodes: Vec<u64> = copies.map(|it| it.node_id).collect();
        let periods = without(&nodes, nodes.len(), START_MAX_MS / 1_000);
        for period in periods.iter().chain(&gates_closed) {
            let outage = |component| (database.name.clone(), component, period.clone());
            outages.extend(Component::PROMISED.map(outage));
        }
    }
    outages
}
