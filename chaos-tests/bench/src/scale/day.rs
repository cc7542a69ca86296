//! A provider's day: deliveries and short IMAP sessions of many users, beside two replicating Dovecot servers.

mod systems;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use certificates::authority::Authority;
use certificates::{client, pem};
use futures::future::{join_all, try_join_all};
use local_cluster::mail::Dice;
use tokio_rustls::TlsConnector;

use super::corpus::{self, for_lmtp, unique};
use super::{Ratio, Run, turns};
use crate::front_client::{PASSWORD, Wire, dial, user};
use crate::statistics::mib;
use systems::{Dovecots, Holdfast, System};

const USERS: u64 = 5_000;
/// Of one round.
const VISITS: u64 = 1_000;
const CLIENTS: u64 = 16;
/// The deliveries before each visit.
const DELIVERIES: u64 = 2;
/// Webmail's list of a folder.
const LISTING: &str = "UID FETCH 1:* (FLAGS RFC822.SIZE ENVELOPE)";

struct Day {
    messages: Vec<Vec<u8>>,
    users: u64,
    tls: TlsConnector,
}

pub(super) async fn measure(run: &mut Run<'_>) -> anyhow::Result<()> {
    let Some(messages) = &run.options.corpus else { return run.skip("it needs --corpus") };
    let (messages, authority) = (corpus::read(messages)?, Authority::new("bench")?);
    let roots = pem::roots(authority.pem().as_bytes()).map_err(anyhow::Error::msg)?;
    let tls = TlsConnector::from(Arc::new(client::trusting(roots).with_no_client_auth()));
    let day = Day { messages, users: run.scaled(USERS), tls };
    let ours = Holdfast::start(run.folder, &authority, day.users + CLIENTS).await?;
    let theirs = Dovecots::start(run.folder, &authority, ours.gateway.imap.ip()).await?;
    let mut systems = [System::Holdfast(Box::new(ours)), System::Dovecot(Box::new(theirs))];
    for system in &mut systems {
        day.open_mailboxes(system).await?;
    }
    let [mut rates, mut memory] = [(); 2].map(|()| [Vec::new(), Vec::new()]);
    for round in 0..run.rounds(3) {
        for place in turns(round, 2) {
            let (rate, bytes) =
                day.round(&mut systems[place], round as u64, run.scaled(VISITS)).await?;
            rates[place].push(rate);
            memory[place].push(mib(bytes));
        }
    }
    let name = "Operations in a provider's day: Holdfast / Dovecot";
    run.ratio(Ratio::of_rounds(name, "per s", rates)?.target(2.0, 5.0))?;
    run.ratio(Ratio::of_rounds("Peak memory meanwhile: Holdfast / Dovecot", "MiB", memory)?)?;
    for (name, system) in ["Holdfast", "Dovecot"].into_iter().zip(&mut systems) {
        let (acknowledged, lost) = day.kill(system).await?;
        let name =
            format!("{name}: messages that the survivor lacks, of {acknowledged} acknowledged");
        run.report.series(name, vec![lost as f64])?;
    }
    Ok(())
}

impl Day {
    fn message(&self, number: u64) -> Vec<u8> {
        for_lmtp(&unique(&self.messages, number as usize))
    }

