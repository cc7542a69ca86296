//! Finds the copies in a stopped node's data directory, and brings each to the end of its log in a scratch directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use active_manager::control::{ControlState, DatabaseRecord};
use dag_api::admin::v1::{OfflineDatabase, OfflineInventory};
use dag_node::copies::marks::saved_whole_until;
use dag_node::store::closed::copy_named;
use dag_node::store::machine::{View, machine};
use dag_node::store::paths::KnownPaths;
use dag_types::{DatabaseId, Millis};
use replication::MachineFault;
use replication::reform::{Loss, level, level_salvaged};
use storage::copy_directory::LOG;
use storage::disk::RealDisk;
use storage::log::remains::LogRemains;
use storage::state::bodies::BodyEngine;
use storage::state::rocks::{SharedResources, StateBudget};
use storage::state::{self, StateEngine, StateError, StateRead, StateStore};
use storage::stopped::{StoppedCopy, StoppedFault, StoppedRoot};
use storage::volume::{Volume, VolumeOptions};

/// The copies of a data directory, ready to be read.
pub struct Copies {
    folder: PathBuf,
    root: StoppedRoot,
    scratch: PathBuf,
    volume: Volume,
    engine: BodyEngine,
    /// One state is open at a time, which bounds memory and open files.
    open: Option<(DatabaseId, Arc<dyn StateRead>)>,
}

/// The directory of a copy. Its lock is not held, because a node may have hundreds of them.
struct Candidate {
    path: PathBuf,
    incarnation: (dag_types::Generation, dag_types::ReplicaId),
    /// The operator named it.
    is_named: bool,
}

impl Copies {
    /// Prepares every mailbox database. A copy that cannot be read is listed as a problem, so that the others can
    /// still be exported.
    pub fn open(
        folder: &Path,
        named: &[PathBuf],
        scratch: &Path,
    ) -> Result<(Self, OfflineInventory), StoppedFault> {
        let root = StoppedRoot::open(folder)?;
        let failed = |detail: String| StoppedFault::File { path: scratch.into(), detail };
        let began = Instant::now();
        let clock = Arc::new(move || Millis(began.elapsed().as_millis() as u64));
        let volume = Volume::start(Arc::new(RealDisk::buffered()), VolumeOptions::default(), clock);
        let volume = volume.map_err(|error| failed(error.to_string()))?;
        let rows = SharedResources::new(StateBudget::default());
        let rows = Arc::new(rows.map_err(|error| failed(error.to_string()))?);
        let engine = BodyEngine::new(rows, volume.clone());
        let (folder, scratch) = (folder.into(), scratch.into());
        let mut copies = Self { folder, root, scratch, volume, engine, open: None };

        let mut inventory = OfflineInventory { node_id: copies.root.node.0, ..Default::default() };
        inventory.notes.extend(copies.root.damage.iter().map(|damage| {
            format!("{damage}; the node's identity was read from its copies instead")
        }));
        let mut found = copies.find(named, &mut inventory)?;
        let control = copies.control(found.remove(&DatabaseId::CONTROL).unwrap_or_default());
        match &control {
            Some(state) => inventory.node_name = state.name_of(copies.root.node),
            None => inventory.notes.push(
                "the node's control state is unreadable, so it is unknown which other databases \
                 exist"
                    .into(),
            ),
        }
        found.retain(|id, candidates| {
            let was_removed = control.as_ref().is_some_and(|state| state.was_removed(*id));
            let is_wanted = !was_removed || candidates.iter().any(|it| it.is_named);
            *id >= DatabaseId::FIRST_MAILBOX_DATABASE && is_wanted
        });
        let records = control.iter().flat_map(|state| &state.databases);
        for record in records.filter(|it| it.is_mailbox_database() && !found.contains_key(&it.id()))
        {
            copies.note_absent(record, &mut inventory);
        }
        for (id, candidates) in found {
            let record = control.as_ref().and_then(|state| state.database(id));
            copies.add(id, record, &candidates, &mut inventory);
        }
        Ok((copies, inventory))
    }

