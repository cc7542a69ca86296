//! Whether a database whose majority is lost may go on from one copy, from which, and what of it may
//! be lost.
//!
//! Without a majority of its voters a database stops, and nothing brings it back but the missing
//! voters, or a person's word that they are given up: then the best copy that is left begins a new
//! generation with itself as the one voter, and the others are built anew from it.
//!
//! - **Nothing may serve the old generation any more.** The nodes that are given up are silent, with
//!   a closed gate, for the takeover wait; the others stop their copies before one is chosen.
//! - **The best copy** is the one whose log ends last, by term and then by index, of those that hold the
//!   last entry that any of them knows to be committed. A copy may end in a later term and lack it: that
//!   of a leader that nobody followed, while an even later one committed older entries.
//! - **The verdict** is zero only where the voters that are left meet every majority of all of them:
//!   one of two, two of four. Else the missing ones may have agreed to something by themselves, and
//!   how much that is, nobody knows.
//! - **A paired database** also loses nothing that was acknowledged if all missing members are in one site that was
//!   declared lost. Clients may still have read later changes, so its counters jump.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::{CopyStatus, DatabaseId, Generation, LogId, Millis, NodeId, ReplicaId};
use prost::Message as _;

use crate::check::Check;
use crate::control::pairing::counted;
use crate::control::{ActivationPolicy, ControlState, DatabaseRecord, ReplicaRecord};
use crate::disks::finds_no_second;
use crate::report::{CopyReport, GateReport, Reports, WitnessReport};
use crate::restore::SnapshotPlace;
use crate::{old_copy, recovery, restore, salvage, seed};

/// How long the missing nodes are silent, beyond the takeover wait, before a database is formed anew
/// without anybody asking, where that loses nothing.
pub const BY_ITSELF_MS: u64 = 10_000;

/// A copy that is left: its node answers, and it runs or was stopped to be compared.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Survivor {
    /// Where it stands.
    pub node: NodeId,
    /// Which copy.
    pub replica: ReplicaId,
    /// The end of its log.
    pub last: LogId,
    /// The last entry that it knows to be committed; none where it was not asked yet.
    pub committed: Option<LogId>,
    /// The first entry of each term in its log, behind what was purged; none where it was not asked yet.
    pub terms: Vec<LogId>,
    /// Who votes, by the last membership in its log.
    pub voters: Vec<ReplicaId>,
    /// A change of the voters was under way.
    pub joint: bool,
    /// As in [`CopyReport::whole`].
    pub whole: Option<(Millis, LogId)>,
}

impl Survivor {
    /// Whether a committed entry is in its log. What was purged from it was committed, too.
    fn holds(&self, committed: LogId) -> bool {
        let term = self.terms.iter().rev().find(|begun| begun.index <= committed.index);
        self.last.index >= committed.index && term.is_none_or(|begun| begun.term == committed.term)
    }
}

/// What may be lost of what was acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing.
    Zero,
    /// Nobody knows.
    #[default]
    Unknown,
}

/// What the next generation is made of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Basis {
    /// The best surviving copy.
    Copy,
    /// The best copy of an earlier generation.
    OldCopy,
    Snapshot(SnapshotPlace),
    /// What is readable of a failed copy, with the loss of the plan that has this token.
    Salvage(String),
}

/// What forming a database anew takes, and what comes of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reform {
    /// All checks, also those that hold.
    pub checks: Vec<Check>,
    /// The source of the new generation, if there is one. A snapshot has only its node.
    pub best: Option<Survivor>,
    /// The generation of that copy.
    pub generation: Generation,
    /// What may be lost.
    pub verdict: Verdict,
    /// Why, for people.
    pub reason: String,
    /// How many entries the best copy lacks of what any copy was last heard to have; none where
    /// nothing is lost, or nothing was heard. Nothing may be built on it.
    pub estimated_loss: Option<u64>,
    /// Everything that was acknowledged before this time is there, where something may be lost; since 1970.
    pub missing_after: Option<Millis>,
    /// The nodes whose copies are given up without having been asked.
    pub missing: Vec<NodeId>,
    /// The copies that it leaves behind are merged afterwards.
    pub merges: bool,
    /// No second disk is reachable, so the token also accepts new mail on one.
    pub accepts_one_disk: bool,
    /// A salvage has read every copy and found nothing missing. That is no proof, so the verdict is not zero.
    pub no_loss_found: bool,
    /// Over everything that the plan rests on.
    pub token: String,
}

