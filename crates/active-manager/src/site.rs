//! Whether a site may become the one that serves, which silent ones are given up for that, and what becomes of
//! each database.
//!
//! | the other sites | databases | control group |
//! | --- | --- | --- |
//! | answer | move here, one by one | its majority moves here |
//! | are silent | go on here from the best copy, where their majority is lost | the silent votes go |
//!
//! A silent site is given up by a link of the lineage. Until a gate there is surely closed no database goes on
//! without it. Where no gate stayed open here since the silent site was heard, the control group's majority
//! alone does not prove that it does not serve: then a person has to name it.
//! Without that majority [`crate::takeover`] comes first.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, Millis, NodeId};

use crate::check::Check;
use crate::control::rehearsal::{Level, is_rehearsed_activation};
use crate::control::{ControlState, DatabaseRecord, LossRecord, NodeRecord, Survive, voters};
use crate::eligibility::shortage;
use crate::movement::{Target, is_settled};
use crate::old_copy;
use crate::placement;
use crate::raising;
use crate::recovery;
use crate::reform::{
    Reform, Verdict, has_majority, names, plan_reform, seconds, spared_site, survivors, suspended,
    whole_until,
};
use crate::rehearsal;
use crate::rehearsal::journey::{is_moved, move_problem};
use crate::report::{NodeReport, Reports};
use crate::restore::SnapshotPlace;
use crate::salvage::failed_copies;
use crate::seed;
use crate::witness::{has_level_majority, layout};

/// What operations about sites are about: one of them at a time.
pub const SITES: &str = "the sites";
/// The check that every database can move to the site.
pub(crate) const CAN_MOVE: &str = "databases-can-move";
/// How much mail an automatic failover may leave missing in addition to the takeover wait.
const FAILOVER_LAG: Millis = Millis(5_000);
/// Nodes ask each other once a second, so a node may have been reachable for this long after its last answer.
const BETWEEN_QUESTIONS: Millis = Millis(1_000);
/// How long an election in a database keeps a site from rejoining.
const ELECTION_MAX: Millis = Millis(60_000);
/// How long a site is silent before it is given up where every database has gone on without it.
const OUTLASTED: Millis = Millis(20_000);
/// How long a site is silent before its databases continue elsewhere, if that loses nothing.
pub(crate) const LOSSLESS_DELAY: Millis = Millis(10_000);

/// What becomes of a database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// It serves in the site, and goes on.
    Serves(NodeId),
    /// It moves here from a node of another site.
    Moves(NodeId),
    /// It serves nowhere, and goes on here from a node's copy; and before which time nothing is missing, where
    /// that is known, since 1970.
    GoesOn(NodeId, Verdict, Option<Millis>),
    /// No current copy is left, and it goes on from a node's copy of an earlier generation. The time is as in
    /// [`Self::GoesOn`].
    FromOldCopy(NodeId, Option<Millis>),
    /// It goes on from what is readable of a node's failed copy.
    Salvaged(NodeId),
    /// It goes on from a snapshot that was taken at this Unix time.
    FromSnapshot(SnapshotPlace, Millis),
    /// `dagctl` restores its mailboxes into another database, from a backup that is complete until this Unix time.
    FromBackup(Option<Millis>),
    /// No copy of it is left here: it waits for the lost nodes.
    Waits,
}

impl Fate {
    /// Whether acknowledged mail may be missing afterwards, which an operator has to accept.
    pub fn may_lack_mail(&self) -> bool {
        !matches!(self, Self::Serves(_) | Self::Moves(_) | Self::GoesOn(_, Verdict::Zero, _))
    }

    /// The node on which a database that is down starts to serve.
    pub fn source_node(&self) -> Option<NodeId> {
        match *self {
            Self::GoesOn(node, ..) | Self::FromOldCopy(node, _) | Self::Salvaged(node) => {
                Some(node)
            }
            Self::FromSnapshot(place, _) => Some(place.node),
            Self::Serves(_) | Self::Moves(_) | Self::FromBackup(_) | Self::Waits => None,
        }
    }

