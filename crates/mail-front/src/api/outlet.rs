//! Responses that are streams.
//!
//! The transport does not poll a stream whose caller does not read. Work that waited there would keep its turn in a
//! queue, and unread data would fill the window of a connection to a node that all sessions share. A task of its own
//! therefore produces each stream, into a short queue.

use std::time::Duration;

use dag_client::{Problem, Reason};
use futures::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Code, Response, Status};

use super::call::Call;
use super::status;

const UNREAD_MAX: usize = 4;

/// Marks a response whose result is counted when it ends.
#[derive(Clone)]
pub struct Streamed;

pub struct Outlet<T> {
    sender: mpsc::Sender<T>,
    patience: Duration,
}

impl<T> Outlet<T> {
    /// Waits for room for a response that has been ready since then. Fails if the caller does not read.
    pub async fn room(&self, since: Instant) -> Result<mpsc::Permit<'_, T>, Status> {
        let room =
            timeout_at(since + self.patience, self.sender.reserve()).await.map_err(|_| {
                let text = format!(
                    "the caller has not read this stream for {:?}; read responses as they arrive",
                    self.patience
                );
                Problem::new(Reason::LimitExceeded, text).check("unread_responses")
            })?;
        room.map_err(|_| Status::cancelled("the caller has left"))
    }

    pub async fn send(&self, response: T) -> Result<(), Status> {
        self.room(Instant::now()).await.map(|room| room.send(response))
    }

    /// Drops the response if earlier ones are still waiting.
    pub fn offer(&self, response: T) {
        drop(self.sender.try_send(response));
    }
}

/// Runs `produce` until it ends, the caller leaves or the call is interrupted.
pub fn respond<Q, T: Send + 'static, Fut>(
    request: tonic::Request<Q>,
    produce: impl FnOnce(Call, Q, Outlet<T>) -> Fut,
) -> Response<BoxStream<T>>
where
    Fut: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (call, request) = Call::of(request);
    let (sender, responses) = mpsc::channel(UNREAD_MAX);
    let patience = call.api.gateway.settings.patience_seconds;
    let work =
        Box::pin(produce(call.clone(), request, Outlet { sender: sender.clone(), patience }));
    let task = tokio::spawn(async move {
        let open = &call.api.gateway.metrics.api_streams;
        open.inc();
        let result = tokio::select! {
            biased;
            () = sender.closed() => Ok(()),
            status = call.interruption(Duration::ZERO) => Err(status),
            result = work => result,
        };
        open.dec();
        call.count(result.as_ref().map_or_else(Status::code, |()| Code::Ok));
        result
    });
    let end = stream::once(task).filter_map(|result| {
        std::future::ready(result.unwrap_or_else(|_| Err(status::task_failed())).err().map(Err))
    });
    let mut response = Response::new(ReceiverStream::new(responses).map(Ok).chain(end).boxed());
    response.extensions_mut().insert(Streamed);
    response
}
