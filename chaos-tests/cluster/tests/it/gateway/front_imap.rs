//! IMAP through `holdfast-front`.

mod barriers;
mod extensions;
mod fidelity;

use anyhow::{Context as _, ensure};
use cluster::front::{Front, IMAP, Wire};

/// `front_imap.txt` explains the signs.
fn with_literals(line: &str, plus: &str) -> String {
    let line = line.replace('¶', "\r\n").replace('¬', "\n");
    let piece = |(at, text): (usize, &str)| {
        if at % 2 == 0 { text.to_owned() } else { format!("{{{}{plus}}}\r\n{text}", text.len()) }
    };
    line.split(['«', '»']).enumerate().map(piece).collect()
}

fn fits(pattern: &str, line: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('…') else { return pattern == line };
    line.strip_prefix(first).is_some_and(|line| {
        (0..=line.len()).filter_map(|at| line.get(at..)).any(|end| fits(rest, end))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_get_the_responses_of_the_rfcs() -> anyhow::Result<()> {
    play(&Front::up("").await?, include_str!("front_imap.txt"))
}

/// Sends a script's commands, and compares the responses.
pub fn play(front: &Front, script: &str) -> anyhow::Result<()> {
    let (mut sessions, mut wrong) = ([front.login("ann")?, front.login("ANN")?], Vec::new());
    let mut lines =
        script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
    while let Some(line) = lines.next() {
        let said = sessions[usize::from(line.starts_with('2'))]
            .command(&with_literals(&line[3..], "+"))?;
        let wanted: Vec<_> = std::iter::from_fn(|| lines.next_if(|it| &it[1..2] != ">"))
            .map(|it| with_literals(it, ""))
            .collect();
        let is_right = match wanted.len() {
            0 => said[said.len() - 1].starts_with("OK"),
            count => {
                count == said.len()
                    && wanted.iter().zip(&said).all(|(pattern, line)| fits(pattern, line))
            }
        };
        wrong.extend((!is_right).then(|| format!("{line}\n{}", said.join("\n"))));
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_messages_change_as_one_and_a_large_one_comes_back() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let (mut ann, mut other) = (front.login("ann")?, front.login("ann")?);
    for number in 0..80 {
        ann.ok(&with_literals(&format!("APPEND INBOX «Subject: {number}¶¶»"), "+"))?;
    }
    ann.ok("SELECT INBOX")?;
    (0..6).try_for_each(|_| ann.ok("COPY 1:* INBOX").map(drop))?;
    ann.ok("STORE 1 +FLAGS.SILENT \\Seen")?;
    let selected = other.ok("ENABLE QRESYNC").and(other.ok("SELECT INBOX"))?;
    let code = |name| {
        selected.split(name).nth(1).and_then(|it| it.split(']').next()).context("a response code")
    };
    // RFC 9051 6.4.6: each change is reported once, and a silent one not at all.
    ensure!(ann.command("STORE 2:2201 +FLAGS \\Seen")?.len() == 2_201);
    ensure!(ann.command("STORE 2:2201 -FLAGS.SILENT \\Seen")?.len() == 1);
    // RFC 3501 6.3.1: the first unseen message is an old one, a new one, or none.
    ann.expect("SELECT INBOX", "[UNSEEN 2]")?;
    ann.ok("STORE 1:5000 +FLAGS.SILENT \\Seen")?;
    ann.expect("SELECT INBOX", "[UNSEEN 5001]")?;
    ann.ok("STORE 5001:* +FLAGS.SILENT \\Seen")?;
    ensure!(!ann.ok("SELECT INBOX")?.contains("UNSEEN"));
    other.ok("NOOP")?;
    ann.ok("STORE 2:* +FLAGS.SILENT \\Deleted")?;
    ensure!(other.command("NOOP")?.len() == 5_120);

    front.cluster.dagctl(["mailbox", "set-quota", "ann@example.org", "--messages", "8000"])?;
    ann.expect("COPY 1:* Sent", "NO [OVERQUOTA]")?;
    ann.expect("GETQUOTAROOT Sent", "(MESSAGE 5120 8000)")?;
    ensure!(ann.command("EXPUNGE")?.len() == 5_120);
    other.expect(
        &format!("SELECT INBOX (QRESYNC ({} {}))", code("UIDVALIDITY ")?, code("HIGHESTMODSEQ ")?),
        "(EARLIER) 2:5120\nOK",
    )?;

    let large: String = (0..700_000).map(|number| format!("{number}\n")).collect();
    ann.ok(&with_literals(&format!("APPEND INBOX «¬{large}»"), "+"))?;
    ann.expect(
        "FETCH 2 BODY.PEEK[TEXT]",
        &with_literals(&format!("«{}»)", large.replace('\n', "\r\n")), ""),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_is_refused_and_failed_logins_are_logged() -> anyhow::Result<()> {
    let front = Front::up("imap.connections_per_user = 2\nimap.proxies = ['127.0.0.0/8']").await?;
    let mut guest = Wire::connect(front.host, IMAP)?;
    guest.expect("LOGIN {4294967296}", "BAD [TOOBIG]")?;
    guest.expect("SELECT INBOX", "BAD")?;
    guest.ok(r#"ID ("x-originating-ip" "192.0.2.7")"#)?;
    guest.expect("LOGIN ann wrong", "NO [AUTHENTICATIONFAILED]")?;
    // bob, with his own password, for ann.
    guest.expect("AUTHENTICATE PLAIN YW5uAGJvYgBzZWNyZXQ=", "NO [AUTHENTICATIONFAILED]")?;
    ensure!(std::fs::read_to_string(&front.log)?.contains("login failed peer=192.0.2.7"));

    let (mut ann, _second) = (front.login("ann")?, front.login("ann")?);
    guest.expect("LOGIN ann secret", "NO [LIMIT]")?;
    guest.send("t APPEND INBOX {4294967296+}")?;
    ensure!(guest.line()?.starts_with("* BYE [TOOBIG]"));
    ann.expect("APPEND INBOX {4294967296}", "NO [TOOBIG]")?;
    ann.ok("SELECT INBOX")?;
    ann.expect(&format!("SEARCH {}", "(".repeat(10_000)), "BAD")?;
    ann.ok(&format!("SEARCH {}ON 1-Jan-2020", "NOT ".repeat(32))).map(drop)
}