    /// The Unix time before which nothing is missing, if something may be and that time is known.
    pub fn whole_until(&self) -> Option<Millis> {
        match *self {
            Self::GoesOn(.., time) | Self::FromOldCopy(_, time) | Self::FromBackup(time) => time,
            Self::FromSnapshot(_, taken) => Some(taken),
            Self::Serves(_) | Self::Moves(_) | Self::Salvaged(_) | Self::Waits => None,
        }
    }
}

/// A database, and what becomes of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Planned {
    /// Its number.
    pub database: DatabaseId,
    /// Its name.
    pub name: String,
    /// What becomes of it.
    pub fate: Fate,
    /// It goes on without loss, and is paired.
    pub is_paired: bool,
    /// It may lack mail and finds no second disk, so the token also accepts new mail on one.
    pub accepts_one_disk: bool,
    /// What earlier losses left missing.
    pub earlier: Vec<LossRecord>,
    /// The reachable nodes whose failed or replaced copies may have mail that would be missing. They are merged once it serves.
    pub failed_copies: Vec<NodeId>,
    /// The plan of its salvage, if that is its fate.
    pub salvage: Option<Reform>,
}

impl Planned {
    pub(crate) fn new(
        state: &ControlState,
        reports: &Reports,
        database: &DatabaseRecord,
        fate: Fate,
    ) -> Self {
        let uses_copy = matches!(fate, Fate::GoesOn(..) | Fate::FromOldCopy(..) | Fate::Waits);
        let failed = failed_copies(state, reports, database);
        let replaced = state.joining(database.id()).filter(|seed| seed.replaces != 0);
        let replaced = replaced.map(|seed| seed.node()).filter(|node| reports.reaches(*node));
        let failed = failed.map(|copy| copy.node).chain(replaced);
        let failed = failed.filter(|_| uses_copy && fate.may_lack_mail());
        let source = fate.source_node().filter(|_| fate.may_lack_mail());
        Self {
            database: database.id(),
            name: database.name.clone(),
            failed_copies: failed.collect(),
            is_paired: matches!(fate, Fate::GoesOn(_, Verdict::Zero, _))
                && state.is_paired(database.id()),
            accepts_one_disk: source
                .is_some_and(|node| crate::disks::finds_no_second(state, reports, database, node)),
            fate,
            earlier: state.open_losses(database.id()),
            salvage: None,
        }
    }
}

/// What the activation of a site takes, and what comes of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Activation {
    /// All checks, also those that hold.
    pub checks: Vec<Check>,
    /// The silent sites, which are given up.
    pub lost: Vec<String>,
    /// In the order of their numbers, the directory first.
    pub databases: Vec<Planned>,
    /// The site serves everything already, and nothing is given up.
    pub is_so: bool,
    /// Over everything that the plan rests on.
    pub token: String,
}

/// Plans it. `asked`: how long ago every node was asked; `named`: the nodes that a person says are lost.
pub fn plan_activation(
    state: &ControlState,
    (reports, asked): (&Reports, Millis),
    site: &str,
    named: &[NodeId],
) -> Activation {
    let lost = silent_sites(state, reports, site);
    let databases = plan_databases(state, reports, (site, &lost), true);
    // A rehearsal would move everything again, unless a real activation ends it.
    let is_rehearsed = rehearsal::running(state).is_some_and(|it| it.level() == Level::Full);
    let mut checks = alloc::vec![seed::control_majority(reports)];
    checks.push(site_started(state, site));
    checks.push(site_answers(state, reports, site));
    checks.push(settled(state, (reports, asked), site));
    checks.push(named_are_silent(state, reports, named));
    if lost.is_empty() {
        checks.push(nothing_runs(state));
    } else {
        checks.push(surely_lost(state, reports, &lost, named));
    }
    if !lost.is_empty() || needs_old_copies(state, reports) {
        checks.push(raising::nodes_can_serve(state, reports));
    }
    let at_home = |planned: &Planned| match planned.fate {
        Fate::Serves(node) => {
            let record = state.database(planned.database);
            record.is_none_or(|record| is_settled(state, record, node, site))
        }
        _ => false,
    };
    let is_so = lost.is_empty()
        && !is_rehearsed
        && state.dag.primary_site == site
        && databases.iter().all(at_home);
    if lost.is_empty() && !is_rehearsed && !is_so {
        checks.push(can_move(state, reports, site, &databases));
    }
    let token = token(state, site, &lost, &databases);
    Activation { checks, lost, databases, is_so, token }
}

