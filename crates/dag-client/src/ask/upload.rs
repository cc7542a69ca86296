//! Attempts that carry a large message, which a slow link cannot deliver within the usual time.
//!
//! The slow link may lie before the node or between the node and its majority. Starting again would help in neither
//! case, so an attempt lasts while its node shows signs of life. It has a connection to itself, because on the shared
//! one its bytes would delay the pings and all other calls until they fail.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_api::mailbox::v1::locate_folder_request::Folder;
use dag_api::mailbox::v1::{CommitToken, LocateFolderRequest, LocateMailboxRequest};
use dag_api::{Problem, convert};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{Answer, Attempt, Question, Shared, service};
use crate::nodes::Node;
use crate::trial::Trial;

/// Fewer bytes need no more than the usual time on any usable link.
const SMALL_BYTES: usize = 64 << 10;
/// So many attempts are credited with their time, or a database that rejects each would be tried for ever.
const CREDITS: u32 = 4;
/// A node that has a whole message is given the time to replicate it at this rate, which is 1 Mbit/s.
const REPLICATED_BYTES_PER_MS: u64 = 125;
/// How often a node is asked to confirm a late success before the message is sent again.
const CONFIRMATIONS: u32 = 3;
const IDLE_CONNECTIONS_MAX: usize = 32;
/// A connection without pings is not trusted for longer.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// How many bytes the transport has taken, and when it last took some. Flow control keeps that within about a MiB of
/// what the node has received.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Mutex<(u64, Instant)>>);

/// The connections of finished uploads, which spare the next ones a handshake and TCP's slow start.
#[derive(Default)]
pub(crate) struct IdleConnections(Mutex<Vec<(Node, Instant)>>);

/// The attempts of one upload.
pub(super) struct Upload<'a> {
    shared: &'a Shared,
    question: &'a Question,
    credits: u32,
    /// How long a node may take for a sign of life. It grows whenever one has taken longer.
    silence: Duration,
}

impl Progress {
    fn new() -> Self {
        Self(Arc::new(Mutex::new((0, Instant::now()))))
    }

    pub(crate) fn add(&self, bytes: usize) {
        let mut progress = self.0.lock().expect("nobody panics while holding it");
        *progress = (progress.0 + bytes as u64, Instant::now());
    }

    fn get(&self) -> (u64, Instant) {
        *self.0.lock().expect("nobody panics while holding it")
    }
}

impl IdleConnections {
    fn take(&self, node: &Node) -> Option<Node> {
        let mut idle = self.recent();
        let position = idle.iter().rposition(|(it, _)| it.endpoint == node.endpoint)?;
        Some(idle.remove(position).0)
    }

    fn put(&self, connection: Node) {
        let mut idle = self.recent();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((connection, Instant::now()));
        }
    }

    fn recent(&self) -> MutexGuard<'_, Vec<(Node, Instant)>> {
        let mut idle = self.0.lock().expect("nobody panics while holding it");
        idle.retain(|(_, since)| since.elapsed() < IDLE_TIME);
        idle
    }
}

impl<'a> Upload<'a> {
    /// `None` for a question that carries no large message.
    pub(super) fn of(shared: &'a Shared, question: &'a Question) -> Option<Self> {
        let silence = shared.options.attempt * 3 / 2;
        let upload = Self { shared, question, credits: CREDITS, silence };
        (question.upload_bytes > SMALL_BYTES).then_some(upload)
    }

    /// Returns `None` if the node did not respond in time. The confirmation of a late success moves `until`.
    pub(super) async fn attempt<T, Fut: Future<Output = Answer<T>>>(
        &mut self,
        node: &Node,
        until: &mut Instant,
        trial: &mut Trial,
        call: impl Fn(Attempt) -> Fut,
    ) -> Option<Answer<T>> {
        let Shared { options, nodes, idle_connections, .. } = self.shared;
        let own = idle_connections.take(node).unwrap_or_else(|| nodes.unshared(node));
        let (start, progress, deadline) = (Instant::now(), Progress::new(), trial.deadline());
        let attempt = Attempt {
            until: None,
            progress: Some(progress.clone()),
            ..Attempt::new(&own, *until, self.question.reason.clone())
        };
        let patience = async {
            while Instant::now() < deadline + self.credit(start, &progress) {
                sleep_until(deadline + self.credit(start, &progress)).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = call(attempt) => Some(answer),
            () = patience => None,
            () = self.silence(node, &progress) => None,
        };
        let credit = self.credit(start, &progress).min(start.elapsed());
        if credit > options.attempt {
            self.credits -= 1;
            trial.extend(credit);
        }
        match &answer {
            None => self.silence += options.attempt,
            Some(Ok((_, token))) => {
                if Instant::now() > *until {
                    *until = self.confirm(&own, token.as_ref()).await?;
                }
                idle_connections.put(own);
            }
            Some(Err(status)) => {
                if Problem::from_status(status).is_some_and(|it| it.is_retryable()) {
                    idle_connections.put(own);
                }
            }
        }
        answer
    }

    /// The time of an attempt that does not count against the patience.
    fn credit(&self, start: Instant, progress: &Progress) -> Duration {
        let (bytes, last) = progress.get();
        match self.credits {
            0 => Duration::ZERO,
            _ if bytes < self.question.upload_bytes as u64 => last - start,
            _ => last - start + Duration::from_millis(bytes / REPLICATED_BYTES_PER_MS),
        }
    }

    /// Returns once the node neither takes bytes nor responds to a lookup.
    async fn silence(&self, node: &Node, progress: &Progress) {
        let pause = self.shared.options.attempt / 2;
        sleep(pause).await;
        // On the shared connection, a ping that is late on the busy link would fail the lookup.
        let node = self.shared.nodes.unshared(node);
        let mut heard = Instant::now();
        while heard.max(progress.get().1).elapsed() < self.silence {
            let lookup = timeout(self.silence, service(&node).locate_mailbox(self.lookup())).await;
            let Ok(response) = lookup else { continue };
            if response.err().is_none_or(|status| Problem::from_status(&status).is_some()) {
                heard = Instant::now();
            }
            sleep(pause).await;
        }
    }

    /// A late success may come from a site that has been replaced since. It counts only if the same copy then serves
    /// a linearizable read within an ordinary attempt, whose end is returned.
    async fn confirm(&self, node: &Node, token: Option<&CommitToken>) -> Option<Instant> {
        let history = |token: Option<&CommitToken>| {
            convert::token(token).ok().map(|it| (it.database, it.lineage, it.generation))
        };
        for _ in 0..CONFIRMATIONS {
            let until = Instant::now() + self.shared.options.attempt;
            let mut service = service(node);
            let read = async {
                let mailbox = service.locate_mailbox(self.lookup()).await?.into_inner().mailbox;
                let folder = Some(Folder::Path(String::new()));
                service.locate_folder(LocateFolderRequest { mailbox, folder }).await
            };
            match timeout_at(until, read).await {
                Ok(Ok(read)) => {
                    let is_same = history(read.get_ref().token.as_ref()) == history(token);
                    return is_same.then_some(until);
                }
                _ => sleep(self.shared.options.pause_max).await,
            }
        }
        None
    }

    fn lookup(&self) -> LocateMailboxRequest {
        LocateMailboxRequest { mailbox: Some(self.question.subject.clone()), authoritative: false }
    }
}
