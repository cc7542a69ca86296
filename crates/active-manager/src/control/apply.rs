//! The transitions of the control group.

mod activation;
mod addresses;
pub(super) mod joining;
pub(super) mod members;
pub(super) mod operation;
pub(super) mod reform;
mod removal;
mod restoring;
pub(super) mod seed;
pub(super) mod site;
pub(super) mod takeover;
mod version;
mod witness;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Applied, Change, Digest, Fault, decode, read, read_digest};
use dag_types::request::{self, Seen};
use dag_types::{Boot, DagVersion, DatabaseId, Generation, LogId, NodeId, StateView, StoreId};
use prost::Message;

use super::activation::{SETTINGS, Settings};
use super::command::{
    Command, CreateDag, CreateDatabase, Founder, NoteSnapshot, Order, RegisterBoot, SnapshotNote,
};
use super::definition::{Definition, NodeDefinition, is_name, name_problem};
use super::record::{
    COUNTERS, Counters, DAG, DATABASES, DagRecord, DatabaseRecord, LINEAGE, LineageLink, LinkKind,
    NAMES, NODES, NamedDatabase, NodeRecord, ReplicaRecord, SITES, SiteRecord, Survive, number_key,
    text_key,
};
use super::response::{
    BootRegistered, BootTurnedBack, Changed, DagCreated, DagExists, DatabaseCreated, FailedCheck,
    InvalidName, NameTaken, NoDag, Outcome, Problems, Rejection, RequestIdReused, Response,
    UnknownNode, UnknownStore,
};
use super::state::ControlState;
use super::{access, audit, backup, merge, pairing};
use crate::check::refusal;
use crate::placement::{self, PlacedCopy, Placement, Wish};
use crate::witness::layout;

