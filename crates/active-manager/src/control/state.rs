//! All records of the control group read at once, for decisions and for status.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::change::{Fault, decode, read, read_table};
use dag_types::{
    ChainProblem, DatabaseId, Generation, Lineage, LineageChain, NodeId, RegisteredNode,
    RegisteredSite, Registry, Series, StateView,
};

use super::access::{ACCESS, AccessRecord};
use super::activation::{
    COPY_POLICIES, CopyPolicy, DATABASE_POLICIES, DatabasePolicy, NODE_POLICIES, NodePolicy,
    OPENINGS, OpeningRecord, SETTINGS, Settings,
};
use super::backup::{BACKUPS, BackupRecord};
use super::drift::DriftDecisions;
use super::fence::{FENCES, Fence};
use super::merge::{LOSSES, LossRecord, MERGES, MergeRecord, PAST_LOSSES, PastLoss};
use super::operation::{OPERATIONS, Operation};
use super::pairing::{PAIRINGS, PairingRecord};
use super::record::{
    AUDIT, AuditRow, COUNTERS, Counters, DAG, DATABASES, DagRecord, DatabaseRecord, LINEAGE,
    LineageLink, NODES, NodeRecord, ReplicaRecord, SITES, SiteRecord, number_key,
};
use super::rehearsal::{REHEARSALS, RehearsalRecord};
use super::seed::{SEEDS, SeedPhase, SeedRecord};
use crate::placement::{Dag, Node};

/// The DAG at one position of the control log.
#[derive(Debug, Clone, PartialEq)]
pub struct ControlState {
    /// The DAG itself.
    pub dag: DagRecord,
    /// From the first link to the last.
    pub lineage: Vec<LineageLink>,
    /// In the order of their names.
    pub sites: Vec<SiteRecord>,
    /// In the order of their numbers.
    pub nodes: Vec<NodeRecord>,
    /// In the order of their numbers: the control group, the directory, mailbox databases.
    pub databases: Vec<DatabaseRecord>,
    /// Of nodes about which something was decided.
    pub node_policies: Vec<NodePolicy>,
    /// Of databases about which something was decided.
    pub database_policies: Vec<DatabasePolicy>,
    /// Of copies about which something was decided.
    pub copy_policies: Vec<CopyPolicy>,
    /// Running ones, and the last that are over.
    pub operations: Vec<Operation>,
    /// The last opening of each gate.
    pub openings: Vec<OpeningRecord>,
    /// Of the whole DAG.
    pub settings: Settings,
    /// Copies that are being built.
    pub seeds: Vec<SeedRecord>,
    /// What losses of sites left missing.
    pub losses: Vec<LossRecord>,
    /// The losses before those, the oldest first.
    pub past_losses: Vec<PastLoss>,
    /// The old copies of each data node, since the last such loss.
    pub merges: Vec<MergeRecord>,
    /// The grants, in short.
    pub access: AccessRecord,
    /// What operators have decided about drift.
    pub drift: DriftDecisions,
    /// The backup repositories, in the order of their ids.
    pub backups: Vec<BackupRecord>,
    /// The reports of rehearsals, the oldest first.
    pub rehearsals: Vec<RehearsalRecord>,
    /// The databases that never serve again, including removed ones.
    pub fences: Vec<Fence>,
    /// In the order of their databases.
    pub pairings: Vec<PairingRecord>,
    /// Replica ids below this one were given out.
    pub next_replica: u64,
    /// Mailbox databases below this one were made; one that is not there any more was removed.
    pub next_database: u64,
}