impl Reform {
    /// A plan with the checks that every basis needs, and with its `own`. `wait` is what is left of the takeover wait.
    pub(crate) fn new(
        (state, reports, database): (&ControlState, &Reports, &DatabaseRecord),
        best: Option<Survivor>,
        (missing, wait): (Vec<NodeId>, Option<Millis>),
        own: impl IntoIterator<Item = Check>,
    ) -> Self {
        let node = best.as_ref().map(|best| best.node);
        let mut checks =
            alloc::vec![seed::control_majority(reports), not_mounted(state, reports, database)];
        checks.extend(own);
        checks.extend(node.map(|node| may_serve(state, database, node)));
        checks.push(gates_closed(state, reports, &missing));
        checks.push(takeover_wait(state, &missing, wait));
        checks.extend(node.map(|node| survivor_gate(state, reports, node)));
        checks.push(nothing_runs(state, database));
        Self { checks, best, generation: database.generation(), missing, ..Self::default() }
    }

    /// Adds the token, which covers everything that the plan rests on. `made_of` identifies the source.
    pub(crate) fn sealed(
        self,
        state: &ControlState,
        database: &DatabaseRecord,
        made_of: &[u8],
    ) -> Self {
        let mut hasher = blake3::Hasher::new();
        let lineage = state.last_lineage();
        hasher.update(&lineage.epoch.to_be_bytes()).update(&lineage.activation.0);
        hasher.update(&database.encode_to_vec()).update(made_of);
        for node in &self.missing {
            hasher.update(&node.0.to_be_bytes());
        }
        hasher.update(&[self.verdict == Verdict::Zero, self.missing_after.is_some()].map(u8::from));
        Self { token: format!("r1-{}", &hasher.finalize().to_hex()[..16]), ..self }
    }

    /// Whether nothing forbids it.
    pub fn is_possible(&self) -> bool {
        self.best.is_some() && self.checks.iter().all(|check| check.passed)
    }
}

/// The nodes with a copy of which nothing is heard that counts: neither that it runs, nor that it
/// [`cannot_serve`], nor that it is [`suspended`]. Their gates must be closed.
pub fn missing(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    left: &[Survivor],
) -> Vec<NodeId> {
    let suspended = suspended(state, reports, database);
    let given_up = |copy: &&ReplicaRecord| {
        !is_left(copy, left)
            && !cannot_serve(state, reports, database.id(), copy)
            && !suspended.contains(copy)
    };
    database.replicas.iter().filter(given_up).map(ReplicaRecord::node).collect()
}

/// The current copies that their reachable nodes have closed at an operator's request.
pub fn suspended<'a>(
    state: &ControlState,
    reports: &Reports,
    database: &'a DatabaseRecord,
) -> Vec<&'a ReplicaRecord> {
    let is_suspended = |copy: &&ReplicaRecord| {
        let status = reports.copy(database.id(), copy.node()).map(|it| it.status);
        state.copy_policy(database.id(), copy.node()).suspended
            && status == Some(CopyStatus::Suspended)
            && reports.reaches(copy.node())
            && !cannot_serve(state, reports, database.id(), copy)
    };
    database.replicas.iter().filter(is_suspended).collect()
}

/// The nodes whose suspended copies have to be resumed first, because that reduces the loss: the copy has a longer
/// log than any survivor, or its vote would prove that nothing is missing.
pub(crate) fn to_resume(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    left: &[Survivor],
) -> Vec<NodeId> {
    let suspended = suspended(state, reports, database);
    let (live, all) = votes_left(reports, database, left);
    let needs_votes = 2 * (live + suspended.iter().filter(|copy| copy.voter).count()) >= all;
    let is_needed = |copy: &&ReplicaRecord| {
        let last_index = state.copy_policy(database.id(), copy.node()).last_index;
        (copy.voter && needs_votes) || best(left).is_none_or(|best| best.last.index < last_index)
    };
    suspended.into_iter().filter(is_needed).map(ReplicaRecord::node).collect()
}

pub(crate) fn is_left(copy: &ReplicaRecord, left: &[Survivor]) -> bool {
    left.iter().any(|left| left.replica == copy.id() && left.node == copy.node())
}

