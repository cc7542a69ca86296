//! A schedule: everything that a run is made from, as data.
//!
//! The seed is drawn out into a schedule before the run begins; from then on only the schedule
//! counts. So a failing one can be stored, replayed, and made smaller by taking faults out.

use std::ops::RangeInclusive;

use active_manager::control::Timeouts;
use dac::LeaseTimes;
use dag_node::cluster::gate::lease_times;
use dag_types::DatabaseId;
use serde::{Deserialize, Serialize};

use crate::dice::Dice;
use crate::nemesis::{self, Fault, Planned};
use crate::operator::{self, Asked, What};
use crate::seeds;
use crate::shape::{DATA_NODES, LAST_DATABASE, NODES, WITNESS, copies_of};
use crate::sick::{self, Sickness};
use crate::witness::Loss;

/// The grain of the world's time. What nodes and clients wait for is longer.
pub const TICK_MS: u64 = 10;

/// Everything that decides about a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Of everything that is drawn while it runs: latencies, the clients' work, torn writes.
    pub seed: u64,
    /// How the cluster is, apart from faults.
    pub weather: Weather,
    /// How long the clients work before the first fault.
    pub before_ms: u64,
    /// What is lost before the faults, one thing after the other.
    #[serde(default)]
    pub losses: Vec<Loss>,
    /// How long faults come and go.
    pub faults_ms: u64,
    /// What happens when, counted from the first fault's phase.
    pub faults: Vec<Planned>,
    /// What is asked for meanwhile.
    #[serde(default)]
    pub asked: Vec<Asked>,
}

/// The circumstances of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weather {
    /// Heartbeat, least and greatest election timeout of all groups.
    pub timeouts_ms: (u64, u64, u64),
    /// Least and greatest time of a frame inside a site.
    pub delay_ms: (u64, u64),
    /// What a frame between sites takes in addition.
    pub between_sites_ms: u64,
    /// How often a frame is lost and sent again, in a thousand.
    pub loss_permille: u64,
    /// How often a disk's call takes a whole tick, in a thousand.
    pub disk_pause_permille: u64,
    /// After how long a state is flushed.
    pub flush_age_ms: u64,
    /// The first size of a log's segments.
    pub segment_bytes: u64,
    /// Entries that are kept behind the flushed ones.
    pub keep_entries: u64,
    /// Clients of each database.
    pub clients: u64,
    /// Mailboxes of each database.
    pub mailboxes: u64,
    /// Greatest pause of a client between two operations.
    pub think_ms: u64,
    /// The node whose disk may lose what it had synced: the others keep a good copy of everything.
    pub victim: u64,
    /// The last database has two copies, in one site: without one of them it is formed anew.
    #[serde(default)]
    pub pair: bool,
    /// Bytes of bodies from which on a batch puts them into a body file; none: more than any has here.
    #[serde(default)]
    pub body_bytes_min: Option<usize>,
    /// How long commands wait for others, also in an idle group: so few clients would hardly share a round.
    #[serde(default)]
    pub gather_ms: Option<u64>,
    /// The witness votes in every database.
    #[serde(default)]
    pub witness_votes: bool,
    /// The DAG has only its data nodes. Only scenes use this.
    #[serde(default)]
    pub has_no_witness: bool,
    /// Responses do not wait for the other site. Only scenes use this.
    #[serde(default)]
    pub is_asynchronous: bool,
    /// Nodes compress the messages that they store.
    #[serde(default)]
    pub compresses: bool,
    /// Every copy is erased every few seconds, which purges its whole log and rewrites its body files.
    #[serde(default)]
    pub erases: bool,
    /// How many unindexed messages of a mailbox get index files; none: as many as in production.
    #[serde(default)]
    pub segment_emails: Option<u64>,
}

