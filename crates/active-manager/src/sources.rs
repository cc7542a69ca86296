//! From where a database that does not serve can be recovered, and which source loses the least.
//!
//! The status, the console and the plans of all recoveries take their order from [`ranked`]:
//!
//! 1. The unreachable nodes that have a copy or a vote.
//! 2. A current copy that runs. While there is one, a backup only adds to the database. Only a salvage precedes it: if
//!    the copy may lack changes, until the plan has read the failed copies, and afterwards if one of them is ahead.
//! 3. The plan of a salvage, until it has read the failed copies: it changes nothing, and only it can tell the loss.
//! 4. Old copies, the backup, snapshots and a salvage, the newest first.
//!
//! A salvage is as new as its copy if that has the end of its log and every mailbox. What it lacks of older mail can be
//! added from the other sources, whereas nothing adds its newest mail to them. A salvage that has every row is also at least
//! as new as its last readable change. Any other salvage follows the sources that reach up to the time when the
//! database stopped, and precedes those that are certain to lose more. The witness's log is no source by itself.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dag_types::{DatabaseId, Generation, Millis, NodeId};

use crate::control::{ControlState, DatabaseRecord, ReplicaRecord, backup};
use crate::health::backups::backup_age_limit_ms;
use crate::health::clocks::span;
use crate::reform::{self, Survivor, Verdict, names};
use crate::report::{Reports, SalvageSummary};
use crate::restore::SnapshotPlace;
use crate::{old_copy, restore, salvage};

/// A copy notes only every few seconds that it is up to date, and the copies of a database do not fail at one moment.
const MARK_SLACK: Millis = Millis(60_000);

/// A kind of source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Nodes that are unreachable now.
    Nodes,
    /// A current or an old copy, for `db reform`.
    Copy,
    /// A backup repository.
    Backup,
    /// A snapshot.
    Snapshot,
    /// What can still be read of the failed copies.
    Salvage,
}

impl Source {
    /// Its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Copy => "copy",
            Self::Backup => "backup",
            Self::Snapshot => "snapshot",
            Self::Salvage => "salvage",
        }
    }
}

/// What a recovery loses of the acknowledged changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// Nothing.
    Nothing,
    /// At most those after this Unix time.
    After(Millis),
    /// It is not known.
    Unknown,
    /// It is not known until the recovery has been planned.
    Unmeasured,
}

/// The place of a source among those that replace all copies; the least is first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Unmeasured,
    /// It reaches up to the time when the database stopped.
    Current(Reverse<Millis>),
    /// A salvage that may lack the newest mail, or whole mailboxes.
    Partial,
    Behind(Reverse<Millis>),
    Unknown,
    Unreadable,
}

/// One way to recover a database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// Its kind.
    pub source: Source,
    /// What it loses.
    pub loss: Loss,
    /// What to do and what that loses, for people.
    pub words: String,
    /// The next command, ready to run. It plans the recovery, or creates the database that the recovery needs.
    pub command: Option<String>,
    /// The snapshot, if the database itself can continue from it.
    pub snapshot: Option<SnapshotPlace>,
    /// Nothing of it could be read so far.
    pub is_unreadable: bool,
}

