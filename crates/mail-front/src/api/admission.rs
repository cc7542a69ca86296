//! Every call passes here. A gRPC message starts with its length, so it is limited and counted before it is buffered.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use dag_api::limits::{MESSAGE_BYTES_MAX, WIRE_BYTES_MAX};
use dag_client::{Problem, Reason};
use futures::{TryStreamExt as _, stream};
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::budget::Reservation;
use super::call::{Api, Call};
use super::outlet::Streamed;
use super::status;
use super::store::HEADER_BYTES_MAX;

/// For a call that is under way at a stop. It is shorter than the wait of the process.
const GRACE: Duration = Duration::from_secs(8);
/// A caller that pauses for longer within a message loses its share of the budget.
const STALL: Duration = Duration::from_secs(10);

/// Passes on the body of a request, and follows the messages in it.
struct Meter {
    api: Arc<Api>,
    frames: BodyDataStream,
    carries_mail: bool,
    /// It ends when the response starts. The requests of a stream come later, and its handler counts what it keeps.
    reservation: Weak<Mutex<Option<Reservation>>>,
    /// What has arrived of the five bytes before the next message.
    prefix: Vec<u8>,
    /// What is missing of the current message.
    left: usize,
}

pub async fn admit(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let metadata = MetadataMap::from_headers(std::mem::take(&mut head.headers));
    let call = Call::new(api.clone(), &metadata);
    head.headers = metadata.into_headers();
    head.extensions.insert(call.clone());
    let reservation = Arc::new(Mutex::new(None));
    let method = head.uri.path().rsplit('/').next();
    let meter = Meter {
        api,
        frames: body.into_data_stream(),
        carries_mail: matches!(method, Some("DeliverMessage" | "AppendMessage")),
        reservation: Arc::downgrade(&reservation),
        prefix: Vec::new(),
        left: 0,
    };
    let body = Body::from_stream(stream::try_unfold(meter, Meter::next));
    let response = tokio::select! {
        biased;
        response = next.run(Request::from_parts(head, body)) => response,
        status = call.interruption(GRACE) => status.into_http(),
    };
    if response.extensions().get::<Streamed>().is_none() {
        let code = response.headers().get(Status::GRPC_STATUS);
        call.count(code.map_or(Code::Ok, |it| Code::from_bytes(it.as_bytes())));
    }
    response
}

/// Waits for the next part of a message that has its share of the budget.
pub async fn without_stall<T>(part: impl Future<Output = T>) -> Result<T, Status> {
    timeout(STALL, part).await.map_err(|_| {
        let text = format!("the rest of the message did not arrive within {STALL:?}");
        status::unavailable(Problem::new(Reason::DeadlineExceeded, text))
    })
}

pub fn too_large(what: &str, bytes: u64, limit: u64) -> Status {
    let text = format!("the {what} is {bytes} bytes; the limit is {limit}");
    Problem::new(Reason::TooLarge, text).limit(bytes, limit).into()
}

impl Meter {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Status> {
        let frame = match self.left {
            0 => self.frames.try_next().await,
            _ => without_stall(self.frames.try_next()).await?,
        };
        let frame = frame.map_err(|error| Status::from_error(error.into_inner()))?;
        let Some(frame) = frame else { return Ok(None) };
        let mut rest = &frame[..];
        loop {
            let known = self.left.min(rest.len());
            self.left -= known;
            let Some((byte, after)) = rest[known..].split_first() else { break };
            rest = after;
            self.prefix.push(*byte);
            if let [_, a, b, c, d] = self.prefix[..] {
                self.prefix.clear();
                self.left = u32::from_be_bytes([a, b, c, d]) as usize;
                self.admit_message().await?;
            }
        }
        Ok(Some((frame, self)))
    }

    async fn admit_message(&mut self) -> Result<(), Status> {
        let bytes = self.left;
        if self.carries_mail && bytes > MESSAGE_BYTES_MAX as usize + HEADER_BYTES_MAX {
            return Err(too_large("message", bytes as u64, MESSAGE_BYTES_MAX));
        }
        if !self.carries_mail && bytes > WIRE_BYTES_MAX {
            return Err(too_large("request", bytes as u64, WIRE_BYTES_MAX as u64));
        }
        if let Some(slot) = self.reservation.upgrade() {
            let reservation = self.api.budget.reserve(bytes).await.map_err(status::unavailable)?;
            *slot.lock().expect("no panic while held") = Some(reservation);
        }
        Ok(())
    }
}