    /// Gives each user a first message.
    async fn open_mailboxes(&self, system: &mut System) -> anyhow::Result<()> {
        let lmtp = system.lmtp();
        let client = async |first: u64| {
            let mut wire = Wire::lmtp(dial(lmtp).await?).await?;
            for number in (first..self.users).step_by(CLIENTS as usize) {
                wire.deliver(number as usize, &self.message(number)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..CLIENTS).map(client)).await?;
        system.finish().await.map(drop)
    }

    /// Returns the operations per second, including the time for deferred work, and the peak of memory.
    async fn round(
        &self,
        system: &mut System,
        round: u64,
        visits: u64,
    ) -> anyhow::Result<(f64, u64)> {
        system.prepare().await?;
        let (servers, pids, began) =
            ((system.lmtp(), system.imaps()), system.pids()?, Instant::now());
        let client = async |client: u64| {
            let (mut lmtp, mut operations) = (Wire::lmtp(dial(servers.0).await?).await?, 0);
            for visit in (round * visits + client..(round + 1) * visits).step_by(CLIENTS as usize) {
                // No two clients share a user, so that each finds the messages that it expects.
                let number =
                    Dice::new(visit + 1).below(self.users.div_ceil(CLIENTS)) * CLIENTS + client;
                let number = if number < self.users { number } else { client } as usize;
                for message in 0..DELIVERIES {
                    lmtp.deliver(number, &self.message(self.users + visit * DELIVERIES + message))
                        .await?;
                }
                operations += DELIVERIES + self.visit(servers.1, number, visit).await?;
            }
            anyhow::Ok(operations)
        };
        let (mut work, mut peak) = (std::pin::pin!(try_join_all((0..CLIENTS).map(client))), 0);
        let operations: u64 = loop {
            tokio::select! {
                counts = &mut work => break counts?.iter().sum(),
                () = tokio::time::sleep(Duration::from_secs(1)) => {}
            }
            peak = peak.max(systems::memory(&pids));
        };
        let (peak, answered) = (peak.max(systems::memory(&pids)), began.elapsed());
        let deferred = system.finish().await?;
        eprintln!("{operations} operations in {answered:.1?}, and {deferred:.1?} of deferred work");
        Ok((operations as f64 / (answered + deferred).as_secs_f64(), peak))
    }

    /// One session. Returns the number of its commands.
    async fn visit(&self, server: SocketAddr, number: usize, visit: u64) -> anyhow::Result<u64> {
        let mut wire = self.log_in(server, number).await?;
        let mut commands =
            vec![r#"LIST "" *"#, "SELECT INBOX", LISTING, "FETCH * BODY[]", "UID SEARCH UNSEEN"];
        commands.extend(visit.is_multiple_of(4).then_some("UID SEARCH TEXT patent"));
        commands.extend(visit.is_multiple_of(2).then_some("MOVE * Trash"));
        for command in &commands {
            wire.command(command).await.context(*command)?;
        }
        wire.command("LOGOUT").await.map(|_| 1 + commands.len() as u64)
    }

    async fn log_in(
        &self,
        server: SocketAddr,
        number: usize,
    ) -> anyhow::Result<Wire<tokio_rustls::client::TlsStream<tokio::net::TcpStream>>> {
        let mut wire = Wire::new(self.tls.connect(server.ip().into(), dial(server).await?).await?);
        wire.command(&format!("LOGIN {} {PASSWORD}", user(number))).await.map(|_| wire)
    }

    /// Kills a server during deliveries to new users. Returns how many were acknowledged, and how many of them the
    /// other server lacks.
    async fn kill(&self, system: &mut System) -> anyhow::Result<(u64, u64)> {
        let (lmtp, end) = (system.lmtp(), Instant::now() + Duration::from_secs(4));
        let client = async |client: u64| {
            let (mut wire, mut count) = (Wire::lmtp(dial(lmtp).await?).await?, 0);
            let number = (self.users + client) as usize;
            while Instant::now() < end && wire.deliver(number, &self.message(count)).await.is_ok() {
                count += 1;
            }
            anyhow::Ok(count)
        };
        let kill = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            system.kill_one()
        };
        let (counts, survivor) = tokio::join!(join_all((0..CLIENTS).map(client)), kill);
        let (survivor, mut acknowledged, mut lost) = (survivor?, 0, 0);
        for (number, count) in (self.users as usize..).zip(counts) {
            let (count, mut wire) = (count?, self.log_in(survivor, number).await?);
            wire.command("SELECT INBOX").await?;
            // A client has one delivery in progress, so an unacknowledged message can only be the last.
            let found = wire.command("UID FETCH 1:* BODY.PEEK[HEADER]").await?;
            (acknowledged, lost) = (acknowledged + count, lost + count.saturating_sub(found));
        }
        ensure!(acknowledged > 0, "no delivery was acknowledged before the kill");
        Ok((acknowledged, lost))
    }
}