/// `lost` are the sites that are given up, and `fenced` is as in [`fate`].
pub(crate) fn plan_databases(
    state: &ControlState,
    reports: &Reports,
    sites: (&str, &[String]),
    fenced: bool,
) -> Vec<Planned> {
    let planned = |it| Planned::new(state, reports, it, fate(state, reports, it, sites, fenced));
    state.databases.iter().filter(|it| is_moved(it)).map(planned).collect()
}

/// The check that the moves of a planned activation would pass theirs.
fn can_move(state: &ControlState, reports: &Reports, site: &str, databases: &[Planned]) -> Check {
    let problem = |planned: &Planned| {
        let database = state.database(planned.database).filter(|it| !state.is_fenced(it.id()))?;
        let why = match planned.fate {
            Fate::Moves(_) => {
                move_problem(state, reports, database, Target::Site(site.into()), false)?
            }
            Fate::Waits => "it has no active copy".into(),
            _ => return None,
        };
        Some(format!("{}: {why}", planned.name))
    };
    let lacks_room = shortage(state, site)
        .map(|(room, all)| format!("the limits of its nodes allow {room} of {all} databases"));
    let found = lacks_room.or_else(|| databases.iter().find_map(problem));
    let passed = found.is_none();
    Check::new(CAN_MOVE, passed, found.unwrap_or_else(|| "all".into()), "every database").advice(
        format!(
            "`dagctl db move DB --to-site {site} --plan` shows what keeps a database from moving"
        ),
    )
}

/// A node that was heard a moment ago and does not answer is neither there nor lost.
pub(crate) fn settled(
    state: &ControlState,
    (reports, asked): (&Reports, Millis),
    site: &str,
) -> Check {
    let other = |node: &&NodeRecord| !node.witness && node.site != site;
    let others = state.nodes.iter().filter(other).filter_map(|node| reports.node(node.id()));
    let unsure = others.filter(|node| node.reachable && node.last_heard > asked);
    let unsure: Vec<NodeId> = unsure.map(|node| node.node).collect();
    let looking = copy_being_opened(state, reports);
    let is_idle = state.databases.iter().all(|it| reports.active(it.id()).is_none());
    let found = if !unsure.is_empty() {
        Some(format!("{} was seen a moment ago but does not respond", names(state, &unsure)))
    } else if looking.is_some() {
        looking
    } else if is_idle && whole_again(state, reports).iter().any(|whole| whole == site) {
        Some(format!("{site} is about to rejoin the DAG"))
    } else {
        None
    };
    Check::new(
        "sites-settled",
        found.is_none(),
        found.unwrap_or_else(|| {
            "every node either responds or has been unreachable for long enough".into()
        }),
        "a response, or several seconds without contact",
    )
    .advice("retry in a few seconds")
}

/// Says which copy a plan has to wait for. Without it, the plan would report a greater loss than is necessary.
pub(crate) fn copy_being_opened(state: &ControlState, reports: &Reports) -> Option<String> {
    let mut idle = state.databases.iter().filter(|it| serving(reports, it).is_none());
    idle.find_map(|database| {
        let is_opening = |node: &NodeId| {
            let copy = reports.copy(database.id(), *node);
            reports.reaches(*node) && copy.is_some_and(|copy| copy.is_opening)
        };
        let opening = database.replicas.iter().map(|copy| copy.node()).find(is_opening);
        let node = opening.or_else(|| old_copy::pending_on(state, reports, database))?;
        Some(format!("{} is still opening its copy of {}", state.name_of(node), database.name))
    })
}

