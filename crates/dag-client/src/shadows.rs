//! The calls of a gateway that protects mail in transit: the spool, and the leases of the outbox.

use std::time::Duration;

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::outbox_service_client::OutboxServiceClient;
use dag_api::mailbox::v1::spool_service_client::SpoolServiceClient;
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use futures::stream;
use tonic::Code;

use crate::ask::{Attempt, Question};
use crate::chunks::digest;
use crate::client::Client;
use crate::error::Error;
use crate::forward::{erase, restore};
use crate::nodes::Whom;
use crate::spool::Spool;

/// The nodes know which database is the spool. Its active node is remembered under an ID that no database has.
const SPOOL: Whom = Whom::Active(DatabaseId(DatabaseId::FIRST_MAILBOX_DATABASE.0 - 1));
/// The extra time of an attempt that reads or writes many rows.
const BULK: Duration = Duration::from_secs(5);

macro_rules! ask {
    ($client:expr, $service:ident.$method:ident($message:expr), $prepare:expr) => {{
        let call = |attempt: Attempt| {
            let request = attempt.request($message(&attempt));
            let mut service = $service::new(attempt.channel);
            erase(async move {
                let response = service.$method(request).await?.into_inner();
                let token = response.token.clone();
                Ok((response, token))
            })
        };
        let prepare = |question: &mut Question| {
            question.whom = SPOOL;
            $prepare(question);
        };
        $client.ask_without_mailbox(&prepare, &call).await.map(restore)
    }};
}

impl Error {
    /// Whether the nodes or the DAG's version are too old for the call.
    pub fn needs_upgrade(&self) -> bool {
        match self {
            Self::Failed(problem) => problem.facts.check.as_deref() == Some("dag-version"),
            Self::Foreign { status, .. } => status.code() == Code::Unimplemented,
            Self::TimedOut { .. } => false,
        }
    }
}

impl Client {
    /// Stores the shadow of a queued message. Its size and digest are filled in.
    pub async fn store_shadow(
        &self,
        queue_id: &Bytes,
        shadow: api::Shadow,
        content: &Bytes,
    ) -> Result<api::StoreShadowResponse, Error> {
        let shadow = api::Shadow { size: content.len() as u64, blake3: digest(content), ..shadow };
        let frames = |attempt: &Attempt| {
            let mut first = Some((queue_id.clone(), shadow.clone()));
            stream::iter(attempt.chunks(content).map(move |chunk| {
                let (queue_id, shadow) = first.take().unzip();
                let queue_id = queue_id.unwrap_or_default();
                api::StoreShadowRequest { queue_id, shadow, chunk: Some(chunk) }
            }))
        };
        let prepare = |it: &mut Question| it.change(content.len(), &self.shared.options);
        ask!(self, SpoolServiceClient.store_shadow(frames), prepare)
    }

    /// Records what has happened in a queue, and may take over messages of an abandoned one.
    pub async fn update_queue(
        &self,
        request: api::UpdateQueueRequest,
    ) -> Result<api::UpdateQueueResponse, Error> {
        let prepare = |question: &mut Question| {
            question.is_change = true;
            question.extra = if request.heartbeat { Duration::ZERO } else { BULK };
        };
        ask!(self, SpoolServiceClient.update_queue(|_| request.clone()), prepare)
    }

    /// Lists one page of a queue's shadows.
    pub async fn list_shadows(
        &self,
        request: api::ListShadowsRequest,
    ) -> Result<api::ListShadowsResponse, Error> {
        let prepare = |question: &mut Question| question.extra = BULK;
        ask!(self, SpoolServiceClient.list_shadows(|_| request.clone()), prepare)
    }

    /// Reads the whole content of a listed shadow, and verifies it. A large one is kept in a file below `TMPDIR`.
    pub async fn read_shadow(
        &self,
        queue_id: &Bytes,
        shadow: &api::Shadow,
    ) -> Result<Bytes, Error> {
        let unwritable =
            |error| Problem::new(Reason::Internal, format!("cannot write to TMPDIR: {error}"));
        let mut content = Spool::default();
        let mut offset = 0;
        while offset < shadow.size {
            let request = |_: &Attempt| api::ReadShadowRequest {
                queue_id: queue_id.clone(),
                shadow_id: shadow.shadow_id.clone(),
                offset,
            };
            let prepare = |question: &mut Question| question.extra = BULK;
            let part: api::ReadShadowResponse =
                ask!(self, SpoolServiceClient.read_shadow(request), prepare)?;
            if part.data.is_empty() {
                break;
            }
            offset += part.data.len() as u64;
            content.write(&part.data).await.map_err(unwritable)?;
        }
        let content = content.finish().await.map_err(unwritable)?;
        if digest(&content) != shadow.blake3 {
            return Err(
                Problem::new(Reason::DigestMismatch, "the shadow's content is corrupt").into()
            );
        }
        Ok(content)
    }

    /// Extends the leases of claimed rows of the outbox.
    pub async fn renew_outgoing(
        &self,
        request: api::RenewOutgoingRequest,
    ) -> Result<api::RenewOutgoingResponse, Error> {
        let database = DatabaseId(request.mailbox.as_ref().map_or(0, |it| it.database_id));
        let prepare = |question: &mut Question| question.whom = Whom::Active(database);
        ask!(self, OutboxServiceClient.renew_outgoing(|_| request.clone()), prepare)
    }
}
