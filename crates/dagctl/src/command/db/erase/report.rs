//! What an erasure did or would do, what it spares, and its exit code.

use dag_admin::plan::warned;
use dag_admin::snapshots::millis;
use dag_api::admin::v1::{GetStatusResponse, PrepareErasureResponse, Snapshot};
use serde::Serialize;

use super::DIRECTORY;
use super::queue::{Outcome, State};
use crate::command::db::bulk::{by_cause, cause, listed};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::table;
use crate::time::time;

/// Stands for the name of a database where the trash of removed databases is meant.
const REMOVED: &str = "removed databases";

/// See the module.
#[derive(Debug, Serialize)]
pub struct Report {
    applied: bool,
    /// Every node has erased, or in a plan would erase, everything that was asked for.
    complete: bool,
    databases: Vec<DatabaseLine>,
    /// The trash of removed databases. Null if databases were named.
    removed_databases: Option<Vec<NodeLine>>,
    /// They are not erased, and may hold the content.
    snapshots: Vec<SnapshotLine>,
    /// What a plan expects to cause or to leave undone.
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct DatabaseLine {
    database: String,
    /// Null if there is a problem.
    spared: Option<Spared>,
    /// Why no node was asked to erase it.
    problem: Option<String>,
    nodes: Vec<NodeLine>,
    /// The problem is that no active copy responded in time.
    #[serde(skip)]
    timed_out: bool,
}

#[derive(Debug, Serialize)]
struct Spared {
    held_mailboxes: u64,
    deleted_mailboxes: u64,
    recoverable_messages: u64,
    moved_mailboxes: u64,
}

#[derive(Debug, Serialize)]
struct NodeLine {
    node: String,
    state: State,
    detail: String,
    /// The copies in the trash that would be deleted. Null unless the state is `planned`.
    trash_copies: Option<u32>,
}

#[derive(Debug, Serialize)]
struct SnapshotLine {
    snapshot_id: String,
    database: String,
    node: String,
    taken: Option<String>,
    /// Deletes it.
    command: String,
}

/// The kinds of spared mail: the heading of the column, the meaning, and how to release it.
const SPARED: [(&str, &str, &str); 4] = [
    ("HELD", "mailboxes on litigation hold", "nothing is removed from them"),
    ("DELETED", "deleted mailboxes", "`dagctl mailbox purge ADDRESS --apply` removes one"),
    ("RECOVERABLE", "recoverable messages", "they stay until their retention period expires"),
    ("MOVED", "mailboxes that have moved away", "their old rows have not expired yet"),
];

impl Spared {
    /// In the order of [`SPARED`].
    fn counts(&self) -> [u64; 4] {
        [
            self.held_mailboxes,
            self.deleted_mailboxes,
            self.recoverable_messages,
            self.moved_mailboxes,
        ]
    }
}

impl NodeLine {
    fn is_fine(&self) -> bool {
        matches!(self.state, State::Done | State::Planned)
    }
}

impl Report {
    /// `outcomes` has, for each node, one entry for each prepared database, and then one for the removed ones.
    pub fn new(
        applied: bool,
        prepared: Vec<(String, Result<PrepareErasureResponse>)>,
        with_removed: bool,
        outcomes: Vec<(String, Vec<Outcome>)>,
    ) -> Self {
        let (mut snapshots, mut target) = (Vec::new(), 0);
        let mut next_nodes = |database: &str| {
            let mut lines = Vec::new();
            for (node, outcomes) in &outcomes {
                let Outcome { state, response } = &outcomes[target];
                snapshots.extend(response.snapshot_ids.iter().map(|id| SnapshotLine {
                    snapshot_id: id.clone(),
                    database: database.to_owned(),
                    node: node.clone(),
                    taken: None,
                    command: format!("dagctl snapshot delete {id}"),
                }));
                lines.push(NodeLine {
                    node: node.clone(),
                    state: *state,
                    detail: response.detail.clone(),
                    trash_copies: (*state == State::Planned).then_some(response.trash_copies),
                });
            }
            target += 1;
            lines
        };
        let mut databases = Vec::new();
        for (database, result) in prepared {
            databases.push(DatabaseLine {
                spared: result.as_ref().ok().map(|it| Spared {
                    held_mailboxes: it.held_mailboxes,
                    deleted_mailboxes: it.deleted_mailboxes,
                    recoverable_messages: it.recoverable_messages,
                    moved_mailboxes: it.moved_mailboxes,
                }),
                problem: result.as_ref().err().map(cause),
                nodes: if result.is_ok() { next_nodes(&database) } else { Vec::new() },
                timed_out: result.is_err_and(|failure| failure.gave_up),
                database,
            });
        }
        let removed_databases = with_removed.then(|| next_nodes(REMOVED));
        let mut report = Self {
            applied,
            complete: false,
            databases,
            removed_databases,
            snapshots,
            warnings: Vec::new(),
        };
        report.complete = report.left().is_empty();
        report
    }