/// The other started sites of which no data node answers.
pub(crate) fn silent_sites(state: &ControlState, reports: &Reports, site: &str) -> Vec<String> {
    let others = state.sites.iter().filter(|other| other.started && other.name != site);
    let silent = others.filter(|other| {
        let mut nodes = state.data_nodes(&other.name).peekable();
        nodes.peek().is_some() && nodes.all(|node| !reports.reaches(node))
    });
    silent.map(|other| other.name.clone()).collect()
}

/// The node where a database serves. A leader whose voters are gone says so itself only after seconds.
pub fn serving(reports: &Reports, database: &DatabaseRecord) -> Option<NodeId> {
    let node = reports.active(database.id())?;
    let voters = &reports.copy(database.id(), node)?.group.voters;
    let silent = database.members().filter(|copy| !reports.reaches(copy.node()));
    let silent = silent.filter(|copy| voters.contains(&copy.id())).count();
    (silent == 0 || 2 * silent < voters.len()).then_some(node)
}

/// What becomes of a database when `site` continues without the `lost` sites. Plans and their execution both ask this.
///
/// `fenced`: the control group's majority is here, so the lost nodes cannot have gone on by themselves.
pub(crate) fn fate(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    (site, lost): (&str, &[String]),
    fenced: bool,
) -> Fate {
    match serving(reports, database) {
        Some(node) if state.site_of(node) == site || !fenced => return Fate::Serves(node),
        Some(node) => return Fate::Moves(node),
        None => {}
    }
    let can_serve = |node: NodeId| {
        let own = state.site_of(node);
        own == site || (state.is_started(own) && lost.iter().all(|lost| lost != own))
    };
    let mut left = survivors(reports, database);
    let can_elect = has_majority(reports, database, &left);
    left.retain(|copy| can_elect || can_serve(copy.node));
    let found = plan_reform(state, reports, database, &left, Some(Millis(0)));
    let is_silent = |site| state.data_nodes(site).all(|node| !reports.reaches(node));
    let is_spared = spared_site(state, database, &left).is_some_and(is_silent);
    match found.best {
        None => match old_copy::last_resort(state, reports, database) {
            Some((node, old)) => Fate::FromOldCopy(node, old_copy::whole_until(state, &old)),
            None => (suspended(state, reports, database).iter().map(|copy| copy.node()))
                .find(|node| can_serve(*node))
                .map_or(Fate::Waits, |node| Fate::GoesOn(node, Verdict::Unknown, None)),
        },
        Some(best) if !fenced => {
            Fate::GoesOn(best.node, Verdict::Unknown, whole_until(&left, &best))
        }
        Some(best) if is_spared || can_elect => Fate::GoesOn(best.node, Verdict::Zero, None),
        Some(best) => Fate::GoesOn(best.node, found.verdict, found.missing_after),
    }
}

/// Whether a node is known to follow the control group. For its first seconds, a node counts peers as reachable
/// that have never answered it; those have reported no version.
pub fn may_gain_vote(state: &ControlState, reports: &Reports, node: NodeId) -> bool {
    let follows = |known: &NodeReport| known.control_copy_runs && !known.version.is_empty();
    !state.is_lost(node) && reports.reaches(node) && reports.node(node).is_some_and(follows)
}

/// Who votes in the control group, of the started sites, while the `silent` nodes are away.
///
/// A silent node never gains a vote, because the change could not complete. It keeps the vote that it has if the
/// others are a majority and a single voter would be left otherwise: that voter's disk alone would hold the log.
pub fn control_voters(state: &ControlState, silent: &[NodeId]) -> Vec<NodeId> {
    let mut dag = state.electorate();
    let with_silent = placement::control_voters(&dag).voters;
    dag.nodes.retain(|node| !silent.contains(&node.id));
    let without_silent = placement::control_voters(&dag).voters;
    let voting = state.database(DatabaseId::CONTROL).map(voters).unwrap_or_default();
    let away: Vec<&NodeId> = with_silent.iter().filter(|node| silent.contains(node)).collect();
    let may_stay =
        away.iter().all(|node| voting.contains(node)) && 2 * away.len() < with_silent.len();
    if may_stay && without_silent.len() == 1 { with_silent } else { without_silent }
}

