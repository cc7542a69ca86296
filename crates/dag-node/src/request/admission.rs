//! Who is let in: decided before anything is proposed, so that a refusal is certain and cheap.
//!
//! A node that takes more than it can work off does not get faster; it only holds everybody's mail
//! in memory longer. So each request asks for admission with the bytes that it brings. Beyond the
//! node's or the database's budget it is refused at once, with the time after which a repetition
//! makes sense. The number of requests is limited by the daemon's queue.
//!
//! Writes are refused before the volume of their copy is full, because a full volume would fail the copy. Reads
//! continue, and so do the commands that make room.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, RwLock};

use dag_types::DatabaseId;
use thiserror::Error;

use crate::settings::Budget;

/// Commands that make room stop at a quarter of the reserve, or at this many bytes if that is less. The rest is for
/// the control group and for flushing.
const RELIEF_FLOOR_MAX: u64 = 32 << 20;

/// Why a request was not let in. Nothing was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The node holds as many bytes of requests as it may.
    #[error(
        "this node would hold {value} bytes of requests and its limit is {limit}; try again soon"
    )]
    NodeBytes {
        /// How many there would be.
        value: u64,
        /// How many there may be.
        limit: u64,
    },
    /// One database's requests hold as many bytes as they may.
    #[error(
        "database {database} would hold {value} bytes of requests and its limit is {limit}; try \
         again soon"
    )]
    DatabaseBytes {
        /// Which.
        database: DatabaseId,
        /// How many there would be.
        value: u64,
        /// How many there may be.
        limit: u64,
    },
    /// The state of this copy, or of all, waits for its flush with too many bytes.
    #[error("this node's disk is not keeping up with writes; try again soon")]
    Flushing,
    /// The volume is nearly full.
    #[error(
        "the database's disk has {} free and {} are reserved; free disk space or delete mail",
        units::show::bytes(*.free),
        units::show::bytes(*.reserve)
    )]
    DiskLow {
        /// What is left.
        free: u64,
        /// What is kept back.
        reserve: u64,
    },
    /// See [`FreeSpace::without_majority`].
    #[error(
        "the database has no majority of voters with at least {} of free disk space; free some on \
         the nodes that `dagctl status` names",
        units::show::bytes(*.needed)
    )]
    VotersFull {
        /// What each voter of a majority must have.
        needed: u64,
    },
}

/// What a request is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// It only reads.
    Read,
    /// It proposes.
    Write,
    /// It proposes something that makes room, and may use the disk reserve.
    Relief,
}

/// The volume that holds a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// The directory that was measured.
    pub path: PathBuf,
    /// Free bytes.
    pub free: u64,
}

/// One measurement of a node's volumes.
#[derive(Debug, Clone, Default)]
pub struct FreeSpace {
    /// That of the data directory; none until it has been measured.
    pub root: Option<Volume>,
    /// That of each open copy.
    pub copies: BTreeMap<DatabaseId, Volume>,
    /// The databases whose voters with room are no majority.
    pub without_majority: Vec<DatabaseId>,
}

/// The node's budgets and what is in use of them.
#[derive(Debug)]
pub struct Admission {
    budget: Budget,
    load: Arc<Mutex<Load>>,
    space: RwLock<FreeSpace>,
}

#[derive(Debug, Default)]
struct Load {
    requests: u64,
    bytes: u64,
    by_database: HashMap<DatabaseId, u64>,
}

/// A request's share of the budget; given back when it is dropped.
#[derive(Debug)]
pub struct Permit {
    load: Arc<Mutex<Load>>,
    database: DatabaseId,
    bytes: u64,
}

impl Admission {
    /// Nothing in flight. Until the volume was measured it is taken for empty.
    pub fn new(budget: Budget) -> Self {
        Self { budget, load: Arc::default(), space: RwLock::default() }
    }

    /// Lets a request in, or says why not.
    pub fn admit(&self, database: DatabaseId, kind: Kind, bytes: u64) -> Result<Permit, Refusal> {
        self.check_disk(database, kind)?;
        let mut load = self.load.lock().expect(UNPOISONED);
        self.check_load(&load, database, bytes)?;
        load.requests += 1;
        load.bytes += bytes;
        *load.by_database.entry(database).or_default() += bytes;
        Ok(Permit { load: self.load.clone(), database, bytes })
    }

