//! Deliveries through `holdfast-front`.

use std::io::Read as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::ensure;
use cluster::ANN;
use cluster::front::{Front, IMAP, LMTP, Wire};
use rustix::process::Signal;

/// The example of RFC 2033 4.2 is in it: stored, unknown, and over quota, where we bounce and it defers.
#[tokio::test(flavor = "multi_thread")]
async fn each_accepted_recipient_gets_one_answer() -> anyhow::Result<()> {
    let front = Front::up("lmtp.create_mailboxes_in = ['bücher.example']").await?;
    let (mut ann, mut lmtp) = (front.login("ann")?, Wire::lmtp(front.host)?);
    front.login("bob")?;
    front.cluster.dagctl(["mailbox", "set-quota", "bob@example.org", "--storage", "10B"])?;
    ensure!(
        lmtp.codes("HELO x\r\nDATA\r\nBDAT 2 LAST\r\n\r\nMAIL FROM:<> SIZE=99999999", 4)?
            == "500 503 503 552"
    );
    let to = ["ann", "nobody", "bob", "ANN"]
        .map(|user| format!("RCPT TO:<{user}@example.org>\r\n"))
        .concat();
    ensure!(
        lmtp.codes(&format!("MAIL FROM:<z@example.net>\r\n{to}DATA"), 6)?
            == "250 250 550 250 250 354"
    );
    // As Exim does it.
    lmtp.send("Subject: x\r\n\r\n..a\n.\nb\r\n.\r\nQUIT").and(lmtp.close_half())?;
    ensure!(lmtp.read_codes(4)? == "250 552 250 221");
    ann.expect("SELECT INBOX", "* 1 EXISTS")?;
    ann.expect("FETCH 1 BODY[TEXT]", "}\r\n.a\r\n.\r\nb\r\n)")?;
    ann.expect(
        "FETCH 1 BODY[]",
        "}\r\nReturn-Path: <z@example.net>\r\nReceived: from mx.example.org",
    )?;

    let mut lmtp = Wire::lmtp(front.host)?;
    lmtp.deliver("1", "ann+sent@example.org", "Subject: filed")?;
    lmtp.deliver("2", "ann+none@example.org", "Subject: no such folder")?;
    lmtp.deliver("3", "ann+sent@example.org", "X-Spam-Flag: YES")?;
    for (folder, count) in [("Sent", 1), ("INBOX", 2), ("Junk", 1)] {
        ann.expect(&format!("STATUS {folder} (MESSAGES)"), &format!("(MESSAGES {count})"))?;
    }
    lmtp.deliver("4", "dee@bücher.example", "Subject: made")?;
    lmtp.deliver("5", "dee@xn--bcher-kva.example", "Subject: found")?;
    each_distinct_folder_gets_one_copy(&mut ann, &mut lmtp)?;
    recipients_are_found_before_a_login_and_without_a_domain(&front, &mut lmtp)
}

/// Sends one message under a queue id, and returns the codes of the replies to it.
fn send(lmtp: &mut Wire, id: &str, from: &str, to: &[&str], mail: &str) -> anyhow::Result<String> {
    let recipients: String = to.iter().map(|it| format!("RCPT TO:<{it}>\r\n")).collect();
    let envelope = format!("XFORWARD IDENT={id}\r\nMAIL FROM:<{from}>\r\n{recipients}DATA");
    let codes = lmtp.codes(&envelope, to.len() + 3)?;
    ensure!(codes == "250 ".repeat(to.len() + 2) + "354", "{to:?}: {codes}");
    lmtp.codes(&format!("{mail}\r\n."), to.len())
}

fn expect_count(imap: &mut Wire, folder: &str, count: usize) -> anyhow::Result<()> {
    imap.expect(&format!("STATUS {folder} (MESSAGES)"), &format!("(MESSAGES {count})"))
}

fn each_distinct_folder_gets_one_copy(ann: &mut Wire, lmtp: &mut Wire) -> anyhow::Result<()> {
    ann.ok("CREATE a").and(ann.ok("CREATE b")).and(ann.ok("CREATE c"))?;
    let all = ["ann+a", "ann+b", "ann", "ANN+A", "ann+none", "ann+inbox"];
    // A retry may have fewer recipients, in another order, and a server may send them one at a time.
    for to in [&all[..], &all, &["ann+b", "ann+a"], &["ann"], &["ann+c"], &["ann+c"]] {
        ensure!(send(lmtp, "6", "", to, "Subject: copies")? == vec!["250"; to.len()].join(" "));
    }
    [("a", 1), ("b", 1), ("c", 1), ("INBOX", 3)]
        .into_iter()
        .try_for_each(|(folder, count)| expect_count(ann, folder, count))
}