/// The effect of one entry of the control log. The same input gives the same output, for ever.
pub fn apply<V: StateView>(
    view: &V,
    at: LogId,
    command: &Command,
) -> Result<Applied<Response>, Fault<V::Error>> {
    let mut change = Change::new(view);
    let order = command.order.as_ref().ok_or(Fault::UnknownCommand)?;
    let ruling = match order {
        Order::CreateDag(order) => create_dag(&mut change, command, order),
        Order::RegisterBoot(order) => register_boot(&mut change, order),
        Order::CreateDatabase(order) => create_database(&mut change, command, order),
        Order::BeginOperation(order) => operation::begin(&mut change, command, order),
        Order::BeginStep(order) => operation::begin_step(&mut change, at, command, order),
        Order::EndStep(order) => operation::end_step(&mut change, at, command, order),
        Order::EndOperation(order) => operation::end(&mut change, command, order),
        Order::SeedCopy(order) => seed::begin(&mut change, at, command, order),
        Order::AdvanceSeed(order) => seed::advance(&mut change, at, command, order),
        Order::EndSeed(order) => seed::end(&mut change, at, command, order),
        Order::UndoSeed(order) => seed::undo(&mut change, at, command, order),
        Order::RemoveCopy(order) => seed::remove(&mut change, order),
        Order::RetireNode(order) => members::retire(&mut change, at, order),
        Order::PlaceControlVoters(order) => members::place_voters(&mut change, at, order),
        Order::RemoveNode(order) => members::remove(&mut change, at, command, order),
        Order::AdmitNode(order) => joining::admit(&mut change, at, order),
        Order::SettleNode(order) => joining::settle(&mut change, at, order),
        Order::DismissNode(order) => joining::dismiss(&mut change, at, order),
        Order::ReformDatabase(order) => reform::reform(&mut change, at, command, order),
        Order::EndReform(order) => reform::end(&mut change, at, order),
        Order::NoteSnapshot(order) => note_snapshot(&mut change, order),
        Order::RemoveDatabase(order) => removal::remove(&mut change, at, command, order),
        Order::RestoreDatabase(order) => reform::restore(&mut change, at, command, order),
        Order::ReformFromOldCopy(order) => {
            reform::from_old_copy(&mut change, at, command, (order, false))
        }
        Order::SalvageDatabase(order) => {
            reform::from_old_copy(&mut change, at, command, (order, true))
        }
        Order::RebuildControlCopy(order) => members::rebuild_copy(&mut change, at, order),
        Order::RaiseVersion(order) => version::raise(&mut change, at, command.at_ms, order),
        Order::ActivateSite(order) => site::activate(&mut change, at, command, order),
        Order::StartSite(order) => site::start(&mut change, at, order),
        Order::SettleVoters(order) => site::settle_voters(&mut change, at, order),
        Order::ConfirmLink(order) => site::confirm_link(&mut change, at, order),
        Order::EndMerge(order) => merge::end(&mut change, at, command, order),
        Order::ReleaseOldCopies(_) => merge::release(&mut change),
        Order::SetSurvive(order) => witness::set_survive(&mut change, order),
        Order::PlaceWitness(order) => witness::place(&mut change, command, order),
        Order::ChangeAccess(order) => access::apply(&mut change, at, command, order),
        Order::NoteEvents(order) => audit::note_events(&mut change, at, order),
        Order::SetAddresses(order) => addresses::set(&mut change, order),
        Order::AcceptDifference(order) => super::drift::accept(&mut change, command, order),
        Order::RevokeAcceptance(order) => super::drift::revoke(&mut change, order),
        Order::ForgetGateway(order) => super::drift::forget_gateway(&mut change, order),
        Order::NoteBackup(order) => backup::note(&mut change, order),
        Order::ForgetBackup(order) => backup::forget(&mut change, order),
        Order::NoteRehearsal(record) => super::rehearsal::note(&mut change, record),
        Order::BeginRehearsal(order) => super::rehearsal::begin(&mut change, command, order),
        Order::FenceDatabase(order) => super::fence::apply(&mut change, at, command, order),
        Order::DeferAddresses(order) => super::deferral::apply(&mut change, order),
        Order::ChangeTimeouts(order) => super::timing::change(&mut change, at, *order),
        Order::SettleTimeouts(order) => super::timing::settle(&mut change, at, order),
        Order::SetRestoring(order) => restoring::set(&mut change, order),
        Order::SetPairing(order) => pairing::apply(&mut change, command, order),
        Order::AcceptOneDisk(order) => pairing::accept_one_disk(&mut change, order),
        other => activation::change(&mut change, at, command, other),
    };
    let response = match ruling {
        Ok(Verdict::Done(outcome)) => {
            audit::record(&mut change, at, command, order, true)?;
            outcome.into()
        }
        Ok(Verdict::AlreadyDone(outcome)) => outcome.into(),
        Ok(Verdict::Audited) => Outcome::Changed(Changed { was_so: false }).into(),
        Err(Stop::Rejected(rejection)) => {
            audit::record(&mut change, at, command, order, false)?;
            rejection.into()
        }
        Err(Stop::Fault(fault)) => return Err(fault),
    };
    pairing::note_removals(&mut change, command)?;
    change.finish(response)
}

/// The content digest of the control group's state.
pub fn digest<V: StateView>(view: &V) -> Result<Digest, Fault<V::Error>> {
    read_digest(view)
}

/// What an accepted command comes to.
pub(super) enum Verdict {
    Done(Outcome),
    /// An equal command did it before: nothing is changed, and the audit has its row already.
    AlreadyDone(Outcome),
    /// It changed something, and has written its rows of the audit itself, if it has any.
    Audited,
}

impl Verdict {
    pub(super) fn changed() -> Self {
        Self::Done(Outcome::Changed(Changed { was_so: false }))
    }

    pub(super) fn was_so() -> Self {
        Self::AlreadyDone(Outcome::Changed(Changed { was_so: true }))
    }
}

/// Why a command stops before its end.
pub(super) enum Stop<E> {
    /// Every copy rejects the command, and audits the rejection.
    Rejected(Rejection),
    /// This copy cannot apply the command.
    Fault(Fault<E>),
}

