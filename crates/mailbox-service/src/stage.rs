//! A body that is too large for one entry goes ahead of its message, chunk by chunk.
//!
//! What was staged stays for an hour, whoever staged it: an attempt that is given up half way leaves
//! its chunks to the next one, through whichever node that comes.

use dag_api::Problem;
use dag_node::store::bodies::compress_chunk;
use dag_types::DatabaseId;
use mailbox::command::StageChunk;
use mailbox::limits::{BODY_CHUNK_BYTES, STAGED_KEPT_MS};
use mailbox::records::BodyRecord;
use mailbox::{Outcome, keys};
use prost::Message as _;
use tokio::time::Instant;

use super::{MailboxServer, Place, parse, unexpected};

impl MailboxServer {
    /// Proposes those chunks of one body that the database lacks. Returns the deadline for the message, which is an
    /// attempt of its own if there are any chunks.
    pub(super) async fn stage(
        &self,
        place: Place,
        chunks: &[StageChunk],
        deadline: Instant,
    ) -> Result<Instant, Problem> {
        let Some(first) = chunks.first() else { return Ok(deadline) };
        let database = place.database;
        let _only_sender = self.staging.take(&format!("{database} {:x}", first.blake3)).await;
        if self.node.bad_bodies.contains(database, &first.blake3) {
            self.put_back(database, chunks).await?;
        }
        let may_skip = !self.relies_on_witness(database)?;
        let mut next = self.staged_chunks(place, first).await.filter(|_| may_skip).unwrap_or(0);
        let attempt_end = || Instant::now() + self.node.settings.attempt;
        while let Some(mut chunk) = chunks.get(next).cloned() {
            // A body of one chunk was compressed when it was parsed, if it could be.
            if chunk.size > BODY_CHUNK_BYTES.max && self.node.settings.compression {
                let bytes = chunk.bytes.len();
                let compress = move || {
                    compress_chunk(&mut chunk);
                    chunk
                };
                chunk = parse::compute(&self.pools.reads, place.mailbox, bytes, compress).await?;
            }
            // The message's permit counts its bytes already.
            let carried = self.carry_out(database, "", chunk.into(), 0, attempt_end()).await?;
            let Outcome::Staged(staged) = carried.outcome else {
                return Err(unexpected(database));
            };
            next = if may_skip { (staged.chunks as usize).max(next + 1) } else { next + 1 };
        }
        Ok(attempt_end())
    }

    /// A witness that is the only other voter lacks the chunks from before its vote, so it must get all of them.
    fn relies_on_witness(&self, database: DatabaseId) -> Result<bool, Problem> {
        let members = self.node.group(database)?.status().members;
        let servers = members.iter().filter(|it| it.voter && !it.log_only).count();
        Ok(servers == 1 && members.iter().any(|it| it.log_only))
    }

    /// Equal messages share one body, so a new message would inherit the damage of an earlier one. Its own bytes
    /// replace that body first.
    pub(super) async fn put_back(
        &self,
        database: DatabaseId,
        chunks: &[StageChunk],
    ) -> Result<(), Problem> {
        self.anywhere.put_body_back(database, chunks).await?;
        let rows = chunks.iter().filter_map(StageChunk::key).collect::<Vec<_>>();
        let deadline = Instant::now() + self.node.settings.attempt;
        self.node.repair_bodies(database, rows, deadline).await.map(drop)
    }

    /// How many chunks of a body can be skipped, according to this copy. The state machine checks that again.
    async fn staged_chunks(&self, place: Place, chunk: &StageChunk) -> Option<usize> {
        let view = self.node.group(place.database).ok()?.view();
        let key = keys::body_record(chunk.blake3.as_ref().try_into().ok()?);
        let row = self.pools.reads.turn(place.mailbox).await.run(move |_| view.get(&key)).await;
        let body = BodyRecord::decode(row.ok()?.ok()??).ok()?;
        // A body that expires soon is renewed by proposing its first chunk.
        let needed_until = self.node.host.wall().0 + STAGED_KEPT_MS / 4;
        let count = if body.is_whole() { usize::MAX } else { body.chunks as usize };
        body.due_ms.is_none_or(|due| due > needed_until).then_some(count)
    }
}
