//! POP3 beside IMAP, through a failover and behind a balancer.

use anyhow::ensure;
use cluster::front::{Front, Wire};
use cluster::{ANN, ask};

const POP3: u16 = 1110;

fn expect(pop: &mut Wire, command: &str, start: &str) -> anyhow::Result<()> {
    pop.send(command)?;
    let line = pop.line()?;
    ensure!(line.starts_with(start), "{command}: {line}");
    Ok(())
}

/// The lines of a response, as they are sent.
fn lines(pop: &mut Wire, command: &str) -> anyhow::Result<Vec<String>> {
    expect(pop, command, "+OK")?;
    let all = std::iter::repeat_with(|| pop.line());
    all.take_while(|line| !line.as_ref().is_ok_and(|it| it == ".")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_survives_a_failover_and_changes_nothing_before_quit() -> anyhow::Result<()> {
    let settings = "listen.pop3 = 'HOST:1110'\nproxy_protocol.from = ['127.0.0.0/8']\n\
                    proxy_protocol.listeners = ['pop3']";
    let mut front = Front::up(settings).await?;
    let (mut ann, mut lmtp) = (front.login("ann")?, Wire::lmtp(front.host)?);
    for number in 1..=5 {
        lmtp.deliver(&number.to_string(), ANN, &format!("Subject: {number}\r\n\r\n.\nx\r\nend"))?;
    }
    let host = front.host;
    let connect = || Wire::connect_after(host, POP3, b"PROXY TCP4 192.0.2.7 192.0.2.1 9 110\r\n");
    let mut pop = connect()?;
    ensure!(lines(&mut pop, "CAPA")?.contains(&"UIDL".into()));
    expect(&mut pop, "STAT", "-ERR")?;
    expect(&mut pop, "USER ann", "+OK").and(expect(&mut pop, "PASS wrong", "-ERR [AUTH]"))?;
    ensure!(std::fs::read_to_string(&front.log)?.contains("192.0.2.7"));
    expect(&mut pop, "USER ann", "+OK").and(expect(&mut pop, "PASS secret", "+OK"))?;

    let status = ann.ok("STATUS INBOX (UIDVALIDITY)")?;
    let validity: u32 = status.split([' ', ')']).find_map(|it| it.parse().ok()).unwrap_or(0);
    expect(&mut pop, "UIDL 2", &format!("+OK 2 00000002{validity:08x}"))?;
    let first = lines(&mut pop, "RETR 1")?;
    ensure!(first.ends_with(&["", "..", "x", "end"].map(String::from)), "{first:?}");
    let size: usize = first.iter().map(|it| it.len() + 2).sum();
    expect(&mut pop, "LIST 1", &format!("+OK 1 {}", size - 1))?;
    ensure!(lines(&mut pop, "TOP 1 1")? == first[..first.len() - 2]);
    ensure!(lines(&mut pop, "TOP 1 0")? == first[..first.len() - 3]);
    expect(&mut pop, "DELE 2", "+OK").and(expect(&mut pop, "RETR 2", "-ERR"))?;

    ann.ok("SELECT INBOX").and(ann.ok("STORE 4 +FLAGS \\Deleted")).and(ann.ok("EXPUNGE"))?;
    lmtp.deliver("6", ANN, "Subject: 6\r\n")?;
    let active = [ask::active(&front.cluster, "DB1")?];
    front.cluster.kill_all(&active)?;
    expect(&mut pop, "RETR 4", "-ERR")?;
    ensure!(lines(&mut pop, "RETR 5")?.contains(&"Subject: 5".into()));
    expect(&mut pop, "STAT", "+OK 4 ")?;

    let mut dropped = connect()?;
    expect(&mut dropped, "AUTH PLAIN AGFubgBzZWNyZXQ=", "+OK")?;
    expect(&mut dropped, "DELE 1", "+OK")?;
    drop(dropped);
    ann.expect("UID SEARCH UNSEEN", "* SEARCH 1 2 3 5 6")?;
    expect(&mut pop, "QUIT", "+OK")?;
    ann.ok("NOOP")?;
    ann.expect("UID SEARCH ALL", "* SEARCH 1 3 5 6")?;
    ann.expect("UID SEARCH UNSEEN", "* SEARCH 3 6")
}