/// Whether a copy surely does not run. By the word of its own node, which answers: then it is not started again
/// before the node itself is, with a closed gate. Or because it was on a store that was given up for another, or
/// was left behind and has not been built yet.
pub fn has_failed(
    state: &ControlState,
    reports: &Reports,
    database: DatabaseId,
    copy: &ReplicaRecord,
) -> bool {
    let failed = reports.copy(database, copy.node()).is_some_and(CopyReport::has_failed);
    let replaced = state.node(copy.node()).is_some_and(|node| node.store() != copy.store());
    replaced || ((failed || copy.left_behind) && reports.reaches(copy.node()))
}

/// Whether a copy is no survivor although its state is known: it [`has_failed`], or it is blank because its node never
/// reached the active copy. Such a copy must not keep a database from being recovered in another way.
pub fn cannot_serve(
    state: &ControlState,
    reports: &Reports,
    database: DatabaseId,
    copy: &ReplicaRecord,
) -> bool {
    let is_blank = |it: &CopyReport| it.replica == copy.id() && it.is_blank();
    has_failed(state, reports, database, copy)
        || reports.reaches(copy.node()) && reports.copy(database, copy.node()).is_some_and(is_blank)
}

/// Plans a reform from any basis, without reading it. `left` are the copies that run, and `wait` gives what is left of
/// the takeover wait for some nodes.
pub fn plan(
    (state, reports, database): (&ControlState, &Reports, &DatabaseRecord),
    basis: &Basis,
    left: &[Survivor],
    wait: impl Fn(&[NodeId]) -> Option<Millis>,
) -> Reform {
    let wait = wait(&match basis {
        Basis::Copy => missing(state, reports, database, left),
        _ => restore::missing(reports, database),
    });
    match basis {
        Basis::Copy => plan_reform(state, reports, database, left, wait),
        Basis::OldCopy => old_copy::plan_reform(state, reports, database, wait),
        Basis::Snapshot(from) => restore::plan_restore(state, reports, database, wait, *from),
        Basis::Salvage(_) => salvage::plan_salvage(state, reports, database, left, wait, &[]),
    }
}

/// Plans a reform from a copy. `left`: the copies that are left. `wait`: what is left of the takeover wait for
/// [`missing`]; none where this node cannot say.
pub fn plan_reform(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    left: &[Survivor],
    wait: Option<Millis>,
) -> Reform {
    let missing = missing(state, reports, database, left);
    let best = best_preferring(left, |node| may_serve(state, database, node).passed).cloned();
    let (mut verdict, mut reason) = verdict(state, reports, database, left, best.as_ref());
    if verdict == Verdict::Unknown
        && let Some(site) = spared_site(state, database, left).filter(|it| !state.is_started(it))
    {
        verdict = Verdict::Zero;
        reason = format!("every response has waited for a copy outside {site}");
    }
    if verdict == Verdict::Zero && is_witness_ahead(reports, database, left) {
        verdict = Verdict::Unknown;
        reason = "the witness knows of acknowledged changes that every copy lacks".into();
    }
    let estimate = best.as_ref().and_then(|best| estimate(reports, database, best));
    let estimate = estimate.filter(|_| verdict == Verdict::Unknown);
    if let Some(Estimate { end, lacks }) = &estimate {
        reason.push_str(&format!(
            "; estimate: the log was last reported to end at entry {end}, {lacks} beyond the \
             best surviving copy"
        ));
    }
    let failed: Vec<NodeId> =
        salvage::failed_copies(state, reports, database).map(|it| it.node).collect();
    let merges = verdict == Verdict::Unknown;
    if merges && !failed.is_empty() && best.is_some() {
        let failed = names(state, &failed);
        reason.push_str(&format!(
            "; what is readable of the failed copy on {failed} is merged afterwards"
        ));
    }
    let mut checks =
        alloc::vec![majority_lost(reports, database, left), survivor(state, best.as_ref())];
    checks.extend(none_to_resume(state, database, &to_resume(state, reports, database, left)));
    let lossy = best.as_ref().filter(|_| verdict == Verdict::Unknown);
    let made_of = best.as_ref().map_or(0, |best| best.replica.0);
    let plan = Reform {
        accepts_one_disk: lossy
            .is_some_and(|it| finds_no_second(state, reports, database, it.node)),
        missing_after: lossy.and_then(|best| whole_until(left, best)),
        estimated_loss: estimate.map(|estimate| estimate.lacks),
        verdict,
        reason,
        merges,
        ..Reform::new((state, reports, database), best, (missing, wait), checks)
    };
    plan.sealed(state, database, &made_of.to_be_bytes())
}