    /// Whether any node has named a snapshot.
    pub fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty()
    }

    /// Adds what the list of snapshots knows about one.
    pub fn describe(&mut self, snapshot: &Snapshot) {
        for line in self.snapshots.iter_mut().filter(|it| it.snapshot_id == snapshot.snapshot_id) {
            line.database.clone_from(&snapshot.database_name);
            line.taken = snapshot.take_time.as_ref().and_then(|at| time(millis(at)));
            if snapshot.protected {
                line.command.push_str(" --skip snapshot-protected");
            }
        }
    }

    /// Adds the warnings of a plan.
    pub fn warn(&mut self, status: &GetStatusResponse) {
        let trash = self.node_lines().filter_map(|(database, line)| {
            let count = line.trash_copies.filter(|count| *count > 0)?;
            Some(format!("{count} of {database} on {}", line.node))
        });
        let trash: Vec<String> = trash.collect();
        if !trash.is_empty() {
            self.warnings.push(format!(
                "the replaced copies and deleted snapshots in the trash are deleted permanently, \
                 with any mail that only they hold: {}",
                listed(&trash)
            ));
        }
        let names = Names::of(status);
        let is_chosen = |name: &str| self.databases.iter().any(|it| it.database == name);
        let behind = status
            .copies
            .iter()
            .filter(|it| !it.status().is_well() && is_chosen(&it.database_name));
        let behind: Vec<String> =
            behind.map(|it| format!("{}@{}", it.database_name, names.name(it.node_id))).collect();
        if !behind.is_empty() {
            self.warnings.push(format!(
                "these copies are not following their active copy, so their erasure may not \
                 finish: {}",
                listed(&behind)
            ));
        }
        let left =
            self.left().into_iter().map(|left| format!("the erasure would not finish for {left}"));
        self.warnings.extend(left);
    }

    fn node_lines(&self) -> impl Iterator<Item = (&str, &NodeLine)> {
        let named = self
            .databases
            .iter()
            .flat_map(|it| it.nodes.iter().map(|line| (it.database.as_str(), line)));
        named.chain(self.removed_databases.iter().flatten().map(|line| (REMOVED, line)))
    }

    /// What is not erased, with one line for each cause.
    fn left(&self) -> Vec<String> {
        let unprepared = self
            .databases
            .iter()
            .filter_map(|it| Some((it.database.as_str(), it.problem.clone()?)));
        let unfinished =
            self.node_lines().filter(|(_, line)| !line.is_fine()).map(|(database, line)| {
                let state = if line.state == State::Waiting { " is still waiting" } else { "" };
                let colon = if line.detail.is_empty() { "" } else { ": " };
                (database, format!("node {}{state}{colon}{}", line.node, line.detail))
            });
        by_cause(unprepared.chain(unfinished))
    }

    /// The exit code. `command` is the command that was typed, without `--plan`.
    pub fn conclude(&self, command: &str) -> Result {
        if !self.applied {
            let what = "The mail that was removed from these databases would be erased. This cannot be undone.";
            let plan = Failure::new(Exit::WouldChange, what)
                .why("the nodes purge their logs, so a copy that is behind will need to catch up by difference");
            return Err(warned(plan.next(format!("{command} --apply")), &self.warnings));
        }
        if self.complete {
            return Ok(());
        }
        let has_failed = self.databases.iter().any(|it| it.problem.is_some() && !it.timed_out)
            || self.node_lines().any(|(_, line)| line.state == State::Failed);
        let exit = if has_failed { Exit::Failed } else { Exit::Unknown };
        let what = "The erasure is not complete. Resolve these causes, and run the command again.";
        Err(Failure { why: self.left(), ..Failure::new(exit, what).next(command) })
    }

    /// The report for people.
    pub fn page(&self) -> String {
        let row = |name: &str, nodes: &[NodeLine], spared: Option<&Spared>| {
            let result = match (self.applied, nodes.len()) {
                (true, 0) => "no node".to_owned(),
                (false, 0) => "?".to_owned(),
                (true, all) => {
                    format!("{} of {all} nodes", nodes.iter().filter(|it| it.is_fine()).count())
                }
                (false, _) => {
                    nodes.iter().filter_map(|it| it.trash_copies).sum::<u32>().to_string()
                }
            };
            let counts = spared.filter(|_| name != DIRECTORY).map(Spared::counts);
            let count = |at: usize| counts.map_or_else(|| "-".to_owned(), |it| it[at].to_string());
            [name.to_owned(), result, count(0), count(1), count(2), count(3)]
        };
        let named =
            self.databases.iter().map(|it| row(&it.database, &it.nodes, it.spared.as_ref()));
        let removed = self.removed_databases.iter().map(|nodes| row(REMOVED, nodes, None));
        let result = if self.applied { "ERASED ON" } else { "COPIES IN TRASH" };
        let [held, deleted, recoverable, moved] = SPARED.map(|(heading, ..)| heading);
        let mut text =
            table(["DATABASE", result, held, deleted, recoverable, moved], named.chain(removed));
        let notes = self.node_lines().filter(|(_, line)| line.is_fine() && !line.detail.is_empty());
        for note in by_cause(
            notes.map(|(database, it)| (database, format!("node {}: {}", it.node, it.detail))),
        ) {
            text.push_str(&format!("\n{note}"));
        }
        format!("{text}\n\n{}{}", self.show_spared(), self.show_snapshots())
    }

