//! Whether a database may go on from what is readable of a failed copy, and from which.
//!
//! A copy that runs has every row, so [`crate::reform`] goes on from it unless a failed copy has later entries. The
//! running copies are then stopped and left behind, as in a reform. Otherwise the rules are those of
//! [`crate::restore`]. A damaged log cannot prove where it ended, so a plan says at best that it found no loss.
//!
//! The other copies may have entries that the chosen one lacks. They are then merged afterwards, as old copies.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dag_types::{Generation, LogId, Millis, NodeId, ReplicaId};

use crate::check::Check;
use crate::control::{ControlState, DatabaseRecord, ReplicaRecord};
use crate::raising;
use crate::reform::{self, Reform, Survivor, Verdict};
use crate::report::{CopyReport, Reports};
use crate::restore;

/// What is readable of one failed copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Remains {
    /// Where it is.
    pub node: NodeId,
    /// The generation of the copy.
    pub generation: Generation,
    /// The copy.
    pub replica: ReplicaId,
    /// The last entry that it has.
    pub last: LogId,
    /// The earlier entries that it lacks.
    pub lost_entries: u64,
    /// Entries may have followed `last`.
    pub tail_lost: bool,
    /// Rows are missing or outdated.
    pub rows_lost: bool,
    /// The mailboxes of which nothing is left.
    pub lost_mailboxes: u64,
    /// The messages that the other mailboxes lose.
    pub lost_messages: u64,
    /// The bodies that are unreadable. Another copy or the backup may have them.
    pub bad_bodies: u64,
}

impl Remains {
    /// The entries that it lacks, including those at the end that only another copy has.
    fn missing_entries(&self, all: &[Self]) -> u64 {
        let ends = all.iter().filter(|it| it.generation == self.generation).map(|it| it.last.index);
        self.lost_entries + ends.max().unwrap_or_default().saturating_sub(self.last.index)
    }
}

/// The copy of the newest generation that loses least. An entry counts as one message.
pub fn best(all: &[Remains]) -> Option<&Remains> {
    all.iter().min_by_key(|it| {
        let lost = (it.lost_mailboxes, it.lost_messages + it.missing_entries(all));
        (Reverse(it.generation), lost, it.rows_lost, it.tail_lost, it.bad_bodies, it.node)
    })
}

/// The failed copies whose files a reachable node may still have.
pub fn failed_copies<'a>(
    state: &'a ControlState,
    reports: &'a Reports,
    database: &'a DatabaseRecord,
) -> impl Iterator<Item = &'a CopyReport> {
    let has_files = |copy: &&ReplicaRecord| {
        state.node(copy.node()).is_some_and(|it| it.store() == copy.store())
            && !copy.left_behind
            && reports.reaches(copy.node())
    };
    let copies = database.replicas.iter().filter(has_files);
    copies.filter_map(|it| reports.copy(database.id(), it.node())).filter(|it| it.has_failed())
}

