//! Which databases have every acknowledged change in two sites. [`dag_types::pairing`] has the rules. From DAG
//! version 5.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dag_types::change::{Change, Fault, read};
use dag_types::pairing::{Epoch, Order, Policy, Record, State};
use dag_types::{DagVersion, DatabaseId, NodeId, ReplicaId, StateView};

use super::apply::{Ruling, Verdict, read_state};
use super::record::{DAG, DATABASES, NODES, SITES, number_key, text_key};
use super::{
    Command, ControlState, DagRecord, DatabaseRecord, NodeRecord, ReplicaRecord, SiteRecord,
};

pub(crate) const PAIRINGS: u8 = 0x34;

/// A [`Record`] as it is stored.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PairingRecord {
    #[prost(uint64, tag = "1")]
    pub database: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    number: u64,
    #[prost(uint64, tag = "4")]
    removals: u64,
    #[prost(bool, tag = "5")]
    is_paired: bool,
    /// Since when the database runs alone, in milliseconds since 1970.
    #[prost(uint64, optional, tag = "6")]
    pub alone_since_ms: Option<u64>,
    /// An operator has accepted new mail on one disk, until there is a second.
    #[prost(bool, tag = "7")]
    pub accepts_one_disk: bool,
}

impl PairingRecord {
    fn record(&self) -> Record {
        let state = match self.alone_since_ms {
            Some(_) => State::Alone,
            None if self.is_paired => State::Paired,
            None => State::Unproven,
        };
        let epoch = Epoch { term: self.term, number: self.number };
        Record { epoch, state, removals: self.removals }
    }
}

/// See [`Order::SetPairing`](super::Order::SetPairing).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetPairing {
    #[prost(uint64, tag = "1")]
    pub database: u64,
    #[prost(uint32, tag = "2")]
    pub generation: u32,
    /// The node of the active copy.
    #[prost(uint64, tag = "3")]
    pub node: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(uint64, tag = "5")]
    number: u64,
    /// Present in [`Order::Paired`].
    #[prost(uint64, optional, tag = "6")]
    removals: Option<u64>,
}

impl SetPairing {
    pub fn new(database: DatabaseId, generation: u32, node: NodeId, order: Order) -> Self {
        let (Epoch { term, number }, removals) = match order {
            Order::Alone(epoch) => (epoch, None),
            Order::Paired { epoch, removals } => (epoch, Some(removals)),
        };
        Self { database: database.0, generation, node: node.0, term, number, removals }
    }

    fn order(&self) -> Order {
        let epoch = Epoch { term: self.term, number: self.number };
        self.removals.map_or(Order::Alone(epoch), |removals| Order::Paired { epoch, removals })
    }
}

/// See [`Order::AcceptOneDisk`](super::Order::AcceptOneDisk).
#[derive(Clone, PartialEq, prost::Message)]
pub struct AcceptOneDisk {
    #[prost(uint64, repeated, tag = "1")]
    pub databases: Vec<u64>,
    /// False ends the consent.
    #[prost(bool, tag = "2")]
    pub accepts: bool,
}

/// The members that the active copy may count as a site's, and that a recovery must therefore hear.
pub(crate) fn counted(database: &DatabaseRecord) -> impl Iterator<Item = &ReplicaRecord> {
    database.members().filter(|member| member.unfit.is_empty())
}

impl ControlState {
    pub fn pairing(&self, database: DatabaseId) -> Option<&PairingRecord> {
        let position = self.pairings.binary_search_by_key(&database.0, |it| it.database).ok()?;
        Some(&self.pairings[position])
    }

    /// Whether two sites have every change of a database that was acknowledged.
    pub fn is_paired(&self, database: DatabaseId) -> bool {
        self.pairing(database).is_some_and(|it| it.is_paired)
    }

    /// Whether an operator has accepted that one disk acknowledges a database's new mail.
    pub fn accepts_one_disk(&self, database: DatabaseId) -> bool {
        self.pairing(database).is_some_and(|it| it.accepts_one_disk)
    }

    /// Whether a database has usable copies in more than one site.
    pub fn spans_sites(&self, database: &DatabaseRecord) -> bool {
        let nodes = counted(database).filter_map(|member| self.node(member.node()));
        let mut sites = nodes.filter(|node| !node.witness).map(|node| &node.site);
        let first = sites.next();
        sites.any(|site| Some(site) != first)
    }

