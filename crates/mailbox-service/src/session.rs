//! Sessions: many messages on one stream, answers by id, in any order.
//!
//! Each message that is whole becomes a task; a failed one is answered and the session goes on. A
//! session has a bounded number of messages under way: beyond it the stream is not read, which is
//! how a client is slowed down without being refused.

use std::sync::Arc;

use dag_api::Problem;
use dag_api::limits::SINGLE_FRAME_BYTES_MAX;
use dag_api::mailbox::v1 as api;
use dag_node::cluster::access::Caller;
use dag_node::node::Node;
use dag_node::request::admission::{Kind, Permit};
use dag_node::request::{calls, deadline, status};
use dag_types::DatabaseId;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::audit::{AboutMail, CHANGE};
use super::{Frames, MailboxServer, Place, errors, locate};
use crate::upload::{Assembler, Frame, Header, Step, Upload};

/// Messages of one session that are under way.
const UNDER_WAY: usize = 1_024;
/// Answers that wait for the client to read them.
const ANSWERS: usize = 64;

/// What differs between the sessions.
pub(super) trait Session: Send + 'static {
    /// What the client sends.
    type Request: Send + 'static;
    /// What it gets.
    type Response: Send + 'static;
    /// What stands before a message.
    type Header: Header + AboutMail + Send + 'static;
    /// What a message that was carried out is answered with.
    type Done: Send + 'static;
    /// The session's name in the API.
    const METHOD: &'static str;

    /// A frame of a message.
    fn frame(request: Self::Request) -> Frame<Self::Header>;
    /// Whose budget a message counts against.
    fn database(header: &Self::Header) -> DatabaseId;
    /// Whether a message is a probe, which is not counted.
    fn is_probe(_header: &Self::Header) -> bool {
        false
    }
    /// Carries a message out.
    fn carry_out(
        server: MailboxServer,
        header: Self::Header,
        body: Upload,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Self::Done, Problem>>;
    /// The answer to a message.
    fn answer(id: String, outcome: Result<Self::Done, Problem>) -> Self::Response;
}

/// A session of deliveries.
pub(super) struct Deliveries;

/// A session of appends.
pub(super) struct Appends;

/// Runs a session until the client has sent its last message and every answer is given. The audit keeps what a
/// `person` does in it.
pub(super) fn run<S: Session>(
    server: MailboxServer,
    person: Option<Caller>,
    requests: Streaming<S::Request>,
) -> Frames<S::Response> {
    let (answers, stream) = mpsc::channel(ANSWERS);
    server.node.spawn(read::<S>(server.clone(), person, requests, answers));
    Box::pin(ReceiverStream::new(stream))
}

async fn read<S: Session>(
    server: MailboxServer,
    person: Option<Caller>,
    mut requests: Streaming<S::Request>,
    answers: mpsc::Sender<Result<S::Response, Status>>,
) {
    let room = Arc::new(Semaphore::new(UNDER_WAY));
    let mut frames = Assembler::new(server.message_limit());
    let mut admitted: Option<Permit> = None;
    let (node, stopping) = (server.node.clone(), server.node.stopping.clone());
    loop {
        let request = tokio::select! {
            request = requests.message() => request,
            // What is under way is still answered.
            () = stopping.cancelled() => break,
        };
        let request = match request {
            Ok(Some(request)) => request,
            Ok(None) => break,
            // A frame is oversized or cannot be decoded. The error ends the stream, so it follows the last answer.
            Err(status) => {
                let _all = room.acquire_many(UNDER_WAY as u32).await;
                let _ = answers.send(Err(status)).await;
                break;
            }
        };
        let frame = S::frame(request);
        // One that is too large is refused for that, whatever else is under way.
        let limit = server.message_limit();
        if let Some(header) = frame.header.as_ref().filter(|header| header.size() <= limit) {
            match admit::<S>(&server, header) {
                Ok(permit) => admitted = Some(permit),
                Err(problem) => {
                    if !S::is_probe(header) {
                        server.node.calls.turned_away(S::database(header), &problem);
                    }
                    let id = frame.id.clone();
                    frames.abandon(&id);
                    if answers.send(Ok(answer::<S>(&node, id, Err(problem)))).await.is_err() {
                        break;
                    }
                    continue;
                }
            }
        }
        match frames.take(frame) {
            Step::Wait => {}
            Step::Failed(id, problem) => {
                admitted = None;
                if answers.send(Ok(answer::<S>(&node, id, Err(problem)))).await.is_err() {
                    break;
                }
            }
            Step::Complete(header, body) => {
                let permit = admitted.take();
                let Ok(place) = room.clone().acquire_owned().await else { break };
                let (server, answers) = (server.clone(), answers.clone());
                let audited = person.clone().map(|caller| (caller, header.objects()));
                node.spawn(async move {
                    let node = server.node.clone();
                    let id = header.id().to_owned();
                    let attempt = server.node.settings.attempt;
                    let deadline = deadline::of_upload(header.attempt_ms(), attempt);
                    let (turn, bytes) = (header.turn(), body.content.len());
                    let work = async move {
                        // A refusal would waste a long upload, whose work takes turns on the threads anyway.
                        let _ticket = match bytes <= SINGLE_FRAME_BYTES_MAX {
                            true => Some(server.enter(turn, bytes, deadline).await?),
                            false => None,
                        };
                        S::carry_out(server, header, body, deadline).await
                    };
                    let work = async { work.await.inspect_err(calls::refused) };
                    let outcome = tokio::select! {
                        biased;
                        outcome = node.calls.measure(S::METHOD, work) => outcome,
                        () = answers.closed(), if audited.is_none() => return,
                    };
                    drop(permit);
                    if let Some((caller, objects)) = audited.filter(|_| outcome.is_ok()) {
                        // Boxed, or every delivery's task would have room for it.
                        Box::pin(node.audit_done(&caller, CHANGE, &objects)).await;
                    }
                    // A client that has gone asks again with the same id.
                    let _ = answers.send(Ok(answer::<S>(&node, id, outcome))).await;
                    drop(place);
                });
            }
        }
    }
}

