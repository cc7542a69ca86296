//! Roles: what checking them costs a delivery, and how soon a block ends open connections.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::ensure;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use testkit::scratch::bins;

use crate::arena::{Arena, FRONT_END, Layout};
use crate::cells::Used;
use crate::load::{self, Supply, Way, Window};
use crate::report::Report;

const ROUNDS: u64 = 5;
const BLOCKS: usize = 10;
const CLIENTS: usize = 64;

/// Measures clusters with TLS in turn: with two names, with 10,000, and that of a build without roles.
pub async fn run(
    folder: &Path,
    against: Option<PathBuf>,
    seconds: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut kinds = vec![(bins()?, 2), (bins()?, 10_000)];
    kinds.extend(against.map(|programs| (programs, 0)));
    let mut costs = vec![Vec::new(); kinds.len()];
    for round in 1..=ROUNDS {
        for ((programs, names), values) in kinds.iter().zip(&mut costs) {
            let layout = Layout::new("three-node", 1, CLIENTS)?;
            let arena =
                Arena::of(folder, Layout { bins: programs.clone(), tls: true, ..layout }).await?;
            grant(&arena, *names)?;
            values.push(microseconds_a_delivery(&arena, round, seconds).await?);
            if round == ROUNDS && *names > 0 {
                let name = format!("Access, {names} names: seconds until a block ends all streams");
                report.series(name, blocks(&arena).await?)?;
            }
        }
    }
    kinds.iter().zip(costs).try_for_each(|((_, names), values)| {
        let name = format!("Access, {names} names: CPU us of all nodes for a delivery of 4 KB");
        report.series(name, values)
    })
}

fn grant(arena: &Arena, names: usize) -> anyhow::Result<()> {
    if names == 0 {
        return Ok(());
    }
    let mut grants = vec!["operator=operator".to_owned(), format!("clients/{FRONT_END}=delivery")];
    grants.extend((2..names).map(|number| format!("clients/gateway-{number}=mail")));
    let words = ["access", "grant"].into_iter().chain(grants.iter().map(String::as_str));
    arena.dagctl(&words.collect::<Vec<_>>()).map(drop)
}

/// Sends a call for each delivery: a session is checked only once.
async fn microseconds_a_delivery(
    arena: &Arena,
    round: u64,
    seconds: Duration,
) -> anyhow::Result<f64> {
    let (supply, window) = (Supply::new(4_096, round), Window::after_warm_up(seconds));
    let load = load::closed(arena, &supply, CLIENTS, Way::Unary, window);
    let (tally, used) = tokio::try_join!(load, Used::over(arena, window))?;
    Ok(used.nodes.cpu.as_secs_f64() * 1e6 / tally.acknowledged as f64)
}

/// Counts from the start of `dagctl` until the sessions on all nodes have ended.
async fn blocks(arena: &Arena) -> anyhow::Result<Vec<f64>> {
    let (name, mut values) = (format!("clients/{FRONT_END}"), Vec::new());
    for _ in 0..BLOCKS {
        let mut sessions = Vec::new();
        for node in arena.cluster.nodes() {
            let mut service = MailboxServiceClient::new(arena.channel(&node.name).await?);
            sessions.push(service.deliver_messages(tokio_stream::pending()).await?.into_inner());
        }
        let (block, begin) = (["access", "block", &name], Instant::now());
        let ended = async {
            for session in &mut sessions {
                ensure!(session.message().await.is_err(), "a session ends without a reason");
            }
            Ok(begin.elapsed())
        };
        values.push(tokio::try_join!(arena.dagctl_beside(&block), ended)?.1.as_secs_f64());
        arena.dagctl(&["access", "unblock", &name])?;
    }
    Ok(values)
}
