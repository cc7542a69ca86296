//! The rows and bodies of a mailbox arrive in their database, as they do in a move.
//!
//! `apply` trusts adopted rows, so each is decoded before it is proposed, and all are read back and checked together
//! before they become a mailbox.

use std::collections::BTreeSet;

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use mailbox::backup::{self, BodyReference, Checker, Damage, State};
use mailbox::command::{
    AdoptMailbox, AdoptRows, AdoptedRow, Content, Parsed, StageChunk, id_bytes,
};
use mailbox::records::{BodyRecord, MailboxRecord};
use mailbox::view::MailboxView as _;
use mailbox::{Outcome, Response, keys, limits, query};
use prost::Message as _;

use super::{Purpose, Restore, mailbox_id, unexpected, unreadable};
use crate::cluster::access::Caller;
use crate::request::admission::{Kind, Permit};
use crate::request::status;
use crate::store::bodies::{compress_chunk, damaged};
use crate::store::machine::{ReadFault, View};

/// The bytes of one command: as many as the largest chunk of a body has.
const COMMAND_BYTES: usize = limits::BODY_CHUNK_BYTES.max as usize;
/// The rows and chunks of one command.
const COMMAND_ITEMS: usize = limits::SWEEP_ROWS.max as usize;
/// The rows that are read back at a time.
const PAGE: usize = 1_000;

/// An attempt is the `move_id` of its rows. Its upper half is the id of its restore, so that a rerun recognises a
/// mailbox that an earlier attempt has finished.
fn restore_of(attempt: u64) -> u32 {
    (attempt >> 32) as u32
}

impl Restore {
    /// Starts an attempt, unless the mailbox is complete already.
    pub async fn begin(
        &self,
        request: api::BeginMailboxRequest,
    ) -> Result<api::BeginMailboxResponse, Problem> {
        if request.restore_id == 0 {
            return Err(BadMessage { field: "restore_id", wanted: "other than 0" }.into());
        }
        let database = self.active(request.database_id, Purpose::Target).await?;
        let entry = self.look_up_for(database, request.mailbox, request.lost_database_id).await?;
        let (id, is_listed) = (entry.id, entry.database() == Some(database));
        let step = |next: api::RestoreStep, attempt| {
            Ok(api::BeginMailboxResponse { next: next.into(), attempt })
        };
        let record = self.record(database, id).await?;
        match record.as_ref().map(|record| (backup::state_of(record), record.move_id)) {
            Some((state, _)) if state.is_complete() && is_listed => {
                return step(api::RestoreStep::Done, 0);
            }
            _ if is_listed => return Err(self.listed_without_rows(database, id)),
            Some((state, by)) if state.is_complete() && restore_of(by) == request.restore_id => {
                return step(api::RestoreStep::HandOver, 0);
            }
            Some((state, _)) if state.is_complete() => return Err(self.unlisted(database, id)),
            Some(_) => self.purge(database, id).await?,
            None => {}
        }
        let attempt = u64::from(request.restore_id) << 32 | u64::from(self.node.random() as u32);
        self.propose(database, no_rows(id, attempt)).await?;
        step(api::RestoreStep::AdoptRows, attempt)
    }

    /// Stores bodies and rows of an attempt.
    pub async fn adopt_rows(
        &self,
        request: api::AdoptRowsRequest,
    ) -> Result<api::AdoptRowsResponse, Problem> {
        let id = mailbox_id(&request.mailbox_id)?;
        let database = self.active(request.database_id, Purpose::Target).await?;
        let _permit = self.admit(database, request.encoded_len())?;
        let (view, compresses) =
            (self.node.group(database)?.view(), self.node.settings.compression);
        let node = self.node.clone();
        let commands = self.apart(move || {
            let view = View(&*view);
            let here = query::mailbox_record(&view, id).map_err(unreadable(database))?;
            if !here.is_some_and(|record| is_arriving_by(&record, request.attempt)) {
                return Err(superseded(database, id));
            }
            check_rows(view, (database, id), &request.rows)?;
            let mut chunks = chunks_of(request.bodies, compresses)?;
            for chunk in &mut chunks {
                // A restored message would otherwise share the damage of an equal one.
                chunk.replaces = node.bad_bodies.contains(database, &chunk.blake3);
            }
            let gaps = gaps_of(&request.lost_bodies, &request.rows)?;
            let lost: Vec<Bytes> = gaps.iter().filter_map(StageChunk::key).collect();
            chunks.extend(gaps);
            Ok((pack(&no_rows(id, request.attempt), chunks, request.rows), lost))
        });
        let (commands, lost) = commands.await?;
        for command in commands {
            self.propose(database, command).await?;
        }
        // Otherwise the status and a repair would know of these messages only after a read or a scrub.
        self.node.bad_bodies.note(database, lost);
        Ok(api::AdoptRowsResponse {})
    }

