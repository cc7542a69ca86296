//! Two sites of two nodes, with a witness or without: crashes, power losses, cuts, pauses, activations.
//!
//! Every gate and every granter is the real one. What is abstract: Raft (a commit reaches every node
//! in contact and needs a majority of the control group's members; an election needs the same, and
//! a log that is not shorter), the database (whoever has an open gate and a majority of the
//! database's voters in its own lineage acknowledges at once), and time, which goes in steps of half
//! a lease. A takeover goes step by step, and anything may happen between two steps.
//!
//! Within a step all messages between nodes in contact are exchanged: lineages first, then an
//! election where one is due, then questions, answers, requests, grants. Events happen between the
//! steps, in every order.

mod takeover;
mod world;

use std::collections::BTreeSet;

use dac::gate::{self, DacGate, Saved};
use dac::granter::{self, Fence, Granter};
use dac::message::{Grant, Holder, Renewal};
use dac::times::LeaseTimes;
use dag_types::{
    ActivationId, Boot, DatabaseId, Generation, GrantId, Kinship, Lineage, LineageChain,
    LineageKind, LineageStep, Millis, NodeId, RegisteredNode, RegisteredSite, Registry, Series,
    StoreId,
};
use stateright::{Model, Property};

use crate::shared::{Pool, Shared};

const NODES: usize = 5;
const DATA: usize = 4;
const WITNESS: usize = 4;
const ALL: u8 = 0b1_1111;
const SITE: [u8; 2] = [0b0_0011, 0b0_1100];
const NAMES: [&str; NODES] = ["a1", "a2", "b1", "b2", "W"];
const SITES: [&str; 2] = ["A", "B"];
/// Voters of the one database before anything happens: a1, a2, b1.
const FIRST_VOTERS: u8 = 0b0_0111;
const TIMES: LeaseTimes = LeaseTimes::DEFAULT;
const STEP: Millis = Millis(4000);
/// Every node has listened for two lease times when the exploration begins.
const BEGIN: Millis = Millis(20_000);

/// How much happens in one run.
#[derive(Debug, Clone, Copy)]
pub struct Sites {
    /// Power losses, cuts and pauses.
    pub faults: u8,
    /// Commands of operators.
    pub commands: u8,
    /// Half leases that pass.
    pub time: u8,
    /// There is a witness. Without one a1, a2 and b1 vote in the control group.
    pub witness: bool,
    /// The run begins two lease times after site B was cut off from all others.
    pub cut: bool,
}

impl Default for Sites {
    fn default() -> Self {
        Self { faults: 4, commands: 2, time: 14, witness: true, cut: false }
    }
}

impl Sites {
    /// Where a takeover may begin at once.
    pub fn takeover(witness: bool) -> Self {
        Self { faults: 2, commands: 2, time: 10, witness, cut: true }
    }
}

/// Who is in contact with whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Net {
    /// Everybody.
    Whole,
    /// A and the witness, without B.
    AWithWitness,
    /// B and the witness, without A.
    BWithWitness,
    /// Three islands.
    Islands,
    /// Both sites hear the witness and not each other.
    Bridge,
    /// The first node of A hears nobody.
    FirstAlone,
}

const NETS: [Net; 6] =
    [Net::Whole, Net::AWithWitness, Net::BWithWitness, Net::Islands, Net::Bridge, Net::FirstAlone];

impl Net {
    /// The nodes that a node could hear, itself among them.
    fn hears(self, node: usize) -> u8 {
        let me = 1 << node;
        let witness = 1 << WITNESS;
        let islands: &[u8] = match self {
            Self::Whole => &[ALL],
            Self::AWithWitness => &[SITE[0] | witness, SITE[1]],
            Self::BWithWitness => &[SITE[0], SITE[1] | witness],
            Self::Islands => &[SITE[0], SITE[1], witness],
            Self::Bridge if me == witness => &[ALL],
            Self::Bridge => &[SITE[0] | witness, SITE[1] | witness],
            Self::FirstAlone => &[1, ALL & !1],
        };
        let island = islands.iter().find(|island| **island & me != 0);
        *island.expect("every node is somewhere")
    }
}

