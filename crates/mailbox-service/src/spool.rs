//! `holdfast.mailbox.v1.SpoolService`.

mod convert;

use std::time::Duration;

use bytes::Bytes;
use dag_api::limits::{SINGLE_FRAME_BYTES_MAX, TAKEOVER_MS_MIN, WIRE_BYTES_MAX};
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::spool_service_server::{SpoolService, SpoolServiceServer};
use dag_api::{BadMessage, Problem, Reason};
use dag_node::request::admission::Kind;
use dag_node::request::status;
use dag_node::store::bodies::read_stretch;
use dag_types::{DagVersion, NodeId};
use mailbox::command::{QueueReport, StoreShadow, UpdateQueue};
use mailbox::keys::SpoolId;
use mailbox::records::QueueRecord;
use mailbox::{Outcome, query, spool};
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status, Streaming};

use super::errors::ErrorCompletion;
use super::upload::{Assembler, Frame, Step};
use super::{MailboxServer, Place, Seen, audit, missing, parse, respond, unexpected};

/// The longest wait for the next frame of a shadow.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);
const SERVER_NAME_BYTES_MAX: usize = 255;

impl MailboxServer {
    /// The service for the spool, to add to a server.
    pub fn spool_service(self) -> ErrorCompletion<SpoolServiceServer<Self>> {
        let node = self.node.clone();
        let service = SpoolServiceServer::new(self).max_decoding_message_size(WIRE_BYTES_MAX);
        ErrorCompletion::new(service, node)
    }

    fn spool(&self) -> Result<Place, Problem> {
        self.node.check_dag_version(DagVersion::SPOOL, "the spool")?;
        let spool = self.node.control().and_then(|state| Some(state.spool()?.id()));
        spool.map(Place::whole).ok_or_else(|| {
            let text = "the spool does not exist yet; it is created when a server's upkeep service \
                        reports a Postfix";
            Problem::new(Reason::NotActiveCopy, text).retry_after(status::SOON)
        })
    }

    async fn store(
        &self,
        mut frames: Streaming<api::StoreShadowRequest>,
    ) -> Result<api::StoreShadowResponse, Problem> {
        let place = self.spool()?;
        let api::StoreShadowRequest { queue_id, shadow, chunk } = next_frame(&mut frames).await?;
        let size = shadow.as_ref().ok_or_else(|| missing("shadow"))?.size;
        let mut assembler = Assembler::new(self.message_limit());
        let _permit =
            self.node.admit(place.database, Kind::Write, size.min(self.message_limit()))?;
        let mut frame = Frame { id: String::new(), header: shadow, chunk };
        let (shadow, body) = loop {
            match assembler.take(frame) {
                Step::Complete(shadow, body) => break (shadow, body),
                Step::Failed(_, problem) => return Err(problem),
                Step::Wait => {}
            }
            let chunk = next_frame(&mut frames).await?.chunk;
            frame = Frame { id: String::new(), header: None, chunk };
        };
        let envelope = convert::envelope(shadow.envelope.ok_or_else(|| missing("envelope"))?)?;
        let entry = convert::entry(shadow.entry)?;
        let mut content =
            parse::shadow(&self.pools.reads, body, self.node.settings.compression).await?;
        let deadline = Instant::now() + self.node.settings.attempt;
        let deadline = self.stage(place, &content.stage(), deadline).await?;
        let store = StoreShadow { queue_id, shadow_id: shadow.shadow_id, entry, envelope, content };
        let carried = self.carry_out(place.database, "", store.into(), 0, deadline).await?;
        Ok(api::StoreShadowResponse { token: Some(carried.token.into()) })
    }

    async fn update(
        &self,
        request: api::UpdateQueueRequest,
        deadline: Instant,
    ) -> Result<api::UpdateQueueResponse, Problem> {
        let place = self.spool()?;
        let abandoned = match request.takeover_ms {
            0 => None,
            TAKEOVER_MS_MIN.. => self.abandoned(place, &request, deadline).await?,
            _ => return Err(BadMessage { field: "takeover_ms", wanted: "at least 30,000" }.into()),
        };
        let has_report = request.report.is_some();
        let update = UpdateQueue {
            queue_id: request.queue_id,
            is_heartbeat: request.heartbeat,
            report: request.report.map(|report| self.report(report)).transpose()?,
            changed: request.changed.into_iter().map(convert::change).collect::<Result<_, _>>()?,
            removed: request.removed,
            abandoned_queue_id: abandoned.map(|id| Bytes::copy_from_slice(&id)).unwrap_or_default(),
        };
        let carried = self.carry_out(place.database, "", update.into(), 0, deadline).await?;
        let Outcome::Spooled(spooled) = carried.outcome else {
            return Err(unexpected(place.database));
        };
        let queues = if has_report { self.queues(place, deadline).await? } else { Vec::new() };
        let now_ms = self.node.wall().0;
        Ok(api::UpdateQueueResponse {
            fenced: spooled.is_fenced,
            took_over: abandoned.is_some(),
            queues: queues
                .into_iter()
                .filter_map(|(_, it)| convert::api_queue(it, now_ms))
                .collect(),
            token: Some(carried.token.into()),
        })
    }