impl<E> From<Rejection> for Stop<E> {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl<E> From<FailedCheck> for Stop<E> {
    fn from(check: FailedCheck) -> Self {
        Self::Rejected(Rejection::Check(check))
    }
}

impl<E> From<Fault<E>> for Stop<E> {
    fn from(fault: Fault<E>) -> Self {
        Self::Fault(fault)
    }
}

/// The result of a command, or of one of its steps.
pub(super) type Ruling<V, T = Verdict> = Result<T, Stop<<V as StateView>::Error>>;

/// Reads the state from before the command. Rejects the command if the DAG does not exist yet.
pub(super) fn read_state<V: StateView>(change: &Change<'_, V>) -> Ruling<V, ControlState> {
    Ok(ControlState::read(change.before())?.ok_or(Rejection::NoDag(NoDag {}))?)
}

/// Rejects the command if a check has failed.
pub(super) fn reject_if(failed: Option<FailedCheck>) -> Result<(), FailedCheck> {
    failed.map_or(Ok(()), Err)
}

// --- CreateDag ---------------------------------------------------------------------------------

fn create_dag<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &CreateDag,
) -> Ruling<V> {
    if let Some(dag) = read::<V, DagRecord>(change.before(), DAG, "the DAG's record")? {
        return match dag.dag == order.dag {
            true => Ok(Verdict::AlreadyDone(Outcome::DagCreated(DagCreated { replayed: true }))),
            false => Err(Rejection::DagExists(DagExists { dag: dag.dag }).into()),
        };
    }
    let definition = order.definition.clone().unwrap_or_default();
    let problems = creation_problems(order, &definition);
    if !problems.is_empty() {
        return Err(Rejection::InvalidDefinition(Problems { problems }).into());
    }
    put_dag(change, command, order, &definition);
    let nodes = definition.nodes.iter().map(|node| node_record(node, &order.founders));
    let nodes: Vec<NodeRecord> = nodes.collect();
    for node in &nodes {
        change.put(number_key(NODES, node.node), node);
    }
    put_first_databases(change, command, &definition, &nodes, DagVersion::of(order.version));
    if DagVersion::of(order.version) >= DagVersion::DEFAULT_RETENTION {
        let settings = Settings { retention_ms: Settings::RETENTION_MS, ..Settings::DEFAULT };
        change.put(SETTINGS, &settings);
    }
    Ok(Verdict::Done(Outcome::DagCreated(DagCreated { replayed: false })))
}

fn creation_problems(order: &CreateDag, definition: &Definition) -> Vec<String> {
    let mut problems = definition.problems();
    if order.dag.len() != 16 || order.activation.len() != 16 {
        problems.push("the ids of the DAG and of the first link need sixteen bytes each".into());
    }
    for node in &definition.nodes {
        if store_of(node.node, &order.founders) == StoreId::NIL {
            problems.push(format!("the store of node {} is not named", node.node));
        }
    }
    problems
}

fn store_of(node: u64, founders: &[Founder]) -> StoreId {
    let founder = founders.iter().find(|founder| founder.node == node);
    founder.and_then(|founder| StoreId::from_slice(&founder.store)).unwrap_or(StoreId::NIL)
}

fn put_dag<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &CreateDag,
    definition: &Definition,
) {
    change.put(
        DAG,
        &DagRecord {
            dag: order.dag.clone(),
            name: definition.name.clone(),
            primary_site: definition.sites.first().cloned().unwrap_or_default(),
            created_at_ms: command.at_ms,
            database_timeouts: definition.database_timeouts,
            control_timeouts: definition.control_timeouts,
            version: order.version,
            restoring: order.restoring,
            directory_complete: false,
            deferral: None,
            next_timeouts: None,
            timeouts_index: 0,
            due_retention: None,
        },
    );
    change.put(
        number_key(LINEAGE, 1),
        &LineageLink {
            epoch: 1,
            activation: order.activation.clone(),
            kind: LinkKind::First.into(),
            parent: Bytes::new(),
            started_sites: definition.sites.clone(),
            at_ms: command.at_ms,
            who: command.who.clone(),
            ..LineageLink::default()
        },
    );
    for name in &definition.sites {
        change.put(text_key(SITES, name), &SiteRecord { name: name.clone(), started: true });
    }
}

pub(super) fn node_record(node: &NodeDefinition, founders: &[Founder]) -> NodeRecord {
    NodeRecord {
        node: node.node,
        name: node.name.clone(),
        site: node.site.clone(),
        witness: node.witness,
        peer_address: node.peer_address.clone(),
        client_address: node.client_address.clone(),
        admin_address: node.admin_address.clone(),
        store: Bytes::copy_from_slice(&store_of(node.node, founders).0),
        boot_counter: 0,
        boot_id: 0,
        ..NodeRecord::default()
    }
}