/// One link that was ever made, with what is true of it whatever anybody believes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Link {
    chain: LineageChain,
    parent: usize,
    unfenced: bool,
    /// Links of other branches that it rejects (a mask).
    rejected: u8,
    /// The node that made it.
    maker: usize,
    /// Those that promised (a mask).
    participants: u8,
    /// More than half of its site are known to have it.
    confirmed: bool,
    /// The site that it left active.
    site: usize,
    /// The control group that wrote it.
    group: usize,
    /// The latest end of any lease in it.
    held_until: Millis,
}

/// What a control group's log says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Log {
    length: u8,
    link: usize,
    stopped: [bool; 2],
    boots: [u8; DATA],
    grants: [Option<GrantId>; DATA],
    /// A fenced activation waits for its fence before the database is re-formed.
    fencing: bool,
    /// No gate opens before these nodes have the link of a takeover (a mask).
    awaited: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Group {
    generation: Generation,
    members: u8,
    term: u64,
    leader: Option<usize>,
    granter: Option<Granter>,
    log: Log,
}

/// What a node has on its disk, and its gate while it has power.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Node {
    link: usize,
    group: usize,
    /// Of the control log.
    length: u8,
    boots: u8,
    /// Incarnation of the database that its copy belongs to.
    generation: usize,
    gate: Option<DacGate>,
    paused: bool,
    /// As it is on the disk.
    promise: Option<ActivationId>,
    /// The takeover that it carries out.
    forming: Option<takeover::Attempt>,
    /// When its gate must be closed at the latest, by what was really granted.
    allowed_until: Millis,
    /// The opening that it was really granted.
    granted: Option<GrantId>,
    /// A request on its way; lost unless it is answered while messages are exchanged.
    asked: Option<(NodeId, Renewal)>,
}

/// The world.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct World {
    now: Millis,
    net: Net,
    nodes: [Shared<Node>; NODES],
    groups: Vec<Shared<Group>>,
    links: Vec<Shared<Link>>,
    /// Voters of each incarnation of the database.
    generations: Vec<u8>,
    /// Links in which something was acknowledged.
    counted: u8,
    faults: u8,
    commands: u8,
    broken: Option<Broken>,
}

static NODES_MET: Pool<Node> = Pool::new();
static GROUPS_MET: Pool<Group> = Pool::new();
static LINKS_MET: Pool<Link> = Pool::new();

impl World {
    /// Gives back what was copied and is as it was, or as it is in another state.
    fn settle(&mut self) {
        self.nodes.iter_mut().for_each(|node| NODES_MET.settle(node));
        self.groups.iter_mut().for_each(|group| GROUPS_MET.settle(group));
        self.links.iter_mut().for_each(|link| LINKS_MET.settle(link));
    }
}

/// What must never happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Broken {
    /// I1: acknowledged in a lineage after one that replaced it with a majority.
    OlderCounted,
    /// I1: gates of a lineage opened anew after another site was activated out of it.
    ColdOpening,
    /// I3: a node left its lineage for one that does not come from it, and nobody noticed.
    LineageLeft,
    /// I4: a gate is open past its lease.
    PastLease,
    /// I5: a gate is open without a grant in the control log.
    WithoutGrant,
    /// I5: a gate was open when its node started.
    OpenAtStart,
    /// A link was completed though a node that promised answered the old control group since.
    PromiseBroken,
    /// Two nodes formed a control group, each with the other's promise.
    TwoFormers,
    /// Two links give out the same numbers.
    SameNumbers,
    /// A control group is led by a node that has the link of a newer one.
    OldControlLeads,
    /// A fork, or a minority's link, closed a gate that served.
    ClosedByFork,
}