    /// What a database's active copy needs to know. None while responses do not wait for another site.
    pub fn pairing_policy(&self, database: DatabaseId) -> Option<Policy> {
        let record =
            self.database(database).filter(|_| self.dag.version() >= DagVersion::PAIRING)?;
        let site = |node: &NodeRecord| {
            Some((node.id(), self.nodes.iter().position(|it| it.site == node.site)?))
        };
        Some(Policy {
            sites: self.nodes.iter().filter_map(site).collect(),
            witnesses: self.nodes.iter().filter(|it| it.witness).map(NodeRecord::id).collect(),
            counted: counted(record).map(ReplicaRecord::id).collect(),
            is_in_one_site: !self.spans_sites(record),
            is_asynchronous: self.settings.asynchronous,
            needs_two_disks: crate::disks::needs_two(self, record)
                && !self.accepts_one_disk(database),
            record: self.pairing(database).map(PairingRecord::record).unwrap_or_default(),
        })
    }
}

/// The proposer learns the outcome from the state. Nothing is audited, because a flapping link would push the operators'
/// rows out of the audit log.
pub(super) fn apply<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &SetPairing,
) -> Ruling<V> {
    let view = change.before();
    let database_key = number_key(DATABASES, order.database);
    let database: Option<DatabaseRecord> = read(view, &database_key, "a database")?;
    let node: Option<NodeRecord> = read(view, &number_key(NODES, order.node), "a node")?;
    let site_key = text_key(SITES, &node.unwrap_or_default().site);
    let site: Option<SiteRecord> = read(view, &site_key, "a site")?;
    // A site that was declared lost must not void the proof on which its failover rests.
    if database.is_none_or(|it| it.generation != order.generation)
        || site.is_some_and(|it| !it.started)
    {
        return Ok(Verdict::was_so());
    }
    update(change, command, order.database, |record| _ = record.apply(order.order()))?;
    Ok(Verdict::Audited)
}

pub(super) fn accept_one_disk<V: StateView>(
    change: &mut Change<'_, V>,
    order: &AcceptOneDisk,
) -> Ruling<V> {
    let state = read_state(change)?;
    let mut verdict = Verdict::was_so();
    for database in order.databases.iter().copied().map(DatabaseId) {
        if state.database(database).is_some() && state.accepts_one_disk(database) != order.accepts {
            let stored = state.pairing(database).copied().unwrap_or_default();
            let new =
                PairingRecord { database: database.0, accepts_one_disk: order.accepts, ..stored };
            change.put(number_key(PAIRINGS, database.0), &new);
            verdict = Verdict::changed();
        }
    }
    Ok(verdict)
}

/// Ends the pairing of each database from which this command takes a counted member.
pub(super) fn note_removals<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
) -> Result<(), Fault<V::Error>> {
    let keys: Vec<_> = change.written_keys(DATABASES);
    let is_due = |dag: DagRecord| dag.version() >= DagVersion::PAIRING;
    if keys.is_empty() || !read(change.before(), DAG, "the DAG's record")?.is_some_and(is_due) {
        return Ok(());
    }
    for key in keys {
        let Some(before) = read::<V, DatabaseRecord>(change.before(), &key, "a database")? else {
            continue;
        };
        let after: DatabaseRecord = change.pending_or_before(&key, "a database")?;
        let kept: BTreeSet<ReplicaId> = counted(&after).map(ReplicaRecord::id).collect();
        if after.replicas.is_empty() {
            change.delete(number_key(PAIRINGS, before.database));
        } else if counted(&before).any(|member| !kept.contains(&member.id())) {
            update(change, command, before.database, Record::note_removal)?;
        }
    }
    Ok(())
}

fn update<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    database: u64,
    edit: impl FnOnce(&mut Record),
) -> Result<(), Fault<V::Error>> {
    let key = number_key(PAIRINGS, database);
    let stored: PairingRecord = change.pending_or_before(&key, "a pairing")?;
    let mut record = stored.record();
    edit(&mut record);
    let since_ms = stored.alone_since_ms.unwrap_or(command.at_ms);
    let new = PairingRecord {
        database,
        term: record.epoch.term,
        number: record.epoch.number,
        removals: record.removals,
        is_paired: record.state == State::Paired,
        alone_since_ms: (record.state == State::Alone).then_some(since_ms),
        accepts_one_disk: stored.accepts_one_disk,
    };
    change.put(key, &new);
    Ok(())
}

#[cfg(test)]
#[path = "pairing_test.rs"]
mod tests;
