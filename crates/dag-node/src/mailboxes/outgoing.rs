//! Hands out the outboxes of the databases that are active here, and gives up what cannot be sent.
//!
//! A command that queues something notes its mailbox, so a waiting gateway gets it at once. A survey of each database
//! finds the rest: rows from before a failover or a move, and rows whose lease has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dag_api::Problem;
use dag_types::{DatabaseId, MailboxId};
use mailbox::command::{ClaimOutgoing, SettleOutgoing, id_bytes};
use mailbox::keys::table;
use mailbox::query::{self, Outgoing};
use mailbox::{Command, Operation, Outcome, Response};
use replication::Group;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::host::Threads;
use crate::mailboxes::MailboxNode;
use crate::request::status;
use crate::store::machine::{ReadFault, View};

/// How long one proposal may take.
const STEP: Duration = Duration::from_secs(5);
/// Rows of one claim.
const CLAIMED: usize = 8;
/// Rows that one survey gives up.
const GIVEN_UP: usize = 200;

/// What a node knows of its outboxes.
#[derive(Default)]
pub struct Outboxes {
    state: Mutex<State>,
    noted: Notify,
}

#[derive(Default)]
struct State {
    /// The mailboxes that may have mail to send, and those that may have lessons.
    due: [BTreeSet<(DatabaseId, MailboxId)>; 2],
    /// Mailboxes take turns, so the next one comes after this.
    last: [Option<(DatabaseId, MailboxId)>; 2],
    backlogs: BTreeMap<DatabaseId, [Backlog; 2]>,
}

/// The mail or the lessons of one database, at its last survey.
#[derive(Debug, Clone, Copy, Default)]
pub struct Backlog {
    /// How many wait.
    pub rows: u64,
    /// For how long the oldest has waited.
    pub age_ms: u64,
}

impl Outboxes {
    /// Notes that a mailbox may have something to send.
    pub fn note(&self, database: DatabaseId, mailbox: MailboxId, is_lesson: bool) {
        self.state().due[usize::from(is_lesson)].insert((database, mailbox));
        self.noted.notify_waiters();
    }

    /// The mail and the lessons of each database that is active here.
    pub fn backlogs(&self) -> BTreeMap<DatabaseId, [Backlog; 2]> {
        self.state().backlogs.clone()
    }

