//! The tasks that ask nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dag_admin::admin::{Client, client, in_words};
use dag_admin::target::Known;
use dag_admin::verdict::State;
use dag_admin::way::Way;
use dag_api::admin::v1::{GetStatusResponse, LintDagRequest, LintFinding, PollStatusRequest};
use tokio::time::{sleep, sleep_until};
use tonic::Status;
use tonic::transport::Channel;
use units::HostPort;

use super::{Link, Watch};

/// How often a node is asked whether anything has changed.
const EVERY: Duration = Duration::from_millis(500);
/// How often a lost node is tried again.
const SLOWLY: Duration = Duration::from_secs(1);
/// How long a node may take to connect or respond.
const LIMIT: Duration = Duration::from_secs(3);
/// From this number of copies, a whole status costs a node noticeable time.
const MANY_COPIES: usize = 400;
/// The layout is checked this often while nothing changes, and at most this often while something does.
const LINTED: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(2));

/// What is known of one address.
#[derive(Debug, Clone)]
pub(super) struct Contact {
    pub node: Known,
    /// It is in the settings or has responded before, so its silence means something.
    pub is_expected: bool,
    pub is_configured: bool,
    pub channel: Option<Channel>,
    /// None while it does not respond.
    pub answer: Option<Answer>,
    /// Why it does not respond. None during the first attempt.
    pub failure: Option<String>,
}

impl Contact {
    pub fn new(node: Known, is_configured: bool) -> Self {
        let is_expected = is_configured;
        Self { node, is_expected, is_configured, channel: None, answer: None, failure: None }
    }
}

/// A node's latest word.
#[derive(Debug, Clone)]
pub(super) struct Answer {
    pub status: Arc<GetStatusResponse>,
    /// When `status` arrived.
    pub fetched: Instant,
    /// When the node last confirmed that only ages and queues have changed since.
    pub confirmed: Instant,
    /// How long it had not heard from a control leader then.
    pub leader_age_ms: u64,
    /// 0 if the whole status is needed next time.
    pub digest: u64,
    pub access_revision: u64,
}

impl Answer {
    pub fn whole(status: GetStatusResponse, now: Instant) -> Self {
        let (leader_age_ms, status) = (leader_age_ms(&status), Arc::new(status));
        let (fetched, confirmed) = (now, now);
        Self { status, fetched, confirmed, leader_age_ms, digest: 0, access_revision: 0 }
    }
}

fn leader_age_ms(status: &GetStatusResponse) -> u64 {
    status.age.as_ref().map_or(u64::MAX, |age| age.age_ms)
}

/// Keeps the contact at this address current.
pub(super) async fn status(watch: Watch, address: HostPort) {
    loop {
        let way = (watch.0.way)();
        let failure = match way.connect(&address, LIMIT).await {
            Ok(channel) => follow(&watch, &address, &way, channel).await,
            Err(failure) => failure,
        };
        let why = in_words(&failure);
        update(&watch, &address, |contact| {
            if contact.failure.is_none() {
                tracing::info!(peer = %contact.node, why, "a node gives no status");
            }
            (contact.channel, contact.answer) = (None, None);
            contact.failure.replace(why.clone()) != Some(why)
        });
        sleep(SLOWLY).await;
    }
}

/// `change` returns whether the snapshot should follow immediately.
fn update(watch: &Watch, address: &HostPort, change: impl FnOnce(&mut Contact) -> bool) {
    if watch.0.contacts().get_mut(address).is_some_and(change) {
        watch.0.news.notify_one();
    }
}

