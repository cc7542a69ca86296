//! Too many deliveries, searches and logins, and what they do to other mail.

use std::cell::Cell;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::mail::Pool;
use tokio::runtime::Builder;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::{GIVE_UP, RETRY, Run, Service};
use crate::front_client::{Wire, dial, user};
use crate::load::{self, Supply, Window};
use crate::statistics::quantile;

const RECIPIENTS: usize = 50;
const MODERATE_SESSIONS: usize = 20;
const HERD_USERS: usize = 1_000;

impl Run<'_> {
    pub(super) async fn flood(&mut self) -> anyhow::Result<()> {
        let databases = self.databases(100);
        let service = self.service(databases, (2 * RECIPIENTS).div_ceil(databases)).await?;
        let mailboxes = service.arena.databases.iter().flat_map(|it| &it.mailboxes);
        let all: Vec<&str> = mailboxes.map(|it| it.address.as_str()).collect();
        let terms = service.terms().await?;
        let moderate = service.rate(&all, MODERATE_SESSIONS, 1, self.seconds).await?;
        self.note("recipients a second at moderate load", moderate);
        let flooded = service.rate(&all, self.clients(100), RECIPIENTS, self.seconds).await?;
        self.note("recipients a second under the flood", flooded);
        self.note("flood / moderate load", flooded / moderate);
        self.note("seconds until all databases serve afterwards", service.write_all(1).await?);
        self.note_elections(&service, terms).await
    }

    pub(super) async fn neighbour(&mut self) -> anyhow::Result<()> {
        let service = self.service(self.databases(9), 1).await?;
        let (busy, seconds, sessions) = (user(0), self.seconds, self.clients(700));
        // It shares its database with the mailbox that is timed.
        service.arena.dagctl(&["mailbox", "create", &busy, "--db", "DB1"])?;
        let terms = service.terms().await?;
        let flood = async { service.rate(&[&busy], sessions, 1, seconds).await.map(drop) };
        self.beside(&service, "beside a flooded mailbox", flood).await?;
        let search = async |_| -> anyhow::Result<()> {
            let mut wire = Wire::imap(dial(service.gateway.imap).await?, 0).await?;
            loop {
                wire.ask(b"t UID SEARCH TEXT \"the to a\"\r\n", "t ").await?;
            }
        };
        let searches = timeout(seconds, try_join_all((0..sessions.min(75)).map(&search)));
        let searches = async { searches.await.map_or(Ok(()), |failed| failed.map(drop)) };
        self.beside(&service, "beside a searched mailbox", searches).await?;
        self.note_elections(&service, terms).await
    }

    pub(super) async fn herd(&mut self) -> anyhow::Result<()> {
        let (service, clients) = (self.service(self.databases(28), 1).await?, self.clients(5_000));
        let users = clients.div_ceil(5).min(HERD_USERS);
        let connect = async |number: usize| {
            let mut wire = Wire::imap(dial(service.gateway.imap).await?, number % users).await?;
            wire.ask(b"t IDLE\r\n", "+").await.map(|_| wire)
        };
        // A user's first login creates the mailbox and its folders.
        stream::iter(0..users).map(&connect).buffered(16).map_ok(drop).try_collect::<()>().await?;
        let (terms, begin, failures) = (service.terms().await?, Instant::now(), Cell::new(0));
        let reconnect = async |number| loop {
            match connect(number).await {
                Ok(wire) => return anyhow::Ok(wire),
                Err(_) => failures.set(failures.get() + 1),
            }
            sleep(10 * RETRY).await;
        };
        let herd = timeout(GIVE_UP, try_join_all((0..clients).map(&reconnect)));
        let herd = async { herd.await.context("not all clients were served")?.map(drop) };
        self.beside(&service, "during the reconnects", herd).await?;
        self.note(&format!("seconds for {clients} clients"), begin.elapsed().as_secs_f64());
        self.note("failed connections", f64::from(failures.get()));
        self.note_elections(&service, terms).await
    }

    /// Times deliveries to one mailbox during the load. They have their own thread, because the load fills this one.
    pub(super) async fn beside(
        &mut self,
        service: &Service,
        name: &str,
        load: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let address = service.arena.databases[0].mailboxes[0].address.clone();
        let (lmtp, first) = (service.gateway.lmtp, (self.results.len() as u64 + 1) << 32);
        let (running, is_running) = mpsc::channel::<()>();
        let deliveries = async move {
            let (mut wire, pool) = (Wire::lmtp(dial(lmtp).await?).await?, Pool::new(1, 4_096));
            let mut waits = Vec::new();
            while waits.is_empty() || is_running.try_recv() == Err(TryRecvError::Empty) {
                let (mail, begin) = (pool.mail(first + waits.len() as u64), Instant::now());
                while wire.offer(&[&address], &mail).await? == 0 && begin.elapsed() < GIVE_UP {
                    sleep(RETRY).await;
                }
                waits.push(begin.elapsed().as_secs_f64() * 1e3);
                sleep(Duration::from_millis(20)).await;
            }
            anyhow::Ok(waits)
        };
        let timer = tokio::task::spawn_blocking(|| {
            Builder::new_current_thread().enable_all().build()?.block_on(deliveries)
        });
        let outcome = load.await;
        drop(running);
        let waits = timer.await??;
        self.note(&format!("deliveries timed {name}"), waits.len() as f64);
        self.note(&format!("ms {name}, 90th percentile"), quantile(&waits, 90));
        self.note(&format!("ms {name}, longest"), quantile(&waits, 100));
        outcome
    }
}

impl Service {
    /// The recipients that are stored each second, counted until the last reply, because one message may take longer
    /// than the whole time.
    async fn rate(
        &self,
        addresses: &[&str],
        sessions: usize,
        recipients: usize,
        time: Duration,
    ) -> anyhow::Result<f64> {
        let mut wires = Vec::new();
        for _ in 0..sessions {
            wires.push(Mutex::new(Wire::lmtp(dial(self.gateway.lmtp).await?).await?));
        }
        let (offered, stored) = (Cell::new(0), Cell::new(0));
        let deliver = async |session: usize, mail: bytes::Bytes| {
            let first = offered.replace(offered.get() + 1) % addresses.len();
            let to: Vec<_> =
                addresses.iter().copied().cycle().skip(first).take(recipients).collect();
            let count = wires[session].lock().await.offer(&to, &mail).await?;
            stored.set(stored.get() + count);
            Ok(())
        };
        let (supply, from) = (Supply::new(4_096, recipients as u64), Instant::now());
        load::closed_by(&supply, sessions, Window { from, to: from + time }, deliver).await?;
        Ok(stored.get() as f64 / from.elapsed().as_secs_f64())
    }
}