/// The copies that are left, by the last words of their nodes. A seeded copy counts as soon as it runs in its
/// place; until then it reports no log.
pub fn survivors(reports: &Reports, database: &DatabaseRecord) -> Vec<Survivor> {
    use CopyStatus as S;
    let runs = |copy: &&CopyReport| {
        let named = database.replica_on(copy.node).filter(|own| !own.left_behind);
        let runs = !matches!(
            copy.status,
            S::Failed | S::FailedAndSuspended | S::ServiceDown | S::Initializing
        );
        copy.database == database.id()
            && named.is_some_and(|own| own.id() == copy.replica)
            && reports.reaches(copy.node)
            && runs
            && copy.last.term > 0
    };
    let survivor = |copy: &CopyReport| Survivor {
        node: copy.node,
        replica: copy.replica,
        last: copy.last,
        committed: None,
        terms: Vec::new(),
        voters: copy.group.voters.clone(),
        joint: copy.group.joint,
        whole: copy.whole,
    };
    reports.copies.iter().filter(runs).map(survivor).collect()
}

/// Since when databases are seen that could be formed anew without a loss, by the watcher's own clock.
pub type LostSince = BTreeMap<DatabaseId, u64>;

/// The databases that can be formed anew without a loss, and have been waiting for long enough. `since` and
/// `now` are of one clock.
pub fn due_by_itself(
    state: &ControlState,
    reports: &Reports,
    since: &mut LostSince,
    now: u64,
) -> Vec<(DatabaseRecord, Reform)> {
    let (mut due, mut seen) = (Vec::new(), LostSince::new());
    for database in state.databases.iter().filter(|database| database.id() != DatabaseId::CONTROL) {
        if reports.active(database.id()).is_some() {
            continue;
        }
        // The takeover wait is asked for once everything else holds.
        let left = survivors(reports, database);
        let found = plan_reform(state, reports, database, &left, Some(Millis(0)));
        if found.is_possible() && found.verdict == Verdict::Zero {
            let began = since.get(&database.id()).copied().unwrap_or(now);
            seen.insert(database.id(), began);
            if now.saturating_sub(began) >= BY_ITSELF_MS {
                due.push((database.clone(), found));
            }
        }
    }
    *since = seen;
    due
}

/// The latest time before which nothing is missing, by any copy that is left whose word the best one holds.
pub(crate) fn whole_until(left: &[Survivor], best: &Survivor) -> Option<Millis> {
    let known = left.iter().filter_map(|copy| copy.whole);
    known.filter(|(_, entry)| best.holds(*entry)).map(|(time, _)| time).max()
}

/// The greatest by term, then by index, of those that lack nothing that is known to be committed.
pub(crate) fn best(left: &[Survivor]) -> Option<&Survivor> {
    best_preferring(left, |_| true)
}

/// The preference decides only between copies whose logs are equal, so it never costs an entry.
fn best_preferring(left: &[Survivor], is_preferred: impl Fn(NodeId) -> bool) -> Option<&Survivor> {
    let committed = left.iter().filter_map(|left| left.committed).max_by_key(|id| id.index);
    let whole = |left: &Survivor| committed.is_none_or(|committed| left.holds(committed));
    left.iter().max_by_key(|left| {
        (whole(left), left.last, is_preferred(left.node), core::cmp::Reverse(left.node))
    })
}

/// A span in tenths of a second, rounded up so that a wait that is not over never reads as zero.
pub(crate) fn seconds(span: Millis) -> String {
    let tenths = span.0.div_ceil(100);
    format!("{}.{} s", tenths / 10, tenths % 10)
}

pub(crate) fn names(state: &ControlState, nodes: &[NodeId]) -> String {
    match nodes {
        [] => "none".into(),
        nodes => nodes.iter().map(|node| state.name_of(*node)).collect::<Vec<_>>().join(", "),
    }
}

fn voters(database: &DatabaseRecord) -> Vec<&ReplicaRecord> {
    database.voters().collect()
}