/// Asks over one connection until a call fails.
async fn follow(watch: &Watch, address: &HostPort, way: &Way, channel: Channel) -> Status {
    let mut client = client(way, channel.clone());
    let mut last = None::<Answer>;
    loop {
        let begun = tokio::time::Instant::now();
        let answer = {
            let snapshot = watch.current();
            let is_shown = snapshot.source.as_ref() == Some(address);
            let lasts = |it: &Answer| {
                it.fetched.elapsed() < lifetime(&it.status, is_shown, snapshot.verdict.state)
            };
            poll(way, &mut client, last.take().filter(lasts)).await
        };
        let answer = match answer {
            Ok(answer) => answer,
            Err(failure) => return failure,
        };
        update(watch, address, |contact| {
            if contact.failure.take().is_some() {
                tracing::info!(peer = %contact.node, "a node gives its status again");
            }
            if let Some(node) = answer.status.answered_by.as_ref().filter(|it| it.node_id != 0) {
                contact.node.id = Some(node.node_id);
            }
            (contact.is_expected, contact.channel) = (true, Some(channel.clone()));
            contact.answer.replace(answer.clone()).is_none_or(|old| old.digest != answer.digest)
        });
        last = Some(answer);
        sleep_until(begun + EVERY).await;
    }
}

/// Has the node confirm `last`, or replace it.
async fn poll(way: &Way, client: &mut Client, last: Option<Answer>) -> Result<Answer, Status> {
    let known_digest = last.as_ref().map_or(0, |last| last.digest);
    let request = PollStatusRequest { known_digest, summary_only: false };
    let response = way.answer(LIMIT, client.poll_status(request)).await?;
    let (status, now) = (response.status.unwrap_or_default(), Instant::now());
    let access_revision = response.access_revision;
    match last {
        _ if response.whole => {
            Ok(Answer { digest: response.digest, access_revision, ..Answer::whole(status, now) })
        }
        Some(last) => Ok(Answer {
            confirmed: now,
            leader_age_ms: leader_age_ms(&status),
            digest: if status.starting == last.status.starting { last.digest } else { 0 },
            access_revision,
            ..last
        }),
        None => Err(Status::internal("sent no status")),
    }
}

/// For how long a status is used although its ages, queues and countdowns have moved on. Only the shown one needs
/// them, and the others only as witnesses of a failure.
fn lifetime(status: &GetStatusResponse, is_shown: bool, state: State) -> Duration {
    let is_large = status.copies.len() >= MANY_COPIES;
    let seconds = match (is_shown, state) {
        (true, State::Well | State::AtRisk) if is_large => 4,
        (true, _) => 1,
        (false, State::Well) => 30,
        (false, _) if is_large => 5,
        (false, _) => 2,
    };
    Duration::from_secs(seconds) - EVERY / 2
}

/// What a node last said about the weaknesses of the DAG's layout.
#[derive(Debug, Clone, Default)]
pub struct Lint {
    /// The most serious first.
    pub findings: Arc<[LintFinding]>,
    /// None until a node has responded.
    pub drift: Option<Arc<dag_api::admin::v1::DriftReport>>,
    /// Which node said so, and when. None if none has yet.
    pub source: Option<(String, Instant)>,
    /// Why the latest attempt failed.
    pub failure: Option<String>,
}

pub(super) async fn lint(watch: Watch) {
    loop {
        let snapshot = watch.current();
        let (turn, is_live) = (snapshot.turn, snapshot.is_live());
        let is_large = snapshot.best().is_some_and(|it| it.copies.len() >= MANY_COPIES);
        drop(snapshot);
        let link = watch.links().into_iter().next().filter(|_| is_live);
        if let Some((mut client, Link { node, .. })) = link.and_then(|it| Some((it.client()?, it)))
        {
            let answer = (watch.0.way)().answer(LIMIT, client.lint_dag(LintDagRequest {})).await;
            {
                let mut lint = watch.0.lint.lock().expect("no panic while held");
                match answer {
                    Ok(answer) => {
                        let source = Some((node.name, Instant::now()));
                        let drift = answer.drift.map(Arc::new);
                        *lint =
                            Lint { findings: answer.findings.into(), drift, source, failure: None };
                    }
                    Err(failure) => {
                        lint.failure = Some(format!("{}: {}", node.name, in_words(&failure)));
                    }
                }
            }
            sleep(if is_large { LINTED.1 * 5 } else { LINTED.1 }).await;
        }
        watch.changed(turn, LINTED.0).await;
    }
}
