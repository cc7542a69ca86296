//! Disk space for real messages, beside Dovecot's mdbox with zstd. Both receive them over LMTP.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use certificates::authority::Authority;
use futures::future::try_join_all;

use super::dovecot::{self, Dovecot};
use super::{Ratio, Run, megabytes, stop, stored_bytes};
use crate::arena::{Arena, Layout};
use crate::front::Gateway;
use crate::front_client::{Wire, dial};

const REPEATS: u64 = 10;

/// Stores the corpus in both servers.
pub(super) async fn measure(run: &mut Run<'_>) -> anyhow::Result<()> {
    let Some(corpus) = &run.options.corpus else { return run.skip("it needs --corpus") };
    let messages = read(corpus)?;
    let count = run.scaled(REPEATS * messages.len() as u64) as usize;
    let mut arena = Arena::of(run.folder, Layout::new("single-node", 1, 0)?).await?;
    let gateway = Gateway::start(&arena, &Authority::new("bench")?).await?;
    let mail = megabytes(deliver(gateway.lmtp, &messages, count, 16).await?);
    drop(gateway);
    // Until the stop has flushed them, the newest messages are only in the log.
    stop(&mut arena, "n1")?;
    let ours = megabytes(stored_bytes(&arena, "n1", &["log"])?);
    run.ratio(Ratio::of("Disk without the log / bytes of the corpus", "MB", ours, mail)?)?;
    let Some(program) = dovecot::find() else {
        return run.skip("the comparison needs Dovecot 2.3 with LMTP and IMAP");
    };
    let host = arena.cluster.node("n1")?.peers.ip();
    let dovecot = Dovecot::start(&program, run.folder, host).await?;
    // IMAP APPEND is quicker, but leaves a smaller index than deliveries do.
    deliver(dovecot.lmtp, &messages, count, 1).await.with_context(|| dovecot.log())?;
    let name = "Disk for the corpus: Holdfast without the log / Dovecot";
    run.ratio(Ratio::of(name, "MB", ours, megabytes(dovecot.stored_bytes()?))?.target(1.2, 1.0))?;
    // Holdfast stores envelopes and structures at delivery, Dovecot once a client has asked for them.
    let mut imap = Wire::imap(dial(dovecot.imap).await?, 0).await?;
    imap.command("FETCH 1:* (ENVELOPE BODYSTRUCTURE)").await?;
    imap.command("LOGOUT").await?;
    let name =
        "Disk for the corpus: Holdfast without the log / Dovecot after a client has listed it";
    run.ratio(Ratio::of(name, "MB", ours, megabytes(dovecot.stored_bytes()?))?)
}

/// Delivers `count` messages to one user, and returns their total size.
async fn deliver(
    server: SocketAddr,
    corpus: &[Vec<u8>],
    count: usize,
    sessions: usize,
) -> anyhow::Result<u64> {
    let session = async |numbers: Vec<usize>| {
        let (mut wire, mut bytes) = (Wire::lmtp(dial(server).await?).await?, 0);
        for number in numbers {
            let mail = unique(corpus, number);
            let delivered = wire.deliver(0, &for_lmtp(&mail)).await;
            delivered.with_context(|| format!("deliver message {number}"))?;
            bytes += mail.len() as u64;
        }
        anyhow::Ok(bytes)
    };
    // The first message creates the mailbox.
    let first = session(vec![0]).await?;
    let shares = (1..=sessions).map(|from| session((from..count).step_by(sessions).collect()));
    Ok(first + try_join_all(shares).await?.iter().sum::<u64>())
}

/// All files below a directory in the order of their paths.
pub fn read(corpus: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut files = cluster::damage::files_below(corpus)?;
    ensure!(!files.is_empty(), "{} holds no messages", corpus.display());
    files.sort();
    let read = |file: &PathBuf| fs::read(file).with_context(|| format!("read {}", file.display()));
    files.iter().map(|file| Ok(normalized(&read(file)?))).collect()
}

/// Drops an mbox separator, and ends each line with CRLF.
fn normalized(file: &[u8]) -> Vec<u8> {
    let lines = file.strip_suffix(b"\n").unwrap_or(file).split(|byte| *byte == b'\n');
    let lines = lines.skip(usize::from(file.starts_with(b"From ")));
    lines
        .flat_map(|line| [line.strip_suffix(b"\r").unwrap_or(line), b"\r\n"])
        .collect::<Vec<_>>()
        .concat()
}

/// Doubles leading dots, and drops the last line end.
pub fn for_lmtp(mail: &[u8]) -> Vec<u8> {
    let lines = mail.strip_suffix(b"\r\n").unwrap_or(mail).split_inclusive(|byte| *byte == b'\n');
    let dot = |line: &[u8]| if line.starts_with(b".") { &b"."[..] } else { b"" };
    lines.flat_map(|line| [dot(line), line]).collect::<Vec<_>>().concat()
}

/// A message of the repeated corpus. Equal bodies would be stored only once.
pub fn unique(corpus: &[Vec<u8>], number: usize) -> Vec<u8> {
    let header = format!("X-Repeat: {}\r\n", number / corpus.len());
    [header.as_bytes(), &corpus[number % corpus.len()]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_sent_as_lmtp_requires() {
        let file = b"From ann  Thu Aug 22 12:36:23 2002\nSubject: a\r\n\n.\n.b\nc\n";
        assert_eq!(for_lmtp(&normalized(file)), b"Subject: a\r\n\r\n..\r\n..b\r\nc");
    }
}
