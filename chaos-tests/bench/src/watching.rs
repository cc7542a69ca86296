//! Watchers: how long until one is told of a change, and what many of them take of memory.
//!
//! Each watcher is a stream of its own, over connections that many share. Mails come in at a fixed
//! rate; what a watcher is told is timed from the moment that the mail was sent, so it has the
//! commit in it, and from the moment that the sender was told.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::watch_mailboxes_response::Event;
use dag_api::mailbox::v1::{
    DeliverHeader, DeliverMessageRequest, MailboxRef, WatchMailboxesRequest, WatchedMailbox,
};
use local_cluster::mail::Pool;
use tokio::sync::mpsc;
use tonic::transport::Channel;

use crate::arena::{Arena, Target};
use crate::report::Report;
use crate::statistics::{Latencies, sampled};

/// Streams of one connection.
const STREAMS: usize = 100;
/// Between two samples of memory.
const EVERY: Duration = Duration::from_secs(2);

/// A mailbox by its number, and a mod-sequence of it.
type Change = (usize, u64);

fn reference(target: &Target, number: usize) -> MailboxRef {
    let mailbox_id = target.mailboxes[number].mailbox_id.clone();
    MailboxRef { mailbox_id, database_id: target.database, ..MailboxRef::default() }
}

/// Opens a watch; it has begun on return.
async fn watch(
    channel: Channel,
    target: &Target,
    number: usize,
    told: mpsc::UnboundedSender<(Change, Instant)>,
) -> anyhow::Result<()> {
    let watched = WatchedMailbox { mailbox: Some(reference(target, number)), since_modseq: None };
    let asked = WatchMailboxesRequest { mailboxes: vec![watched], heartbeat_ms: 30_000 };
    let mut service = MailboxServiceClient::new(channel);
    let mut events = service.watch_mailboxes(asked).await?.into_inner();
    events.message().await?.context("a watch begins with a heartbeat")?;
    tokio::spawn(async move {
        while let Ok(Some(response)) = events.message().await {
            let modseq = match response.event {
                Some(Event::Changed(changed)) => changed.modseq,
                Some(Event::Overflow(overflow)) => overflow.modseq,
                _ => continue,
            };
            if told.send(((number, modseq), Instant::now())).is_err() {
                return;
            }
        }
    });
    Ok(())
}

/// Sends mails at a rate; gives when each change was sent and acknowledged.
async fn deliver(
    channel: Channel,
    target: &Target,
    rate: u64,
    until: Instant,
) -> anyhow::Result<HashMap<Change, (Instant, Instant)>> {
    let pool = Pool::new(64, 2_048);
    let mut timer = tokio::time::interval(Duration::from_micros(1_000_000 / rate.max(1)));
    let mut calls = tokio::task::JoinSet::new();
    let mut count = 0_u64;
    while Instant::now() < until {
        timer.tick().await;
        count += 1;
        let number = (count * 7_919 % target.mailboxes.len() as u64) as usize;
        let content = pool.mail(count);
        let header = DeliverHeader {
            delivery_id: format!("watched-{count}"),
            database_id: target.database,
            envelope_from: "sender@example.net".to_owned(),
            recipients: vec![target.mailboxes[number].clone()],
            size: content.len() as u64,
            ..DeliverHeader::default()
        };
        let asked = DeliverMessageRequest { header: Some(header), content: content.into() };
        let mut service = MailboxServiceClient::new(channel.clone());
        calls.spawn(async move {
            let sent = Instant::now();
            let answer = service.deliver_message(asked).await?.into_inner();
            let delivered = answer.delivered.context("an answer")?;
            let modseq = delivered.results.first().context("one result")?.modseq;
            anyhow::Ok(((number, modseq), (sent, Instant::now())))
        });
    }
    let mut changes = HashMap::new();
    while let Some(done) = calls.join_next().await {
        let (change, times) = done??;
        changes.insert(change, times);
    }
    Ok(changes)
}

/// What is asked for.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Wanted {
    /// Streams
    #[arg(long, default_value_t = 1_000)]
    pub watchers: usize,
    /// Mailboxes that get mail; watchers share them, and with fewer watchers some are not watched
    #[arg(long, default_value_t = 1_000)]
    pub mailboxes: usize,
    /// Mails a second
    #[arg(long, default_value_t = 200)]
    pub rate: u64,
}

/// So many watchers, for so long.
pub async fn run(
    folder: &Path,
    wanted: Wanted,
    seconds: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let Wanted { watchers, rate, .. } = wanted;
    let mailboxes = wanted.mailboxes.max(1);
    let arena = Arena::up(folder, "three-node", 1, mailboxes).await?;
    let target = &arena.databases[0];
    let node = arena.active(target.database).await?;
    let memory_before = arena.anonymous_mib();
    let (told, mut heard) = mpsc::unbounded_channel();
    let mut channel = arena.channel(&node).await?;
    for watcher in 0..watchers {
        if watcher % STREAMS == 0 {
            channel = arena.channel(&node).await?;
        }
        watch(channel.clone(), target, watcher % mailboxes, told.clone()).await?;
    }
    let deliveries = deliver(arena.channel(&node).await?, target, rate, Instant::now() + seconds);
    let (mut sent, memory) = sampled(EVERY, deliveries, || Ok(arena.anonymous_mib())).await?;
    sent.retain(|(mailbox, _), _| *mailbox < watchers);
    // What is still on its way.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (mut latency, mut after) = (Latencies::default(), Latencies::default());
    let mut mails = HashSet::new();
    while let Ok((change, at)) = heard.try_recv() {
        let Some((begun, acknowledged)) = sent.get(&change) else { continue };
        latency.add(at - *begun);
        after.add(at.saturating_duration_since(*acknowledged));
        mails.insert(change);
    }
    // Two mails into one mailbox at once may be told together, as of the later one.
    ensure!(mails.len() * 10 >= sent.len() * 9, "{} of {} were told", mails.len(), sent.len());
    let subject = format!("{watchers} watchers of {mailboxes} mailboxes, {rate} messages a second");
    let figures = [
        ("notifications", latency.count() as f64),
        ("messages whose watchers were notified", mails.len() as f64),
        ("from sending to the notification, p50, ms", latency.millis(0.5)),
        ("from sending to the notification, p99, ms", latency.millis(0.99)),
        ("from the acknowledgement to the notification, p99, ms", after.millis(0.99)),
        ("memory of all nodes before the watchers came, MiB", memory_before),
    ];
    report.figures(&subject, &figures)?;
    report.series(format!("{subject}, memory of all nodes every {EVERY:?}, MiB"), memory)?;
    arena.verify()
}