impl ControlState {
    /// Reads it; none where no DAG was created in this log yet.
    pub fn read<V: StateView>(view: &V) -> Result<Option<Self>, Fault<V::Error>> {
        let Some(dag) = read(view, DAG, "the DAG's record")? else {
            return Ok(None);
        };
        let counters = read::<V, Counters>(view, COUNTERS, "the counters")?.unwrap_or_default();
        Ok(Some(Self {
            dag,
            lineage: read_table(view, LINEAGE, "a link of the lineage")?,
            sites: read_table(view, SITES, "a site")?,
            nodes: read_table(view, NODES, "a node")?,
            databases: read_table(view, DATABASES, "a database")?,
            node_policies: read_table(view, NODE_POLICIES, "a node's policy")?,
            database_policies: read_table(view, DATABASE_POLICIES, "a database's policy")?,
            copy_policies: read_table(view, COPY_POLICIES, "a copy's policy")?,
            operations: read_table(view, OPERATIONS, "an operation")?,
            openings: read_table(view, OPENINGS, "an opening")?,
            settings: read(view, SETTINGS, "the settings")?.unwrap_or(Settings::DEFAULT),
            seeds: read_table(view, SEEDS, "a seed")?,
            losses: read_table(view, LOSSES, "a loss")?,
            past_losses: read_table(view, PAST_LOSSES, "a past loss")?,
            merges: read_table(view, MERGES, "a merge")?,
            access: read(view, ACCESS, "the grants")?.unwrap_or_default(),
            drift: DriftDecisions::read(view)?,
            backups: read_table(view, BACKUPS, "a backup")?,
            rehearsals: read_table(view, REHEARSALS, "a rehearsal")?,
            fences: read_table(view, FENCES, "a fence")?,
            pairings: read_table(view, PAIRINGS, "a pairing")?,
            next_replica: counters.next_replica,
            next_database: counters.next_database,
        }))
    }

    /// Whether there was such a mailbox database, and is none any more.
    pub fn was_removed(&self, database: DatabaseId) -> bool {
        (DatabaseId::FIRST_MAILBOX_DATABASE.0..self.next_database).contains(&database.0)
            && self.database(database).is_none()
    }

    /// The last link.
    pub fn last_lineage(&self) -> Lineage {
        self.lineage.last().map(LineageLink::lineage).unwrap_or_default()
    }

    /// As [`LineageLink::awaited`], of the last link.
    pub fn awaited(&self) -> &[u64] {
        self.lineage.last().map_or(&[], |link| &link.awaited)
    }

    /// The generation of the control group whose state this is.
    pub fn control_generation(&self) -> Generation {
        self.database(DatabaseId::CONTROL).map_or(Generation::FIRST, DatabaseRecord::generation)
    }

    /// The generation in which a database would go on.
    pub fn next_generation(&self, database: &DatabaseRecord) -> Generation {
        let series = Series::of(self.last_lineage()).map(Series::generation);
        Generation(database.generation().max(series.unwrap_or_default()).0 + 1)
    }

    /// Whether this control group was formed anew and has never opened a node's gate. What the node did, it did
    /// under another group.
    pub fn is_outside(&self, node: NodeId) -> bool {
        self.control_generation() > Generation::FIRST
            && self.openings.iter().all(|opening| opening.node != node.0)
    }

    /// The data nodes of a site.
    pub fn data_nodes<'a>(&'a self, site: &'a str) -> impl Iterator<Item = NodeId> + Clone + 'a {
        let here = move |node: &&NodeRecord| !node.witness && node.site == site;
        self.nodes.iter().filter(here).map(NodeRecord::id)
    }

