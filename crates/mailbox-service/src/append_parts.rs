//! An upload that consists of several messages, which one command appends atomically (RFC 3502).
//!
//! The command carries as many bodies as fit into a log entry. The others are staged before it, where no client sees
//! them, and expire if the command never follows.

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::request::text::{email_id, need_folder_id};
use futures::future::try_join_all;
use mailbox::Outcome;
use mailbox::command::{AppendItem, AppendMany, StageChunk, id_bytes};
use mailbox::limits::{BODY_CHUNK_BYTES, MESSAGES_PER_COMMAND};
use tokio::time::Instant;

use super::deliver::millis;
use super::{Carried, MailboxServer, Place, check_request_id, parse, unexpected};

/// Small bodies that are proposed together, so that they share their writes to disk.
const BODIES_AT_ONCE: usize = 16;

impl MailboxServer {
    pub(super) async fn append_parts(
        &self,
        header: api::AppendHeader,
        parts: api::AppendParts,
        mut content: Bytes,
        deadline: Instant,
    ) -> Result<api::Appended, Problem> {
        let place = self.database_of(header.mailbox.as_ref())?;
        check_request_id(&header.request_id)?;
        check(&header, &parts, content.len() as u64)?;
        let mut append = AppendMany {
            mailbox_id: id_bytes(place.mailbox),
            folder: need_folder_id(&parts.folder_id)?,
            expected_uid_validity: header.expected_uid_validity,
            messages: Vec::new(),
        };
        let bodies = parts.messages.iter().map(|it| content.split_to(it.size as usize)).collect();
        let contents = parse::contents(
            &self.pools.reads,
            place.mailbox,
            bodies,
            self.node.settings.compression,
        )
        .await?;
        for (part, content) in parts.messages.into_iter().zip(contents) {
            append.messages.push(AppendItem {
                system_flags: part.system_flags,
                keywords: part.keywords,
                internal_date_ms: millis(part.internal_date.as_ref())?,
                uid: 0,
                content,
            });
        }
        let deadline = self.stage_excess(place, &mut append.messages, deadline).await?;
        let (database, request_id) = (place.database, &header.request_id);
        let command = self.node.mailbox_command(database, request_id, append.into()).await;
        let command = command.on_behalf_of(super::actor(header.mailbox.as_ref()));
        let Carried { outcome, token, replayed } =
            self.propose(database, request_id, command, Some(0), deadline).await?;
        let Outcome::AppendedMany(appended) = outcome else { return Err(unexpected(database)) };
        Ok(api::Appended {
            uid_validity: appended.first.uid_validity,
            uid: appended.first.uid,
            email_id: email_id(place.mailbox, appended.first.email_id),
            modseq: appended.first.modseq,
            token: Some(token.into()),
            replayed,
            news: None,
        })
    }

    /// Stages the bodies that do not fit into the command, and returns the deadline for the command.
    async fn stage_excess(
        &self,
        place: Place,
        messages: &mut [AppendItem],
        deadline: Instant,
    ) -> Result<Instant, Problem> {
        let (mut room, mut round_bytes) = (BODY_CHUNK_BYTES.max, 0);
        let mut rounds: Vec<Vec<Vec<StageChunk>>> = Vec::new();
        for AppendItem { content, .. } in messages {
            if content.size <= room {
                room -= content.size;
                continue;
            }
            round_bytes += content.size;
            match rounds.last_mut() {
                Some(round)
                    if round.len() < BODIES_AT_ONCE && round_bytes <= BODY_CHUNK_BYTES.max =>
                {
                    round.push(content.stage_any_size());
                }
                _ => {
                    round_bytes = content.size;
                    rounds.push(vec![content.stage_any_size()]);
                }
            }
        }
        // Reading the messages has used some of the attempt's time.
        let mut deadline = deadline.max(Instant::now() + self.node.settings.attempt);
        for round in rounds {
            let staging = round.iter().map(|chunks| self.stage(place, chunks, deadline));
            deadline = try_join_all(staging).await?.into_iter().fold(deadline, Instant::max);
        }
        Ok(deadline)
    }
}

fn check(header: &api::AppendHeader, parts: &api::AppendParts, size: u64) -> Result<(), Problem> {
    let describes_one = !header.folder_id.is_empty()
        || !header.keywords.is_empty()
        || header.internal_date.is_some()
        || (header.system_flags, header.uid) != (0, 0);
    if describes_one {
        let wanted = "used without the fields for a single message";
        return Err(BadMessage { field: "parts", wanted }.into());
    }
    check_count(parts.messages.len())?;
    let sum = parts.messages.iter().try_fold(0_u64, |sum, part| sum.checked_add(part.size));
    if sum != Some(size) {
        let wanted = "as large together as the content";
        return Err(BadMessage { field: "parts.messages", wanted }.into());
    }
    Ok(())
}

/// Rejects more messages than one command can append, before any of them is parsed.
pub(super) fn check_count(messages: usize) -> Result<(), Problem> {
    let (count, limit) = (messages as u64, MESSAGES_PER_COMMAND.max);
    if count > limit {
        let text = format!("the upload has {count} messages and the limit is {limit}; split it");
        let problem = Problem::new(Reason::LimitExceeded, text).check("messages_per_command");
        return Err(problem.limit(count, limit));
    }
    Ok(())
}