    /// Notes how much is left on the volumes.
    pub fn measured(&self, space: FreeSpace) {
        *self.space.write().expect(UNPOISONED) = space;
    }

    /// The last measurement.
    pub fn space(&self) -> FreeSpace {
        self.space.read().expect(UNPOISONED).clone()
    }

    /// Free bytes on the volume of a database's copy, or of the data directory if it has none yet.
    pub fn free_bytes(&self, database: DatabaseId) -> Option<u64> {
        let space = self.space.read().expect(UNPOISONED);
        space.copies.get(&database).or(space.root.as_ref()).map(|volume| volume.free)
    }

    /// The directories with less free space than the reserve. Those inside a low data directory are left out.
    pub fn low_volumes(&self) -> Vec<Volume> {
        let space = self.space.read().expect(UNPOISONED);
        let is_low = |volume: &&Volume| volume.free < self.budget.disk_reserve.0;
        let root = space.root.as_ref().filter(is_low);
        let is_separate =
            |volume: &&Volume| root.is_none_or(|it| !volume.path.starts_with(&it.path));
        root.into_iter()
            .chain(space.copies.values().filter(is_low).filter(is_separate))
            .cloned()
            .collect()
    }

    /// Whether any volume has less free space than the reserve.
    pub fn disk_is_low(&self) -> bool {
        !self.low_volumes().is_empty()
    }

    /// The databases whose copies have used half of the reserve, as a passive one can.
    pub fn nearly_full(&self) -> Vec<DatabaseId> {
        let space = self.space.read().expect(UNPOISONED);
        let full = space.copies.iter().filter(|(_, it)| it.free < self.budget.disk_reserve.0 / 2);
        full.map(|(database, _)| *database).collect()
    }

    /// Requests that are worked on, and the bytes that they hold.
    pub fn in_use(&self) -> (u64, u64) {
        let load = self.load.lock().expect(UNPOISONED);
        (load.requests, load.bytes)
    }

    fn check_disk(&self, database: DatabaseId, kind: Kind) -> Result<(), Refusal> {
        let reserve = self.budget.disk_reserve.0;
        let reserve = match kind {
            Kind::Read => return Ok(()),
            // Every remedy is a command of the control group, and so is a full witness giving up its vote.
            _ if database == DatabaseId::CONTROL => return Ok(()),
            Kind::Write => reserve,
            Kind::Relief => (reserve / 4).min(RELIEF_FLOOR_MAX),
        };
        let lacks_majority =
            || self.space.read().expect(UNPOISONED).without_majority.contains(&database);
        match self.free_bytes(database) {
            Some(free) if free < reserve => Err(Refusal::DiskLow { free, reserve }),
            _ if kind == Kind::Write && lacks_majority() => {
                Err(Refusal::VotersFull { needed: reserve / 2 })
            }
            _ => Ok(()),
        }
    }

    fn check_load(&self, load: &Load, database: DatabaseId, bytes: u64) -> Result<(), Refusal> {
        // A large message can fill a budget for minutes on a thin link, so small requests may exceed it a little.
        let allowed = |limit: u64| if bytes <= limit / 256 { limit + limit / 8 } else { limit };
        let (value, limit) = (load.bytes + bytes, self.budget.in_flight.0);
        if value > allowed(limit) {
            return Err(Refusal::NodeBytes { value, limit });
        }
        let held = load.by_database.get(&database).copied().unwrap_or(0);
        let (value, limit) = (held + bytes, self.budget.in_flight_per_database.0);
        if value > allowed(limit) {
            return Err(Refusal::DatabaseBytes { database, value, limit });
        }
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut load = self.load.lock().expect(UNPOISONED);
        load.requests -= 1;
        load.bytes -= self.bytes;
        // Reads count no bytes: a database that has only these is not in the map.
        if let Some(held) = load.by_database.get_mut(&self.database) {
            *held -= self.bytes;
            if *held == 0 {
                load.by_database.remove(&self.database);
            }
        }
    }
}

