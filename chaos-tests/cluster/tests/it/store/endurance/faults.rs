//! The faults and operations. Each ends by itself, so that the cluster can recover before the next.

use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use cluster::cuts::{self, Partition};
use cluster::damage::{Harm, draw, files_like};
use cluster::{ask, wait, work};
use local_cluster::mail::Dice;

use super::PATIENCE;
use super::ledger::Period;
use super::provider::{DATABASES, Provider};
use super::user::{self, Crowd, USERS};
use crate::store::sent::insist;

/// All bad blocks are on one node, because the test does not wait until each is found.
const FAILING_DISK: &str = "a2";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    NodeKill,
    ProgramKill,
    Freeze,
    PowerCut,
    Isolation,
    Partition,
    BadBlock,
    Flood,
    MailboxMove,
    DatabaseMove,
    Reseed,
    SiteLoss,
}

impl Fault {
    pub const ALL: [Self; 12] = [
        Self::NodeKill,
        Self::ProgramKill,
        Self::Freeze,
        Self::PowerCut,
        Self::Isolation,
        Self::Partition,
        Self::BadBlock,
        Self::Flood,
        Self::MailboxMove,
        Self::DatabaseMove,
        Self::Reseed,
        Self::SiteLoss,
    ];

    pub async fn inflict(
        self,
        provider: &mut Provider,
        crowd: &Crowd,
        dice: &mut Dice,
    ) -> anyhow::Result<()> {
        let (victims, length) =
            (provider.victims(), Duration::from_millis(500 + dice.below(9_000)));
        let database = *draw(&DATABASES, dice).context("a database")?;
        // Half of the faults hit an active copy.
        let active = ask::active(&provider.probed.cluster, database)?;
        let any = draw(&victims, dice).context("a node")?.clone();
        let node = if dice.below(2) == 0 && victims.contains(&active) { active } else { any };
        let cluster = &mut provider.probed.cluster;
        match self {
            Self::NodeKill => {
                cluster.kill(&node)?;
                thread::sleep(length);
                cluster.restart(&[node]).await
            }
            Self::ProgramKill => kill_programs(provider, length, dice),
            Self::Freeze => {
                cluster.pause(&node)?;
                thread::sleep(length);
                cluster.resume(&node)
            }
            Self::PowerCut => {
                let off = Vec::from_iter(
                    victims.into_iter().filter(|it| *it == node || dice.below(2) == 0),
                );
                provider.machines.cut(cluster, &off)?;
                thread::sleep(length / 4);
                cluster.restart(&off).await
            }
            Self::Isolation => {
                cuts::cut_both_ways(cluster, &node)?;
                thread::sleep(length);
                cuts::heal_both_ways(cluster, &node)
            }
            Self::Partition => {
                let mut sides =
                    [provider.parties(provider.sites[0])?, provider.parties(provider.sites[1])?];
                sides[dice.below(2) as usize].push(provider.party("w")?);
                let partition = Partition::between(&sides[0], &sides[1])?;
                thread::sleep(length);
                partition.heal()
            }
            Self::BadBlock => {
                // A snapshot flushes the copy.
                insist(cluster, &format!("snapshot create {database} --node {FAILING_DISK}"))?;
                let id = work::database_id(&ask::status(cluster)?, database)?;
                let patterns = ["state/*.body", "state/*.sst", "log/*.seg", "index/*/*"];
                // A compaction may delete the file first.
                wait::for_success(PATIENCE, || {
                    let pattern = draw(&patterns, dice).context("a pattern")?;
                    let files =
                        files_like(cluster, FAILING_DISK, &format!("copies/{id}/gen-*/{pattern}"))?;
                    let file = draw(&files, dice).context("a file")?;
                    let harm = draw(&Harm::ALL[..3], dice).context("a kind of damage")?;
                    eprintln!("{harm:?} at {} of {}", harm.inflict(file, dice)?, file.display());
                    Ok(())
                })
            }
            Self::Flood => flood(provider),
            Self::MailboxMove => {
                let mailbox = user::address(dice.below(USERS as u64) as usize);
                let from = ask::json(cluster, &format!("mailbox show {mailbox}"))?;
                let to = DATABASES.iter().find(|it| **it != database && from["database"] != **it);
                insist(cluster, &format!("mailbox move {mailbox} --to {}", to.context("a target")?))
            }
            Self::DatabaseMove => {
                insist(cluster, &format!("db move {database} --skip move-block-time"))
            }
            Self::Reseed => {
                let (node, how) = (ask::passive(cluster, database)?, draw(&["", "--whole"], dice));
                insist(
                    cluster,
                    &format!("copy reseed {database}@{node} --follow {}", how.context("a way")?),
                )
            }
            Self::SiteLoss => lose_site(provider, crowd, length).await,
        }
    }
}

