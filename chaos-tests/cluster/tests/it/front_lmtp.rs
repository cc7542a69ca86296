//! Deliveries through `holdfast-front`.

use anyhow::ensure;
use cluster::front::{Front, IMAP, Wire};

const ANN: &str = "ann@example.org";

/// The example of RFC 2033 4.2 is in it: stored, unknown, and over quota, where we bounce and it defers.
#[tokio::test(flavor = "multi_thread")]
async fn each_accepted_recipient_gets_one_answer() -> anyhow::Result<()> {
    let _turn = cluster::turn().await;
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
    lmtp.deliver("5", "dee@xn--bcher-kva.example", "Subject: found")
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_sent_again_is_stored_once() -> anyhow::Result<()> {
    const RELAYED: &str = "Received: by mx id 4Q; Fri, 25 Dec 2026 10:00:00 +0000\r\n";
    let _turn = cluster::turn().await;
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
    ann.expect("FETCH 1 FLAGS", "(\\Flagged sieve)")
}
