//! Times the commands of a row on two mailboxes in turn.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use super::answer;
use super::rows::{Row, SELECT};
use super::session::Session;
use crate::disk;
use crate::scale::turns;

/// No further round of a row begins after this time.
const ENOUGH: Duration = Duration::from_secs(30);

/// The state of the page cache before each sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cache {
    /// The same session has run the commands before.
    Warm,
    /// The stores' files are evicted, and the time includes the SELECT of a new session.
    Cold,
}

impl fmt::Display for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Warm { "warm" } else { "cold" })
    }
}

/// A user of an IMAP server.
#[derive(Clone, Copy)]
pub struct Reader {
    /// The server.
    pub address: SocketAddr,
    /// The user's number.
    pub user: usize,
}

/// Returns each reader's milliseconds in each round, and the items of its first answer, which is in no round.
/// `files` is the directory that holds the stores.
pub async fn in_turn(
    row: &Row,
    readers: [Reader; 2],
    cache: Cache,
    files: &Path,
    rounds: usize,
) -> anyhow::Result<([Vec<f64>; 2], [Vec<u32>; 2])> {
    let (mut sessions, mut answers) = (Vec::new(), [Vec::new(), Vec::new()]);
    let mut first_calls = Vec::new();
    for (reader, items) in readers.iter().zip(&mut answers) {
        let mut session = Session::open(reader.address, reader.user).await?;
        session.run(SELECT).await?;
        let (begin, mut responses) = (Instant::now(), Vec::new());
        for command in &row.commands {
            responses.push(session.ask(command).await?);
        }
        first_calls.push(begin.elapsed());
        for response in responses {
            items.extend(answer::items(&response)?);
        }
        match cache {
            Cache::Warm => sessions.push(session),
            // Pages that Dovecot's process has mapped cannot be evicted.
            Cache::Cold => session.close().await?,
        }
    }
    eprintln!("{}: the first calls took {first_calls:.1?}", row.key);
    let (mut times, begin) = ([Vec::new(), Vec::new()], Instant::now());
    for round in (0..rounds).take_while(|_| begin.elapsed() < ENOUGH) {
        for side in turns(round, 2) {
            let time = match cache {
                Cache::Warm => warm(row, &mut sessions[side]).await?,
                Cache::Cold => cold(row, readers[side], files).await?,
            };
            times[side].push(time.as_secs_f64() * 1e3);
        }
    }
    for session in sessions {
        session.close().await?;
    }
    Ok((times, answers))
}

async fn warm(row: &Row, session: &mut Session) -> anyhow::Result<Duration> {
    let begin = Instant::now();
    for _ in 0..row.repeats {
        for command in &row.commands {
            session.run(command).await?;
        }
    }
    Ok(begin.elapsed() / row.repeats)
}

async fn cold(row: &Row, reader: Reader, files: &Path) -> anyhow::Result<Duration> {
    let mut session = Session::open(reader.address, reader.user).await?;
    disk::evict(files)?;
    let begin = Instant::now();
    session.run(SELECT).await?;
    for command in &row.commands {
        session.run(command).await?;
    }
    let time = begin.elapsed();
    session.close().await.map(|()| time)
}