/// Kills a gateway, and also the console and the backup agent unless they are spared.
fn kill_programs(provider: &mut Provider, length: Duration, dice: &mut Dice) -> anyhow::Result<()> {
    let at = if provider.spares_some { 1 } else { dice.below(2) as usize };
    provider.probed.gateways[at].kill();
    if !provider.spares_some {
        provider.backup.kill();
        provider.probed.console.kill();
        provider.backup.start()?;
        provider.probed.console.start()?;
    }
    thread::sleep(length / 2);
    provider.probed.gateways[at].start()
}

fn flood(provider: &mut Provider) -> anyhow::Result<()> {
    const SESSIONS: u64 = 200;
    const EACH: u64 = 10;
    let gateways = Vec::from_iter(provider.probed.gateways.iter().map(|it| it.host));
    let first = provider.flooded;
    provider.flooded += SESSIONS * EACH;
    let send = |session: u64| {
        let mut numbers = (0..EACH).map(|it| first + session * EACH + it);
        numbers.try_for_each(|it| {
            user::deliver(
                &gateways,
                &format!("flood{it}"),
                "flooded@example.org",
                "Subject: flood\r\n",
            )
        })
    };
    thread::scope(|scope| {
        let sessions = Vec::from_iter((0..SESSIONS).map(|it| scope.spawn(move || send(it))));
        sessions.into_iter().try_for_each(|it| it.join().ok().context("a sender has panicked")?)
    })
}

/// The active site loses its link and then its power, and returns after the failover. An operator races with that.
async fn lose_site(provider: &mut Provider, crowd: &Crowd, length: Duration) -> anyhow::Result<()> {
    let [lost, survivor] = provider.sites;
    let (one, other) = (provider.parties(lost)?, provider.parties(survivor)?);
    let partition = Partition::between(&one, &other)?;
    thread::sleep(Duration::from_secs(3));
    let (cluster, gateway) =
        (&mut provider.probed.cluster, &mut provider.probed.gateways[Provider::gateway_of(lost)]);
    gateway.kill();
    provider.machines.cut(cluster, &lost.names())?;
    let until = SystemTime::now();
    partition.heal()?;
    wait::for_success(PATIENCE, || {
        let sites = ask::json(cluster, &survivor.command(cluster, "site status")?)?;
        if ask::items(&sites).any(|it| it["site"] == lost.name && it["state"] == "given up") {
            return Ok(());
        }
        let (plan, apply) = survivor.plan(cluster, &format!("--lost {}", lost.name))?;
        for line in ask::items(&plan["databases"]).filter(|it| it["missing"] != "NOTHING") {
            let from =
                line["missing_after"].as_str().with_context(|| format!("no bound: {line}"))?;
            eprintln!("{} may lack what was acknowledged after {from}", line["database"]);
            crowd.accept_loss(Period { from: from.parse::<jiff::Timestamp>()?.try_into()?, until });
        }
        let done = ask::json(cluster, &apply)?;
        ensure!(done["active"] == true, "{done:#}");
        Ok(())
    })?;
    provider.sites = [survivor, lost];
    crowd.progress()?;
    thread::sleep(length / 2);
    cluster.restart(&lost.names()).await?;
    gateway.start()?;
    let returned = wait::for_success(PATIENCE, || survivor.wait_for_return(cluster, lost))?;
    eprintln!("merged: {}", returned["merged"]);
    Ok(())
}