pub(crate) fn not_mounted(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Check {
    let active = reports.active(database.id());
    let value = active.map_or_else(|| "nowhere".into(), |node| state.name_of(node));
    Check::new("not-mounted", active.is_none(), value, "not mounted on any node").advice(
        "a database that has a majority recovers automatically; `dagctl status` shows its state",
    )
}

/// How many voters are left, of how many. While a database moves, its copies know other voters than the record:
/// the count that is worse off decides.
fn votes_left(reports: &Reports, database: &DatabaseRecord, left: &[Survivor]) -> (usize, usize) {
    let recorded: Vec<ReplicaId> = voters(database).iter().map(|copy| copy.id()).collect();
    let witness = reports.witness(database).filter(|log| log.running && !left.is_empty());
    // A witness that is ahead gives no vote, and keeps the others from electing a copy that lacks its entries.
    let is_ahead = is_witness_ahead(reports, database, left);
    let witness = witness.filter(|_| !is_ahead).map(|log| log.replica);
    let count = |voters: &[ReplicaId]| {
        let live = left.iter().map(|copy| copy.replica).chain(witness);
        let live = live.filter(|member| voters.contains(member)).count();
        (if is_ahead { live.min(voters.len() / 2) } else { live }, voters.len())
    };
    let known = best(left).filter(|best| !best.voters.is_empty()).map(|best| count(&best.voters));
    known.filter(|(live, all)| 2 * live <= *all).unwrap_or_else(|| count(&recorded))
}

/// Whether the witness has released entries that the best copy lacks, and so cannot bring it up to date.
fn is_witness_ahead(reports: &Reports, database: &DatabaseRecord, left: &[Survivor]) -> bool {
    let log = reports.witness(database).filter(|log| log.running);
    log.zip(best(left)).is_some_and(|(log, best)| best.last.index < log.released)
}

/// Whether the copies that are left can elect one of them.
pub fn has_majority(reports: &Reports, database: &DatabaseRecord, left: &[Survivor]) -> bool {
    !majority_lost(reports, database, left).passed
}

/// The copies to go on from: those of sites that were given up only where there is no other.
pub fn in_started_sites(state: &ControlState, mut left: Vec<Survivor>) -> Vec<Survivor> {
    let is_started = |copy: &Survivor| state.is_started(state.site_of(copy.node));
    if left.iter().any(is_started) {
        left.retain(is_started);
    }
    left
}

fn majority_lost(reports: &Reports, database: &DatabaseRecord, left: &[Survivor]) -> Check {
    let (live, all) = votes_left(reports, database, left);
    let needed = all / 2 + 1;
    let value = format!("{live} of {all} voters are left");
    Check::new("majority-lost", live < needed, value, format!("fewer than {needed}")).advice(
        "a database that has a majority recovers automatically; `dagctl status` shows its state",
    )
}

fn survivor(state: &ControlState, best: Option<&Survivor>) -> Check {
    let value = match best {
        None => "no copy that has data responds".into(),
        Some(best) => format!("{}, whose log ends at {}", state.name_of(best.node), best.last),
    };
    Check::new("survivor", best.is_some(), value, "a surviving copy").advice(
        "start a node that has a healthy copy; if none is left, `dagctl status` names the source \
         that loses least",
    )
}

fn none_to_resume(
    state: &ControlState,
    database: &DatabaseRecord,
    nodes: &[NodeId],
) -> Option<Check> {
    let node = state.name_of(*nodes.first()?);
    let value = format!("the copy on {node} is suspended, and may have mail that the others lack");
    let check = Check::new("suspended-copy", false, value, "a resumed copy");
    Some(check.advice(format!("run `dagctl copy resume {}@{node}`", database.name)))
}

/// The one copy that a database goes on from must be able to lead.
fn may_serve(state: &ControlState, database: &DatabaseRecord, node: NodeId) -> Check {
    let blocked = ActivationPolicy::Blocked as i32;
    let copy = state.copy_policy(database.id(), node);
    let obstacle = if copy.suspended || copy.activation_suspended {
        Some("the copy is suspended")
    } else if state.node_policy(node).maintenance.is_some() {
        Some("its node is drained")
    } else if state.node_policy(node).policy == blocked {
        Some("its node is blocked")
    } else if state.database_policy(database.id()).policy == blocked {
        Some("the database is blocked")
    } else {
        None
    };
    let value = obstacle.unwrap_or("it may").into();
    let restrictions = recovery::restrictions_on(state, database.id(), node);
    let commands: Vec<String> = restrictions.into_iter().map(|it| it.command).collect();
    let advice = match commands.is_empty() {
        true => "allow the activation of the database".into(),
        false => format!("run `{}`", commands.join("` and `")),
    };
    Check::new("survivor-may-serve", obstacle.is_none(), value, "not blocked, not suspended")
        .advice(advice)
}

fn gates_closed(state: &ControlState, reports: &Reports, missing: &[NodeId]) -> Check {
    let open = |node: &&NodeId| {
        reports.node(**node).is_some_and(|known| {
            known.reachable && matches!(known.gate, GateReport::Open(_) | GateReport::Unknown)
        })
    };
    let heard: Vec<NodeId> = missing.iter().filter(open).copied().collect();
    let value = match heard.is_empty() {
        _ if missing.is_empty() => "every node with a copy responds".into(),
        true => format!("none of {} responds with an open gate", names(state, missing)),
        false => format!("{} responds and its gate is open", names(state, &heard)),
    };
    Check::new("gates-closed", heard.is_empty(), value, "an unreachable node or a closed gate")
        .advice("its copy may recover automatically; stop that node to prevent this")
}

pub(crate) fn takeover_wait(
    state: &ControlState,
    missing: &[NodeId],
    wait: Option<Millis>,
) -> Check {
    let passed = missing.is_empty() || wait == Some(Millis(0));
    let value = match wait {
        _ if missing.is_empty() => "no node to wait for".into(),
        None => "this node grants no gates".into(),
        Some(Millis(0)) => format!("elapsed for {}", names(state, missing)),
        Some(Millis(left)) => {
            format!("{} left for {}", seconds(Millis(left)), names(state, missing))
        }
    };
    Check::new(
        "takeover-wait",
        passed,
        value,
        "0 s left, so that every gate there is certain to be closed",
    )
    .advice("retry when the wait has elapsed")
}

/// Nothing serves behind a closed gate, so a loss would be accepted for nothing.
pub(crate) fn survivor_gate(state: &ControlState, reports: &Reports, node: NodeId) -> Check {
    let name = state.name_of(node);
    let (open, value) = match reports.node(node).map(|known| &known.gate) {
        Some(GateReport::Open(_)) => (true, format!("the gate of {name} is open")),
        Some(GateReport::Closed(why)) => (false, format!("the gate of {name} is closed: {why}")),
        Some(GateReport::Unknown) | None => (false, format!("the gate state of {name} is unknown")),
    };
    Check::new(
        "survivor-gate",
        open,
        value,
        "an open gate, without which the database cannot serve",
    )
    .advice(
        "`dagctl gate explain` lists the nodes that the gate is waiting for; restoring them \
         recovers all mail",
    )
}

pub(crate) fn nothing_runs(state: &ControlState, database: &DatabaseRecord) -> Check {
    let object = object(database.database);
    let running = state.running().find(|known| known.object == object);
    let value = match running {
        Some(known) => format!("operation {} is running", known.operation),
        None => "no operation is running".into(),
    };
    Check::new("operation-running", running.is_none(), value, "none on this database")
        .advice("`dagctl ops list` shows the operation; `dagctl ops cancel` cancels it")
}

/// What operations about a database are about: one of them at a time.
pub fn object(database: u64) -> String {
    format!("database {database}")
}

/// The site that has all missing members of a paired database, and so no acknowledged change of its own.
pub(crate) fn spared_site<'a>(
    state: &'a ControlState,
    database: &DatabaseRecord,
    left: &[Survivor],
) -> Option<&'a str> {
    let gone: Vec<NodeId> =
        counted(database).filter(|it| !is_left(it, left)).map(ReplicaRecord::node).collect();
    let site = state.site_of(*gone.first()?);
    // Under an earlier control group, the database may have run alone without this one's knowledge.
    let is_spared = |node: &NodeId| state.site_of(*node) == site && !state.is_outside(*node);
    (state.is_paired(database.id()) && gone.iter().all(is_spared)).then_some(site)
}

