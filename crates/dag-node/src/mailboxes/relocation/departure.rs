//! The last step of a move, which removes the mailbox from its source. The directory lists it in the target by then, but
//! either database can still go back to an older state.

use std::collections::BTreeMap;

use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Generation, NodeId};
use directory::{EndMove, MoveRecord, Order};
use mailbox::backup::{State, state_of};
use mailbox::command::{ChangeAddresses, LeaveMailbox, UndeleteMailbox};
use mailbox::records::MailboxRecord;
use mailbox::response::Presence;
use mailbox::{Outcome, query};
use replication::Group;
use tokio::time::Instant;

use super::{LOOK, Progress, Relocation, Rows, Source, by};
use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::merge::merge_stray;
use crate::request::status;
use crate::store::machine::View;

/// The check of a move that has only to remove its source's rows.
pub(super) const COPY_IN_EACH_SITE: &str = "copy-in-each-site";

/// What an attempt finds when it begins. A database that continues from an older state has a new generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Circumstances {
    generations: [Option<Generation>; 2],
    is_target_mounted: bool,
}

impl Circumstances {
    pub(super) fn of(node: &MailboxNode, from: DatabaseId, to: DatabaseId) -> Self {
        let generation = |id| Some(node.control()?.database(id)?.generation());
        Self {
            generations: [from, to].map(generation),
            is_target_mounted: is_active_here(node, to) || node.reports.active(to).is_some(),
        }
    }
}

/// Whether only this step is left of a move, and its source is out of reach. A target that has lost the mailbox then
/// creates an empty one. Earlier DAG versions would not merge the source into that.
pub fn is_stranded(node: &MailboxNode, moving: &MoveRecord) -> bool {
    let (Some(control), from) = (node.control(), DatabaseId(moving.from)) else { return false };
    let mut copies = control.database(from).into_iter().flat_map(|it| &it.replicas);
    moving.is_relocated
        && moving.snapshot.is_empty()
        && (control.is_fenced(from) || !copies.any(|it| responds(node, it.node())))
}

/// Ends a move into a database that is active here if its source has been removed, because no other node would.
pub(super) async fn end_if_orphaned(node: &MailboxNode, anywhere: &Anywhere, moving: &MoveRecord) {
    if moving.is_relocated
        && node.control().is_some_and(|it| it.was_removed(DatabaseId(moving.from)))
        && is_active_here(node, DatabaseId(moving.to))
    {
        let order = EndMove { mailbox: moving.mailbox.clone(), move_id: moving.move_id };
        // A failure is repeated at the next look.
        drop(anywhere.directory(Order::EndMove(order), Instant::now() + LOOK).await);
    }
}

fn is_active_here(node: &MailboxNode, database: DatabaseId) -> bool {
    node.group(database).is_ok_and(|it| it.serving().is_ok())
}

fn responds(node: &MailboxNode, other: NodeId) -> bool {
    other == node.id() || node.reports.of(other).is_some_and(|it| it.is_fresh())
}

