//! The clients of a measurement: few microseconds for each delivery, so that the nodes are what is
//! measured.
//!
//! In a closed loop a client sends its next mail when the last one is acknowledged. With sessions
//! all clients of a database share one stream, as the deliveries of a front end do; one task per
//! database reads the answers and sends the next mail of the client that was answered. With calls
//! each client is a task of its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use dag_api::mailbox::v1::deliver_messages_response::Outcome;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::{
    BodyChunk, DeliverHeader, DeliverMessageRequest, DeliverMessagesRequest,
};
use futures::stream::{FuturesUnordered, TryStreamExt as _};
use local_cluster::mail::Pool;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;

use crate::arena::{Arena, Target};
use crate::statistics::Latencies;

/// How deliveries travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Way {
    /// One stream per database.
    Session,
    /// A call for each delivery.
    Unary,
}

impl Way {
    /// As on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Session => "session",
            Self::Unary => "unary",
        }
    }
}

/// What a loop did while it was counted.
#[derive(Debug, Default)]
pub struct Tally {
    /// From sending to acknowledgement.
    pub latency: Latencies,
    /// Deliveries acknowledged.
    pub acknowledged: u64,
    /// Deliveries refused, or not answered in time; a closed loop sends each again as a new one.
    pub refused: u64,
    /// Bytes of the mails acknowledged.
    pub bytes: u64,
}

impl Tally {
    fn add(&mut self, size: usize, took: Duration) {
        self.acknowledged += 1;
        self.bytes += size as u64;
        self.latency.add(took);
    }

    async fn of_all(mut loops: JoinSet<anyhow::Result<Self>>) -> anyhow::Result<Self> {
        let mut sum = Self::default();
        while let Some(done) = loops.join_next().await {
            let tally = done??;
            sum.latency.merge(&tally.latency);
            sum.acknowledged += tally.acknowledged;
            sum.refused += tally.refused;
            sum.bytes += tally.bytes;
        }
        Ok(sum)
    }
}

/// When a loop begins to count, and when it ends.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    /// Deliveries acknowledged before are warm-up.
    pub from: Instant,
    /// Nothing is sent from here on.
    pub to: Instant,
}

impl Window {
    /// Counts for so long, without a warm-up.
    pub fn from_now(length: Duration) -> Self {
        let from = Instant::now();
        Self { from, to: from + length }
    }

    /// Counts for so long, from two seconds after now.
    pub fn after_warm_up(length: Duration) -> Self {
        let from = Instant::now() + Duration::from_secs(2);
        Self { from, to: from + length }
    }
}

/// What all loops of a measurement share.
pub struct Supply {
    pool: Pool,
    size: usize,
    /// Makes delivery ids of different runs different.
    run: u64,
}

impl Supply {
    /// Mails of one size.
    pub fn new(size: usize, run: u64) -> Arc<Self> {
        Arc::new(Self { pool: Pool::new(64, size), size, run })
    }

    fn header(&self, target: &Target, client: usize, count: u64) -> DeliverHeader {
        let mailbox = &target.mailboxes[client % target.mailboxes.len()];
        DeliverHeader {
            delivery_id: format!("{}-{}-{client}-{count}", self.run, target.database),
            database_id: target.database,
            envelope_from: "sender@example.net".to_owned(),
            recipients: vec![mailbox.clone()],
            size: self.size as u64,
            ..DeliverHeader::default()
        }
    }

    /// Equal bodies are stored once: no mail of a run, nor of another one, is like this.
    fn mail(&self, client: usize, count: u64) -> Bytes {
        self.pool.mail((self.run << 40) | (client as u64 * 1_000_000_000 + count)).into()
    }

    fn frame(&self, target: &Target, client: usize, count: u64) -> DeliverMessagesRequest {
        let header = self.header(target, client, count);
        let data = self.mail(client, count);
        let crc32 = crc32fast::hash(&data);
        DeliverMessagesRequest {
            delivery_id: header.delivery_id.clone(),
            header: Some(header),
            chunk: Some(BodyChunk { offset: 0, data, crc32 }),
        }
    }
}