/// Whether the copies that are left have every committed entry, and not only those that were acknowledged.
pub fn has_every_entry(
    (state, reports, database): (&ControlState, &Reports, &DatabaseRecord),
    left: &[Survivor],
) -> bool {
    verdict(state, reports, database, left, best(left)).0 == Verdict::Zero
}

/// The witness's log, if the best copy has all of its changes and still counts a replaced voter. Until the change of
/// voters is complete in its own log, the witness cannot lead: that needs both the replaced copy and its successor.
pub fn covered_witness<'a>(
    reports: &'a Reports,
    database: &DatabaseRecord,
    best: Option<&Survivor>,
) -> Option<&'a WitnessReport> {
    let best = best?;
    let mut replaced = database.voters().filter_map(|copy| copy.replaced.as_ref());
    let is_changing = replaced.any(|old| best.voters.contains(&old.id()));
    let log = reports.witness(database).filter(|log| log.running && is_changing)?;
    best.holds(log.last_change?).then_some(log)
}

fn verdict(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    left: &[Survivor],
    best: Option<&Survivor>,
) -> (Verdict, String) {
    let voters = voters(database);
    let covered = covered_witness(reports, database, best).map(|log| log.replica);
    let is_gone = |copy: &ReplicaRecord| !is_left(copy, left) && covered != Some(copy.id());
    let gone: Vec<NodeId> =
        voters.iter().filter(|copy| is_gone(copy)).map(|copy| copy.node()).collect();
    let needed = voters.len() / 2 + 1;
    let known: BTreeSet<ReplicaId> = voters.iter().map(|copy| copy.id()).collect();
    // What the control log wants may be ahead of what the group itself agreed to.
    let agrees = |left: &&Survivor| {
        // A replaced voter stopped before its successor was compared, so every later majority is one without it.
        let successor = |voter: &ReplicaId| {
            let replaces = |it: &ReplicaRecord| it.replaced.as_ref().map(|old| old.id());
            voters.iter().find(|it| replaces(it) == Some(*voter)).map(|it| it.id())
        };
        let own = BTreeSet::from_iter(left.voters.iter().map(|it| successor(it).unwrap_or(*it)));
        own == known && (!left.joint || left.voters.iter().any(|it| successor(it).is_some()))
    };
    if gone.len() >= needed {
        let reason = format!(
            "{} of {} voters have no surviving copy ({}), and they form a majority: they may have \
             committed changes that no other copy has",
            gone.len(),
            voters.len(),
            names(state, &gone)
        );
        return (Verdict::Unknown, reason);
    }
    let is_older = database.generation() < state.control_generation();
    if is_older && gone.iter().any(|node| state.is_outside(*node)) {
        let gone = names(state, &gone);
        return (
            Verdict::Unknown,
            format!("{gone} may have continued under the old control group"),
        );
    }
    if left.iter().all(|left| agrees(&left)) && best.is_some() {
        let left = voters.iter().filter(|copy| is_left(copy, left)).map(|copy| copy.node());
        let mut reason = format!(
            "every majority of the {} voters includes a surviving copy ({})",
            voters.len(),
            names(state, &left.collect::<Vec<_>>())
        );
        if let Some(log) = database.voting_witness() {
            let witness = state.name_of(log.node());
            reason.push_str(&match covered {
                Some(_) => format!(" or the witness {witness}, which has no further changes"),
                None => format!("; the witness {witness} votes but holds no copy"),
            });
        }
        return (Verdict::Zero, reason);
    }
    let reason = "the voters were being changed: it is unknown which changes were committed";
    (Verdict::Unknown, reason.to_string())
}

/// What the last words of the missing nodes let one expect.
struct Estimate {
    /// The last entry that any copy was heard to have.
    end: u64,
    /// How many of them the best copy that is left does not have.
    lacks: u64,
}

fn estimate(reports: &Reports, database: &DatabaseRecord, best: &Survivor) -> Option<Estimate> {
    let heard = reports.copies.iter().filter(|copy| copy.database == database.id());
    let ends = heard.filter_map(|copy| (copy.node != best.node).then_some(copy.last.index));
    let end = ends.max().filter(|last| *last > 0)?;
    Some(Estimate { end, lacks: end.saturating_sub(best.last.index) })
}

#[cfg(test)]
#[path = "reform_test.rs"]
mod tests;
