//! The examples of RFC 9051.

use anyhow::ensure;
use cluster::front::{Front, IMAP, Wire};

use crate::gateway::front_imap::play;

#[tokio::test(flavor = "multi_thread")]
async fn examples_of_one_step() -> anyhow::Result<()> {
    play(&Front::up("").await?, include_str!("front_rfc9051.txt"))
}

/// Sends each text, and reads lines that begin as those beside it.
fn converse(wire: &mut Wire, steps: &[(&str, &[&str])]) -> anyhow::Result<()> {
    for (text, beginnings) in steps {
        wire.send(text)?;
        for beginning in *beginnings {
            let line = wire.line()?;
            ensure!(line.starts_with(beginning), "{text:.80}: `{line}` for `{beginning}`");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn examples_of_several_steps() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let connect = || Wire::connect(front.host, IMAP);
    // 6.2.2
    converse(
        &mut connect()?,
        &[
            ("a AUTHENTICATE GSSAPI", &["a NO"]),
            ("b AUTHENTICATE EXTERNAL =", &["b NO"]),
            ("c AUTHENTICATE PLAIN", &["+"]),
            ("YW5uAGFubgBzZWNyZXQ=", &["c OK"]),
        ],
    )?;
    converse(&mut connect()?, &[("a AUTHENTICATE PLAIN YW5uAGFubgBzZWNyZXQ=", &["a OK"])])?;
    // 7.6, 7.1.3, 6.3.12
    let (mut ann, long) = (connect()?, format!("c SELECT {}", "x".repeat(100_000)));
    converse(
        &mut ann,
        &[
            ("a LOGIN {3}", &["+"]),
            ("ann {6}", &["+"]),
            ("secret", &["a OK"]),
            ("", &["* BAD"]),
            (&long, &["c NO"]),
            ("d APPEND INBOX (\\Seen) {1}", &["+"]),
            ("x", &["d OK [APPENDUID"]),
        ],
    )?;
    // 6.4.4.4, sent at once
    ann.ok("SELECT INBOX")?;
    let pipelined =
        "a SEARCH RETURN (SAVE) SEEN\r\nb COPY $ Junk\r\nc STORE $ +FLAGS.Silent (\\Deleted)";
    converse(&mut ann, &[(pipelined, &["a OK", "b OK [COPYUID", "c OK"]), ("d IDLE", &["+"])])?;
    // 6.3.13
    let mut other = front.login("ann")?;
    other.ok("SELECT INBOX").and(other.ok("EXPUNGE"))?;
    ensure!(ann.line()? == "* 1 EXPUNGE");
    other.ok("APPEND INBOX {1+}\r\ny")?;
    ensure!(ann.line()? == "* 1 EXISTS");
    converse(&mut ann, &[("DONE", &["d OK"]), ("e FETCH 1 ALL", &["* 1 FETCH (FLAGS ()", "e OK"])])
}
