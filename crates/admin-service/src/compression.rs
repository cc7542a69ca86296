//! Compresses bodies that were stored uncompressed, a few megabytes in each call.
//!
//! The caller sets the pace and holds the cursor. The bodies' records show what is done, so a run that starts again
//! from the beginning reads only what is left.

use std::sync::Arc;

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::cluster::access::Caller;
use dag_node::node::Node;
use dag_node::request::admission::Kind;
use dag_node::request::named::named;
use dag_node::request::status;
use dag_node::store::bodies::{compress_chunk, damaged, read_body, unless_bad};
use dag_node::store::machine::{ReadFault, View};
use dag_types::DatabaseId;
use mailbox::command::{CompressBodies, StageChunk};
use mailbox::keys::BodyDigest;
use mailbox::limits::BODY_CHUNK_BYTES;
use mailbox::query::{self, Body};
use mailbox::{Outcome, Response};
use storage::state::StateError;
use tokio::time::Instant;

/// The records that one call examines.
const RECORDS_MAX: usize = 4_096;
/// The bodies that one call reads, each with a seek.
const BODIES_MAX: u64 = 128;

/// What one call found.
#[derive(Default)]
struct Page {
    rows: Vec<StageChunk>,
    response: api::CompressBodiesResponse,
}

pub(super) async fn compress_bodies(
    node: &Arc<Node>,
    request: api::CompressBodiesRequest,
    caller: &Caller,
    deadline: Instant,
) -> Result<api::CompressBodiesResponse, Problem> {
    let record = named(&*node.control_state()?, &request.database_name)?.clone();
    if !record.is_mailbox_database() {
        return Err(BadMessage { field: "database_name", wanted: "a mailbox database" }.into());
    }
    let invalid = |_| BadMessage { field: "cursor", wanted: "that of an earlier response" };
    let cursor = (!request.cursor.is_empty()).then(|| BodyDigest::try_from(&request.cursor[..]));
    let (database, after) = (record.id(), cursor.transpose().map_err(invalid)?);
    let max_bytes = match request.max_bytes {
        0 => BODY_CHUNK_BYTES.max,
        bytes => bytes.min(BODY_CHUNK_BYTES.max),
    };
    let (kind, plan_only) =
        (if request.plan_only { Kind::Read } else { Kind::Write }, request.plan_only);
    let _permit = node.admit(database, kind, max_bytes)?;
    let view = node.read(database, deadline).await?.view;
    let reading = node.background(move || page(View(&*view), after, max_bytes, plan_only));
    let Page { rows, response } = match reading.await.ok_or_else(status::shutting_down)? {
        Ok(page) => page,
        Err(fault) => {
            if let ReadFault::Store(StateError::Damaged { .. }) = &fault {
                node.fail_copy(database, &fault.to_string());
            }
            return Err(status::fault(&fault, database));
        }
    };
    if after.is_none() && !plan_only {
        let object = [format!("database {}", record.name)];
        node.audit_done(caller, "compress database", &object).await;
    }
    replace_rows(node, database, rows).await?;
    Ok(response)
}

/// Proposes the rows in commands of at most one chunk's size. Each command has the time of one attempt.
async fn replace_rows(
    node: &Node,
    database: DatabaseId,
    rows: Vec<StageChunk>,
) -> Result<(), Problem> {
    let mut rows = rows.into_iter().peekable();
    while rows.peek().is_some() {
        let (mut command, mut room) = (CompressBodies::default(), BODY_CHUNK_BYTES.max as usize);
        while let Some(row) = rows.next_if(|row| row.bytes.len() <= room) {
            room -= row.bytes.len();
            command.rows.push(row);
        }
        let command = node.mailbox_command(database, "", command.into()).await;
        let deadline = Instant::now() + node.settings.attempt;
        let answer =
            node.propose_bulk(database, command.encode_to_bytes(), false, deadline).await?;
        match Response::decode_from(answer.reply).ok().and_then(|response| response.outcome) {
            Some(Outcome::Done(_)) => {}
            Some(Outcome::Rejected(rejection)) => {
                return Err(status::mailbox(&rejection, database));
            }
            _ => return Err(status::fault(&damaged("an unexpected response"), database)),
        }
    }
    Ok(())
}

fn page(
    view: View<'_>,
    after: Option<BodyDigest>,
    max_bytes: u64,
    plan_only: bool,
) -> Result<Page, ReadFault> {
    let bodies = query::list_bodies(&view, after.as_ref(), RECORDS_MAX)?;
    let (mut page, mut bodies_read) = (Page::default(), 0);
    let mut last = bodies.last().filter(|_| bodies.len() == RECORDS_MAX);
    // A body without references is about to be removed, or is still being staged.
    for body in bodies.iter().filter(|body| body.record.references > 0) {
        let plain = body.rows().into_iter().filter(|row| row.compressed_bytes.is_none());
        let plain_bytes: u64 = plain.map(|row| row.bytes).sum();
        if plain_bytes == 0 {
            continue;
        }
        if plan_only {
            page.response.bodies += 1;
            page.response.plain_bytes += plain_bytes;
            continue;
        }
        let is_bad = unless_bad(page.compress(view, body))?.is_none();
        page.response.damaged_bodies += u64::from(is_bad);
        bodies_read += 1;
        if page.response.read_bytes >= max_bytes || bodies_read == BODIES_MAX {
            last = Some(body);
            break;
        }
    }
    // Digests are uniformly distributed, so the cursor shows how far the run is.
    let permille =
        |it: &Body| u32::from(u16::from_be_bytes([it.digest[0], it.digest[1]])) * 1000 / 65_536;
    page.response.progress_permille = last.map_or(1000, permille);
    page.response.cursor = last.map(|it| Bytes::copy_from_slice(&it.digest)).unwrap_or_default();
    Ok(page)
}

impl Page {
    /// The result replaces the body on every copy, so this copy's bytes must first prove to be the right ones.
    fn compress(&mut self, view: View<'_>, body: &Body) -> Result<(), ReadFault> {
        let rows = body.rows();
        let mut rest = read_body(view, &rows, body.record.crc32)?;
        if *blake3::hash(&rest).as_bytes() != body.digest {
            return Err(damaged("a message body does not match its digest"));
        }
        self.response.read_bytes += body.record.size;
        let rows_before = self.rows.len();
        for (number, row) in (0..).zip(rows) {
            let mut chunk = body.chunk(number, rest.split_to(row.bytes as usize), false);
            if row.compressed_bytes.is_none() && row.bytes <= BODY_CHUNK_BYTES.max {
                compress_chunk(&mut chunk);
            }
            if chunk.compressed {
                self.response.plain_bytes += row.bytes;
                self.response.stored_bytes += chunk.bytes.len() as u64;
                self.rows.push(chunk);
            }
        }
        self.response.bodies += u64::from(self.rows.len() > rows_before);
        Ok(())
    }
}