/// Whether a majority of the voters that a database gets when it is settled is running. Otherwise the change could not
/// commit, and nothing else could commit after it.
pub fn can_settle(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> bool {
    has_level_majority(state, reports, &crate::control::settled(state, database))
}

fn site_started(state: &ControlState, site: &str) -> Check {
    let started = state.is_started(site);
    let value =
        if started { "started" } else { "it was declared lost and has not fully recovered yet" };
    Check::new("site-started", started, value.into(), "started").advice(
        "the site starts automatically once its copies have recovered; see `dagctl site status`",
    )
}

/// Gates open only where half of each started site is heard.
pub(crate) fn site_answers(state: &ControlState, reports: &Reports, site: &str) -> Check {
    let nodes = state.counted_nodes(site);
    let silent: Vec<NodeId> =
        nodes.iter().copied().filter(|node| !reports.reaches(*node)).collect();
    let live = nodes.len() - silent.len();
    let value = match silent.is_empty() {
        true => format!("all {live} nodes of {site} respond"),
        false => format!("unreachable: {}", names(state, &silent)),
    };
    let limit = format!("{} of its {} data nodes", nodes.len().div_ceil(2), nodes.len());
    Check::new("site-answers", live > 0 && 2 * live >= nodes.len(), value, limit)
        .advice("start the site's unreachable nodes")
}

/// Nobody is given up who answers.
pub fn named_are_silent(state: &ControlState, reports: &Reports, named: &[NodeId]) -> Check {
    let heard: Vec<NodeId> = named.iter().copied().filter(|node| reports.reaches(*node)).collect();
    let value = match heard.is_empty() {
        true if named.is_empty() => "none specified".into(),
        true => "none of them responds".into(),
        false => format!("{} responds", names(state, &heard)),
    };
    Check::new("lost-is-silent", heard.is_empty(), value, "only unreachable nodes")
        .advice("shut it down, or omit it from `--lost`: a node that responds loses no data")
}

/// An open gate was opened when every site was heard, and was kept open since.
fn surely_lost(
    state: &ControlState,
    reports: &Reports,
    lost: &[String],
    named: &[NodeId],
) -> Check {
    let open = recovery::has_open_gate(reports);
    let said =
        lost.iter().flat_map(|site| state.data_nodes(site)).all(|node| named.contains(&node));
    let list = lost.join(", ");
    let value = match (open, said) {
        (true, _) => format!("a gate has stayed open since {list} was last seen"),
        (false, true) => format!("{list} is declared lost"),
        (false, false) => {
            format!(
                "no gate is open: {list} may still be serving and have newer data than this site"
            )
        }
    };
    let advice =
        format!("make sure that you have shut down {list}, then add `--lost {}`", lost.join(","));
    let limit = "an open gate, or an operator's confirmation";
    let check = Check::new("surely-lost", open || said, value, limit).advice(advice);
    Check { to_declare_lost: lost.to_vec(), ..check }
}

fn needs_old_copies(state: &ControlState, reports: &Reports) -> bool {
    state.databases.iter().any(|it| old_copy::last_resort(state, reports, it).is_some())
}

fn nothing_runs(state: &ControlState) -> Check {
    let running =
        state.running().find(|it| it.object == SITES && !is_rehearsed_activation(state, it));
    let value = match running {
        Some(known) => format!("operation {} is running", known.operation),
        None => "no operation is running".into(),
    };
    Check::new("operation-running", running.is_none(), value, "no other site operation")
        .advice("`dagctl ops list` shows the operation; retry when it has finished")
}

pub(crate) fn token(
    state: &ControlState,
    site: &str,
    lost: &[String],
    databases: &[Planned],
) -> String {
    let mut hasher = blake3::Hasher::new();
    let lineage = state.last_lineage();
    hasher.update(&lineage.epoch.to_be_bytes()).update(&lineage.activation.0);
    for text in [site].into_iter().chain(lost.iter().map(String::as_str)) {
        hasher.update(text.as_bytes()).update(b"\n");
    }
    for planned in databases {
        // The time itself is read anew by each plan, and differs by a millisecond.
        let (copy, missing) = match &planned.fate {
            Fate::Waits => (0, 2),
            Fate::GoesOn(node, Verdict::Unknown, None) => (node.0, 1),
            Fate::GoesOn(node, Verdict::Unknown, Some(_)) => (node.0, 3),
            Fate::FromOldCopy(node, None) => (node.0, 4),
            Fate::FromOldCopy(node, Some(_)) => (node.0, 5),
            Fate::Salvaged(node) => (node.0, 6),
            Fate::FromSnapshot(place, _) => (place.snapshot as u64, 7),
            Fate::FromBackup(time) => (time.is_some().into(), 8),
            Fate::Serves(_) | Fate::Moves(_) | Fate::GoesOn(_, Verdict::Zero, _) => (0, 0),
        };
        hasher.update(planned.salvage.as_ref().map_or("", |it| &it.token).as_bytes());
        hasher.update(&planned.database.0.to_be_bytes()).update(&copy.to_be_bytes());
        hasher.update(&[missing, u8::from(planned.accepts_one_disk)]);
    }
    let head = hasher.finalize();
    let hex = head.as_bytes()[..8].iter().map(|byte| format!("{byte:02x}"));
    format!("s1-{}", hex.collect::<String>())
}

/// What permits a failover without an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ground {
    /// Every database serves without the silent site already, so only its votes and gates go.
    Outlasted,
    /// Some databases need it, and nothing that they have acknowledged is missing.
    Lossless,
    /// An operator has accepted a small loss in advance.
    Setting,
}