    fn show_spared(&self) -> String {
        let mut text = String::from("An erasure does not remove:");
        for (at, (_, what, advice)) in SPARED.iter().enumerate() {
            let spared = self.databases.iter().filter_map(|it| it.spared.as_ref());
            let total: u64 = spared.map(|it| it.counts()[at]).sum();
            if total > 0 {
                text.push_str(&format!("\n  {what} ({total}); {advice}"));
            }
        }
        text.push_str("\n  bodies that another mailbox still references");
        text.push_str("\n  rejected or interrupted uploads above 4 MiB, for their first hour");
        text + "\n  the message trace, which keeps addresses and Message-IDs for 30 days"
    }

    fn show_snapshots(&self) -> String {
        if self.snapshots.is_empty() {
            return String::new();
        }
        let rows = self.snapshots.iter().map(|it| {
            let taken = it.taken.clone().unwrap_or_else(|| "?".to_owned());
            [it.database.clone(), it.node.clone(), taken, it.command.clone()]
        });
        format!(
            "\n\nThese snapshots may still hold the content. A deleted snapshot moves to the trash, \
             so erase again afterwards.\n{}",
            table(["DATABASE", "NODE", "TAKEN", "TO DELETE IT"], rows)
        )
    }
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::EraseCopyResponse;

    use super::*;

    /// DB1 on two nodes. n1 has a snapshot and a copy in its trash, and n2 ends in the given state.
    fn report(applied: bool, state: State, other: Option<Failure>) -> Report {
        let spared = PrepareErasureResponse { held_mailboxes: 2, ..Default::default() };
        let mut prepared: Vec<_> =
            other.into_iter().map(|it| ("DB0".to_owned(), Err(it))).collect();
        prepared.push(("DB1".to_owned(), Ok(spared)));
        let response = EraseCopyResponse {
            snapshot_ids: vec!["abcd".into()],
            trash_copies: 1,
            ..Default::default()
        };
        let first = Outcome { state: if applied { State::Done } else { State::Planned }, response };
        let outcomes = [("n1", first), ("n2", Outcome::without_response(state, "why"))];
        Report::new(
            applied,
            prepared,
            false,
            outcomes.map(|(node, it)| (node.to_owned(), vec![it])).to_vec(),
        )
    }

    #[test]
    fn the_exit_code_is_0_only_if_every_node_has_erased_every_database() {
        assert_eq!(report(true, State::Done, None).conclude("again"), Ok(()));
        let rejected = Failure::new(Exit::Failed, "").why("old");
        let silent = Failure { gave_up: true, ..rejected.clone() };
        for (state, other, exit, left) in [
            (State::Failed, None, Exit::Failed, "DB1: node n2: why"),
            (State::Unreachable, None, Exit::Unknown, "DB1: node n2: why"),
            (State::Waiting, None, Exit::Unknown, "DB1: node n2 is still waiting: why"),
            (State::Done, Some(rejected), Exit::Failed, "DB0: old"),
            (State::Done, Some(silent), Exit::Unknown, "DB0: old"),
        ] {
            let failure = report(true, state, other).conclude("again").unwrap_err();
            assert_eq!((failure.exit, failure.next.as_deref()), (exit, Some("again")));
            assert_eq!(failure.why, [left]);
        }
    }

    #[test]
    fn a_plan_warns_of_the_trash_and_of_nodes_that_it_cannot_reach() {
        let mut plan = report(false, State::Unreachable, None);
        plan.warn(&GetStatusResponse::default());
        let failure = plan.conclude("again").unwrap_err();
        assert_eq!(
            (failure.exit, failure.next.as_deref()),
            (Exit::WouldChange, Some("again --apply"))
        );
        for part in ["1 of DB1 on n1", "would not finish for DB1: node n2", "by difference"] {
            assert!(failure.to_string().contains(part), "{failure}");
        }
    }

    #[test]
    fn the_page_lists_what_stays_and_the_command_that_deletes_each_snapshot() {
        let mut report = report(true, State::Failed, None);
        report.describe(&Snapshot {
            snapshot_id: "abcd".into(),
            protected: true,
            ..Default::default()
        });
        let page = report.page();
        let command = "dagctl snapshot delete abcd --skip snapshot-protected";
        for part in ["1 of 2 nodes", "litigation hold (2)", "message trace", command] {
            assert!(page.contains(part), "{page}");
        }
    }
}
