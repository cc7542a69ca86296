//! What the wait for the other site costs, and how long that site takes to serve.

use std::time::{Duration, Instant};

use certificates::authority::Authority;
use local_cluster::mail::Pool;

use super::distance::{ROUND_TRIP, Sites};
use super::fill::Filler;
use super::{Ratio, Run, turns};
use crate::arena::Layout;
use crate::front::Gateway;
use crate::front_client::{Wire, dial};
use crate::hundred::write_all;
use crate::load::{self, Supply, Way, Window};
use crate::statistics::millis;

const CLIENTS: usize = 64;
const LOAD_TIME: Duration = Duration::from_secs(5);
const MESSAGE_BYTES: usize = 100_000;

/// The active site's connections to the other site and to the witness are delayed.
pub(super) async fn cost(run: &mut Run<'_>) -> anyhow::Result<()> {
    let layout = Layout::new("two-site-witness", 1, CLIENTS)?;
    let sites = Sites::of(run.folder, layout, &["a1", "a2"]).await?;
    latency(run, &sites).await?;
    sites.peers.set_round_trip(ROUND_TRIP);
    let mut rates = [Vec::new(), Vec::new()];
    for round in 0..run.rounds(5) {
        for place in turns(round, 2) {
            let survive = ["node", "site"][place];
            sites.arena.dagctl_beside(&["db", "set", "DB1", "--survive", survive]).await?;
            sites.wait_healthy().await?;
            let supply = Supply::new(4_096, (2 * round + place) as u64);
            let window = Window::after_warm_up(LOAD_TIME);
            let tally = load::closed(&sites.arena, &supply, CLIENTS, Way::Session, window).await?;
            rates[place].push(tally.acknowledged as f64 / LOAD_TIME.as_secs_f64());
        }
    }
    sites.arena.verify()?;
    let name = format!("Deliveries of {CLIENTS} clients at 35 ms: default / `--survive site`");
    run.ratio(Ratio::of_rounds(&name, "per s", rates)?.target(0.8, 0.95))
}

async fn latency(run: &mut Run<'_>, sites: &Sites) -> anyhow::Result<()> {
    let settings = "auth.passwd_file = 'users'";
    let gateway = Gateway::with_users(&sites.arena, &Authority::new("bench")?, settings).await?;
    let mut lmtp = Wire::lmtp(dial(gateway.lmtp).await?).await?;
    let mut deliveries = [Vec::new(), Vec::new()];
    let mut reads = [Vec::new(), Vec::new()];
    for round in 0..run.rounds(21) {
        for place in turns(round, 2) {
            sites.peers.set_round_trip([ROUND_TRIP, Duration::ZERO][place]);
            // What the proxies still hold back would delay whatever follows it.
            tokio::time::sleep(2 * ROUND_TRIP).await;
            let begin = Instant::now();
            lmtp.deliver(0, b"Subject: x\r\n\r\nText\r\n").await?;
            deliveries[place].push(millis(begin.elapsed()));
            let begin = Instant::now();
            let mut imap = Wire::imap(dial(gateway.imap).await?, 0).await?;
            imap.command("FETCH 1 BODY.PEEK[]").await?;
            reads[place].push(millis(begin.elapsed()));
        }
    }
    for (what, [far, near], (required, aim)) in
        [("An LMTP delivery", deliveries, (1.3, 1.1)), ("A login and a read", reads, (0.3, 0.1))]
    {
        let added = Vec::from_iter(far.iter().zip(near).map(|(far, near)| far - near));
        let round_trips = vec![millis(ROUND_TRIP); added.len()];
        let name = format!("{what}: time added by the other site / round trip");
        run.ratio(Ratio::of_rounds(&name, "ms", [added, round_trips])?.target(required, aim))?;
    }
    Ok(())
}

/// The active site is killed, and nobody types a command.
pub(super) async fn failover(run: &mut Run<'_>) -> anyhow::Result<()> {
    let pool = Pool::new(256, MESSAGE_BYTES);
    let mut seconds = [Vec::new(), Vec::new()];
    for round in 0..run.rounds(5) {
        for place in turns(round, 2) {
            let layout = Layout::new("two-site-witness", 1, 16)?;
            let mut sites = Sites::of(run.folder, layout, &["a1", "a2"]).await?;
            let messages = run.scaled([50_000, 500][place]);
            Filler::new(&sites.arena, 16)?.deliver(0..messages, |id| pool.mail(id)).await?;
            sites.peers.set_round_trip(ROUND_TRIP);
            sites.wait_healthy().await?;
            sites.arena.cluster.kill_all(&["a1", "a2"].map(str::to_owned))?;
            seconds[place].push(write_all(&sites.arena, 0).await?);
        }
    }
    let name = "From the loss of the active site to the next delivery: 5 GB / 50 MB";
    run.ratio(Ratio::of_rounds(name, "s", seconds)?)
}
