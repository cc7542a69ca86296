//! `DeliverMessages` and `AppendMessages`. Each message is assembled within the budget, and stored like that of a
//! unary call.

use std::pin::Pin;

use bytes::{Bytes, BytesMut};
use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_client::v1::{self as api, BodyChunk, Failure};
use dag_client::{Problem, Reason};
use futures::stream::{self, BoxStream, Peekable};
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::{Status, Streaming};

use super::admission::{too_large, without_stall};
use super::budget::Reservation;
use super::call::Call;
use super::outlet::Outlet;
use super::{status, store};

/// Beyond so many messages without a response, the stream is not read.
const UNDER_WAY_MAX: usize = 1_024;

struct Frame<H> {
    id: String,
    header: Option<Start<H>>,
    chunk: BodyChunk,
}

/// A header, with the fields that both kinds have.
struct Start<H> {
    id: String,
    size: u64,
    header: H,
}

type Message<H> = (H, Bytes, Reservation);

struct Assembler<H> {
    call: Call,
    frames: Peekable<BoxStream<'static, Result<Frame<H>, Status>>>,
    /// The last message, if it failed. The rest of its frames are skipped.
    failed: Option<String>,
}

macro_rules! session {
    ($name:ident($request:ident) -> $response:ident, $id:ident, $store:ident, $outcome:ident::$done:ident) => {
        pub async fn $name(
            call: Call,
            requests: Streaming<api::$request>,
            outlet: Outlet<api::$response>,
        ) -> Result<(), Status> {
            let frames = requests.map_ok(|it| Frame {
                id: it.$id,
                header: it.header.map(|it| Start { id: it.$id.clone(), size: it.size, header: it }),
                chunk: it.chunk.unwrap_or_default(),
            });
            let store =
                |call, header, content| async move { store::$store(&call, header, content).await };
            let respond = |$id, result: Result<_, Failure>| {
                use api::$outcome::Outcome;
                api::$response {
                    $id,
                    outcome: Some(result.map_or_else(Outcome::Failure, Outcome::$done)),
                }
            };
            run(call, frames.boxed(), store, respond, outlet).await
        }
    };
}

session!(deliveries(DeliverMessagesRequest) -> DeliverMessagesResponse,
    delivery_id, deliver, deliver_messages_response::Delivered);
session!(appends(AppendMessagesRequest) -> AppendMessagesResponse,
    request_id, append, append_messages_response::Appended);

async fn run<H: Send + 'static, T: Send + 'static, R, Fut>(
    call: Call,
    frames: BoxStream<'static, Result<Frame<H>, Status>>,
    store: fn(Call, H, Bytes) -> Fut,
    respond: fn(String, Result<T, Failure>) -> R,
    outlet: Outlet<R>,
) -> Result<(), Status>
where
    Fut: Future<Output = Result<T, Status>> + Send + 'static,
{
    let assembler = Assembler { call: call.clone(), frames: frames.peekable(), failed: None };
    let start = move |(id, message): (String, Result<Message<H>, Status>)| {
        let call = call.clone();
        // A task returns its share of the budget even while the caller does not read.
        let task = tokio::spawn(async move {
            let (header, content, _reservation) = message?;
            Box::pin(store(call, header, content)).await
        });
        async move { Ok::<_, Status>((id, task.await.map_err(|_| status::task_failed())?)) }
    };
    let messages = stream::try_unfold(assembler, Assembler::next);
    let mut results = messages.map_ok(start).try_buffer_unordered(UNDER_WAY_MAX).boxed();
    while let Some((id, result)) = results.try_next().await? {
        outlet.send(respond(id, result.map_err(|status| status::to_failure(&status)))).await?;
    }
    Ok(())
}

impl<H> Assembler<H> {
    /// Fails only if the stream does. A message that breaks a rule fails alone.
    async fn next(
        mut self,
    ) -> Result<Option<((String, Result<Message<H>, Status>), Self)>, Status> {
        while let Some(first) = self.frames.try_next().await? {
            if first.header.is_none() && self.failed.as_ref() == Some(&first.id) {
                continue;
            }
            let id = first.id.clone();
            let message = self.assemble(first).await;
            self.failed = message.is_err().then(|| id.clone());
            return Ok(Some(((id, message), self)));
        }
        Ok(None)
    }

    async fn assemble(&mut self, first: Frame<H>) -> Result<Message<H>, Status> {
        let Frame { id, header, mut chunk } = first;
        let Some(Start { size, header, .. }) = header.filter(|it| it.id == id) else {
            return Err(status::invalid(
                "header",
                "in a message's first frame, with the frame's id",
            ));
        };
        if size > MESSAGE_BYTES_MAX {
            return Err(too_large("message", size, MESSAGE_BYTES_MAX));
        }
        let size = size as usize;
        let reservation = self.call.api.budget.reserve(size).await.map_err(status::unavailable)?;
        let mut content = BytesMut::with_capacity(size);
        loop {
            if chunk.offset != content.len() as u64 {
                return Err(status::invalid("chunk.offset", "the size of the chunks before it"));
            }
            if crc32fast::hash(&chunk.data) != chunk.crc32 {
                return Err(mismatch("crc32", "a chunk does not match its crc32"));
            }
            if content.len() + chunk.data.len() > size {
                return Err(mismatch("size", "the chunks exceed the size given in the header"));
            }
            content.extend_from_slice(&chunk.data);
            if content.len() == size {
                return Ok((header, content.freeze(), reservation));
            }
            // An error of the stream is taken too, because it may be temporary.
            let continues = |next: &Result<Frame<H>, Status>| {
                next.as_ref().ok().is_none_or(|it| it.header.is_none() && it.id == id)
            };
            let next = without_stall(Pin::new(&mut self.frames).next_if(continues)).await?;
            let short = || mismatch("size", "the chunks end before the size given in the header");
            chunk = next.ok_or_else(short)??.chunk;
        }
    }
}

fn mismatch(check: &str, text: &str) -> Status {
    Problem::new(Reason::DigestMismatch, text).check(check).into()
}
