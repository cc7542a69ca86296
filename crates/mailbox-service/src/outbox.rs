//! `holdfast.mailbox.v1.OutboxService`, and the call that settles what it has handed out.

use std::time::Duration;

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::outbox_service_server::{OutboxService, OutboxServiceServer};
use dag_api::{BadMessage, Problem};
use dag_node::request::deadline;
use dag_node::request::text::email_id;
use dag_types::DagVersion;
use mailbox::command::{ClaimOutgoing, SettleOutgoing, id_bytes};
use mailbox::limits::FILTER_TEXT_BYTES;
use mailbox::query::Outgoing;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};

use super::errors::ErrorCompletion;
use super::{MailboxServer, Place, respond, restoring};

/// The longest time for which a claim waits.
const WAIT: Duration = Duration::from_secs(10);

impl MailboxServer {
    /// The service for the outbox, to add to a server.
    pub fn outbox_service(self) -> ErrorCompletion<OutboxServiceServer<Self>> {
        let node = self.node.clone();
        ErrorCompletion::new(OutboxServiceServer::new(self), node)
    }

    pub(super) async fn settle(
        &self,
        request: api::SettleOutgoingRequest,
        deadline: Instant,
    ) -> Result<api::SettleOutgoingResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (id, modseq) = parse_ticket(&request.ticket)?;
        // The trace puts the recipient before it.
        let failure = &request.failure
            [..request.failure.floor_char_boundary(FILTER_TEXT_BYTES.max as usize / 2)];
        let settle = SettleOutgoing {
            mailbox_id: id_bytes(place.mailbox),
            id,
            modseq,
            failure: failure.into(),
        };
        let carried = self.carry_out(place.database, "", settle.into(), 0, deadline).await?;
        Ok(api::SettleOutgoingResponse { token: Some(carried.token.into()) })
    }

    async fn renew(
        &self,
        request: api::RenewOutgoingRequest,
        deadline: Instant,
    ) -> Result<api::RenewOutgoingResponse, Problem> {
        self.node.check_dag_version(DagVersion::SPOOL, "renewing a lease")?;
        let place = self.database_of(request.mailbox.as_ref())?;
        let ids = request.tickets.iter().map(|ticket| parse_ticket(ticket).map(|(id, _)| id));
        let ids = ids.collect::<Result<_, _>>()?;
        let renewal = ClaimOutgoing { mailbox_id: id_bytes(place.mailbox), ids, renews: true };
        let carried = self.carry_out(place.database, "", renewal.into(), 0, deadline).await?;
        Ok(api::RenewOutgoingResponse { token: Some(carried.token.into()) })
    }
}

#[tonic::async_trait]
impl OutboxService for MailboxServer {
    async fn claim_outgoing(
        &self,
        request: Request<api::ClaimOutgoingRequest>,
    ) -> Result<Response<api::ClaimOutgoingResponse>, Status> {
        let (end, lessons) =
            (deadline::of_call(request.metadata(), WAIT), request.get_ref().lessons);
        let next = || {
            self.node
                .stopping
                .run_until_cancelled(timeout_at(end, self.node.outboxes.next(lessons)))
        };
        while let Some(Ok((database, mailbox))) = next().await {
            if restoring::check_not_held(&self.node, Place { database, mailbox }).is_err() {
                continue;
            }
            // After an error, the next survey finds the mailbox again.
            let rows =
                self.node.claim_outgoing((database, mailbox), lessons).await.unwrap_or_default();
            if !rows.is_empty() {
                let mailbox = api::MailboxRef {
                    mailbox_id: mailbox.to_string(),
                    database_id: database.0,
                    ..Default::default()
                };
                let outgoing = rows.into_iter().map(api_outgoing).collect();
                return Ok(Response::new(api::ClaimOutgoingResponse {
                    mailbox: Some(mailbox),
                    outgoing,
                }));
            }
        }
        Ok(Response::new(api::ClaimOutgoingResponse::default()))
    }

    async fn renew_outgoing(
        &self,
        request: Request<api::RenewOutgoingRequest>,
    ) -> Result<Response<api::RenewOutgoingResponse>, Status> {
        let deadline = self.deadline(&request);
        respond(self.renew(request.into_inner(), deadline).await)
    }
}

/// The ID of a row, and its mod-sequence.
fn parse_ticket(ticket: &[u8]) -> Result<(Bytes, u64), BadMessage> {
    let parts = ticket.split_last_chunk::<8>();
    let (id, modseq) = parts.ok_or(BadMessage { field: "ticket", wanted: "from ClaimOutgoing" })?;
    Ok((Bytes::copy_from_slice(id), u64::from_be_bytes(*modseq)))
}

fn api_outgoing(Outgoing { mailbox, id, record }: Outgoing) -> api::Outgoing {
    api::Outgoing {
        kind: record.kind,
        ticket: [&id[..], &record.modseq.to_be_bytes()].concat().into(),
        envelope_from: record.sender,
        envelope_to: record.recipient,
        origin: record.origin,
        content: record.content,
        email_id: if record.email == 0 { String::new() } else { email_id(mailbox, record.email) },
    }
}