    /// The state of a database of the inventory.
    pub fn state(&mut self, database: DatabaseId) -> Result<Arc<dyn StateRead>, StateError> {
        let state = match self.open.take().filter(|(open, _)| *open == database) {
            Some((_, state)) => state,
            None => self.engine.open_read_only(&self.scratch.join(database.to_string()))?,
        };
        self.open = Some((database, state.clone()));
        Ok(state)
    }

    /// The copies below the data directory, in the directories that databases were moved to, and in `named`.
    fn find(
        &self,
        named: &[PathBuf],
        inventory: &mut OfflineInventory,
    ) -> Result<BTreeMap<DatabaseId, Vec<Candidate>>, StoppedFault> {
        let mut found = BTreeMap::<_, Vec<_>>::new();
        let mut add = |copy: StoppedCopy, is_named| {
            let (database, incarnation) = (copy.database(), copy.incarnation());
            let candidate = Candidate { path: copy.path, incarnation, is_named };
            found.entry(database).or_default().push(candidate);
        };
        for folder in named {
            let within = copies_in(folder);
            for path in if within.is_empty() { vec![folder.clone()] } else { within } {
                add(self.root.copy(&path)?, true);
            }
        }
        let moved = KnownPaths::open(self.volume.disk().clone(), &self.folder);
        let moved = moved.iter().flat_map(KnownPaths::all).map(|(_, folder)| folder);
        for folder in entries(&self.folder.join("copies")).into_iter().chain(moved) {
            for path in copies_in(&folder) {
                match self.root.copy(&path) {
                    Ok(copy) => add(copy, false),
                    Err(fault @ StoppedFault::InUse(_)) => return Err(fault),
                    Err(fault) => inventory.notes.push(format!("a copy was skipped: {fault}")),
                }
            }
        }
        Ok(found)
    }

    /// The newest control state that can be read. The copy of a re-formed group may still be empty.
    fn control(&mut self, mut candidates: Vec<Candidate>) -> Option<ControlState> {
        candidates.sort_by_key(|it| it.incarnation);
        candidates.iter().rev().find_map(|candidate| {
            self.open = None;
            self.prepare(&candidate.path).ok()?;
            ControlState::read(&View(&*self.state(DatabaseId::CONTROL).ok()?)).ok()?
        })
    }

    fn note_absent(&self, record: &DatabaseRecord, inventory: &mut OfflineInventory) {
        let name = &record.name;
        match record.replica_on(self.root.node).filter(|own| own.store() == self.root.store) {
            None => inventory.databases_elsewhere.push(name.clone()),
            Some(own) if own.path.is_empty() => {
                inventory.problems.push(format!("{name}: its copy is missing or unreadable"));
            }
            Some(own) => inventory.problems.push(format!(
                "{name}: its copy was moved to {}, and is not readable there; mount that disk, or \
                 specify where it is now with --database-dir",
                own.path
            )),
        }
    }

    /// Prepares the copy that the operator named, or else the one that the control state names, or else the newest.
    fn add(
        &self,
        id: DatabaseId,
        record: Option<&DatabaseRecord>,
        candidates: &[Candidate],
        inventory: &mut OfflineInventory,
    ) {
        let name = record.map_or_else(|| format!("database {id}"), |record| record.name.clone());
        let own = record.and_then(|record| record.replica_on(self.root.node));
        let is_own = |it: &Candidate| own.is_some_and(|own| own.id() == it.incarnation.1);
        let best = candidates.iter().max_by_key(|it| (it.is_named, is_own(it), it.incarnation));
        let Some(best) = best else { return };
        let earlier_problems = inventory.problems.len();
        // What move-path left behind is older than the copy that should be there.
        if let Some(record) = record
            && own.is_some_and(|own| !own.left_behind && own.id() > best.incarnation.1)
            && !best.is_named
        {
            self.note_absent(record, inventory);
        }
        for other in candidates.iter().filter(|it| it.incarnation.0 != best.incarnation.0) {
            inventory.notes.push(format!(
                "{name}: {} is a copy of another generation and may hold other mail; to export \
                 it instead, specify it with --database-dir",
                other.path.display()
            ));
        }
        match self.prepare(&best.path) {
            Err(fault) => inventory.problems.push(format!("{name}: {fault}")),
            Ok((database, None)) => {
                let only_copy = record.is_some_and(|it| it.members().count() == 1) && is_own(best);
                let intact = inventory.problems.len() == earlier_problems;
                inventory.databases.push(OfflineDatabase { name, only_copy, intact, ..database });
            }
            Ok((database, Some(fault))) => {
                inventory.problems.push(format!(
                    "{name}: recent changes may be missing, because its log cannot be applied in \
                     full: {fault}"
                ));
                inventory.databases.push(OfflineDatabase { name, ..database });
            }
        }
    }