impl Relocation<'_> {
    /// Lets the rows here go, once the loss of a site cannot take the others.
    pub(super) async fn leave(&self, attempt: u64) -> Result<(), Problem> {
        let Source::Copy(group) = &self.source else { return self.end().await };
        let record = query::mailbox_record(&View(&*group.view()), self.mailbox);
        let record = record.map_err(|fault| status::fault(&fault, self.from))?;
        let record = record.filter(|it| state_of(it).is_complete());
        // A source that has gone back to before its seal may have accepted mail since. Its new seal names the source
        // instead of the target, so that a later attempt merges that mail too.
        let is_stray = record.as_ref().is_some_and(|it| it.moving_to != self.to.0);
        if is_stray {
            if record.as_ref().map(state_of) == Some(State::Deleted) {
                self.change(self.from, UndeleteMailbox::new(self.mailbox)).await?;
            }
            self.seal(group, attempt, self.from).await?;
        }
        if !self.circumstances.is_target_mounted && self.lacks_a_site() {
            return Err(self.waits_for_a_site());
        }
        // Changes nothing, and is the youngest entry: whoever has applied it has the whole mailbox.
        let mark = || ChangeAddresses::new(self.mailbox, Vec::new(), Vec::new()).into();
        let (outcome, mut index) = self.anywhere.mailbox(self.to, mark(), by()).await?;
        if matches!(outcome, Outcome::Rejected(_)) && self.has_the_only_rows(group).await? {
            self.copy_again(&group.view()).await?;
            (_, index) = self.anywhere.mailbox(self.to, mark(), by()).await?;
        } else if let Some(record) = &record
            && self.needs_merge(record, is_stray).await?
        {
            merge_stray(self.node, self.anywhere, group.clone(), self.mailbox).await?;
            (_, index) = self.anywhere.mailbox(self.to, mark(), by()).await?;
        }
        let until = by();
        while !self.is_in_each_site(index) {
            if Instant::now() >= until || self.lacks_a_site() {
                return Err(self.waits_for_a_site());
            }
            tokio::time::sleep(LOOK / 5).await;
        }
        // The index means nothing in another generation.
        let now = Circumstances::of(self.node, self.from, self.to);
        if now.generations != self.circumstances.generations {
            return Err(self.waits_for_a_site());
        }
        if record.is_some() {
            self.change(self.from, LeaveMailbox::new(self.mailbox)).await?;
        }
        self.purge(self.from, 0).await?;
        self.end().await
    }

    fn waits_for_a_site(&self) -> Problem {
        let text = format!(
            "the mailbox lives in {} now; its rows stay in {} as well until a copy in each site has them",
            self.to, self.from
        );
        Problem::new(Reason::CheckFailed, text).check(COPY_IN_EACH_SITE)
    }

    /// Whether the source may have mail that the target's mailbox lacks, because one of them has started again.
    async fn needs_merge(&self, record: &MailboxRecord, is_stray: bool) -> Result<bool, Problem> {
        let there = self.anywhere.history(self.to, self.mailbox).await?;
        let is_replaced =
            there.presence() != Presence::Absent && there.created_ms != record.created_ms;
        // The target's old copies come first, because they know what has changed since the move.
        if is_replaced && self.node.control().is_none_or(|it| it.awaits_merge()) {
            let text = "the mailbox was created again; its source is merged after the old copies";
            let problem = Problem::new(Reason::CheckFailed, text).check("no-stray-mail");
            return Err(problem.next("dagctl site status"));
        }
        Ok(is_replaced || (is_stray && there.presence() != Presence::Absent))
    }

    /// Whether the target has gone back to before the move, while the mailbox lives and its rows are still here.
    async fn has_the_only_rows(&self, group: &Group) -> Result<bool, Problem> {
        self.anywhere.level_directory(by()).await?;
        let directory = self.node.group(DatabaseId::DIRECTORY)?.view();
        let listed = directory::query::by_id(&View(&*directory), self.mailbox);
        let listed = listed.map_err(|fault| status::directory_fault(&fault))?;
        let is_here = query::has_all_rows(&View(&*group.view()), self.mailbox);
        Ok(is_here.map_err(|fault| status::fault(&fault, self.from))?
            && listed.is_some_and(|it| it.is_live() && it.database() == self.to)
            && self.anywhere.history(self.to, self.mailbox).await?.presence() == Presence::Absent)
    }

    /// Unlike [`Self::clear`], this cannot remove a live mailbox, which may have received mail by now.
    async fn copy_again(&self, rows: &Rows) -> Result<(), Problem> {
        tracing::warn!(db = %self.to, "a mailbox that was moved here is lost, and is copied again");
        self.purge(self.to, 0).await?;
        self.send(None, rows, &mut Progress::begin(self.messages(rows)?)).await?;
        self.adopt(rows, self.id as u32 | 1).await
    }

    /// Whether no node with a copy of the target responds in one of its sites.
    pub(super) fn lacks_a_site(&self) -> bool {
        matches!(self.source, Source::Copy(_))
            && !self.holds_in_each_site(|node| responds(self.node, node))
    }

    fn is_in_each_site(&self, index: u64) -> bool {
        self.holds_in_each_site(|node| {
            let applied = if node == self.node.id() {
                let own = self.node.group(self.to).ok().and_then(|group| group.status().applied);
                own.map_or(0, |at| at.index)
            } else {
                let report = self.node.reports.of(node);
                let copies = report.iter().flat_map(|report| &report.copies);
                let mut of_it = copies.filter(|copy| copy.database_id == self.to.0);
                of_it.next().map_or(0, |copy| copy.applied_index)
            };
            applied >= index
        })
    }

    /// Whether each site of the target has a copy whose node meets the condition.
    fn holds_in_each_site(&self, condition: impl Fn(NodeId) -> bool) -> bool {
        let Some(control) = self.node.control() else { return false };
        let Some(record) = control.database(self.to) else { return false };
        let mut sites: BTreeMap<&str, bool> = BTreeMap::new();
        for replica in &record.replicas {
            let Some(node) = control.nodes.iter().find(|node| node.id() == replica.node()) else {
                continue;
            };
            *sites.entry(&node.site).or_default() |= condition(node.id());
        }
        !sites.is_empty() && sites.values().all(|has| *has)
    }
}
