//! Schedules in which the witness votes in every database: two copies in a site, one in each, two in each.
//!
//! Losses come one after the other, and during each mail has to go on (rule W4). Then faults overlap as in other
//! schedules. [`crate::witness_rules`] watches all the time.

use std::time::Duration;

use active_manager::control::ControlState;
use active_manager::witness::wanted;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, NodeId};
use mailbox::command::CreateMailbox;
use serde::{Deserialize, Serialize};

use crate::calls::AdminClient;
use crate::dice::Dice;
use crate::faults::UnderWay;
use crate::heal::{heal, standing};
use crate::nemesis::{self, FAULTS_MIN, Fault, Planned};
use crate::operator::{Asked, What};
use crate::run::{Waiting, insist};
use crate::schedule::{Schedule, Weather};
use crate::server::Request;
use crate::shape::{
    DATA_NODES, FIRST_DATABASE, LAST_DATABASE, NODES, SITES, WITNESS, mailbox_databases, name_of,
};
use crate::work::{address, mailbox_id};
use crate::world::World;

/// The database with two copies in each site, and that with two in the first one.
const FOUR: DatabaseId = DatabaseId(FIRST_DATABASE);
const PAIR: DatabaseId = DatabaseId(LAST_DATABASE);
/// How long mail may stand still: some elections with the longest timeouts.
const GAP_MS: u64 = 20_000;
/// How long anything may take that the DAG does by itself.
const SETTLE_MS: u64 = 200_000;
const FAULTS_MS: u64 = 22_000;

/// What databases have to outlast without a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Loss {
    /// One fault of one machine.
    Single(Fault),
    /// This node's disk is lost, and an empty one takes its place.
    Wiped(u64),
    /// This one of nodes 1 and 2 dies, then the other, and the first returns.
    InTurn(u64),
    /// One node of a site falls far behind and the other a little; then the other site dies.
    SitesInTurn,
    /// This site dies. The second one is given up, and the survivors restart.
    Site(u64),
    /// The witness's disk fills while this node is away.
    WitnessFills(u64),
    /// The witness is the second disk of a lone server while this node is away, and then its log fails.
    SecondDiskFails(u64),
    /// A database is told to survive a node, and a site again when these nodes were just cut off.
    VotersChange(Vec<u64>),
    /// The same for the second site, before the control leader can know that it is cut off.
    VotersChangeAtOnce,
}

/// Draws such a schedule from a seed.
pub fn draw(seed: u64) -> Schedule {
    let mut dice = Dice::new(seed).fork("witness");
    let mut schedule = of_losses(seed, [(); 4].map(|()| draw_loss(&mut dice)).into());
    schedule.weather.keep_entries = *dice.pick(&[8, 64]);
    schedule.faults_ms = FAULTS_MS;
    let mut faults = nemesis::draw(&mut dice, &schedule.weather, 2 * FAULTS_MS);
    faults.retain(|planned| planned.fault.can_wait());
    faults.extend([(); FAULTS_MIN].map(|()| Planned {
        at_ms: dice.below(FAULTS_MS),
        for_ms: 0,
        fault: Fault::Reset { node: dice.between(1, NODES) },
    }));
    schedule.faults =
        faults.into_iter().map(|planned| Planned { at_ms: planned.at_ms / 2, ..planned }).collect();
    let database = dice.between(FIRST_DATABASE, LAST_DATABASE);
    let reseed = What::Reseed {
        database: FOUR.0,
        node: dice.between(1, DATA_NODES),
        whole: dice.chance(500),
        limit: 0,
    };
    let asked = [What::Move { database }, What::MoveSite { database }, reseed];
    schedule.asked = asked.map(|what| Asked { at_ms: dice.below(FAULTS_MS - 1_000), what }).into();
    schedule
}

/// A schedule with these losses and nothing else.
pub fn of_losses(seed: u64, losses: Vec<Loss>) -> Schedule {
    let weather = Weather {
        witness_votes: true,
        victim: WITNESS,
        keep_entries: 8,
        ..Schedule::draw(seed).weather
    };
    Schedule {
        seed,
        weather,
        before_ms: 3_000,
        losses,
        faults_ms: 0,
        faults: Vec::new(),
        asked: Vec::new(),
    }
}

fn draw_loss(dice: &mut Dice) -> Loss {
    let node = dice.between(1, NODES);
    match dice.below(15) {
        0 => Loss::Single(Fault::Crash { node }),
        1 => Loss::Single(Fault::Kill { node }),
        2 => Loss::Single(Fault::Pause { node }),
        3 => Loss::Single(Fault::Isolate { node, clients: dice.chance(500) }),
        4 => Loss::Single(Fault::DiskSlow {
            node,
            extra_ms: if node == WITNESS { 2_000 } else { 10 },
        }),
        5 => Loss::Single(Fault::DiskFull { node: WITNESS }),
        6 | 7 => Loss::Wiped(node),
        8 | 9 => Loss::InTurn(dice.between(1, 2)),
        10 => Loss::SitesInTurn,
        11 => Loss::Site(dice.below(2)),
        12 => Loss::WitnessFills(dice.between(1, 2)),
        13 => Loss::VotersChange(vec![node]),
        _ => Loss::VotersChange(vec![3, 4]),
    }
}