/// The control group itself and the directory: databases that every DAG has.
fn put_first_databases<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    definition: &Definition,
    nodes: &[NodeRecord],
    version: DagVersion,
) {
    let founding = definition.founding_replicas();
    let mut counters = Counters {
        next_database: DatabaseId::FIRST_MAILBOX_DATABASE.0,
        next_replica: founding.len() as u64 + 1,
        next_audit: 1,
        operations: 0,
    };
    let mut copies: Vec<ReplicaRecord> = founding
        .iter()
        .map(|copy| ReplicaRecord {
            replica: copy.replica.0,
            node: copy.node.0,
            store: store_on(nodes, copy.node),
            voter: copy.voter,
            ..ReplicaRecord::default()
        })
        .collect();
    copies.sort_by_key(|copy| (!copy.voter, copy.node));
    let control = DatabaseRecord {
        database: DatabaseId::CONTROL.0,
        name: "control".to_string(),
        generation: Generation::FIRST.0,
        active_site: String::new(),
        replicas: copies,
        created_at_ms: command.at_ms,
        reasons: placement::control_voters(&definition.dag()).findings,
        ..DatabaseRecord::default()
    };
    put_database(change, &control);
    let everywhere = Wish { everywhere: true, ..Wish::default() };
    let placed = placement::place(&definition.dag(), &everywhere)
        .expect("a definition without problems has a data node");
    let mut directory = database_record(
        DatabaseId::DIRECTORY,
        "directory",
        command.at_ms,
        placed,
        nodes,
        &mut counters,
    );
    if version >= DagVersion::WITNESS_VOTES {
        witness::equip(&mut directory, Survive::Unspecified, nodes, &mut counters);
    }
    put_database(change, &directory);
    change.put(COUNTERS, &counters);
}

pub(super) fn put_database<V: StateView>(change: &mut Change<'_, V>, database: &DatabaseRecord) {
    change.put(number_key(DATABASES, database.database), database);
    let name = database.name.to_ascii_lowercase();
    change.put(text_key(NAMES, &name), &NamedDatabase { database: database.database });
}

/// Gives out the replica ids of a new database.
fn database_record(
    id: DatabaseId,
    name: &str,
    at_ms: u64,
    placed: Placement,
    nodes: &[NodeRecord],
    counters: &mut Counters,
) -> DatabaseRecord {
    let first = counters.next_replica;
    counters.next_replica += placed.copies.len() as u64;
    let number = |(i, copy): (usize, &PlacedCopy)| ReplicaRecord {
        replica: first + i as u64,
        node: copy.node.0,
        store: store_on(nodes, copy.node),
        voter: copy.voter,
        ..ReplicaRecord::default()
    };
    DatabaseRecord {
        database: id.0,
        name: name.to_string(),
        generation: Generation::FIRST.0,
        active_site: placed.active_site.unwrap_or_default(),
        replicas: placed.copies.iter().enumerate().map(number).collect(),
        created_at_ms: at_ms,
        reasons: placed.reasons,
        ..DatabaseRecord::default()
    }
}

fn store_on(nodes: &[NodeRecord], id: NodeId) -> Bytes {
    let node = nodes.iter().find(|node| node.id() == id);
    node.map(|node| node.store.clone()).expect("placement names nodes of the DAG only")
}

// --- RegisterBoot ------------------------------------------------------------------------------

fn register_boot<V: StateView>(change: &mut Change<'_, V>, order: &RegisterBoot) -> Ruling<V> {
    if read::<V, DagRecord>(change.before(), DAG, "the DAG's record")?.is_none() {
        return Err(Rejection::NoDag(NoDag {}).into());
    }
    let key = number_key(NODES, order.node);
    let node = read::<V, NodeRecord>(change.before(), &key, "a node")?;
    let mut node = node.ok_or(Rejection::UnknownNode(UnknownNode { node: order.node }))?;
    if node.store != order.store {
        let unknown = UnknownStore { node: order.node, registered: node.store };
        return Err(Rejection::UnknownStore(unknown).into());
    }
    let boot = Boot { counter: order.boot_counter, id: order.boot_id };
    if boot == node.boot() && boot.counter > 0 {
        let done = BootRegistered { replayed: true };
        return Ok(Verdict::AlreadyDone(Outcome::BootRegistered(done)));
    }
    if boot.counter <= node.boot_counter {
        return Err(Rejection::BootTurnedBack(BootTurnedBack {
            node: order.node,
            counter: boot.counter,
            registered_counter: node.boot_counter,
        })
        .into());
    }
    node.boot_counter = boot.counter;
    node.boot_id = boot.id;
    change.put(key, &node);
    Ok(Verdict::Done(Outcome::BootRegistered(BootRegistered { replayed: false })))
}