/// Whether every copy has failed or is blank, so that none can be seeded before a salvage or a restore.
pub fn is_awaited(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> bool {
    database.replicas.iter().all(|it| reform::cannot_serve(state, reports, database.id(), it))
        && failed_copies(state, reports, database).next().is_some()
}

/// Passes if every reachable copy has failed, or if those in `left` have no majority and may lack what a failed one has.
pub(crate) fn no_complete_copy(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    left: &[Survivor],
) -> Check {
    let is_known = |copy: &ReplicaRecord| {
        !reports.reaches(copy.node())
            || reform::is_left(copy, left)
            || reform::cannot_serve(state, reports, database.id(), copy)
    };
    let may_lack = !left.is_empty()
        && database.replicas.iter().all(is_known)
        && failed_copies(state, reports, database).next().is_some()
        && !reform::has_majority(reports, database, left)
        && reform::plan_reform(state, reports, database, left, None).verdict == Verdict::Unknown;
    if may_lack {
        let value = format!("the copy on {} may lack recent changes", names_of(state, left));
        return Check::new("no-copy-left", true, value, "no copy that has every change");
    }
    restore::no_copy_left(state, reports, database).advice(format!(
        "a copy that has not failed needs no salvage; run `dagctl db reform {} --plan`, or resume \
         the suspended copies",
        database.name
    ))
}

fn names_of(state: &ControlState, left: &[Survivor]) -> String {
    reform::names(state, &left.iter().map(|it| it.node).collect::<Vec<_>>())
}

/// Whether a log that ends with `last` has entries that none of these copies has.
pub(crate) fn is_ahead(last: LogId, left: &[Survivor]) -> bool {
    left.iter().all(|it| it.last < last)
}

/// Plans it from `all` copies that were read. `left` are the copies that have not failed; before the next generation is
/// ordered, they must be those that are held. `wait` is what is left of the takeover wait for [`restore::missing`].
pub fn plan_salvage(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    left: &[Survivor],
    wait: Option<Millis>,
    all: &[Remains],
) -> Reform {
    let ahead: Vec<Remains> = all.iter().filter(|it| is_ahead(it.last, left)).copied().collect();
    let (missing, chosen) = (restore::missing(reports, database), best(&ahead).or(best(all)));
    let (away, empty) = reports.split_empty(&missing);
    let source = chosen.map(|&Remains { node, replica, last, .. }| Survivor {
        node,
        replica,
        last,
        ..Survivor::default()
    });
    let checks = [
        no_complete_copy(state, reports, database, left),
        raising::nodes_can_serve(state, reports),
    ];
    let mut plan = Reform::new((state, reports, database), source, (missing, wait), checks);
    let mut reason = String::from("no copy has been read");
    let mut accepted = String::new();
    if let Some(it) = chosen {
        let entries = it.missing_entries(all);
        let losses = losses(database, it, entries);
        let name = state.name_of(it.node);
        reason = match losses.is_empty() {
            true => format!("every row and log entry of the copy on {name} is readable"),
            false => format!("the copy on {name} loses least; {}", losses.join("; ")),
        };
        accepted = format!("{it:?} {entries}");
        plan.generation = it.generation;
        plan.estimated_loss = Some(entries);
        if !left.is_empty() {
            plan.checks.push(ahead_of_survivors(state, database, it, left));
            reason.push_str(&format!("; the copy on {} is rebuilt", names_of(state, left)));
        }
        let compared = all.len() + left.len();
        plan.no_loss_found = losses.is_empty() && compared == database.replicas.len();
        let others_may_help = compared > 1 && (entries > 0 || it.rows_lost);
        plan.merges = others_may_help || !away.is_empty();
        if others_may_help {
            reason.push_str("; the messages that another copy still has are merged afterwards");
        }
    }
    if !away.is_empty() {
        reason.push_str(&format!(
            "; the copy on {} may be complete and is merged only if it returns: start that node \
             first if you can",
            reform::names(state, &away)
        ));
    }
    if !empty.is_empty() {
        let gone = reform::names(state, &empty);
        reason.push_str(&format!("; the copy on {gone} is gone, and may have had later changes"));
    }
    Reform { reason, ..plan }.sealed(state, database, accepted.as_bytes())
}

fn ahead_of_survivors(
    state: &ControlState,
    database: &DatabaseRecord,
    it: &Remains,
    left: &[Survivor],
) -> Check {
    let value = format!("the log on {} ends at {}", state.name_of(it.node), it.last);
    let limit = format!("a later entry than on {}", names_of(state, left));
    Check::new("newer-than-survivor", is_ahead(it.last, left), value, limit)
        .advice(format!("run `dagctl db reform {} --plan`", database.name))
}

/// What a copy lacks, for people.
fn losses(database: &DatabaseRecord, it: &Remains, entries: u64) -> Vec<String> {
    let counted = [
        ("mailboxes lost entirely", it.lost_mailboxes),
        ("messages lost", it.lost_messages),
        ("log entries lost, which may have changed any mailbox", entries),
        ("damaged bodies", it.bad_bodies),
    ];
    let counted = counted.into_iter().filter(|(_, count)| *count > 0);
    let mut found: Vec<String> = counted.map(|(what, count)| format!("{what}: {count}")).collect();
    let flagged = [
        (
            it.lost_entries > 0,
            "later expunges, deletions of folders, and changes of newer messages and folders are \
             undone, and mail that was put into a newer folder is in Recovered",
        ),
        (it.rows_lost, "rows are missing or outdated, so earlier changes may be undone"),
        (it.tail_lost, "the end of its log is damaged, so the last changes may be missing"),
        (it.generation != database.generation(), "it has nothing of later generations"),
    ];
    found.extend(flagged.into_iter().filter(|(holds, _)| *holds).map(|(_, what)| what.into()));
    found
}

#[cfg(test)]
#[path = "salvage_test.rs"]
mod tests;