/// The ways to recover a database, beginning with the one that loses least. A fenced database has none.
pub fn ranked(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> Vec<Recovery> {
    if state.is_fenced(database.id()) {
        return Vec::new();
    }
    let case = Case { state, reports, database };
    let has_copy = !old_copy::has_no_current_copy(state, reports, database);
    let mut all: Vec<Recovery> = case.nodes(has_copy).into_iter().collect();
    if has_copy {
        let copy = case.copy();
        let is_newer = |backup: &Recovery| match (copy.loss, backup.loss) {
            (Loss::After(copy), Loss::After(backup)) => backup > copy,
            (copy, _) => copy != Loss::Nothing,
        };
        let newer: Vec<Recovery> = case.backups(true).filter(is_newer).collect();
        let left = reform::survivors(reports, database);
        if salvage::no_complete_copy(state, reports, database, &left).passed {
            all.extend(case.salvage(&left).map(|(_, salvage)| salvage));
        }
        all.push(copy);
        all.extend(newer);
        return all;
    }
    let with_rank = |it: Recovery| match it.loss {
        Loss::After(time) => (case.rank_at(time), it),
        _ => (Rank::Unknown, it),
    };
    let dated = case.backups(false).chain(case.old_copy()).chain(case.snapshot());
    let mut others: Vec<(Rank, Recovery)> = dated.map(with_rank).chain(case.salvage(&[])).collect();
    others.sort_by_key(|(rank, _)| *rank);
    all.extend(others.into_iter().map(|(_, recovery)| recovery));
    all
}

/// How unreachable nodes return with their data. `start` says it for those that are not known to be empty.
pub(crate) fn way_back(
    state: &ControlState,
    reports: &Reports,
    nodes: &[NodeId],
    start: impl FnOnce(String) -> String,
) -> String {
    let (away, empty) = reports.split_empty(nodes);
    let start = (!away.is_empty()).then(|| start(names(state, &away)));
    let mount = (!empty.is_empty()).then(|| {
        let names = names(state, &empty);
        let (verb, then) = match empty.len() {
            1 => ("is empty only because its disk is", "it and restart the node"),
            _ => ("are empty only because their disks are", "them and restart the nodes"),
        };
        format!("check whether {names} {verb} unmounted, and if so mount {then}")
    });
    start.into_iter().chain(mount).collect::<Vec<_>>().join(", and ")
}

/// The backup from which the whole DAG can be restored with the least loss, for people.
pub(crate) fn newest_backup(state: &ControlState, reports: &Reports) -> Option<String> {
    let until =
        |it: &backup::BackupRecord| it.progress.as_ref().map_or(0, |it| it.complete_until_ms);
    let newest = backup::current(&state.backups, &reports.backups).into_iter().max_by_key(until)?;
    Some(format!("the backup {}", newest.name()))
}

struct Case<'a> {
    state: &'a ControlState,
    reports: &'a Reports,
    database: &'a DatabaseRecord,
}