const UNPOISONED: &str = "no holder of this lock panics";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Size;

    const A: DatabaseId = DatabaseId(16);
    const B: DatabaseId = DatabaseId(17);

    fn admission() -> Admission {
        Admission::new(Budget {
            in_flight: Size(100),
            in_flight_per_database: Size(60),
            disk_reserve: Size(1000),
            ..Budget::default()
        })
    }

    fn space(root: u64, copies: &[(DatabaseId, &str, u64)]) -> FreeSpace {
        let volume = |path: &str, free| Volume { path: path.into(), free };
        let copies = copies.iter().map(|(database, path, free)| (*database, volume(path, *free)));
        FreeSpace {
            root: Some(volume("/root", root)),
            copies: copies.collect(),
            ..Default::default()
        }
    }

    fn refused(admission: &Admission, database: DatabaseId, bytes: u64) -> Refusal {
        admission.admit(database, Kind::Write, bytes).expect_err("too much")
    }

    #[test]
    fn each_budget_refuses_by_itself_and_names_value_and_limit() {
        let admission = admission();
        let _first = admission.admit(A, Kind::Write, 50).unwrap();
        let too_many = Refusal::DatabaseBytes { database: A, value: 61, limit: 60 };
        assert_eq!(refused(&admission, A, 11), too_many);
        let _second = admission.admit(B, Kind::Write, 50).unwrap();
        assert_eq!(refused(&admission, B, 1), Refusal::NodeBytes { value: 101, limit: 100 });
    }

    #[test]
    fn small_requests_pass_a_message_that_fills_the_budget() {
        let admission = Admission::new(Budget { in_flight: Size(2560), ..Budget::default() });
        let _large = admission.admit(A, Kind::Write, 2560).unwrap();
        refused(&admission, A, 11);
        let small: Vec<_> = (0..99).flat_map(|_| admission.admit(A, Kind::Write, 10)).collect();
        assert_eq!(small.len(), 32);
    }

    #[test]
    fn what_is_done_gives_its_share_back() {
        let admission = admission();
        for _ in 0..10 {
            let permit = admission.admit(A, Kind::Write, 60).unwrap();
            refused(&admission, A, 1);
            drop(permit);
        }
        let load = admission.load.lock().unwrap();
        assert_eq!((load.requests, load.bytes, load.by_database.len()), (0, 0, 0));
    }

    #[test]
    fn a_nearly_full_disk_refuses_writes_and_lets_reads_go_on() {
        let admission = admission();
        admission.measured(space(999, &[]));
        assert_eq!(refused(&admission, A, 1), Refusal::DiskLow { free: 999, reserve: 1000 });
        assert!(admission.admit(A, Kind::Read, 1).is_ok());
        admission.measured(space(1000, &[]));
        assert!(admission.admit(A, Kind::Write, 1).is_ok());
    }

    #[test]
    fn commands_that_make_room_may_use_most_of_the_reserve() {
        let admission = admission();
        admission.measured(space(250, &[]));
        assert!(admission.admit(A, Kind::Relief, 1).is_ok());
        admission.measured(space(249, &[]));
        let refusal = admission.admit(A, Kind::Relief, 1).expect_err("too little");
        assert_eq!(refusal, Refusal::DiskLow { free: 249, reserve: 250 });
        assert!(admission.admit(DatabaseId::CONTROL, Kind::Write, 1).is_ok());
    }

    #[test]
    fn the_reserve_applies_to_the_volume_of_each_copy() {
        let admission = admission();
        let low = |admission: &Admission| -> Vec<_> {
            admission.low_volumes().into_iter().map(|volume| volume.path).collect()
        };
        admission.measured(space(5000, &[(A, "/other/a", 10), (B, "/root/b", 5000)]));
        assert_eq!(refused(&admission, A, 1), Refusal::DiskLow { free: 10, reserve: 1000 });
        assert!(admission.admit(B, Kind::Write, 1).is_ok());
        assert_eq!(low(&admission), [PathBuf::from("/other/a")]);
        admission.measured(space(10, &[(A, "/other/a", 5000), (B, "/root/b", 10)]));
        assert!(admission.admit(A, Kind::Write, 1).is_ok());
        assert_eq!(low(&admission), [PathBuf::from("/root")]);
    }

    #[test]
    fn reads_side_by_side_are_given_back_in_any_order() {
        let admission = admission();
        let reads = [(); 3].map(|()| admission.admit(A, Kind::Read, 0).expect("let in"));
        let write = admission.admit(A, Kind::Write, 10).expect("let in");
        drop(reads);
        drop(write);
        assert!(admission.load.lock().expect("unpoisoned").by_database.is_empty());
        assert_eq!(admission.load.lock().expect("unpoisoned").requests, 0);
    }
}