fn recipients_are_found_before_a_login_and_without_a_domain(
    front: &Front,
    lmtp: &mut Wire,
) -> anyhow::Result<()> {
    ensure!(send(lmtp, "7", "", &["cat+x@example.org", "cat"], "Subject: early")? == "250 250");
    let mut cat = front.login("cat")?;
    expect_count(&mut cat, "INBOX", 1)?;

    front.cluster.dagctl(["mailbox", "add-address", "cat@example.org", "*@example.net"])?;
    ensure!(send(lmtp, "8", "", &["any+x@example.net"], "Subject: caught")? == "250");
    expect_count(&mut cat, "INBOX", 2)?;

    // The gateway has cached the alias when it goes to another mailbox.
    let alias = |verb, owner| front.cluster.dagctl(["mailbox", verb, owner, "sales@example.org"]);
    alias("add-address", ANN)?;
    let mut ann = front.login("ann")?;
    ensure!(send(lmtp, "10", "", &[ANN, "sales"], "Subject: one mailbox")? == "250 250");
    alias("remove-address", ANN).and(alias("add-address", "cat@example.org"))?;
    ensure!(send(lmtp, "11", "", &[ANN, "sales"], "Subject: two mailboxes")? == "250 250");
    expect_count(&mut ann, "INBOX", 5).and(expect_count(&mut cat, "INBOX", 3))?;

    front.cluster.dagctl(["mailbox", "set-quota", "cat@example.org", "--append-limit", "1KB"])?;
    ensure!(send(lmtp, "9", "", &["cat", ANN], &"x".repeat(1_001))? == "552 250");
    Ok(())
}

fn only_a_proven_retry_is_dropped_after_a_deletion(front: &Front) -> anyhow::Result<()> {
    const OWN: &str = "Received: by mx.example.org (Postfix) id 5Q; date";
    const FETCHED: &str = "Received: by old.example.net id 6Q; date";
    let (mut bob, mut lmtp) = (front.login("bob")?, Wire::lmtp(front.host)?);
    bob.ok("SELECT INBOX")?;
    let unknown = "[UNAVAILABLE]";
    for (id, from, mail, copies) in [
        ("C", "y@example.net", "x", 1),
        ("C", "y@example.net", "x", 0),
        ("C", "z@example.net", "x", 1),
        ("C", "z@example.net", "y", 1),
        (unknown, "", OWN, 1),
        (unknown, "", OWN, 0),
        (unknown, "", FETCHED, 1),
        (unknown, "", FETCHED, 1),
        (unknown, "", FETCHED, 1),
    ] {
        for _ in 0..2 {
            ensure!(send(&mut lmtp, id, from, &["bob"], mail)? == "250");
            expect_count(&mut bob, "INBOX", copies)?;
        }
        bob.ok("UID STORE 1:* +FLAGS.SILENT \\Deleted").and(bob.ok("EXPUNGE"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_sent_again_is_stored_once() -> anyhow::Result<()> {
    const RELAYED: &str = "Received: by mx id 4Q; Fri, 25 Dec 2026 10:00:00 +0000\r\n";
    let front = Front::up("").await?;
    let (mut ann, mut lmtp) = (front.login("ann")?, Wire::lmtp(front.host)?);
    let unknown = "[UNAVAILABLE]";
    for (id, mail, count) in [
        ("A", "x", 1),
        ("A", "x", 1),
        ("B", "x", 2),
        ("A", "y", 3),
        (unknown, RELAYED, 4),
        (unknown, RELAYED, 4),
        (unknown, "x", 5),
        (unknown, "x", 6),
    ] {
        lmtp.deliver(id, ANN, mail)?;
        ann.expect("STATUS INBOX (MESSAGES)", &format!("(MESSAGES {count})"))?;
        // The next prefix differs.
        lmtp.codes(&format!("LHLO mx{count}"), 1)?;
    }
    ensure!(front.cluster.dagctl(["mail", "trace", "--delivery-id", "4Q"])?.contains(ANN));

    let mut lda = Wire::connect(front.host, IMAP)?;
    lda.ok("AUTHENTICATE PLAIN YW5uAGxkYQBzZWNyZXQ=")?;
    let append = format!("APPEND Sent (\\Flagged sieve) {{{}+}}\r\n{RELAYED}", RELAYED.len());
    ensure!(lda.ok(&append)? == lda.ok(&append)?, "a mail server's repetition is one mail");
    ensure!(ann.ok(&append)? != ann.ok(&append)?, "a person's is two");
    ann.expect("SELECT Sent", "* 3 EXISTS")?;
    ann.expect("FETCH 1 FLAGS", "(\\Flagged sieve)")?;
    ann.ok("STORE 1 +FLAGS \\Deleted").and(ann.ok("EXPUNGE"))?;
    ensure!(lda.ok(&append)? == lda.ok(&append)?);
    expect_count(&mut ann, "Sent", 3)?;
    only_a_proven_retry_is_dropped_after_a_deletion(&front)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_client_that_connects_while_the_gateway_is_busy_is_greeted() -> anyhow::Result<()> {
    let (front, patience) = (Front::up("").await?, Duration::from_secs(20));
    front.signal(Signal::STOP)?;
    let connect = |_| TcpStream::connect_timeout(&(front.host, LMTP).into(), patience);
    let clients: Vec<TcpStream> = (0..300).map(connect).collect::<Result<_, _>>()?;
    front.signal(Signal::CONT)?;
    for mut client in &clients {
        let mut code = [0; 3];
        client.set_read_timeout(Some(patience))?;
        client.read_exact(&mut code)?;
        ensure!(&code == b"220");
    }
    Ok(())
}