    /// Whether a node was declared lost and has neither returned nor been replaced. It has returned as soon as this
    /// control group has opened its gate.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|known| known.declared_lost) && self.is_outside(node)
    }

    /// The data nodes that count towards a site's quorum: those that are not lost. If all are lost, all count, so
    /// that an empty list never confirms anything.
    pub fn counted_nodes(&self, site: &str) -> Vec<NodeId> {
        let left: Vec<NodeId> = self.data_nodes(site).filter(|it| !self.is_lost(*it)).collect();
        if left.is_empty() { self.data_nodes(site).collect() } else { left }
    }

    /// The node with a number.
    pub fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.nodes.iter().find(|node| node.id() == id)
    }

    /// A node's name, or its number where there is no such node: for people.
    pub fn name_of(&self, id: NodeId) -> String {
        self.node(id).map_or_else(|| format!("node {id}"), |node| node.name.clone())
    }

    /// The directory's generation. After the first, it may have forgotten changes.
    pub fn directory_generation(&self) -> Generation {
        self.database(DatabaseId::DIRECTORY).map_or(Generation::FIRST, DatabaseRecord::generation)
    }

    /// The database with a number.
    pub fn database(&self, id: DatabaseId) -> Option<&DatabaseRecord> {
        self.databases
            .binary_search_by_key(&id, DatabaseRecord::id)
            .ok()
            .map(|at| &self.databases[at])
    }

    /// The database with a name, in any case.
    pub fn database_named(&self, name: &str) -> Option<&DatabaseRecord> {
        self.databases.iter().find(|database| database.name.eq_ignore_ascii_case(name))
    }

    /// What was decided about a node; the default where nothing was.
    pub fn node_policy(&self, id: NodeId) -> NodePolicy {
        let known = self.node_policies.iter().find(|policy| policy.id() == id);
        known.cloned().unwrap_or(NodePolicy { node: id.0, ..NodePolicy::default() })
    }

    /// What was decided about a database; the default where nothing was.
    pub fn database_policy(&self, id: DatabaseId) -> DatabasePolicy {
        let known = self.database_policies.iter().find(|policy| policy.id() == id);
        known.cloned().unwrap_or(DatabasePolicy { database: id.0, ..DatabasePolicy::default() })
    }

    /// What was decided about a copy; the default where nothing was.
    pub fn copy_policy(&self, database: DatabaseId, node: NodeId) -> CopyPolicy {
        let same = |policy: &&CopyPolicy| policy.database == database.0 && policy.node == node.0;
        let default = || CopyPolicy { database: database.0, node: node.0, ..CopyPolicy::default() };
        self.copy_policies.iter().find(same).cloned().unwrap_or_else(default)
    }

    /// The nodes that have a copy, the most preferred first.
    pub fn preference(&self, database: &DatabaseRecord) -> Vec<NodeId> {
        let wished = self.database_policy(database.id()).preference;
        let mut nodes: Vec<NodeId> = wished.into_iter().map(NodeId).collect();
        nodes.retain(|node| database.replica_on(*node).is_some());
        // Copies that were made after the order was given stand behind it.
        let others = database.replicas.iter().map(ReplicaRecord::node);
        let others: Vec<NodeId> = others.filter(|node| !nodes.contains(node)).collect();
        nodes.extend(others);
        nodes
    }

    /// The copy of a database that is being built on a node.
    pub fn seed(&self, database: DatabaseId, node: NodeId) -> Option<&SeedRecord> {
        self.seeds.iter().find(|seed| seed.database() == database && seed.node() == node)
    }

    /// The site of a node; empty where there is no such node.
    pub fn site_of(&self, node: NodeId) -> &str {
        self.node(node).map_or("", |node| &node.site)
    }

    /// Whether databases may be active in a site: it was not given up.
    pub fn is_started(&self, site: &str) -> bool {
        self.sites.iter().all(|known| known.name != site || known.started)
    }

    /// Whether a site of this name can be added.
    pub fn may_add_site(&self, name: &str) -> bool {
        self.dag.version() >= dag_types::DagVersion::GROWTH
            && self.sites.iter().all(|site| !site.name.eq_ignore_ascii_case(name))
    }

    /// Whether a site can be removed once its nodes hold no copies.
    pub fn may_remove_site(&self, name: &str) -> bool {
        self.dag.version() >= dag_types::DagVersion::GROWTH && self.dag.primary_site != name
    }

    /// Seeds whose new copy has its place and is not admitted yet.
    pub fn joining(&self, database: DatabaseId) -> impl Iterator<Item = &SeedRecord> {
        let joins = |seed: &&SeedRecord| seed.phase() == SeedPhase::Joining;
        self.seeds.iter().filter(move |seed| seed.database() == database).filter(joins)
    }

    /// Running operations.
    pub fn running(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(|operation| !operation.is_over())
    }

    /// All links, for comparison with another chain.
    ///
    /// # Errors
    /// Where the records are no chain: they were not written by `apply`.
    pub fn chain(&self) -> Result<LineageChain, ChainProblem> {
        let step = |link: &LineageLink| link.step().ok_or(ChainProblem::Misplaced(link.epoch));
        LineageChain::from_links(self.lineage.iter().map(step).collect::<Result<_, _>>()?)
    }

    /// What a grant of a gate is checked against.
    ///
    /// # Errors
    /// As [`Self::chain`].
    pub fn registry(&self) -> Result<Registry, ChainProblem> {
        let chain = self.chain()?;
        let last = chain.last();
        let with_data = || self.nodes.iter().filter(|node| !node.witness);
        let grant = |node: &NodeRecord| {
            let opening = self.openings.iter().find(|opening| opening.node == node.node)?;
            let same_start = opening.boot() == node.boot() && opening.store() == node.store();
            (same_start && opening.lineage() == last).then(|| opening.grant())
        };
        let nodes = with_data().map(|node| RegisteredNode {
            node: node.id(),
            site: node.site.clone(),
            store: node.store(),
            boot: node.boot(),
            grant: grant(node),
        });
        let sites = self.sites.iter().map(|site| RegisteredSite {
            name: site.name.clone(),
            started: site.started && self.awaited().is_empty(),
            lists: self.lists(&site.name),
        });
        Ok(Registry { chain, sites: sites.collect(), nodes: nodes.collect() })
    }

    /// The [counted nodes](Self::counted_nodes) of a site: one list, or the old and the new one while one of them
    /// joins or leaves.
    pub fn lists(&self, site: &str) -> Vec<BTreeSet<NodeId>> {
        let counted = self.counted_nodes(site);
        let here = self.nodes.iter().filter(|node| counted.contains(&node.id()));
        let old = here.clone().filter(|node| !node.is_new());
        let old: BTreeSet<NodeId> = old.map(NodeRecord::id).collect();
        let stay = here.filter(|node| !node.is_leaving());
        let new: BTreeSet<NodeId> = stay.map(NodeRecord::id).collect();
        let mut lists = alloc::vec![old, new];
        lists.dedup();
        // The only survivor may be the node that was joining or leaving.
        if lists.len() > 1 {
            lists.retain(|list| !list.is_empty());
        }
        lists
    }

    /// The nodes that may vote in the control group: those of sites that were not given up.
    pub fn electorate(&self) -> Dag {
        let mut dag = self.placement();
        dag.nodes.retain(|node| self.is_started(&node.site) || self.keeps_lost_votes());
        dag
    }

    /// Whether sites that were given up vote all the same: one server is left beside a voting witness. As the only
    /// voter it would be the only one to have what it acknowledges.
    pub fn keeps_lost_votes(&self) -> bool {
        let left = self.nodes.iter().filter(|node| !node.witness && self.is_started(&node.site));
        let directory = self.database(DatabaseId::DIRECTORY);
        left.count() == 1 && directory.is_some_and(|it| it.witness.is_some())
    }

    /// The database that holds the shadows of queued mail.
    pub fn spool(&self) -> Option<&DatabaseRecord> {
        self.databases.iter().find(|database| database.spool)
    }

    /// What placement needs to know: nodes, and the load that the databases put on them.
    pub fn placement(&self) -> Dag {
        let (mut preferred, mut copies) = (BTreeMap::new(), BTreeMap::new());
        for database in self.databases.iter().filter(|database| database.is_mailbox_database()) {
            for (place, replica) in database.replicas.iter().enumerate() {
                *copies.entry(replica.node).or_insert(0) += 1;
                *preferred.entry(replica.node).or_insert(0) += u32::from(place == 0);
            }
        }
        let node = |record: &NodeRecord| Node {
            id: record.id(),
            site: record.site.clone(),
            witness: record.witness,
            preferred: preferred.get(&record.node).copied().unwrap_or(0),
            copies: copies.get(&record.node).copied().unwrap_or(0),
        };
        Dag {
            primary_site: self.dag.primary_site.clone(),
            nodes: self.nodes.iter().map(node).collect(),
        }
    }
}

