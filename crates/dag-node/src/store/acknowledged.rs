//! Up to where copies of other nodes acknowledged what is committed, as their leaders here saw it: on this node's
//! disk, for the day on which one of them comes back with an older one ([`crate::copies::turned_back`]).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, LogId, NodeId, ReplicaId};
use replication::{GroupStatus, Role};
use storage::disk::{Disk, read_if_exists, replace_whole};
use storage::log::CopyLog;

use super::Store;

const FILE: &str = "acknowledged";
/// Stands for the whole group in an [`api::AcknowledgedEntry`]. No copy has this ID.
pub const WHOLE_GROUP: u64 = 0;

/// Up to where copies of other nodes acknowledged what is committed, by what their leaders here saw.
pub struct Acknowledged {
    disk: Arc<dyn Disk>,
    file: PathBuf,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    copies: BTreeMap<(DatabaseId, ReplicaId), Last>,
    /// Since the file was written.
    changed: bool,
    /// What the others said last of the copies here.
    said: BTreeMap<NodeId, Vec<api::AcknowledgedEntry>>,
    /// Copies of this node of which a snapshot was begun.
    kept: BTreeSet<ReplicaId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Last {
    node: NodeId,
    entry: LogId,
}

impl Acknowledged {
    /// Reads what was noted. A line that says nothing is passed over: that copy is not checked.
    pub fn open(disk: Arc<dyn Disk>, root: &std::path::Path) -> io::Result<Self> {
        let file = root.join(FILE);
        let bytes = read_if_exists(&*disk, &file)?.unwrap_or_default();
        let copies = String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect();
        Ok(Self { disk, file, known: Mutex::new(Known { copies, ..Known::default() }) })
    }

    /// Notes what the followers of a group have acknowledged, where this node leads it.
    pub fn note(&self, group: &GroupStatus) {
        let Some(committed) = group.committed.filter(|_| group.role == Role::Leader) else {
            return;
        };
        let mut known = self.known();
        for follower in &group.followers {
            let Some(matched) = follower.matched else { continue };
            let entry = if matched.index <= committed.index { matched } else { committed };
            let copy = (group.database, follower.replica);
            // A copy that is sent its log again still owes what it once had.
            if known.copies.get(&copy).is_none_or(|before| before.entry < entry) {
                known.copies.insert(copy, Last { node: follower.node, entry });
                known.changed = true;
            }
        }
        // Copies that were replaced never return.
        let members: BTreeSet<ReplicaId> = group.members.iter().map(|it| it.replica).collect();
        known.copies.retain(|(database, replica), _| {
            *database != group.database || members.contains(replica)
        });
    }

    /// What is known of a node's copies.
    pub fn of(&self, node: NodeId) -> Vec<api::AcknowledgedEntry> {
        let known = self.known();
        let of_it = known.copies.iter().filter(|(_, last)| last.node == node);
        let entry = |((database, replica), last): (&(DatabaseId, ReplicaId), &Last)| {
            api::AcknowledgedEntry {
                database_id: database.0,
                replica_id: replica.0,
                term: last.entry.term,
                index: last.entry.index,
            }
        };
        of_it.map(entry).collect()
    }

    /// What followers of a copy here acknowledged while it led was agreed to. Its log learns so with the next
    /// write only, and where none came, a leader that lacks it would cut it off unnoticed.
    pub fn recall(&self, database: DatabaseId, log: &CopyLog) {
        let known = self.known();
        let of_it = known.copies.iter().filter(|((known, _), _)| *known == database);
        let entries = of_it.map(|(_, last)| last.entry);
        let agreed = entries.filter(|entry| log.id_at(entry.index) == Some(*entry)).max();
        if agreed > log.committed() {
            log.save_committed(agreed);
        }
    }

    /// Writes down what changed; blocks.
    pub fn save(&self) -> io::Result<()> {
        let mut known = self.known();
        if !std::mem::take(&mut known.changed) {
            return Ok(());
        }
        let line = |((database, replica), last): (&(DatabaseId, ReplicaId), &Last)| {
            let Last { node, entry } = last;
            let said = format!("{database} {replica} {node} {} {}", entry.term, entry.index);
            format!("{said} {:08x}\n", crc32fast::hash(said.as_bytes()))
        };
        let lines: String = known.copies.iter().map(line).collect();
        drop(known);
        let written = replace_whole(&*self.disk, &self.file, lines.as_bytes());
        self.known().changed |= written.is_err();
        written
    }

    /// Remembers what another node said of the copies here.
    pub fn hear(&self, peer: NodeId, said: Vec<api::AcknowledgedEntry>) {
        self.known().said.insert(peer, said);
    }

    /// What the others said last of the copies here.
    pub fn heard(&self) -> BTreeMap<NodeId, Vec<api::AcknowledgedEntry>> {
        self.known().said.clone()
    }

    /// A snapshot of a copy is begun; `false` where it was before.
    pub fn begin_keeping(&self, replica: ReplicaId) -> bool {
        self.known().kept.insert(replica)
    }

    /// It did not come to its end.
    pub fn keep_again(&self, replica: ReplicaId) {
        self.known().kept.remove(&replica);
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().expect("no panic while it is held")
    }
}

impl Store {
    /// What this node remembers of another node's copies, and what it knows to be committed.
    pub fn entries_to_tell(&self, asking: NodeId) -> Vec<api::AcknowledgedEntry> {
        if asking.0 == 0 {
            return Vec::new();
        }
        let committed = self.copies().into_iter().filter_map(|(database, copy)| {
            let LogId { term, index } = copy.log().committed()?;
            Some(api::AcknowledgedEntry {
                database_id: database.0,
                replica_id: WHOLE_GROUP,
                term,
                index,
            })
        });
        self.acknowledged.of(asking).into_iter().chain(committed).collect()
    }
}

fn parse(line: &str) -> Option<((DatabaseId, ReplicaId), Last)> {
    let (said, sum) = line.rsplit_once(' ')?;
    if u32::from_str_radix(sum, 16) != Ok(crc32fast::hash(said.as_bytes())) {
        return None;
    }
    let numbers: Vec<u64> = said.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
    let [database, replica, node, term, index] = numbers[..] else { return None };
    let last = Last { node: NodeId(node), entry: LogId { term, index } };
    Some(((DatabaseId(database), ReplicaId(replica)), last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_reads_back_and_a_damaged_one_says_nothing() {
        let disk: Arc<dyn Disk> = Arc::new(storage::disk::RealDisk::default());
        let root = tempfile::tempdir().unwrap();
        let last = Last { node: NodeId(2), entry: LogId { term: 1 << 32, index: 185 } };
        let noted = Acknowledged::open(disk.clone(), root.path()).unwrap();
        noted.known().copies.insert((DatabaseId(16), ReplicaId(43)), last);
        noted.known().changed = true;
        noted.save().unwrap();
        let again = Acknowledged::open(disk.clone(), root.path()).unwrap();
        assert_eq!(again.of(NodeId(2)), noted.of(NodeId(2)));
        assert_eq!(again.of(NodeId(2))[0].index, 185);
        let file = root.path().join(FILE);
        std::fs::remove_dir_all(root.path()).unwrap();
        noted.known().changed = true;
        assert!(noted.save().is_err());
        std::fs::create_dir(root.path()).unwrap();
        noted.save().expect("what could not be written is written later");
        let turned = std::fs::read_to_string(&file).unwrap().replace("185", "985");
        std::fs::write(&file, turned).unwrap();
        assert_eq!(Acknowledged::open(disk, root.path()).unwrap().of(NodeId(2)), []);
    }
}
