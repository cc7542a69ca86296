//! Sites, the witness, the control group's voters, hosts, timeouts.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use super::{Code, Lint};
use crate::control::{ControlState, DatabaseRecord, NodeRecord, Timeouts};

/// A round trip of up to a fifth of the default heartbeat interval does not cause elections.
const NEAR_US: u64 = 30_000;

impl Lint<'_> {
    pub(super) fn layout(&mut self) {
        self.control_voters();
        self.witness();
        self.sites();
        self.hosts();
        self.timeouts();
    }

    fn control_voters(&mut self) {
        let voters = voters(self.state.database(DatabaseId::CONTROL));
        let found = self.voter_list(&voters);
        // One node alone is told as a single site; a second finding says nothing more.
        if voters.len() < 3 && self.state.nodes.len() > 1 {
            let advice = "give the DAG three voters: two data nodes and a witness, or three data \
                          nodes";
            self.of_dag(Code::FewControlVoters, "control group", found, advice);
        } else if voters.len() > 1 && voters.len().is_multiple_of(2) {
            let advice = "use an odd number of control voters; with two sites, add a witness";
            self.of_dag(Code::EvenControlVoters, "control group", found, advice);
        }
    }

    fn witness(&mut self) {
        let (state, sites) = (self.state, data_sites(self.state));
        let voters = voters(state.database(DatabaseId::CONTROL));
        let Some(witness) = state.nodes.iter().find(|node| node.witness) else {
            if sites.len() == 2 {
                let names: Vec<&str> = sites.keys().copied().collect();
                let found = format!("sites {} and no witness", names.join(" and "));
                let advice = "add a witness at a third site: a small machine that hosts no \
                              databases and holds mail, encrypted, only during an outage";
                self.of_dag(Code::NoWitness, &state.dag.name, found, advice);
            }
            return self.control_majority();
        };
        if !voters.contains(&witness.id()) {
            let found = "it does not vote in the control group".to_string();
            let advice = "omit the witness, or let it vote instead of a data node";
            self.of_node(Code::WitnessWithoutVote, witness, found, advice);
        } else if sites.len() > 1 && sites.contains_key(witness.site.as_str()) {
            let found = format!("it is in site {}, which holds databases", witness.site);
            let advice =
                "place the witness at a third site that does not fail together with a data site";
            self.of_node(Code::WitnessInDataSite, witness, found, advice);
        }
        self.control_majority();
    }

    /// A site without which the control group has no majority, where that is not said already.
    fn control_majority(&mut self) {
        let sites = data_sites(self.state);
        let said = self.has(Code::WitnessInDataSite);
        if sites.len() < 2 || said {
            return;
        }
        let voters = voters(self.state.database(DatabaseId::CONTROL));
        for site in sites.keys() {
            let left = voters.iter().filter(|node| self.state.site_of(**node) != *site).count();
            if left <= voters.len() / 2 {
                let found = format!("losing it leaves {left} of {} control voters", voters.len());
                let advice = "spread the control voters over three sites, so that a majority \
                              survives the loss of any one";
                self.of_dag(Code::ControlMajorityInSite, &format!("site {site}"), found, advice);
            }
        }
    }

    fn sites(&mut self) {
        let sites = data_sites(self.state);
        if let (1, Some((site, nodes))) = (sites.len(), sites.iter().next()) {
            let found = match nodes.len() {
                1 => format!("1 node, in site {site}"),
                count => format!("{count} nodes, all in site {site}"),
            };
            let advice = "add a second site with `dagctl site add` if mail must stay available \
                          during a site outage";
            return self.of_dag(Code::SingleSite, &self.state.dag.name, found, advice);
        }
        // Three sites share their databases: there one node in each is the plan.
        let alone = sites.iter().filter(|(_, nodes)| nodes.len() == 1 && sites.len() == 2);
        for (site, nodes) in alone {
            let found = format!("{} is its only node with databases", self.name(nodes[0]));
            let advice = "run two nodes in each of the two sites";
            self.of_dag(Code::SiteWithOneNode, &format!("site {site}"), found, advice);
        }
    }

    /// Nodes whose addresses name the same host.
    fn hosts(&mut self) {
        let mut hosts: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for node in &self.state.nodes {
            hosts.entry(host(node)).or_default().push(node.id());
        }
        for (host, nodes) in hosts.iter().filter(|(_, nodes)| nodes.len() > 1) {
            let found = format!("nodes {}", self.names(nodes.iter().copied()));
            let advice = "run each node on its own machine";
            self.of_dag(Code::SharedHost, &format!("host {host}"), found, advice);
        }
    }

    /// Whether all data nodes are in one site, and each has measured a short round trip to the witness.
    fn is_witness_near(&self) -> bool {
        let state = self.state;
        let Some(witness) = state.nodes.iter().find(|node| node.witness) else { return false };
        let is_near = |node: &NodeId| {
            let measured =
                self.reports.node(*node).and_then(|it| it.round_trips_us.get(&witness.id()));
            measured.is_some_and(|round_trip| *round_trip <= NEAR_US)
        };
        let sites = data_sites(state);
        sites.len() == 1 && sites.values().flatten().all(is_near)
    }

    /// Voters in several sites want the timeouts of a wide area network.
    fn timeouts(&mut self) {
        if self.is_witness_near() {
            return;
        }
        let state = self.state;
        let spread = |database: &&DatabaseRecord| sites_of(state, &voters(Some(database))) > 1;
        let control = state.database(DatabaseId::CONTROL).filter(spread);
        let databases = state.databases.iter().filter(|db| db.id() != DatabaseId::CONTROL);
        let groups = [
            ("control group", control.is_some(), state.dag.control_timeouts),
            ("databases", databases.filter(spread).count() > 0, state.dag.database_timeouts),
        ];
        for (subject, spread, timeouts) in groups {
            let timeouts = timeouts.unwrap_or(Timeouts::DEFAULT);
            if spread && timeouts.election_ms_min < Timeouts::WAN.election_ms_min {
                let advice = "run `dagctl dag timeouts wan`; if the sites are as close as rooms of \
                              one building, no change is needed";
                self.of_dag(Code::ShortTimeouts, subject, timeouts.to_string(), advice);
            }
        }
    }
}

/// The nodes of each site that hold databases.
pub(super) fn data_sites(state: &ControlState) -> BTreeMap<&str, Vec<NodeId>> {
    let mut sites: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for node in state.nodes.iter().filter(|node| !node.witness) {
        sites.entry(&node.site).or_default().push(node.id());
    }
    sites
}

pub(super) fn voters(database: Option<&DatabaseRecord>) -> Vec<NodeId> {
    let copies = database.into_iter().flat_map(|database| &database.replicas);
    copies.filter(|copy| copy.voter).map(|copy| copy.node()).collect()
}

/// In how many sites these nodes stand.
pub(super) fn sites_of(state: &ControlState, nodes: &[NodeId]) -> usize {
    nodes.iter().map(|node| state.site_of(*node)).collect::<BTreeSet<_>>().len()
}

fn host(node: &NodeRecord) -> &str {
    node.peer_address.rsplit_once(':').map_or(&node.peer_address, |(host, _)| host)
}