/// Runs a closed loop of so many clients over all databases of the arena.
pub async fn closed(
    arena: &Arena,
    supply: &Arc<Supply>,
    clients: usize,
    way: Way,
    window: Window,
) -> anyhow::Result<Tally> {
    let mut loops = JoinSet::new();
    for (place, target) in arena.databases.iter().enumerate() {
        let share =
            clients / arena.databases.len() + usize::from(place < clients % arena.databases.len());
        if share == 0 {
            continue;
        }
        let node = arena.active(target.database).await?;
        match way {
            Way::Session => {
                let channel = arena.channel(&node).await?;
                let (supply, target) = (supply.clone(), target.clone());
                loops.spawn(session(channel, supply, target, share, window));
            }
            Way::Unary => {
                // As many connections as front ends would have, not one per client.
                let mut channels = Vec::new();
                for _ in 0..share.div_ceil(16) {
                    channels.push(arena.channel(&node).await?);
                }
                for client in 0..share {
                    let channel = channels[client % channels.len()].clone();
                    let (supply, target) = (supply.clone(), target.clone());
                    loops.spawn(unary(channel, supply, target, client, window));
                }
            }
        }
    }
    Tally::of_all(loops).await
}

/// Delivers messages of 50 KB from 16 clients until so many bytes are acknowledged.
pub async fn fill(arena: &Arena, way: Way, mut bytes: u64) -> anyhow::Result<()> {
    let mut run = 100;
    while bytes > 0 {
        let (supply, window) = (Supply::new(51_200, run), Window::from_now(Duration::from_secs(2)));
        bytes = bytes.saturating_sub(closed(arena, &supply, 16, way, window).await?.bytes);
        run += 1;
    }
    Ok(())
}

/// Runs a closed loop against another system: `deliver` stores a mail for the client of that number.
pub async fn closed_by(
    supply: &Supply,
    clients: usize,
    window: Window,
    deliver: impl AsyncFn(usize, Bytes) -> anyhow::Result<()>,
) -> anyhow::Result<Tally> {
    let send = async |client: usize, count: u64| {
        let since = Instant::now();
        deliver(client, supply.mail(client, count)).await.map(|()| (client, count, since))
    };
    let mut open: FuturesUnordered<_> = (0..clients).map(|client| send(client, 1)).collect();
    let mut tally = Tally::default();
    while let Some((client, count, since)) = open.try_next().await? {
        let now = Instant::now();
        if (window.from..window.to).contains(&now) {
            tally.add(supply.size, now - since);
        }
        if now < window.to {
            open.push(send(client, count + 1));
        }
    }
    Ok(tally)
}

async fn session(
    channel: Channel,
    supply: Arc<Supply>,
    target: Target,
    clients: usize,
    window: Window,
) -> anyhow::Result<Tally> {
    let mut service = MailboxServiceClient::new(channel);
    let (frames, queue) = mpsc::unbounded_channel();
    let mut sent = vec![(0_u64, Instant::now()); clients];
    for (client, (count, _)) in sent.iter_mut().enumerate() {
        *count += 1;
        frames.send(supply.frame(&target, client, *count)).context("the stream is open")?;
    }
    let answers = service.deliver_messages(UnboundedReceiverStream::new(queue)).await?;
    let mut answers = answers.into_inner();
    let mut tally = Tally::default();
    let mut open = clients;
    while open > 0 {
        let answer = answers.message().await?.context("the node ended the session")?;
        let now = Instant::now();
        let client = client_of(&answer.delivery_id)?;
        let (count, since) = &mut sent[client];
        match answer.outcome.context("an answer has an outcome")? {
            Outcome::Delivered(_) if now >= window.from && now < window.to => {
                tally.add(supply.size, now - *since);
            }
            Outcome::Delivered(_) => {}
            Outcome::Failure(_) if now < window.from => {}
            Outcome::Failure(failure) if failure.reason == "OVERLOADED" => tally.refused += 1,
            Outcome::Failure(failure) => bail!("{}: {}", failure.reason, failure.message),
        }
        if now < window.to {
            (*count, *since) = (*count + 1, now);
            let frame = supply.frame(&target, client, *count);
            frames.send(frame).ok().context("the stream is open")?;
        } else {
            open -= 1;
        }
    }
    Ok(tally)
}

/// The third of the four parts of a delivery id.
fn client_of(delivery_id: &str) -> anyhow::Result<usize> {
    let part = delivery_id.split('-').nth(2).context("an id of ours has four parts")?;
    Ok(part.parse()?)
}