impl Schedule {
    /// Draws a schedule from a seed.
    pub fn draw(seed: u64) -> Self {
        let dice = Dice::new(seed);
        let mut draw = dice.fork("weather");
        let weather = Weather::draw(&mut draw);
        let before_ms = 5_000;
        let faults_ms = draw.between(50_000, 60_000);
        let mut faults = nemesis::draw(&mut dice.fork("faults"), &weather, faults_ms);
        let harmed = faults.iter().find_map(|planned| planned.fault.harms());
        let pair =
            if weather.pair { copies_of(DatabaseId(LAST_DATABASE), &weather) } else { vec![] };
        let mut asked = operator::draw(&mut dice.fork("operator"), faults_ms, harmed, &pair);
        asked.extend(operator::give_up(&mut dice.fork("given up"), &faults, &weather));
        let lossy = harmed.or(operator::replaced(&asked));
        let only = lossy.filter(|node| *node != WITNESS);
        let (wished, aimed) = seeds::draw(&mut dice.fork("seeds"), faults_ms, only);
        faults.extend(aimed);
        faults.extend(sick::draw(&mut dice.fork("sick leader"), faults_ms));
        asked.extend(wished);
        // Neither of two copies can be spared while it is built anew.
        asked.retain(|asked| !(weather.pair && asked.what.rebuilds(LAST_DATABASE)));
        faults.sort_by_key(|planned| planned.at_ms);
        asked.sort_by_key(|asked| asked.at_ms);
        Self { seed, weather, before_ms, losses: Vec::new(), faults_ms, faults, asked }
    }

    /// Whether some fault lasts so long that a gate closes by itself.
    pub fn outlasts_a_lease(&self) -> bool {
        let ends = |planned: &nemesis::Planned| planned.ends_a_lease(&self.weather, self.faults_ms);
        self.faults.iter().any(ends)
    }

    /// Whether some copy is built in it.
    pub fn seeds(&self) -> bool {
        self.asked.iter().any(|asked| matches!(asked.what, What::Reseed { .. }))
    }

    /// Whether some fault slows a node's disk down.
    pub fn slows_disk_of(&self, node: u64) -> bool {
        self.faults.iter().any(|planned| match planned.fault {
            Fault::DiskSlow { node: slow, .. } => slow == node,
            Fault::CrashVoter { .. } | Fault::SickLeader { sickness: Sickness::SlowDisk, .. } => {
                true
            }
            _ => false,
        })
    }
}

impl Weather {
    fn draw(dice: &mut Dice) -> Self {
        let shapes = [(150, 600, 1_200), (300, 1_000, 2_000)];
        Self {
            timeouts_ms: *dice.pick(&shapes),
            delay_ms: *dice.pick(&[(1, 5), (1, 10), (1, 30)]),
            between_sites_ms: *dice.pick(&[0, 10, 35, 70]),
            loss_permille: *dice.pick(&[0, 0, 2, 10]),
            disk_pause_permille: *dice.pick(&[100, 300, 1000]),
            flush_age_ms: *dice.pick(&[1_000, 5_000, 20_000]),
            segment_bytes: *dice.pick(&[32 << 10, 64 << 10, 256 << 10]),
            keep_entries: *dice.pick(&[8, 64, 1024]),
            clients: dice.between(2, 3),
            mailboxes: dice.between(1, 2),
            think_ms: *dice.pick(&[600, 1_200, 2_000]),
            victim: *dice.pick(&[1, 1, 2, 2, 3, 3, 4, 4, WITNESS]),
            pair: dice.chance(300),
            body_bytes_min: Some(*dice.pick(&[1, 1, 250])),
            gather_ms: dice.chance(400).then_some(200),
            witness_votes: false,
            is_asynchronous: false,
            has_no_witness: false,
            compresses: dice.fork("compresses").chance(700),
            erases: dice.fork("erases").chance(300),
            segment_emails: None,
        }
    }

    /// The nodes that found the DAG.
    pub fn founders(&self) -> RangeInclusive<u64> {
        1..=if self.has_no_witness { DATA_NODES } else { NODES }
    }

    /// How long leases last.
    pub fn lease_times(&self) -> LeaseTimes {
        let (heartbeat, least, greatest) = self.timeouts_ms;
        lease_times(Some(Timeouts {
            heartbeat_ms: heartbeat as u32,
            election_ms_min: least as u32,
            election_ms_max: greatest as u32,
        }))
    }

    /// How long a cut must last to end a lease for certain, by a clock that is right.
    pub fn outlasting_ms(&self) -> u64 {
        self.lease_times().takeover_wait().0
    }

    /// The timeouts as `replication` takes them.
    pub fn timeouts(&self) -> replication::Timeouts {
        let (heartbeat, election_min, election_max) = self.timeouts_ms;
        replication::Timeouts { heartbeat, election_min, election_max }
    }
}