/// A failover of sites that is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failover {
    /// The site that shall serve.
    pub site: String,
    /// The witness in a third place that has to agree.
    pub witness: NodeId,
    /// The nodes that it must not have heard either.
    pub silent: Vec<NodeId>,
    /// Of the plan.
    pub token: String,
    /// For how long they have to be silent.
    pub silence: Millis,
    pub ground: Ground,
    /// No database lacks anything that was acknowledged before this Unix time. None: nothing can be missing.
    pub whole_until: Option<Millis>,
}

impl Failover {
    /// Whether little enough can be missing for the failover to go ahead without an operator.
    ///
    /// `contact` is the Unix time at which any reachable node last heard a silent one. A gate there can have been
    /// renewed until then, and a site that is only cut off acknowledges mail until `takeover_wait` later.
    pub fn check_loss(&self, contact: Millis, takeover_wait: Millis) -> Check {
        let closed = contact + BETWEEN_QUESTIONS + takeover_wait;
        let missing = self.whole_until.map_or(Millis(0), |whole| closed.saturating_sub(whole));
        let limit = takeover_wait + FAILOVER_LAG;
        let value = format!("up to {} of mail may be missing", seconds(missing));
        Check::new("failover-loss", missing <= limit, value, format!("at most {}", seconds(limit)))
            .advice(format!("decide with `dagctl site activate {} --plan`", self.site))
    }
}

fn third_witness(state: &ControlState) -> Option<NodeId> {
    layout::third_witness(&state.nodes).map(NodeRecord::id)
}

/// Two sites alone cannot tell a lost site from a lost line.
pub fn third_place(state: &ControlState) -> Check {
    let witness = third_witness(state);
    let value = names(state, witness.as_slice());
    Check::new(
        "third-place",
        witness.is_some(),
        value,
        "a witness in a location without data nodes",
    )
    .advice("without one, an operator must decide: `dagctl site activate SITE --plan`")
}

/// None where a person has to decide: it is unknown what is missing, a database has no current copy left, or no
/// gate stayed open. [`Failover::check_loss`] has to hold as well.
pub fn failover(state: &ControlState, reports: &Reports) -> Option<Failover> {
    let is_chosen = state.databases.iter().any(|it| it.survive() == Survive::Site);
    let after = |delay, ground| failover_after(state, reports, delay, ground);
    let setting = Some(Millis(state.settings.site_failover_ms)).filter(|delay| delay.0 > 0);
    (is_chosen.then(|| after(OUTLASTED, Ground::Outlasted)).flatten())
        .or_else(|| after(LOSSLESS_DELAY, Ground::Lossless))
        .or_else(|| after(setting?, Ground::Setting))
}