    /// Builds the state of a copy in the scratch directory. Also gives why its log could not be applied, if so.
    fn prepare(&self, path: &Path) -> Result<(OfflineDatabase, Option<String>), String> {
        let copy = self.root.copy(path).map_err(|fault| fault.to_string())?;
        let into = self.scratch.join(copy.database().to_string());
        drop(fs::remove_dir_all(&into));
        let state = copy.open_state(&into, &self.engine).map_err(|fault| fault.to_string())?;
        let mut database = OfflineDatabase {
            database_id: copy.database().0,
            path: path.display().to_string(),
            ..OfflineDatabase::default()
        };
        // The volume may still prepare a spare segment for a log that is closed, so no path is used twice.
        let log_folder =
            self.scratch.join(format!("log-{}-{}", copy.database(), copy.incarnation().1));
        let applied = self.apply_log(&copy, &*state, &log_folder, &mut database);
        drop(fs::remove_dir_all(&log_folder));
        if applied.is_err() && copy.database() >= DatabaseId::FIRST_MAILBOX_DATABASE {
            // The log's fault is reported however far this gets.
            drop(self.apply_remains(&copy, &*state));
        }
        state.flush().map_err(|fault| fault.to_string())?;
        state.end_work();
        Ok((database, applied.err()))
    }

    /// Applies the readable entries of a damaged log, as a salvage does.
    fn apply_remains(
        &self,
        copy: &StoppedCopy,
        state: &dyn StateStore,
    ) -> Result<u64, Box<dyn std::error::Error>> {
        let disk = &**self.volume.disk();
        let from = state::applied(state)?.map_or(0, |(at, _)| at.index + 1);
        let log = LogRemains::read(disk, &copy.path.join(LOG), from, &|_| true)?;
        let loss = Loss { committed: log.committed, random: 0, marks_replayed: false };
        let entries = log.into_entries(disk);
        let entries = entries.map(|it| it.map_err(|error| MachineFault::new(error.to_string())));
        let machine = machine(copy.database(), &Arc::default());
        Ok(level_salvaged(&*machine, entries, state, loss, true)?)
    }

    fn apply_log(
        &self,
        copy: &StoppedCopy,
        state: &dyn StateStore,
        scratch: &Path,
        database: &mut OfflineDatabase,
    ) -> Result<(), String> {
        let log = copy.open_log(scratch, &self.volume, state).map_err(|fault| fault.to_string())?;
        let flushed = state::applied(state).ok().flatten().map(|(at, _)| at.index);
        let confirmed = flushed.max(log.committed().map(|at| at.index)).unwrap_or(0);
        let whole = saved_whole_until(&**self.volume.disk(), &self.folder, copy.database(), &log);
        let (machine, (_, replica)) =
            (machine(copy.database(), &Arc::default()), copy.incarnation());
        let end = level(&*machine, &log, state, (replica, self.root.node), None);
        let (done, closed) = std::sync::mpsc::channel();
        log.close(Box::new(move |result| drop(done.send(result))));
        drop(closed.recv());
        let (end, _) = end.map_err(|fault| fault.to_string())?;
        database.unconfirmed_entries = end.index.saturating_sub(confirmed);
        database.complete_until_ms = whole.map_or(0, |time| time.0);
        Ok(())
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        self.open = None;
        self.volume.stop();
    }
}

/// What a directory contains. A missing database is noticed by comparing with the control state.
fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn copies_in(folder: &Path) -> Vec<PathBuf> {
    let is_copy =
        |path: &PathBuf| path.file_name().and_then(|it| copy_named(it.to_str()?)).is_some();
    entries(folder).into_iter().filter(is_copy).collect()
}