async fn unary(
    channel: Channel,
    supply: Arc<Supply>,
    target: Target,
    client: usize,
    window: Window,
) -> anyhow::Result<Tally> {
    let mut service = MailboxServiceClient::new(channel);
    let mut tally = Tally::default();
    for count in 1.. {
        let since = Instant::now();
        if since >= window.to {
            break;
        }
        let header = Some(supply.header(&target, client, count));
        let request = DeliverMessageRequest { header, content: supply.mail(client, count) };
        let answer = service.deliver_message(request).await;
        let now = Instant::now();
        match answer {
            Ok(_) if now >= window.from && now < window.to => tally.add(supply.size, now - since),
            Ok(_) => {}
            Err(_) if now < window.from => {}
            Err(status) if status.code() == tonic::Code::ResourceExhausted => tally.refused += 1,
            Err(status) => return Err(status.into()),
        }
    }
    Ok(tally)
}

/// Sends at a fixed rate, whatever the answers do; latency counts from the moment at which a mail
/// was due.
pub async fn open(
    arena: &Arena,
    supply: &Arc<Supply>,
    rate: u64,
    window: Window,
) -> anyhow::Result<Tally> {
    let share = (rate / arena.databases.len() as u64).max(1);
    let mut loops = JoinSet::new();
    for target in &arena.databases {
        let node = arena.active(target.database).await?;
        let channel = arena.channel(&node).await?;
        loops.spawn(open_session(channel, supply.clone(), target.clone(), share, window));
    }
    Tally::of_all(loops).await
}

async fn open_session(
    channel: Channel,
    supply: Arc<Supply>,
    target: Target,
    rate: u64,
    window: Window,
) -> anyhow::Result<Tally> {
    let mut service = MailboxServiceClient::new(channel);
    let (frames, queue) = mpsc::unbounded_channel();
    let begin = Instant::now();
    let due = move |count: u64| begin + Duration::from_nanos(count * 1_000_000_000 / rate);
    let sender = {
        let (supply, target) = (supply.clone(), target.clone());
        async move {
            for count in 0.. {
                let at = due(count);
                if at >= window.to {
                    break;
                }
                tokio::time::sleep_until(at.into()).await;
                if frames.send(supply.frame(&target, 0, count)).is_err() {
                    break;
                }
            }
        }
    };
    let mut answers =
        service.deliver_messages(UnboundedReceiverStream::new(queue)).await?.into_inner();
    let sender = tokio::spawn(sender);
    let mut tally = Tally::default();
    while let Some(answer) = answers.message().await? {
        let now = Instant::now();
        let count: u64 = answer.delivery_id.rsplit('-').next().unwrap_or_default().parse()?;
        match answer.outcome.context("an answer has an outcome")? {
            Outcome::Delivered(_) if due(count) >= window.from => {
                tally.add(supply.size, now.saturating_duration_since(due(count)));
            }
            Outcome::Delivered(_) => {}
            Outcome::Failure(failure) if is_passing(&failure.reason) => tally.refused += 1,
            Outcome::Failure(failure) => bail!("{}: {}", failure.reason, failure.message),
        }
    }
    sender.await?;
    Ok(tally)
}

/// What a machine that is busy with something else may answer; half an hour goes on all the same.
fn is_passing(reason: &str) -> bool {
    matches!(reason, "OVERLOADED" | "OUTCOME_UNKNOWN" | "NO_QUORUM")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dag_api::mailbox::v1::Recipient;

    #[test]
    fn a_delivery_id_tells_which_client_was_answered() {
        let supply = Supply::new(1_000, 7);
        let target = Target { database: 16, mailboxes: vec![Recipient::default()] };
        let frame = supply.frame(&target, 5, 9);
        assert_eq!(frame.delivery_id, "7-16-5-9");
        assert_eq!(client_of(&frame.delivery_id).expect("ours"), 5);
        let chunk = frame.chunk.expect("the whole mail");
        assert_eq!((chunk.data.len(), chunk.crc32), (1_000, crc32fast::hash(&chunk.data)));
    }

    #[test]
    fn a_latency_is_found_again_as_it_was_added() {
        let mut tally = Tally::default();
        for millis in 1..=100 {
            tally.add(10, Duration::from_millis(millis));
        }
        let median = tally.latency.micros(0.5);
        assert!(median.abs_diff(50_000) < 100, "{median} us");
        assert_eq!((tally.acknowledged, tally.bytes), (100, 1_000));
    }

    #[test]
    fn no_two_mails_of_a_run_are_equal() {
        let supply = Supply::new(1_000, 1);
        assert_ne!(supply.mail(1, 64), supply.mail(2, 64));
        assert_ne!(supply.mail(1, 64), supply.mail(1, 128));
    }
}