    /// Verifies what an attempt has stored, and makes it a mailbox.
    pub async fn finish(
        &self,
        request: api::FinishMailboxRequest,
        caller: &Caller,
    ) -> Result<api::FinishMailboxResponse, Problem> {
        let id = mailbox_id(&request.mailbox_id)?;
        let database = self.active(request.database_id, Purpose::Target).await?;
        match self.record(database, id).await? {
            Some(here) if is_arriving_by(&here, request.attempt) => {}
            Some(here)
                if backup::state_of(&here).is_complete() && here.move_id == request.attempt =>
            {
                return Ok(api::FinishMailboxResponse {});
            }
            _ => return Err(superseded(database, id)),
        }
        let (view, record) = (self.node.group(database)?.view(), request.record.clone());
        let verify = move || verify(View(&*view), (database, id), &record, &request.digest);
        let summary = self.apart(verify).await?;
        self.node.audit_done(caller, "restore from backup", &[self.audited(database, id)]).await;
        crate::mailboxes::shares::index(&self.anywhere, self.node.group(database)?.view(), id)
            .await;
        let adopt = AdoptMailbox {
            mailbox_id: id_bytes(id),
            record: self.node.with_recorded_hold(id, request.record)?,
            last_uid_validity: request.last_uid_validity.max(summary.counters.uid_validity),
            move_id: request.attempt,
            jump: 0,
        };
        match self.ask(database, adopt).await? {
            Outcome::Rejected(_) => Err(superseded(database, id)),
            _ => Ok(api::FinishMailboxResponse {}),
        }
    }

    /// One row for each of thousands of mailboxes would push everything else out of the audit log.
    fn audited(&self, database: DatabaseId, id: MailboxId) -> String {
        let is_bulk = self.node.control().is_some_and(|state| {
            state.dag.restoring || state.databases.iter().any(|record| record.holding)
        });
        let database = format!("database {}", self.name(database));
        if is_bulk { database } else { format!("mailbox {id} in {database}") }
    }

    /// Counts a request against the node's budget. The largest ones count as the largest message, which always fits.
    pub(super) fn admit(&self, database: DatabaseId, bytes: usize) -> Result<Permit, Problem> {
        let bytes = (bytes as u64).min(self.node.settings.budget.message.0);
        self.node.admit(database, Kind::Write, bytes)
    }

    /// The record of a mailbox in a database that is active here, by a linearizable read.
    pub(super) async fn record(
        &self,
        database: DatabaseId,
        id: MailboxId,
    ) -> Result<Option<MailboxRecord>, Problem> {
        let view = self.node.read(database, self.deadline).await?.view;
        self.apart(move || query::mailbox_record(&View(&*view), id).map_err(unreadable(database)))
            .await
    }

    /// Proposes on this node, under the permit of the whole request.
    async fn propose(&self, database: DatabaseId, rows: AdoptRows) -> Result<(), Problem> {
        let id = mailbox_id(&rows.mailbox_id)?;
        let command = self.node.mailbox_command(database, "", rows.into()).await;
        let command = self.node.by_current_rules(command).encode_to_bytes();
        let answer = self.node.propose_bulk(database, command, false, self.deadline).await?;
        match Response::decode_from(answer.reply).ok().and_then(|response| response.outcome) {
            Some(Outcome::Rejected(rejection)) => Err(match rejection.reason() {
                mailbox::Reason::MailboxExists => superseded(database, id),
                mailbox::Reason::BodyNotStaged => {
                    let text = format!("an email row of the mailbox {id} came without its body");
                    Problem::new(Reason::DigestMismatch, text).check("bodies").database(database)
                }
                _ => status::mailbox(&rejection, database),
            }),
            Some(_) => Ok(()),
            None => Err(unexpected(database)),
        }
    }

    fn unlisted(&self, database: DatabaseId, id: MailboxId) -> Problem {
        let text = format!(
            "the database {} has a copy of the mailbox {id} that this restore did not put there, \
             and a restore never replaces a mailbox; restore it into another database",
            self.name(database)
        );
        Problem::new(Reason::MailboxExists, text).check("mailbox-absent").database(database)
    }