/// Plays the losses of the schedule, and heals after each. False where something was found.
pub fn play(world: &mut World, under_way: &mut UnderWay) -> bool {
    let losses = world.schedule.losses.clone();
    let mut player = Player { world, under_way };
    losses.iter().all(|loss| {
        player.world.trace.tell(format!("loss {loss:?}"));
        let result =
            player.settle().and_then(|()| player.lose(loss)).and_then(|()| player.settle());
        let kind: String =
            format!("{loss:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        *player.world.operations.done.entry(kind).or_default() += 1;
        result.map_err(|what| player.world.find(format!("W4: {loss:?}: {what}"))).is_ok()
    })
}

fn voters_of_pair(state: &ControlState) -> usize {
    state.database(PAIR).map_or(0, |it| it.voters().count())
}

struct Player<'a> {
    world: &'a mut World,
    under_way: &'a mut UnderWay,
}

impl Player<'_> {
    fn lose(&mut self, loss: &Loss) -> Result<(), String> {
        match *loss {
            Loss::Single(ref fault) => self.begin(fault.clone()),
            Loss::Wiped(node) => self.world.replace(node),
            Loss::InTurn(node) => {
                self.begin(Fault::Crash { node });
                self.acknowledge(mailbox_databases())?;
                self.world.advance(4_000);
                self.begin(Fault::Crash { node: 3 - node });
                self.world.start(node);
            }
            Loss::SitesInTurn => return self.sites_in_turn(),
            Loss::Site(0) => {
                self.begin(Fault::CrashSite { site: 0 });
                return self.acknowledge(mailbox_databases().filter(|database| *database != PAIR));
            }
            Loss::Site(site) => {
                self.begin(Fault::CrashSite { site });
                self.acknowledge(mailbox_databases())?;
                self.wait("the site is not given up", |state| {
                    !state.is_started(SITES[1]) && state.running().next().is_none()
                })?;
                self.begin(Fault::CrashAll);
                [1, 2, WITNESS].into_iter().for_each(|node| self.world.start(node));
                self.world.until(SETTLE_MS, |world| world.gate_is_open(1) && world.gate_is_open(2));
            }
            Loss::WitnessFills(node) => {
                self.fill_witness(node)?;
                self.begin(Fault::DiskFull { node: WITNESS });
            }
            Loss::SecondDiskFails(node) => {
                self.fill_witness(node)?;
                self.world.nodes[&WITNESS].disk.sim().set_capacity(u64::MAX);
                self.wait("the witness stays without a vote", |state| voters_of_pair(state) == 2)?;
                self.world.advance(5_000);
                self.begin(Fault::DiskFull { node: WITNESS });
                self.probe(PAIR);
                self.wait("the database is not reformed", |state| voters_of_pair(state) == 1)?;
            }
            Loss::VotersChange(ref away) => return self.change_voters(away, true),
            Loss::VotersChangeAtOnce => return self.change_voters(&[3, 4], false),
        }
        self.acknowledge(mailbox_databases())?;
        self.world.advance(5_000);
        self.acknowledge(mailbox_databases())
    }

    fn sites_in_turn(&mut self) -> Result<(), String> {
        self.activate_in_first_site()?;
        self.begin(Fault::Isolate { node: 4, clients: false });
        (0..16).try_for_each(|_| self.acknowledge([FOUR]))?;
        self.world.advance(4_000);
        self.begin(Fault::Isolate { node: 3, clients: false });
        self.acknowledge([FOUR])?;
        self.begin(Fault::CrashSite { site: 0 });
        [3, 4].into_iter().for_each(|node| self.world.network.reset(node));
        self.world.network.heal();
        // The witness leads for longer.
        self.begin(Fault::DiskSlow { node: 3, extra_ms: 30 });
        // Whether gates stay open through two losses is not promised.
        self.world.advance(10_000);
        Ok(())
    }

    fn fill_witness(&mut self, away: u64) -> Result<(), String> {
        self.begin(Fault::Crash { node: away });
        self.acknowledge(mailbox_databases())?;
        self.world.harmed.insert(WITNESS);
        // The witness would vote again in the room that its own log leaves, so something else takes that.
        let mut capacity = u64::MAX;
        let mut fill = |world: &World| {
            let disk = world.nodes[&WITNESS].disk.sim();
            capacity = capacity.min(disk.used_bytes() + (900 << 10));
            disk.set_capacity(capacity);
        };
        let has_no_vote = self.world.until(SETTLE_MS, |world| {
            fill(world);
            world.control().is_some_and(|state| voters_of_pair(&state) == 1)
        });
        self.world.until(5_000, |world| {
            fill(world);
            false
        });
        has_no_vote.then_some(()).ok_or_else(|| "the witness keeps its vote".to_owned())
    }

    fn change_voters(&mut self, away: &[u64], awaits_response: bool) -> Result<(), String> {
        self.activate_in_first_site()?;
        self.set_survive(api::Survive::Node)?;
        self.settle()?;
        // A new control leader would know that they are away.
        if self.world.serving(DatabaseId::CONTROL).is_some_and(|leader| away.contains(&leader)) {
            away.iter().for_each(|&node| self.begin(Fault::Kill { node }));
            self.world.until(GAP_MS, |world| world.serving(DatabaseId::CONTROL).is_some());
            self.settle()?;
        }
        away.iter().for_each(|&node| self.begin(Fault::Isolate { node, clients: false }));
        if awaits_response {
            self.acknowledge([FOUR])?;
        } else {
            // The entry is committed at once, but its response waits for the other site.
            self.probe(FOUR);
            self.world.advance(200);
        }
        self.set_survive(api::Survive::Site)?;
        self.world.advance(5_000);
        self.acknowledge([FOUR])
    }

    fn activate_in_first_site(&mut self) -> Result<(), String> {
        if self.world.serving(FOUR) > Some(2) {
            self.world.ask_for(&Asked { at_ms: 0, what: What::MoveSite { database: FOUR.0 } });
        }
        let moved = self.world.until(GAP_MS, |world| matches!(world.serving(FOUR), Some(1 | 2)));
        moved.then_some(()).ok_or_else(|| "the database does not move".to_owned())
    }

    fn set_survive(&mut self, survive: api::Survive) -> Result<(), String> {
        let request = api::SetSurviveRequest {
            database_names: vec![name_of(FOUR)],
            survive: survive.into(),
            ..Default::default()
        };
        let calls = self.world.calls.clone();
        self.world.spawn_client(async move {
            let ask = |mut leader: AdminClient| {
                let request = request.clone();
                async move { leader.set_survive(request).await }
            };
            // A leader that was just cut off does not know what became of it.
            while calls.at_leader(Duration::from_millis(GAP_MS), &ask).await.is_err() {}
        });
        self.wait("the choice is not noted", |state| {
            state.database(FOUR).is_some_and(|it| it.survive == survive as i32)
        })
    }

    /// Begins a fault that lasts until everything is healed.
    fn begin(&mut self, fault: Fault) {
        self.under_way.step(self.world, &[Planned { at_ms: 0, for_ms: 10 * SETTLE_MS, fault }]);
    }

    /// Has each database commit an entry.
    fn acknowledge(
        &mut self,
        databases: impl IntoIterator<Item = DatabaseId>,
    ) -> Result<(), String> {
        for database in databases {
            let mut waiting = self.probe(database);
            if !self.world.until(GAP_MS, |_| waiting.try_is_done()) {
                return Err(format!(
                    "database {database} takes nothing: {}",
                    standing(self.world, database)
                ));
            }
        }
        Ok(())
    }

    fn probe(&self, database: DatabaseId) -> Waiting {
        let mailbox = mailbox_id(database, 9);
        let operation = Box::new(CreateMailbox::new(mailbox, vec![address(mailbox)]).into());
        let request_id = format!("probe-{}", self.world.now_ms);
        insist(self.world, Request::Write { database, request_id, operation })
    }

    fn wait(&mut self, or_else: &str, holds: impl Fn(&ControlState) -> bool) -> Result<(), String> {
        let held =
            self.world.until(SETTLE_MS, |world| world.control().is_some_and(|state| holds(&state)));
        held.then_some(()).ok_or_else(|| or_else.to_owned())
    }

    /// Heals, and waits until all vote who should.
    fn settle(&mut self) -> Result<(), String> {
        self.under_way.end(self.world);
        let healed = |world: &mut World| heal(world).then_some(()).ok_or("it does not heal");
        healed(self.world)?;
        self.wait("votes stay away", |state| {
            let is_whole =
                state.sites.iter().all(|site| site.started) && state.running().next().is_none();
            is_whole
                && state.databases.iter().all(|record| {
                    let after = wanted(
                        state,
                        record,
                        record.voters().next().map(|voter| NodeId(voter.node)),
                    );
                    after.witness == record.witness
                        && after.voters().count() == record.voters().count()
                })
        })?;
        healed(self.world)?;
        self.world.until(SETTLE_MS, |world| (1..=DATA_NODES).all(|node| world.gate_is_open(node)));
        self.world.advance(3_000);
        Ok(())
    }
}
