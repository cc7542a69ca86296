//! What distance costs a read, and what the word index costs deliveries and memory.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use certificates::authority::Authority;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::figures::Figures;

use super::mail::Corpus;
use super::rows::{self, SELECT, SORT, STATUS, Terms};
use super::session::Session;
use super::{answer, index};
use crate::arena::{Arena, Layout};
use crate::disk;
use crate::front::Gateway;
use crate::scale::distance::{ROUND_TRIP, Sites};
use crate::scale::fill::Filler;
use crate::scale::{Ratio, turns};
use crate::statistics::{mib, millis, quantile, sampled};

const DATABASES: usize = 100;
/// With and without the word index.
const SETTINGS: [&[&str]; 2] = [&[], &[index::WORDS_OFF]];

/// The round trips between the voters that each command waits for.
pub async fn distance(
    folder: &Path,
    corpus: &Corpus,
    messages: u32,
    rounds: usize,
) -> anyhow::Result<Vec<Ratio>> {
    let sites = Sites::up(folder, &[]).await?;
    let gateway = Gateway::start(&sites.arena, &Authority::new("bench")?).await?;
    let mut session = Session::open(gateway.imap, 0).await?;
    session.fill(corpus, 0..messages as usize).await?;
    index::settled(&sites.arena).await?;
    session.run(SELECT).await?;
    let mut ratios = Vec::new();
    for command in [SELECT, STATUS, SORT] {
        session.run(command).await?;
        let mut added = Vec::new();
        for round in 0..3 * rounds {
            let mut times = [0.0; 2];
            for side in turns(round, 2) {
                sites.peers.set_round_trip([ROUND_TRIP, Duration::ZERO][side]);
                // What the proxies still hold back would delay whatever follows it.
                tokio::time::sleep(2 * ROUND_TRIP).await;
                let begin = Instant::now();
                session.run(command).await?;
                times[side] = millis(begin.elapsed());
            }
            added.push(times[0] - times[1]);
        }
        let name = format!("{command}: time added by the delay between the voters / round trip");
        let round_trips = vec![millis(ROUND_TRIP); added.len()];
        ratios.push(Ratio::of_rounds(&name, "ms", [added, round_trips])?.target(1.3, 1.1));
    }
    Ok(ratios)
}

/// Deliveries per second into 16 mailboxes, with and without the word index.
pub async fn deliveries(
    folder: &Path,
    corpus: &Corpus,
    messages: u32,
    rounds: usize,
) -> anyhow::Result<Vec<Ratio>> {
    let [mut acknowledged, mut indexed] = [(); 2].map(|()| [Vec::new(), Vec::new()]);
    for round in 0..rounds {
        for side in turns(round, 2) {
            let layout = Layout::new("three-node", 1, 16)?.set(SETTINGS[side])?;
            let arena = Arena::of(folder, layout).await?;
            disk::settle(folder)?;
            let (filler, begin) = (Filler::new(&arena, 64)?, Instant::now());
            filler.deliver(0..messages.into(), |id| corpus.message(id as usize)).await?;
            acknowledged[side].push(f64::from(messages) / begin.elapsed().as_secs_f64());
            let (_, end) = index::settled(&arena).await?;
            indexed[side].push(f64::from(messages) / (end - begin).as_secs_f64());
        }
    }
    let name = "Deliveries: with / without the word index";
    Ok(vec![
        Ratio::of_rounds(name, "1/s", acknowledged)?.target(0.9, 0.95),
        Ratio::of_rounds(&format!("{name}, until no copy has a backlog"), "1/s", indexed)?,
    ])
}

/// The largest node's memory while 100 databases are filled, indexed and searched, and afterwards.
pub async fn memory(
    folder: &Path,
    corpus: &Corpus,
    messages: u32,
    terms: &Terms,
) -> anyhow::Result<Vec<Ratio>> {
    let (mut ends, mut peaks, mut matches) = (Vec::new(), Vec::new(), Vec::new());
    for settings in SETTINGS {
        let layout = Layout::new("many-databases", DATABASES, 0)?.set(settings)?;
        let arena = Arena::of(folder, layout).await?;
        let work = fill_and_search(&arena, corpus, messages as usize / DATABASES, terms);
        let (found, samples) =
            sampled(Duration::from_millis(100), work, || largest_mebibytes(&arena)).await?;
        matches.push(found);
        let end = largest_mebibytes(&arena)?;
        ends.push(end);
        peaks.push(quantile(&samples, 100).max(end));
    }
    ensure!(matches[0] == matches[1], "the word index has changed the result of a search");
    let name = "Memory of a node with 100 databases: with / without the word index";
    Ok(vec![
        Ratio::of(&format!("{name}, at the end"), "MiB", ends[0], ends[1])?,
        Ratio::of(&format!("{name}, at the peak"), "MiB", peaks[0], peaks[1])?,
    ])
}

fn largest_mebibytes(arena: &Arena) -> anyhow::Result<f64> {
    let mut largest = 0;
    for node in arena.cluster.names() {
        largest = largest.max(Figures::of(arena.pid(&node)?)?.anonymous_bytes);
    }
    Ok(mib(largest))
}

/// Gives each database a mailbox with `each` messages, and returns the matches of the rare word in each.
async fn fill_and_search(
    arena: &Arena,
    corpus: &Corpus,
    each: usize,
    terms: &Terms,
) -> anyhow::Result<Vec<Vec<u32>>> {
    let gateway = Gateway::start(arena, &Authority::new("bench")?).await?;
    let mut sessions = Vec::new();
    for user in 0..DATABASES {
        let (address, database) = (crate::front_client::user(user), format!("DB{}", user + 1));
        arena.dagctl(&["mailbox", "create", &address, "--db", &database])?;
        sessions.push(Session::open(gateway.imap, user).await?);
    }
    let fills = sessions.iter_mut().enumerate();
    let fills = fills.map(|(user, it)| it.fill(corpus, user * each..(user + 1) * each));
    stream::iter(fills).buffer_unordered(4).try_collect::<()>().await?;
    index::settled(arena).await?;
    let (search, mut found) = (rows::rare_word(terms).commands.remove(0), Vec::new());
    for session in &mut sessions {
        session.run(SELECT).await?;
        session.run(SORT).await?;
        found.push(answer::items(&session.ask(&search).await?)?);
    }
    Ok(found)
}