    fn listed_without_rows(&self, database: DatabaseId, id: MailboxId) -> Problem {
        let text = format!(
            "the directory lists the mailbox {id} in the database {}, which does not have it; if \
             its purge was interrupted, run `dagctl mailbox purge {id}` again first",
            self.name(database)
        );
        Problem::new(Reason::CheckFailed, text).check("mailbox-absent").database(database)
    }
}

fn no_rows(id: MailboxId, attempt: u64) -> AdoptRows {
    AdoptRows { mailbox_id: id_bytes(id), move_id: attempt, ..AdoptRows::default() }
}

fn is_arriving_by(record: &MailboxRecord, attempt: u64) -> bool {
    backup::state_of(record) == State::Arriving && record.move_id == attempt
}

fn superseded(database: DatabaseId, id: MailboxId) -> Problem {
    let text = format!(
        "this attempt to restore the mailbox {id} has expired, or another one has replaced it; \
         make sure that only one restore is running, and run it again"
    );
    Problem::new(Reason::CheckFailed, text).check("restore-attempt").database(database)
}

pub(super) fn invalid_rows(id: MailboxId, damage: &Damage) -> Problem {
    let text = format!("the mailbox {id} cannot be restored: {damage}");
    match damage {
        Damage::Row { .. } => Problem::new(Reason::InvalidRequest, text).check("rows"),
        Damage::Structure(_) => Problem::new(Reason::DigestMismatch, text).check("rows"),
    }
}

/// An email row must not replace another, because its body would then not be counted as referenced.
fn check_rows(
    view: View<'_>,
    (database, id): (DatabaseId, MailboxId),
    rows: &[api::RestoredRow],
) -> Result<(), Problem> {
    let mut seen = BTreeSet::new();
    for api::RestoredRow { key, value } in rows {
        backup::check_row(id, key, value).map_err(|damage| invalid_rows(id, &damage))?;
        let earlier = match key[0] {
            keys::table::EMAIL => view.get(key).map_err(unreadable(database))?,
            _ => None,
        };
        if key[0] == keys::table::MAILBOX {
            return Err(BadMessage { field: "rows", wanted: "without the mailbox's record" }.into());
        }
        if !seen.insert(key) || earlier.is_some_and(|earlier| earlier != value) {
            return Err(BadMessage { field: "rows", wanted: "one value for each key" }.into());
        }
    }
    Ok(())
}

/// Measures a body, which must not exceed the limit for messages.
pub(super) fn content_of(body: Bytes) -> Result<Content, Problem> {
    let (size, limit) = (body.len() as u64, limits::MESSAGE_BYTES.max);
    if size > limit {
        let text = format!("a message has {size} bytes and the limit is {limit}");
        return Err(Problem::new(Reason::TooLarge, text).check("bodies").limit(size, limit));
    }
    let crc32 = crc32fast::hash(&body);
    Ok(Content::new(body, crc32, Parsed::default()))
}

fn chunks_of(bodies: Vec<Bytes>, compresses: bool) -> Result<Vec<StageChunk>, Problem> {
    let mut chunks = Vec::new();
    for body in bodies {
        chunks.append(&mut content_of(body)?.stage_any_size());
    }
    if compresses {
        chunks.iter_mut().for_each(compress_chunk);
    }
    Ok(chunks)
}

/// The chunks that stand for these bodies, whose sizes the email rows have.
fn gaps_of(hashes: &[Bytes], rows: &[api::RestoredRow]) -> Result<Vec<StageChunk>, Problem> {
    let mut wanted: BTreeSet<&[u8]> = hashes.iter().map(|hash| &hash[..]).collect();
    let mut chunks = Vec::new();
    let rows = rows.iter().filter(|_| !hashes.is_empty());
    for body in rows.filter_map(|row| backup::body_of(&row.key, &row.value).ok()?) {
        if body.size <= limits::MESSAGE_BYTES.max && wanted.remove(&body.digest[..]) {
            let (blake3, BodyReference { size, crc32, .. }) =
                (Bytes::copy_from_slice(&body.digest), body);
            chunks.extend(Content { size, blake3, crc32, ..Content::default() }.stage_as_lost());
        }
    }
    match wanted.is_empty() {
        true => Ok(chunks),
        false => Err(BadMessage { field: "lost_bodies", wanted: "bodies of these rows" }.into()),
    }
}