// --- CreateDatabase ----------------------------------------------------------------------------

fn create_database<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &CreateDatabase,
) -> Ruling<V> {
    let content = order.encode_to_vec();
    if !request::is_request_id(&order.request_id) {
        return Err(Rejection::RequestIdReused(RequestIdReused {}).into());
    }
    match request::seen(change.before(), &order.request_id, &content)? {
        Seen::Replay(first) => {
            let mut first: DatabaseCreated = decode::<V::Error, _>("a remembered answer", first)?;
            first.replayed = true;
            return Ok(Verdict::AlreadyDone(Outcome::DatabaseCreated(first)));
        }
        Seen::Reused => {
            return Err(Rejection::RequestIdReused(RequestIdReused {}).into());
        }
        Seen::New => {}
    }
    let state = read_state(change)?;
    let placed = check_new_database(&state, order)?;
    let mut counters: Counters =
        read(change.before(), COUNTERS, "the counters")?.expect("written with the DAG");
    let id = DatabaseId(counters.next_database);
    counters.next_database += 1;
    let mut database =
        database_record(id, &order.name, command.at_ms, placed, &state.nodes, &mut counters);
    database.holding = order.holding;
    database.canary = order.canary;
    database.spool = order.spool;
    if state.dag.version() >= DagVersion::WITNESS_VOTES {
        witness::equip(&mut database, order.survive(), &state.nodes, &mut counters);
        reject_if(refusal(&layout::checks(&state, &database), &order.name))?;
        if !order.canary {
            witness::raise_directory(change, &state, database.survive());
        }
    }
    put_database(change, &database);
    change.put(COUNTERS, &counters);
    let created = DatabaseCreated { database: Some(database), replayed: false };
    request::remember(change, command.at_ms, &order.request_id, &content, &created)?;
    Ok(Verdict::Done(Outcome::DatabaseCreated(created)))
}

/// Where a new database's copies go, or why it cannot be created.
pub fn check_new_database(
    state: &ControlState,
    order: &CreateDatabase,
) -> Result<Placement, Rejection> {
    if !is_name(&order.name) {
        let problem = name_problem("a database's name", &order.name);
        return Err(Rejection::InvalidName(InvalidName { problem }));
    }
    if let Some(other) = state.database_named(&order.name).or(state.spool().filter(|_| order.spool))
    {
        let taken = NameTaken { name: order.name.clone(), database: other.database };
        return Err(Rejection::NameTaken(taken));
    }
    let wish = Wish {
        site: Some(order.site.clone()).filter(|site| !site.is_empty()),
        nodes: order.nodes.iter().map(|node| NodeId(*node)).collect(),
        everywhere: false,
    };
    let mut dag = state.placement();
    let unsettled = |node: &NodeRecord| node.is_leaving() || node.is_joining();
    dag.nodes.retain(|node| !state.node(node.id).is_some_and(unsettled));
    placement::place(&dag, &wish).map_err(|reasons| {
        let problems = reasons.iter().map(ToString::to_string).collect();
        Rejection::NoPlacement(Problems { problems })
    })
}

// --- NoteSnapshot ------------------------------------------------------------------------------

/// The audit's row is all that it is for; what has no sense is refused, and stands there too.
fn note_snapshot<V: StateView>(change: &mut Change<'_, V>, order: &NoteSnapshot) -> Ruling<V> {
    let state = read_state(change)?;
    if state.node(NodeId(order.node)).is_none() {
        return Err(Rejection::UnknownNode(UnknownNode { node: order.node }).into());
    }
    let digits = |text: &str| text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if order.snapshot.len() != 32 || !digits(&order.snapshot) {
        let id = &order.snapshot;
        let needed = "32 hexadecimal digits";
        return Err(FailedCheck::new("snapshot-id", "snapshot", id, needed).into());
    }
    match order.what() {
        SnapshotNote::Unspecified => {
            let needed = "what was done with it";
            Err(FailedCheck::new("snapshot-note", "snapshot", "nothing", needed).into())
        }
        _ => Ok(Verdict::changed()),
    }
}

#[cfg(test)]
#[path = "apply_test.rs"]
mod tests;