fn answer<S: Session>(node: &Node, id: String, outcome: Result<S::Done, Problem>) -> S::Response {
    S::answer(id, outcome.map_err(|problem| errors::with_lineage(node, problem)))
}

/// Admits a message by its header. A long upload to a node that does not serve its database is refused at once.
fn admit<S: Session>(server: &MailboxServer, header: &S::Header) -> Result<Permit, Problem> {
    let node = &server.node;
    let database = match S::database(header) {
        DatabaseId(0) => locate::first_known(node, header).unwrap_or(DatabaseId::DIRECTORY),
        database => database,
    };
    if header.size() > SINGLE_FRAME_BYTES_MAX as u64
        && database >= DatabaseId::FIRST_MAILBOX_DATABASE
        && node.database(database).is_some()
        && node.active_node(database) != Some(node.id())
    {
        for (_, mailbox) in header.mailboxes() {
            server.check_home(Place::claimed(database.0, mailbox))?;
        }
        return Err(status::not_active(database, node.hint(database)));
    }
    node.admit(database, Kind::Write, header.size())
}

impl Session for Deliveries {
    type Request = api::DeliverMessagesRequest;
    type Response = api::DeliverMessagesResponse;
    type Header = api::DeliverHeader;
    type Done = api::Delivered;
    const METHOD: &'static str = "DeliverMessages";

    fn frame(request: Self::Request) -> Frame<Self::Header> {
        Frame { id: request.delivery_id, header: request.header, chunk: request.chunk }
    }

    fn database(header: &Self::Header) -> DatabaseId {
        DatabaseId(header.database_id)
    }

    fn is_probe(header: &Self::Header) -> bool {
        super::probe::is_delivery(header)
    }

    fn carry_out(
        server: MailboxServer,
        mut header: Self::Header,
        body: Upload,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Self::Done, Problem>> {
        Box::pin(async move {
            server.route(&mut header, deadline).await?;
            server.deliver(header, body, deadline).await
        })
    }

    fn answer(delivery_id: String, outcome: Result<Self::Done, Problem>) -> Self::Response {
        use api::deliver_messages_response::Outcome;
        let outcome = Some(match outcome {
            Ok(delivered) => Outcome::Delivered(delivered),
            Err(problem) => Outcome::Failure(problem.to_failure()),
        });
        api::DeliverMessagesResponse { delivery_id, outcome }
    }
}

impl Session for Appends {
    type Request = api::AppendMessagesRequest;
    type Response = api::AppendMessagesResponse;
    type Header = api::AppendHeader;
    type Done = api::Appended;
    const METHOD: &'static str = "AppendMessages";

    fn frame(request: Self::Request) -> Frame<Self::Header> {
        Frame { id: request.request_id, header: request.header, chunk: request.chunk }
    }

    fn database(header: &Self::Header) -> DatabaseId {
        DatabaseId(header.mailbox.as_ref().map_or(0, |mailbox| mailbox.database_id))
    }

    fn carry_out(
        server: MailboxServer,
        header: Self::Header,
        body: Upload,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Self::Done, Problem>> {
        Box::pin(async move {
            server.check_known(&header, deadline).await?;
            server.append(header, body, deadline).await
        })
    }

    fn answer(request_id: String, outcome: Result<Self::Done, Problem>) -> Self::Response {
        use api::append_messages_response::Outcome;
        let outcome = Some(match outcome {
            Ok(appended) => Outcome::Appended(appended),
            Err(problem) => Outcome::Failure(problem.to_failure()),
        });
        api::AppendMessagesResponse { request_id, outcome }
    }
}