/// Divides chunks and rows among commands. No row comes before a chunk.
fn pack(blank: &AdoptRows, chunks: Vec<StageChunk>, rows: Vec<api::RestoredRow>) -> Vec<AdoptRows> {
    let (mut commands, mut bytes) = (Vec::<AdoptRows>::new(), 0);
    let mut make_room = |commands: &mut Vec<AdoptRows>, more: usize| {
        let has_room = |last: &AdoptRows| last.bodies.len() + last.rows.len() < COMMAND_ITEMS;
        if bytes + more > COMMAND_BYTES || !commands.last().is_some_and(has_room) {
            commands.push(blank.clone());
            bytes = 0;
        }
        bytes += more;
        commands.len() - 1
    };
    for chunk in chunks {
        let last = make_room(&mut commands, chunk.bytes.len());
        commands[last].bodies.push(chunk);
    }
    for api::RestoredRow { key, value } in rows {
        let last = make_room(&mut commands, key.len() + value.len());
        commands[last].rows.push(AdoptedRow { key, value: Some(value) });
    }
    commands
}

/// Checks the stored rows of an arriving mailbox together with the record that it is about to get.
///
/// A database remembers its rejections as request rows, even for a mailbox that is absent or arriving. A client that
/// still has the mailbox's old location can therefore add rows, so `digest` may leave out the request rows.
fn verify(
    view: View<'_>,
    (database, id): (DatabaseId, MailboxId),
    record: &[u8],
    digest: &[u8],
) -> Result<backup::Summary, Problem> {
    let invalid = |damage: Damage| invalid_rows(id, &damage);
    let mismatch = |what: &str| {
        let text = format!("the mailbox {id} cannot be restored: {what}");
        Problem::new(Reason::DigestMismatch, text).check("rows").database(database)
    };
    let (mut checker, mut after) = (Checker::new(id), keys::mailbox(id));
    checker.add(&after, record).map_err(invalid)?;
    let mut without_requests = backup::RowSum::of([(&after, record)]);
    loop {
        let rows = backup::page(&view, id, &after, PAGE).map_err(unreadable(database))?;
        for (key, value) in &rows {
            // Each row was valid when it came, so one that is not valid now misses another.
            checker.add(key, value).map_err(|damage| mismatch(&damage.to_string()))?;
            if key[0] != keys::table::REQUEST {
                without_requests.add(key, value);
            }
            if let Some(body) = backup::body_of(key, value).map_err(invalid)?
                && !has_body(view, body).map_err(unreadable(database))?
            {
                return Err(mismatch("a body does not match its email row"));
            }
        }
        match rows.last().filter(|_| rows.len() == PAGE) {
            Some((last, _)) => after = last.clone(),
            None => break,
        }
    }
    let summary = checker.finish().map_err(invalid)?;
    if summary.digest != digest && without_requests.digest() != digest {
        return Err(mismatch("the rows that have arrived do not have the expected digest"));
    }
    let MailboxRecord { deleted_ms, moving_to, sealed_by, from_backup, .. } = summary.record;
    if deleted_ms.is_some() || moving_to != 0 || sealed_by != 0 || !from_backup {
        return Err(BadMessage { field: "record", wanted: "prepared for a restore" }.into());
    }
    Ok(summary)
}

fn has_body(view: View<'_>, body: BodyReference) -> Result<bool, ReadFault> {
    let Some(value) = view.get(&keys::body_record(&body.digest))? else { return Ok(false) };
    let stored = BodyRecord::decode(value).map_err(|it| damaged(&it.to_string()))?;
    let is_held = stored.is_whole() && stored.references > 0;
    Ok(is_held && (stored.size, stored.crc32) == (body.size, body.crc32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_stay_within_their_limits_and_keep_bodies_ahead_of_rows() {
        let bodies = vec![vec![1; COMMAND_BYTES + 1].into(), Bytes::new(), vec![2; 10].into()];
        let chunks = chunks_of(bodies, false).unwrap();
        let row = |number: u32| api::RestoredRow {
            key: number.to_be_bytes().to_vec().into(),
            value: Bytes::new(),
        };
        let commands = pack(&AdoptRows::default(), chunks, (0..1_500).map(row).collect());
        let shapes: Vec<_> = commands.iter().map(|it| (it.bodies.len(), it.rows.len())).collect();
        assert_eq!(shapes, [(1, 0), (2, 998), (0, 502)]);
    }
}