    /// Waits for a mailbox that was noted. Dropping the future loses none.
    pub async fn next(&self, is_lesson: bool) -> (DatabaseId, MailboxId) {
        let take = || {
            let (mut state, class) = (self.state(), usize::from(is_lesson));
            let (due, last) = (&state.due[class], state.last[class]);
            let later = last.and_then(|last| due.range(last..).find(|it| **it != last));
            let next = *later.or(due.first())?;
            state.last[class] = state.due[class].take(&next);
            Some(next)
        };
        loop {
            let noted = self.noted.notified();
            match take() {
                Some(next) => return next,
                None => noted.await,
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MailboxNode {
    /// Leases some of a mailbox's mail or lessons. The mail of a disabled account is given up instead.
    pub async fn claim_outgoing(
        &self,
        (database, mailbox): (DatabaseId, MailboxId),
        is_lesson: bool,
    ) -> Result<Vec<Outgoing>, Problem> {
        let (group, now_ms) = (self.group(database)?, self.wall().0);
        let pick = move |rows: &mut Vec<Outgoing>, row: Outgoing| {
            if row.record.kind().is_lesson() == is_lesson && row.record.is_due(now_ms) {
                rows.push(row);
            }
            rows.len() < CLAIMED
        };
        let mut rows = self.fold_outbox(&group, Some(mailbox), pick).await?;
        if rows.is_empty() {
            return Ok(rows);
        }
        let is_full = rows.len() == CLAIMED;
        if !is_lesson && self.is_disabled(mailbox)? {
            for row in rows.drain(..) {
                self.give_up(&group, &row, "the account is disabled").await?;
            }
        } else {
            let ids = rows.iter().map(|it| Bytes::copy_from_slice(&it.id)).collect();
            let claim = ClaimOutgoing { mailbox_id: id_bytes(mailbox), ids, renews: false };
            let Outcome::Claimed(claimed) = self.change_outbox(&group, claim.into()).await? else {
                return Ok(Vec::new());
            };
            rows.retain(|row| claimed.ids.iter().any(|id| *id == row.id[..]));
        }
        if is_full {
            self.outboxes.note(database, mailbox, is_lesson);
        }
        Ok(rows)
    }

    /// By this node's copy of the directory.
    fn is_disabled(&self, mailbox: MailboxId) -> Result<bool, Problem> {
        let view = self.group(DatabaseId::DIRECTORY)?.view();
        let account = directory::accounts::account(&View(&*view), &mailbox.0);
        Ok(account.map_err(|fault| status::directory_fault(&fault))?.is_some_and(|it| it.disabled))
    }

    /// Measures a database's outbox, notes the mailboxes with rows that are due, and gives up those that have expired.
    pub(super) async fn survey_outbox(&self, database: DatabaseId, group: Option<&Group>) {
        let Some(group) = group else {
            self.outboxes.state().backlogs.remove(&database);
            return;
        };
        let first = group.view().scan(&[table::OUTBOX], &[table::OUTBOX + 1], 1);
        if first.is_ok_and(|rows| rows.is_empty()) {
            self.outboxes.state().backlogs.insert(database, Default::default());
            return;
        }
        type Survey = ([Backlog; 2], BTreeSet<(MailboxId, bool)>, Vec<(Outgoing, &'static str)>);
        let (now_ms, horizon_ms) = (self.wall().0, self.expiry_horizon().0);
        let add = move |(backlogs, due, expired): &mut Survey, row: Outgoing| {
            let is_lesson = row.record.kind().is_lesson();
            let backlog = &mut backlogs[usize::from(is_lesson)];
            backlog.rows += 1;
            backlog.age_ms = backlog.age_ms.max(now_ms.saturating_sub(row.record.queued_ms));
            match row.record.obstacle(horizon_ms) {
                Some(why) => expired.extend((expired.len() < GIVEN_UP).then_some((row, why))),
                None => due.extend(row.record.is_due(now_ms).then_some((row.mailbox, is_lesson))),
            }
            true
        };
        let Ok((backlogs, due, expired)) = self.fold_outbox(group, None, add).await else { return };
        self.outboxes.state().backlogs.insert(database, backlogs);
        due.into_iter()
            .for_each(|(mailbox, is_lesson)| self.outboxes.note(database, mailbox, is_lesson));
        for (row, why) in expired {
            if self.give_up(group, &row, why).await.is_err() {
                return;
            }
        }
    }

    /// Passes the rows to `add` on a thread that may wait for the disk, for as long as it returns true.
    async fn fold_outbox<T: Default + Send + 'static>(
        &self,
        group: &Group,
        mailbox: Option<MailboxId>,
        add: impl Fn(&mut T, Outgoing) -> bool + Send + 'static,
    ) -> Result<T, Problem> {
        let (view, database, (done, result)) =
            (group.view(), group.spec().database, oneshot::channel());
        let read = move || -> Result<T, ReadFault> {
            let mut all = T::default();
            for row in query::all_pages(|after| query::list_outgoing(&View(&*view), mailbox, after))
            {
                if !add(&mut all, row?) {
                    break;
                }
            }
            Ok(all)
        };
        self.host.blocking(Threads::Reads, Box::new(move || drop(done.send(read())))).await;
        let result = result.await.map_err(|_| status::not_active(database, None))?;
        result.map_err(|fault| status::fault(&fault, database))
    }

    async fn give_up(&self, group: &Group, row: &Outgoing, why: &str) -> Result<(), Problem> {
        let settle = SettleOutgoing {
            mailbox_id: id_bytes(row.mailbox),
            id: Bytes::copy_from_slice(&row.id),
            modseq: row.record.modseq,
            failure: why.into(),
        };
        self.change_outbox(group, settle.into()).await.map(drop)
    }

    async fn change_outbox(&self, group: &Group, operation: Operation) -> Result<Outcome, Problem> {
        let database = group.spec().database;
        let command: Command = self.mailbox_command(database, "", operation).await;
        let command = self.by_current_rules(command).traced().encode_to_bytes();
        let answer = self.propose(database, "", command, Instant::now() + STEP).await?;
        let response = Response::decode_from(answer.reply);
        let response =
            response.map_err(|fault| status::fault(&ReadFault::Record(fault), database))?;
        Ok(response.outcome.expect("a response without an outcome is not decoded"))
    }
}