/// The audit rows with a number of at least `from`, at most `limit`, oldest first.
pub fn audit<V: StateView>(
    view: &V,
    from: u64,
    limit: usize,
) -> Result<Vec<AuditRow>, Fault<V::Error>> {
    Ok(audit_from(view, from, limit)?.into_iter().map(|(_, row)| row).collect())
}

/// The number that the next audit row will get.
pub fn next_audit_number<V: StateView>(view: &V) -> Result<u64, Fault<V::Error>> {
    let counters = read::<V, Counters>(view, COUNTERS, "the counters")?;
    Ok(counters.map_or(0, |counters| counters.next_audit))
}

/// As [`audit`], with the number of each row. Numbers count rows, and a row has the index of its entry
/// beside that: most entries of the control log have no row.
pub fn audit_from<V: StateView>(
    view: &V,
    from: u64,
    limit: usize,
) -> Result<Vec<(u64, AuditRow)>, Fault<V::Error>> {
    let rows = view.scan(&number_key(AUDIT, from), &[AUDIT + 1], limit).map_err(Fault::Store)?;
    let numbered = |(key, value): (bytes::Bytes, bytes::Bytes)| {
        let number = key.get(1..9).and_then(|number| number.try_into().ok());
        let number = number.map_or(0, u64::from_be_bytes);
        Ok((number, decode("an audit row", value)?))
    };
    rows.into_iter().map(numbered).collect()
}