/// What happens next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Event {
    /// Nodes lose their power (a mask).
    PowerLost(u8),
    /// Nodes start (a mask).
    Started(u8),
    /// The network changes.
    Network(Net),
    /// A node stands still.
    Paused(usize),
    /// It goes on.
    Resumed(usize),
    /// Half a lease passes, and all messages are exchanged.
    HalfLease,
    /// Two lease times pass, with all messages of each half.
    TwoLeases,
    /// Messages are exchanged, and no time passes.
    Talk,
    /// `site activate` of the site, by the control group with a majority.
    ActivateFenced(usize),
    /// `site activate --lost` of its own site on a node, which promises first.
    TakeOver(usize),
    /// That node asks the next participant for its promise.
    Promise(usize),
    /// It completes its link.
    Complete(usize),
    /// The site is whole again.
    Start(usize),
}

fn bits(mask: u8) -> impl Iterator<Item = usize> {
    (0..NODES).filter(move |node| mask & (1 << node) != 0)
}

fn site_of(node: usize) -> usize {
    node / 2
}

fn is_majority(part: u8, whole: u8) -> bool {
    2 * (part & whole).count_ones() > whole.count_ones()
}

fn number(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

fn place(node: NodeId) -> usize {
    node.0 as usize - 1
}

fn holder(node: usize, boots: u8) -> Holder {
    let boot = Boot { counter: boots.into(), id: boots.into() };
    Holder { node: number(node), store: StoreId([node as u8 + 1; 16]), boot }
}

impl Model for Sites {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        let mut world = World::first(self.witness);
        world.talk();
        assert_eq!(world.open_in(0), SITE[0] | SITE[1], "a whole DAG opens its gates");
        if self.cut {
            world.net = Net::AWithWitness;
            world.time_passes(4);
        }
        world.settle();
        vec![world]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        let up = (0..NODES).filter(|n| world.nodes[*n].gate.is_some()).fold(0, |m, n| m | 1 << n);
        if world.faults < self.faults {
            let masks = [SITE[0], SITE[1], ALL, SITE[0] | SITE[1]];
            let single = (0..NODES).map(|node| 1 << node);
            let lost = masks.into_iter().chain(single).filter(|mask| up & mask == *mask);
            events.extend(lost.map(Event::PowerLost));
            events.extend(NETS.into_iter().filter(|n| *n != world.net).map(Event::Network));
            events.extend([0, 2].into_iter().filter(|n| world.runs(*n)).map(Event::Paused));
        } else if world.net != Net::Whole {
            events.push(Event::Network(Net::Whole));
        }
        events.extend((0..NODES).filter(|n| world.nodes[*n].paused).map(Event::Resumed));
        let down = if self.witness { ALL } else { SITE[0] | SITE[1] } & !up;
        events.extend(bits(down).map(|node| Event::Started(1 << node)));
        events.extend(SITE.into_iter().filter(|site| down & site == *site).map(Event::Started));
        let elapsed = (world.now - BEGIN).0 / STEP.0;
        if elapsed < u64::from(self.time) {
            events.push(Event::HalfLease);
        }
        if elapsed + 4 <= u64::from(self.time) {
            events.push(Event::TwoLeases);
        }
        events.push(Event::Talk);
        for former in (0..DATA).filter(|n| world.runs(*n) && world.nodes[*n].forming.is_some()) {
            events.extend([Event::Promise(former), Event::Complete(former)]);
        }
        if world.commands < self.commands && world.links.len() < 6 {
            for (site, nodes) in SITE.into_iter().enumerate() {
                events.push(Event::ActivateFenced(site));
                events.extend(bits(nodes).map(Event::TakeOver));
                events.push(Event::Start(site));
            }
        }
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut next = world.clone();
        match event {
            Event::PowerLost(mask) => {
                next.faults += 1;
                next.power_lost(mask);
            }
            Event::Started(mask) => next.started(mask),
            Event::Network(net) => {
                next.faults += u8::from(net != Net::Whole);
                next.net = net;
            }
            Event::Paused(node) => {
                next.faults += 1;
                next.nodes[node].paused = true;
            }
            Event::Resumed(node) => next.nodes[node].paused = false,
            Event::HalfLease => next.time_passes(1),
            Event::TwoLeases => next.time_passes(4),
            Event::Talk => next.talk(),
            Event::ActivateFenced(site) => {
                next.commands += 1;
                next.activate_fenced(site)?;
            }
            Event::TakeOver(former) => {
                next.commands += 1;
                next.take_over(former)?;
            }
            Event::Promise(former) => next.ask_promise(former)?,
            Event::Complete(former) => next.complete(former)?,
            Event::Start(site) => {
                next.commands += 1;
                next.start_site(site)?;
            }
        }
        next.look_at_gates();
        next.look_for_acknowledgements();
        next.settle();
        (next != *world).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = |name, condition: fn(&Self, &World) -> bool| Property::always(name, condition);
        vec![
            always("I1: nothing counted in an older lineage after a newer one", |_, world| {
                world.broken != Some(Broken::OlderCounted)
            }),
            always("I1: closed gates of a lineage stay closed once it was given up", |_, world| {
                world.broken != Some(Broken::ColdOpening)
            }),
            always("I3, I15: a lineage is left only for one that comes from it", |_, world| {
                world.broken != Some(Broken::LineageLeft)
            }),
            always("I4: no gate is open past its lease", |_, world| {
                world.broken != Some(Broken::PastLease)
            }),
            always("I5: no gate is open without a grant of the control leader", |_, world| {
                world.broken != Some(Broken::WithoutGrant)
            }),
            always("I5: every gate is closed at its node's start", |_, world| {
                world.broken != Some(Broken::OpenAtStart)
            }),
            always("a link is completed only while every promise holds", |_, world| {
                world.broken != Some(Broken::PromiseBroken)
            }),
            always("of nodes that hear each other one forms the control group", |_, world| {
                world.broken != Some(Broken::TwoFormers)
            }),
            always("no number is given out in two lineages", |_, world| {
                world.broken != Some(Broken::SameNumbers)
            }),
            always("who knows of a newer control group leads no older one", |_, world| {
                world.broken != Some(Broken::OldControlLeads)
            }),
            always("neither a fork nor a minority closes a gate that serves", |_, world| {
                world.broken != Some(Broken::ClosedByFork)
            }),
            Property::sometimes("a fenced lineage serves", |_, world: &World| {
                world
                    .links
                    .iter()
                    .enumerate()
                    .any(|(i, link)| i > 0 && !link.unfenced && world.counted & (1 << i) != 0)
            }),
            Property::sometimes("an unfenced lineage serves", |_, world: &World| {
                world
                    .links
                    .iter()
                    .enumerate()
                    .any(|(i, link)| link.unfenced && world.counted & (1 << i) != 0)
            }),
            Property::sometimes("a fork is ended", |_, world: &World| {
                world.links.iter().any(|link| link.rejected != 0)
            }),
        ]
    }

    fn format_action(&self, event: &Event) -> String {
        words(*event)
    }
}

/// An event for people.
pub fn words(event: Event) -> String {
    let names = |mask: u8| bits(mask).map(|node| NAMES[node]).collect::<Vec<_>>().join(" ");
    match event {
        Event::PowerLost(mask) => format!("{} lose power", names(mask)),
        Event::Started(mask) => format!("{} start", names(mask)),
        Event::Network(net) => format!("the network becomes {net:?}"),
        Event::Paused(node) => format!("{} stands still", NAMES[node]),
        Event::Resumed(node) => format!("{} goes on", NAMES[node]),
        Event::HalfLease => "half a lease passes".into(),
        Event::TwoLeases => "two lease times pass".into(),
        Event::Talk => "messages are exchanged".into(),
        Event::ActivateFenced(site) => format!("site activate {}", SITES[site]),
        Event::TakeOver(node) => format!("site activate --lost on {}", NAMES[node]),
        Event::Promise(node) => format!("{} asks for the next promise", NAMES[node]),
        Event::Complete(node) => format!("{} completes its link", NAMES[node]),
        Event::Start(site) => format!("site {} is whole again", SITES[site]),
    }
}