pub(crate) fn failover_after(
    state: &ControlState,
    reports: &Reports,
    after: Millis,
    ground: Ground,
) -> Option<Failover> {
    let witness = third_witness(state).filter(|witness| reports.reaches(*witness))?;
    let mut sites =
        [&state.dag.primary_site].into_iter().chain(state.sites.iter().map(|it| &it.name));
    let site =
        sites.find(|site| state.is_started(site) && site_answers(state, reports, site).passed)?;
    let lost = silent_sites(state, reports, site);
    let silent: Vec<NodeId> = lost.iter().flat_map(|site| state.data_nodes(site)).collect();
    let heard = silent.iter().filter_map(|node| reports.node(*node)).map(|node| node.last_heard);
    heard.min().filter(|silence| *silence >= after)?;
    let found = plan_activation(state, (reports, after), site, &[]);
    let is_known = |planned: &Planned| match planned.fate {
        Fate::GoesOn(..) if ground == Ground::Outlasted => false,
        Fate::GoesOn(_, Verdict::Unknown, whole) => ground == Ground::Setting && whole.is_some(),
        Fate::FromOldCopy(..) | Fate::Waits => false,
        _ => true,
    };
    let whole_until = found.databases.iter().filter_map(|it| it.fate.whole_until()).min();
    let due = found.checks.iter().all(|check| check.passed) && found.databases.iter().all(is_known);
    let is_stranded = |planned: &Planned| {
        let database = state.database(planned.database);
        matches!(planned.fate, Fate::GoesOn(..))
            && database.is_some_and(|it| !has_majority(reports, it, &survivors(reports, it)))
    };
    // An operator who has blocked or drained the other site does not want it to serve.
    let is_wanted = (ground != Ground::Lossless || found.databases.iter().any(is_stranded))
        && recovery::restrictions(state, reports, &found).is_empty();
    (due && is_wanted).then(|| Failover {
        site: site.clone(),
        witness,
        silent,
        token: found.token,
        silence: after,
        ground,
        whole_until,
    })
}

/// The sites that were given up, of which more than half of the data nodes answer, and every copy on those that
/// answer is whole. A database that cannot elect a copy waits for these very ones, and is not waited for. Neither is a
/// suspended copy, which does not recover by itself.
pub fn whole_again(state: &ControlState, reports: &Reports) -> Vec<String> {
    let whole = |site: &str| {
        let nodes: BTreeSet<NodeId> = state.data_nodes(site).collect();
        let live: BTreeSet<NodeId> =
            nodes.iter().copied().filter(|node| reports.reaches(*node)).collect();
        let is_electing = |it: &DatabaseRecord| {
            let mut left = survivors(reports, it);
            left.retain(|copy| state.is_started(state.site_of(copy.node)));
            reports.idle.get(&it.id()).is_some_and(|idle| *idle < ELECTION_MAX)
                && has_majority(reports, it, &left)
        };
        let copies = state
            .databases
            .iter()
            .filter(|it| reports.active(it.id()).is_some() || is_electing(it));
        let follows =
            |node: &NodeReport| node.control_copy_runs && node.reads.includes(state.dag.version());
        2 * live.len() > nodes.len()
            && live.iter().all(|node| reports.node(*node).is_some_and(follows))
            && copies.clone().all(|database| {
                let here = database.replicas.iter().filter(|copy| live.contains(&copy.node()));
                here.into_iter().all(|copy| {
                    let known = reports.copy(database.id(), copy.node());
                    let level = known.is_some_and(|known| {
                        known.is_sound()
                            && known.replica == copy.id()
                            && known.copy_queue <= state.settings.copy_queue_max
                    });
                    let building = state.seed(database.id(), copy.node()).is_some();
                    state.copy_policy(database.id(), copy.node()).suspended
                        || (copy.unfit.is_empty() && !copy.left_behind && level && !building)
                })
            })
    };
    let given_up = state.sites.iter().filter(|site| !site.started && whole(&site.name));
    given_up.map(|site| site.name.clone()).collect()
}

#[cfg(test)]
#[path = "site_test.rs"]
mod tests;
