//! A body that is too large for one entry goes ahead of its message, chunk by chunk.
//!
//! What was staged stays for an hour, whoever staged it: an attempt that is given up half way leaves
//! its chunks to the next one, through whichever node that comes.

use dag_api::Problem;
use dag_node::request::calls::{self, Part};
use dag_node::store::bodies::compress_chunk;
use dag_types::DatabaseId;
use mailbox::Outcome;
use mailbox::command::{Content, StageChunk};
use mailbox::limits::BODY_CHUNK_BYTES;
use tokio::time::Instant;

use super::{MailboxServer, unexpected};

impl MailboxServer {
    /// Sends the bytes ahead, if there are too many. Gives until when the message itself may take:
    /// each chunk is an attempt of its own, and so is the message that follows them.
    pub(super) async fn stage(
        &self,
        database: DatabaseId,
        content: &mut Content,
        deadline: Instant,
    ) -> Result<Instant, Problem> {
        self.stage_chunks(database, &content.stage(), deadline).await
    }

    /// The same for the chunks of one body.
    pub(super) async fn stage_chunks(
        &self,
        database: DatabaseId,
        chunks: &[StageChunk],
        mut deadline: Instant,
    ) -> Result<Instant, Problem> {
        let mut next = 0;
        while let Some(chunk) = chunks.get(next) {
            let chunk = self.in_stored_form(chunk.clone()).await;
            // The message's permit counts its bytes already.
            let carried = self.carry_out(database, "", chunk.into(), 0, deadline).await?;
            let Outcome::Staged(staged) = carried.outcome else {
                return Err(unexpected(database));
            };
            // Each chunk that is told to be there is: none is proposed twice.
            next = (staged.chunks as usize).max(next + 1);
            deadline = deadline.max(Instant::now() + self.node.settings.attempt);
        }
        Ok(deadline)
    }

    /// A body of one chunk was compressed when it was parsed, if it could be.
    async fn in_stored_form(&self, mut chunk: StageChunk) -> StageChunk {
        if chunk.size <= BODY_CHUNK_BYTES.max || !self.node.compresses() {
            return chunk;
        }
        let compressing = tokio::task::spawn_blocking(move || {
            compress_chunk(&mut chunk);
            chunk
        });
        calls::spend(Part::Parse, compressing).await.expect("compressing does not panic")
    }
}
