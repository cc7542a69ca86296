//! The last resort for a database that has no current copy left: a copy of an earlier generation.
//!
//! When a database goes on without a node, that node keeps its old copy until a new one has been admitted in its
//! place. If every current copy is lost during that time, the old copies are all that is left.
//!
//! - **A current copy always goes first**, even one that is still starting, is suspended or has not been admitted.
//! - **An operator decides.** Everything that the later generations acknowledged is missing until a node that has
//!   it returns and merges it, so no plan that uses an old copy is ever carried out automatically.
//! - **The counters jump above the later generations**, each of which may have jumped itself.

use alloc::format;

use dag_types::{DatabaseId, Generation, LogId, Millis, NodeId, ReplicaId, Series};

use crate::check::Check;
use crate::control::{ControlState, DatabaseRecord, LineageLink, LinkKind, SeedPhase};
use crate::raising;
use crate::reform::{self, Reform, Survivor};
use crate::report::Reports;

/// How many generation numbers belong to one link of the lineage; see [`Series`].
const GENERATIONS_PER_LINK: u32 = 100;

/// A copy of an earlier generation that its node was able to open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldCopy {
    /// The generation that it belongs to.
    pub generation: Generation,
    /// Its replica id in that generation.
    pub replica: ReplicaId,
    /// The end of its log.
    pub last: LogId,
    /// It has everything that its own generation acknowledged before this Unix time.
    pub whole: Option<Millis>,
}

/// What a node reports about the old copies of one database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OldCopyReport {
    /// It has no readable old copy.
    #[default]
    Absent,
    /// It has not finished looking.
    Pending,
    /// The newest one that it can read.
    Found(OldCopy),
}

impl ControlState {
    /// Whether a node must keep its copies of earlier generations, because no admitted copy has replaced them.
    pub fn keeps_old_copies(&self, node: NodeId, database: DatabaseId) -> bool {
        let own = self.database(database).and_then(|record| record.replica_on(node));
        let joins = self.seed(database, node).is_some_and(|it| it.phase() == SeedPhase::Joining);
        own.is_some_and(|own| joins || !own.unfit.is_empty())
    }

    /// Whether a node's copy of this generation stays out of the trash: it is a last resort, or has unmerged mail.
    pub fn keeps_copy(&self, node: NodeId, database: DatabaseId, generation: Generation) -> bool {
        let is_old = self.database(database).is_some_and(|it| it.generation() != generation);
        (is_old && self.keeps_old_copies(node, database))
            || self.awaits_copy(node, database, generation)
            || self
                .kept_copies(node)
                .iter()
                .any(|it| (it.database, it.generation) == (database.0, generation.0))
    }
}

/// Whether every current copy is on an unreachable node or [cannot serve](reform::cannot_serve).
pub fn has_no_current_copy(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> bool {
    database.replicas.iter().all(|copy| {
        !reports.reaches(copy.node()) || reform::cannot_serve(state, reports, database.id(), copy)
    })
}

fn reported<'a>(
    reports: &'a Reports,
    database: &'a DatabaseRecord,
) -> impl Iterator<Item = (NodeId, OldCopyReport)> + 'a {
    let nodes = database.replicas.iter().map(|copy| copy.node());
    let nodes = nodes.filter(|node| reports.reaches(*node));
    nodes.filter_map(|node| Some((node, reports.copy(database.id(), node)?.old)))
}

/// A node that is still looking for an old copy that the database may need.
pub fn pending_on(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Option<NodeId> {
    let (node, _) = reported(reports, database).find(|(_, old)| *old == OldCopyReport::Pending)?;
    has_no_current_copy(state, reports, database).then_some(node)
}

/// The old copy that a database can go on from, with its node. There is none while a current copy may be left.
pub fn last_resort(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Option<(NodeId, OldCopy)> {
    if !has_no_current_copy(state, reports, database)
        || pending_on(state, reports, database).is_some()
    {
        return None;
    }
    let next = state.next_generation(database);
    let found = reported(reports, database).filter_map(|(node, old)| match old {
        OldCopyReport::Found(old) if old.generation < next => Some((node, old)),
        _ => None,
    });
    found.max_by_key(|(node, old)| {
        let is_started = state.is_started(state.site_of(*node));
        (is_started, old.generation, old.last, core::cmp::Reverse(*node))
    })
}

fn first_generation(link: &LineageLink) -> Generation {
    Series::of(link.lineage()).map_or(Generation(0), Series::generation)
}

/// The Unix time before which the old copy lacks nothing that any generation acknowledged.
///
/// After an unfenced activation the old generation may have kept serving beside the new one, so the copy's own
/// statement holds only up to that activation.
pub fn whole_until(state: &ControlState, old: &OldCopy) -> Option<Millis> {
    let own_link = Generation(old.generation.0 - old.generation.0 % GENERATIONS_PER_LINK);
    // A copy of a rejected branch knows nothing about the branch that was chosen.
    state.lineage.iter().find(|link| first_generation(link) == own_link)?;
    let later = state.lineage.iter().filter(|link| first_generation(link) > old.generation);
    let unfenced = later.filter(|link| link.kind() != LinkKind::ActivateFenced);
    let until = unfenced.map(|link| Millis(link.at_ms)).fold(old.whole?, Millis::min);
    (until > Millis(0)).then_some(until)
}

/// An upper estimate of how often the counters have jumped since the old copy's generation.
///
/// The control log has the number of reforms under the last link, and the losses that are not merged yet. Each
/// link in between counts once, and one more is added for a reform that this side never heard of.
pub fn missed_generations(state: &ControlState, database: &DatabaseRecord, old: Generation) -> u32 {
    let current = database.generation();
    let last_link = current.0 - current.0 % GENERATIONS_PER_LINK;
    let between = (old.0 + 1)..last_link;
    let links = state.lineage.iter().filter(|link| between.contains(&first_generation(link).0));
    let reforms = current.0.saturating_sub(last_link.max(old.0));
    let recorded = state.open_losses(database.id()).len() as u32;
    (links.count() as u32 + reforms).max(recorded).max(1) + 1
}

/// Plans a reform from the [`last_resort`]. `wait` is what is left of the takeover wait for the nodes of
/// [`crate::restore::missing`], or none if this node cannot say.
pub fn plan_reform(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    wait: Option<Millis>,
) -> Reform {
    let (case, away) =
        ((state, reports, database), (crate::restore::missing(reports, database), wait));
    let Some((node, old)) = last_resort(state, reports, database) else {
        let value = "a current copy has returned, or the old one is gone".into();
        let check = Check::new("survivor", false, value, "an old copy and no other");
        return Reform::new(case, None, away, [check]);
    };
    let reason = format!(
        "no current copy is left, and the copy on {} is from generation {}: everything that \
         later generations acknowledged is missing until a node that has it returns",
        state.name_of(node),
        old.generation
    );
    let best = Survivor { node, replica: old.replica, last: old.last, ..Survivor::default() };
    let plan = Reform {
        reason,
        generation: old.generation,
        missing_after: whole_until(state, &old),
        merges: true,
        accepts_one_disk: crate::disks::finds_no_second(state, reports, database, node),
        ..Reform::new(case, Some(best), away, [raising::nodes_can_serve(state, reports)])
    };
    plan.sealed(state, database, &old.replica.0.to_be_bytes())
}

#[cfg(test)]
#[path = "old_copy_test.rs"]
mod tests;
