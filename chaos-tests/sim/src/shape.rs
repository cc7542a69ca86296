//! The cluster that is simulated: two sites of two data nodes each, a witness in a third place, the
//! control group with a voter on every node, the directory, and three mailbox databases.

use std::path::{Path, PathBuf};

use dag_api::admin::v1 as api;
use dag_node::formation::{Own, Stage};
use dag_types::{ActivationId, DagId, DatabaseId, Lineage, NodeId, ReadableVersions, StoreId};
use storage::disk::Disk;

use crate::schedule::Weather;

/// Nodes are numbered from 1.
pub const NODES: u64 = 5;
/// Nodes 1 to 4 hold mailbox databases: 1 and 2 in site 0, 3 and 4 in site 1.
pub const DATA_NODES: u64 = 4;
/// Node 5 is the witness.
pub const WITNESS: u64 = 5;
/// Node 6 belongs to no DAG at the beginning, and may join site 1.
pub const SPARE: u64 = 6;
/// The first mailbox database.
pub const FIRST_DATABASE: u64 = 16;
/// The last mailbox database.
pub const LAST_DATABASE: u64 = 18;
/// Whoever is not a node: the clients.
pub const CLIENTS: u64 = 0;
/// The sites that hold data, by their numbers.
pub const SITES: [&str; 2] = ["alpha", "beta"];
/// Where the witness stands.
const THIRD_PLACE: &str = "gamma";

/// The DAG of a run.
pub const DAG: DagId = DagId([7; 16]);
/// The lineage that it begins with.
pub const LINEAGE: Lineage = Lineage { epoch: 1, activation: ActivationId([1; 16]) };

/// The site of a node: 0, 1, or 2 for the witness's place.
pub fn site(node: u64) -> u64 {
    if node == SPARE { 1 } else { (node - 1) / 2 }
}

/// The mailbox databases.
pub fn mailbox_databases() -> impl Iterator<Item = DatabaseId> {
    (FIRST_DATABASE..=LAST_DATABASE).map(DatabaseId)
}

/// The name of a database.
pub fn name_of(database: DatabaseId) -> String {
    match database {
        DatabaseId::DIRECTORY => "directory".to_owned(),
        database => format!("DB{database}"),
    }
}

/// The nodes of a database, the preferred one first. The databases take turns at the sites.
pub fn copies_of(database: DatabaseId, weather: &Weather) -> Vec<u64> {
    let mut nodes: Vec<u64> = (1..=DATA_NODES).collect();
    nodes.sort_by_key(|node| site(*node) != database.0 % 2);
    if (weather.pair || weather.witness_votes) && database.0 == LAST_DATABASE {
        nodes.truncate(2);
    } else if weather.witness_votes && database.0 != FIRST_DATABASE {
        nodes = if weather.pair { vec![3, 1] } else { vec![3, 4, 1] };
    }
    nodes
}

/// The root folder of a node.
pub fn root_folder(id: u64) -> PathBuf {
    PathBuf::from(format!("/node-{id}"))
}

/// The first store of a node.
pub fn store(id: u64) -> StoreId {
    StoreId([id as u8; 16])
}

/// Where a node listens for the other nodes, front ends and operators.
pub fn addresses(id: u64) -> [String; 3] {
    [1, 2, 3].map(|port| format!("10.0.0.{id}:{port}"))
}

fn definition(weather: &Weather) -> api::DagDefinition {
    let node = |id: u64| {
        let [peer_address, api_address, admin_address] = addresses(id);
        api::NodeDefinition {
            node_id: id,
            name: format!("node{id}"),
            site: SITES.get(site(id) as usize).copied().unwrap_or(THIRD_PLACE).to_owned(),
            witness: id == WITNESS,
            peer_address,
            api_address,
            admin_address,
        }
    };
    let (heartbeat, least, greatest) = weather.timeouts_ms;
    let timeouts = api::TimeoutShape {
        name: String::new(),
        heartbeat_ms: heartbeat as u32,
        election_ms_min: least as u32,
        election_ms_max: greatest as u32,
    };
    api::DagDefinition {
        name: "sim".to_owned(),
        sites: SITES.map(|name| api::SiteDefinition { name: name.to_owned() }).to_vec(),
        nodes: weather.founders().map(node).collect(),
        control_voters: if weather.has_no_witness { vec![1, 3, 4] } else { (1..=NODES).collect() },
        database_timeouts: Some(timeouts.clone()),
        control_timeouts: Some(timeouts),
    }
}

/// Makes a node a member on its disk, in the two rounds of `dagctl dag create`.
pub fn form(disk: &dyn Disk, root: &Path, id: u64, weather: &Weather) {
    let definition = definition(weather);
    let (dag_id, digest) = (DAG.0.to_vec(), definition.digest().to_vec());
    let prepare = api::PrepareDagRequest {
        dag_id: dag_id.clone().into(),
        definition_digest: digest.clone().into(),
        definition: Some(definition),
    };
    let member =
        |id: u64| api::FoundingMember { node_id: id, store_id: store(id).0.to_vec().into() };
    let form = api::FormDagRequest {
        restoring: false,
        dag_id: dag_id.into(),
        definition_digest: digest.into(),
        members: weather.founders().map(member).collect(),
        first_activation_id: LINEAGE.activation.0.to_vec().into(),
        dag_version: ReadableVersions::OURS.newest.0,
    };
    let own = Own { node: NodeId(id), store: store(id), peer_address: addresses(id)[0].clone() };
    let stage = Stage::Unprovisioned.prepare(&own, &prepare).expect("a sound definition");
    let stage = stage.form(&own, &form).expect("all of them are named");
    stage.save(disk, root).expect("an empty disk");
}
