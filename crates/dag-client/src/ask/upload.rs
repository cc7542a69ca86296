//! Attempts that carry a large message, which a slow link cannot deliver within the usual time.
//!
//! The first attempt is an ordinary one, and ends as soon as it falls behind `upload_bytes_per_second`. If it gets no
//! response, the following ones are *patient*: the patience does not run while their bytes flow. Each has a connection
//! of its own, because on the shared one its bytes would delay the pings and all other calls until they fail.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dag_api::Problem;
use dag_api::mailbox::v1::LocateMailboxRequest;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Answer, Attempt, Question, Shared, service};
use crate::error::was_never_sent;
use crate::nodes::Node;
use crate::trial::Trial;

/// Fewer bytes need no more than the usual time on any usable link.
const SMALL_BYTES: usize = 64 << 10;
/// So many attempts are credited with their time, or a database that rejects each would be tried for ever.
const CREDITS: u32 = 4;

/// How many bytes the transport has taken, and when it last took some. Flow control keeps that within about a MiB of
/// what the node has received.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Mutex<(u64, Instant)>>);

/// The attempts of one upload.
pub(super) struct Upload<'a> {
    shared: &'a Shared,
    question: &'a Question,
    pub(super) is_patient: bool,
    credits: u32,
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

impl<'a> Upload<'a> {
    /// `None` for a question that carries no large message.
    pub(super) fn of(shared: &'a Shared, question: &'a Question) -> Option<Self> {
        let upload = Self { shared, question, is_patient: false, credits: CREDITS };
        (question.upload_bytes > SMALL_BYTES).then_some(upload)
    }

    /// Returns `None` if the node did not respond in time. A patient attempt moves `until`.
    pub(super) async fn attempt<T, Fut: Future<Output = Answer<T>>>(
        &mut self,
        node: &Node,
        until: &mut Instant,
        trial: &mut Trial,
        call: impl Fn(Attempt) -> Fut,
    ) -> Option<Answer<T>> {
        if self.is_patient {
            let answer = self.patient(node, trial, call).await;
            *until = Instant::now() + self.shared.options.attempt;
            return answer;
        }
        let (options, progress) = (&self.shared.options, Progress::new());
        let due = Instant::now() + options.attempt;
        let limit = || (*until).min(due + options.upload_time(progress.get().0));
        let attempt = self.prepare(node, Some(*until), &progress);
        let answer = before(limit, call(attempt)).await;
        self.is_patient = match &answer {
            None => true,
            Some(Ok(_)) => false,
            Some(Err(status)) => Problem::from_status(status).is_none() && !was_never_sent(status),
        };
        answer
    }

    async fn patient<T, Fut: Future<Output = Answer<T>>>(
        &mut self,
        node: &Node,
        trial: &mut Trial,
        call: impl Fn(Attempt) -> Fut,
    ) -> Option<Answer<T>> {
        let usual = self.shared.options.attempt;
        let node = self.shared.nodes.unshared(node);
        // Without pings, a frozen node would be noticed only at the end of the patience.
        let mailbox = Some(self.question.subject.clone());
        let greeting = LocateMailboxRequest { mailbox, authoritative: false };
        if let Err(status) = timeout(usual, service(&node).locate_mailbox(greeting)).await.ok()?
            && Problem::from_status(&status).is_none()
        {
            return Some(Err(status));
        }
        let (start, progress) = (Instant::now(), Progress::new());
        let has_credit = self.credits > 0;
        let flowed = || {
            if has_credit { progress.get().1.duration_since(start) } else { Duration::ZERO }
        };
        let deadline = trial.deadline();
        let answer =
            before(|| deadline + flowed(), call(self.prepare(&node, None, &progress))).await;
        if flowed() > usual {
            self.credits -= 1;
            trial.extend(flowed());
        }
        answer
    }

    fn prepare(&self, node: &Node, until: Option<Instant>, progress: &Progress) -> Attempt {
        let reason = self.question.reason.clone();
        let channel = node.channel.clone();
        Attempt { service: service(node), channel, until, reason, progress: Some(progress.clone()) }
    }
}

/// A timeout whose end may move later.
async fn before<T>(limit: impl Fn() -> Instant, work: impl Future<Output = T>) -> Option<T> {
    let mut work = std::pin::pin!(work);
    loop {
        match timeout_at(limit(), &mut work).await {
            Ok(done) => return Some(done),
            Err(_) if limit() <= Instant::now() => return None,
            Err(_) => {}
        }
    }
}