impl Case<'_> {
    fn recovery(
        &self,
        source: Source,
        what: &str,
        loss: Loss,
        command: Option<String>,
    ) -> Recovery {
        let words = match loss {
            Loss::Nothing => format!("{what}, which loses no mail"),
            Loss::After(time) => {
                let age = span(Millis(self.reports.at_ms).saturating_sub(time));
                let moves = match source {
                    Source::Snapshot => {
                        ", except for mailboxes that were moved into the database since"
                    }
                    _ => "",
                };
                format!("{what}, which has all mail up to {age} ago{moves}")
            }
            Loss::Unknown if source == Source::Nodes => format!("{what}, which may have more mail"),
            Loss::Unknown => format!("{what}, which may lose mail"),
            Loss::Unmeasured => format!("{what}, because its loss is unknown until then"),
        };
        Recovery { source, loss, words, command, snapshot: None, is_unreadable: false }
    }

    /// A source that is complete until this time was keeping up when the database stopped.
    fn current_since(&self) -> Millis {
        let backups = backup::current(&self.state.backups, &self.reports.backups);
        let interval =
            backups.iter().filter_map(|it| Some(it.progress.as_ref()?.interval_ms)).max();
        let idle = self.reports.idle.get(&self.database.id()).map_or(0, |idle| idle.0);
        let lag = backup_age_limit_ms(interval.unwrap_or(0));
        Millis(self.reports.at_ms.saturating_sub(idle).saturating_sub(lag))
    }

    fn rank_at(&self, time: Millis) -> Rank {
        match time >= self.current_since() {
            true => Rank::Current(Reverse(time)),
            false => Rank::Behind(Reverse(time)),
        }
    }

    fn nodes(&self, has_copy: bool) -> Option<Recovery> {
        let Self { state, reports, database } = *self;
        let has_failed =
            |it: &&ReplicaRecord| reform::has_failed(state, reports, database.id(), it);
        let copies = database.replicas.iter().filter(|it| !it.left_behind && !has_failed(it));
        let is_member = |it: &&ReplicaRecord| state.node(it.node()).is_some() && !has_failed(it);
        let members =
            copies.chain(database.voting_witness().filter(is_member).filter(|_| has_copy));
        let away = members.map(ReplicaRecord::node).filter(|node| !reports.reaches(*node));
        let away: Vec<NodeId> = away.collect();
        // The failed voters may have been the only ones to have a change.
        let loss =
            match 2 * database.voters().filter(has_failed).count() > database.voters().count() {
                true => Loss::Unknown,
                false => Loss::Nothing,
            };
        let what = way_back(state, reports, &away, |names| format!("bring back {names}"));
        (!away.is_empty()).then(|| self.recovery(Source::Nodes, &what, loss, None))
    }

    fn reform(&self, what: &str, loss: Loss) -> Recovery {
        let command = format!("dagctl db reform {} --plan", self.database.name);
        self.recovery(Source::Copy, what, loss, Some(command))
    }

    fn copy(&self) -> Recovery {
        let Self { state, reports, database } = *self;
        let left = reform::in_started_sites(state, reform::survivors(reports, database));
        let plan = reform::plan_reform(state, reports, database, &left, None);
        let loss = match plan.verdict {
            Verdict::Zero => Loss::Nothing,
            Verdict::Unknown => plan.missing_after.map_or(Loss::Unknown, Loss::After),
        };
        self.reform("continue from the best surviving copy", loss)
    }

    fn old_copy(&self) -> Option<Recovery> {
        let (node, old) = old_copy::last_resort(self.state, self.reports, self.database)?;
        let loss = old_copy::whole_until(self.state, &old).map_or(Loss::Unknown, Loss::After);
        Some(
            self.reform(
                &format!("continue from the old copy on {}", self.state.name_of(node)),
                loss,
            ),
        )
    }

    /// `adds`: a copy is left, so the backup can only add messages.
    fn backups(&self, adds: bool) -> impl Iterator<Item = Recovery> {
        let all = backup::current(&self.state.backups, &self.reports.backups).into_iter();
        all.filter(|_| self.database.accepts_mailboxes()).filter_map(move |record| {
            let progress = record.progress.as_ref()?;
            let own = backup::database_until_ms(&record, &self.reports.backups, self.database.id());
            let until = own.or(Some(progress.complete_until_ms));
            let until = until.filter(|until| *until > self.database.created_at_ms)?;
            let is_whole = own.is_some() || progress.unprotected_mailboxes == 0;
            let loss = if is_whole { Loss::After(Millis(until)) } else { Loss::Unknown };
            let name = record.name();
            if adds {
                let what = format!(
                    "after the reform, use `dagctl mail restore` to add messages from the backup \
                     {name}"
                );
                return Some(self.recovery(Source::Backup, &what, loss, None));
            }
            let what = format!("on the backup agent's machine, restore the backup {name}");
            Some(self.restore_elsewhere(Source::Backup, &what, loss, "--from-backup"))
        })
    }

    fn snapshot(&self) -> Option<Recovery> {
        let (name, id) = (&self.database.name, self.database.id());
        let nodes = self.reports.nodes.iter().filter(|node| node.reachable);
        let all = nodes.filter_map(|node| Some((node.node, *node.snapshots.get(&id)?)));
        let (node, (snapshot, taken)) = all.max_by_key(|(_, (_, taken))| *taken)?;
        let what = format!("restore the snapshot on {}", self.state.name_of(node));
        let (loss, from) = (Loss::After(taken), format!("--from-snapshot {snapshot:032x}"));
        Some(match restore::holder(self.state, self.database, node).passed {
            true => {
                let command = format!("dagctl db restore {name} {from} --plan");
                let snapshot = Some(SnapshotPlace { node, snapshot });
                Recovery { snapshot, ..self.recovery(Source::Snapshot, &what, loss, Some(command)) }
            }
            false => self.restore_elsewhere(Source::Snapshot, &what, loss, &from),
        })
    }

    fn restore_elsewhere(&self, source: Source, what: &str, loss: Loss, from: &str) -> Recovery {
        let Self { state, reports, database } = *self;
        let (name, new) = (&database.name, format!("{:.55}-restored", database.name));
        let fits = |it: &&DatabaseRecord| it.accepts_mailboxes() && !state.is_fenced(it.id());
        let mounted =
            state.databases.iter().filter(fits).find(|it| reports.active(it.id()).is_some());
        if let Some(to) = state.database_named(&new).filter(fits).or(mounted) {
            let command = format!("dagctl db restore {name} {from} --to {} --plan", to.name);
            return self.recovery(source, what, loss, Some(command));
        }
        let servers = state.nodes.iter().filter(|node| !node.witness);
        let (here, away): (Vec<_>, Vec<_>) = servers.partition(|node| reports.reaches(node.id()));
        let here: Vec<&str> = here.iter().map(|node| node.name.as_str()).collect();
        let copies = match away.is_empty() {
            true => String::new(),
            false => format!(" --copies {}", here.join(",")),
        };
        let what = format!("create a database for its mailboxes and then, {what}");
        self.recovery(source, &what, loss, Some(format!("dagctl db create {new}{copies}")))
    }

    /// `left` are the copies that run.
    fn salvage(&self, left: &[Survivor]) -> Option<(Rank, Recovery)> {
        let Self { state, reports, database } = *self;
        let is_possible = database.id() != DatabaseId::CONTROL;
        let is_of_use = |it: SalvageSummary| {
            left.is_empty() || (salvage::is_ahead(it.last, left) && it.lost_mailboxes == 0)
        };
        let found = salvage::failed_copies(state, reports, database).map(|it| it.salvage);
        let ranks = found.filter(|it| it.is_none_or(is_of_use)).map(|it| self.salvage_rank(it));
        let rank = ranks.min().filter(|_| is_possible)?;
        let command = Some(format!("dagctl db salvage {} --plan", database.name));
        if self.is_salvage_whole(left) {
            // A damaged log cannot prove where it ended, so the loss stays unknown.
            let words = "salvage the failed copies, in which the plan found no loss".into();
            let (source, loss) = (Source::Salvage, Loss::Unknown);
            return Some((
                rank,
                Recovery { source, loss, words, command, snapshot: None, is_unreadable: false },
            ));
        }
        let (what, loss) = match rank {
            Rank::Unmeasured => {
                ("plan a salvage, and check the status again afterwards", Loss::Unmeasured)
            }
            Rank::Unreadable => ("try again to salvage the unreadable copies", Loss::Unknown),
            _ => ("salvage the failed copies", Loss::Unknown),
        };
        let salvage = self.recovery(Source::Salvage, what, loss, command);
        Some((rank, Recovery { is_unreadable: rank == Rank::Unreadable, ..salvage }))
    }

    /// Whether every copy was compared, and one with the last entry is intact.
    fn is_salvage_whole(&self, left: &[Survivor]) -> bool {
        let failed = salvage::failed_copies(self.state, self.reports, self.database);
        let read = failed.filter_map(|it| it.salvage);
        let read: Vec<_> = read.filter(|it| it.generation == self.database.generation()).collect();
        let best = read.iter().max_by_key(|it| (it.last.index, it.is_intact));
        read.len() + left.len() == self.database.replicas.len()
            && best.is_some_and(|it| it.is_intact)
    }

    fn salvage_rank(&self, found: Option<SalvageSummary>) -> Rank {
        let Some(found) = found else { return Rank::Unmeasured };
        let is_whole = !found.tail_lost && found.lost_mailboxes == 0;
        // No other copy can have gone on without the only one.
        let is_only =
            self.database.replicas.len() == 1 && found.generation == self.database.generation();
        let now = is_only.then_some(Millis(self.reports.at_ms));
        let changed_at = found.changed_at.unwrap_or(Millis(0));
        match now.or(found.current_at) {
            _ if found.generation == Generation(0) => Rank::Unreadable,
            Some(time) if is_whole => self.rank_at(changed_at.max(time + MARK_SLACK)),
            _ => self.rank_at(changed_at).min(Rank::Partial),
        }
    }
}

#[cfg(test)]
#[path = "sources_test.rs"]
mod tests;