    fn report(&self, report: api::QueueReport) -> Result<QueueReport, Problem> {
        if report.server.len() > SERVER_NAME_BYTES_MAX {
            return Err(BadMessage { field: "report.server", wanted: "at most 255 bytes" }.into());
        }
        let state = self.node.control_state()?;
        // A new node can get the ID of a removed one.
        let node = state.node(NodeId(report.node_id));
        let node = node.filter(|it| it.name.eq_ignore_ascii_case(&report.server));
        Ok(QueueReport {
            node_store: node.map(|it| it.store.clone()).unwrap_or_default(),
            server: report.server,
            is_protected: report.protected,
            counts: convert::counts(report.counts.unwrap_or_default()),
        })
    }

    /// A takeover is safe whenever it happens, so the command does not repeat this decision.
    async fn abandoned(
        &self,
        place: Place,
        request: &api::UpdateQueueRequest,
        deadline: Instant,
    ) -> Result<Option<SpoolId>, Problem> {
        let survivor = convert::id(&request.queue_id)?;
        let queues = self.queues(place, deadline).await?;
        let state = self.node.control_state()?;
        let is_member = |store: &[u8]| state.nodes.iter().any(|node| node.store == store);
        let now_ms = self.node.wall().0;
        Ok(spool::abandoned(&queues, &survivor, now_ms, request.takeover_ms, is_member).copied())
    }

    async fn queues(
        &self,
        place: Place,
        deadline: Instant,
    ) -> Result<Vec<(SpoolId, QueueRecord)>, Problem> {
        Ok(self.read(place, None, deadline, |view| Ok(query::list_queues(&view)?)).await?.value)
    }

    async fn shadows(
        &self,
        request: api::ListShadowsRequest,
        deadline: Instant,
    ) -> Result<api::ListShadowsResponse, Problem> {
        let queue = convert::id(&request.queue_id)?;
        let read = self.read(self.spool()?, None, deadline, move |view| {
            Ok(query::list_shadows(&view, &queue, &request.page_token)?)
        });
        let Seen { value: page, token, .. } = read.await?;
        Ok(api::ListShadowsResponse {
            shadows: page.items.into_iter().map(convert::api_shadow).collect(),
            next_page_token: page.next.unwrap_or_default(),
            token,
        })
    }

    async fn shadow_content(
        &self,
        request: api::ReadShadowRequest,
        deadline: Instant,
    ) -> Result<api::ReadShadowResponse, Problem> {
        let queue = convert::id(&request.queue_id)?;
        let shadow = convert::id(&request.shadow_id)?;
        let read = self.read(self.spool()?, None, deadline, move |view| {
            let Some(body) = query::shadow_body(&view, &queue, &shadow)? else {
                let text = "the message has left this queue, or was taken over";
                return Err(Problem::new(Reason::MessageNotFound, text).into());
            };
            let start = request.offset.min(body.record.size);
            let end = body.record.size.min(start + SINGLE_FRAME_BYTES_MAX as u64);
            Ok(read_stretch(view, &body.rows(), start..end)?)
        });
        let Seen { value: data, token, .. } = read.await?;
        Ok(api::ReadShadowResponse { data, token })
    }

    /// Puts a person's call on record before it is executed. Gateways are not audited.
    async fn audit_spool<T>(&self, request: &Request<T>, action: &str) -> Result<(), Problem> {
        let Some(caller) = audit::person(request) else { return Ok(()) };
        Box::pin(self.node.audit_look(&caller, action, &["the spool".into()])).await
    }
}

async fn next_frame(
    frames: &mut Streaming<api::StoreShadowRequest>,
) -> Result<api::StoreShadowRequest, Problem> {
    let frame = timeout(FRAME_TIMEOUT, frames.message()).await;
    frame.ok().and_then(|it| it.ok().flatten()).ok_or_else(|| missing("chunk"))
}

#[tonic::async_trait]
impl SpoolService for MailboxServer {
    async fn store_shadow(
        &self,
        request: Request<Streaming<api::StoreShadowRequest>>,
    ) -> Result<Response<api::StoreShadowResponse>, Status> {
        respond(self.store(request.into_inner()).await)
    }

    async fn update_queue(
        &self,
        request: Request<api::UpdateQueueRequest>,
    ) -> Result<Response<api::UpdateQueueResponse>, Status> {
        let deadline = self.deadline(&request);
        self.audit_spool(&request, audit::CHANGE).await?;
        respond(self.update(request.into_inner(), deadline).await)
    }

    async fn list_shadows(
        &self,
        request: Request<api::ListShadowsRequest>,
    ) -> Result<Response<api::ListShadowsResponse>, Status> {
        let deadline = self.deadline(&request);
        self.audit_spool(&request, audit::READ).await?;
        respond(self.shadows(request.into_inner(), deadline).await)
    }

    async fn read_shadow(
        &self,
        request: Request<api::ReadShadowRequest>,
    ) -> Result<Response<api::ReadShadowResponse>, Status> {
        let deadline = self.deadline(&request);
        self.audit_spool(&request, audit::READ).await?;
        respond(self.shadow_content(request.into_inner(), deadline).await)
    }
}
