//! From where a database that does not serve can be recovered, and which source loses the least.
//!
//! The status, the console and the plans of all recoveries take their order from [`ranked`]:
//!
//! 1. The unreachable nodes that have a copy or a vote.
//! 2. A current copy that runs. While there is one, nothing replaces the database, and a newer backup only adds to it.
//! 3. Old copies, the backup and snapshots, the newest first.
//!
//! The loss of a salvage is unknown until its plan has run. It follows the sources that reach up to the time when the
//! database stopped, and precedes those that are certain to lose more. The witness's log is no source by itself.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dag_types::{CopyStatus, DagVersion, Millis, NodeId};

use crate::control::{ControlState, DatabaseRecord, ReplicaRecord, backup};
use crate::health::backups::backup_age_limit_ms;
use crate::health::clocks::span;
use crate::reform::{self, Verdict, names};
use crate::report::Reports;
use crate::{old_copy, restore};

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
            _ => false,
        };
        let newer: Vec<Recovery> = case.backups(true).filter(is_newer).collect();
        all.push(copy);
        all.extend(newer);
        return all;
    }
    let mut others: Vec<Recovery> = case.backups(false).collect();
    others.extend(case.old_copy().into_iter().chain(case.snapshot()).chain(case.salvage()));
    let current = case.current_since();
    others.sort_by_key(|it| match it.loss {
        Loss::After(time) => (if time >= current { 0 } else { 2 }, Reverse(time)),
        _ => (if it.source == Source::Salvage { 1 } else { 3 }, Reverse(Millis(0))),
    });
    all.extend(others);
    all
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
                format!("{what}, which has all mail up to {age} ago")
            }
            Loss::Unknown => format!("{what}, which may lose mail"),
        };
        Recovery { source, loss, words, command }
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

    fn nodes(&self, has_copy: bool) -> Option<Recovery> {
        let Self { state, reports, database } = *self;
        let has_failed =
            |it: &&ReplicaRecord| reform::has_failed(state, reports, database.id(), it);
        let copies = database.replicas.iter().filter(|it| !it.left_behind && !has_failed(it));
        let members = copies.chain(database.voting_witness().filter(|_| has_copy));
        let away = members.map(ReplicaRecord::node).filter(|node| !reports.reaches(*node));
        let away: Vec<NodeId> = away.collect();
        // The failed voters may have been the only ones to have a change.
        let loss =
            match 2 * database.voters().filter(has_failed).count() > database.voters().count() {
                true => Loss::Unknown,
                false => Loss::Nothing,
            };
        let what = format!("bring back {}", names(state, &away));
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
            let until = Some(progress.complete_until_ms);
            let until = until.filter(|until| *until > self.database.created_at_ms)?;
            let is_whole = progress.unprotected_mailboxes == 0;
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
                self.recovery(Source::Snapshot, &what, loss, Some(command))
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

    fn salvage(&self) -> Option<Recovery> {
        let Self { state, reports, database } = *self;
        let is_damaged = |copy: &ReplicaRecord| {
            let status = reports.copy(database.id(), copy.node()).map(|it| it.status);
            let has_files = state.node(copy.node()).is_some_and(|it| it.store() == copy.store());
            matches!(status, Some(CopyStatus::Failed | CopyStatus::FailedAndSuspended))
                && has_files
                && !copy.left_behind
                && reports.reaches(copy.node())
        };
        let is_possible = state.dag.version() >= DagVersion::GAPS && database.is_mailbox_database();
        (is_possible && database.replicas.iter().any(is_damaged)).then(|| Recovery {
            source: Source::Salvage,
            loss: Loss::Unknown,
            words: "salvage the failed copies, whose loss only the plan can tell".into(),
            command: Some(format!("dagctl db salvage {} --plan", database.name)),
        })
    }
}

#[cfg(test)]
#[path = "sources_test.rs"]
mod tests;
