//! THREAD, ESORT, SORT=DISPLAY, WITHIN, MULTIAPPEND, CATENATE, APPENDLIMIT and COMPRESS.

use std::io::Write as _;
use std::time::Duration;

use anyhow::ensure;
use cluster::front::{Front, with_literal};
use dag_client::FieldMask;
use dag_client::v1::{MailboxSettings, UpdateMailboxRequest};

use super::play;

#[tokio::test(flavor = "multi_thread")]
async fn extensions_work_and_refuse_bad_input() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    play(&front, include_str!("extensions.txt"))?;
    several_messages(&front)?;
    more_than_one_log_entry_is_appended_atomically(&front)?;
    compression(&front)?;

    // RFC 7889 2, 4
    let request = UpdateMailboxRequest {
        settings: Some(MailboxSettings { append_limit_bytes: 10, ..Default::default() }),
        update_mask: Some(FieldMask { paths: vec!["append_limit_bytes".into()] }),
        ..Default::default()
    };
    let mut earlier = front.login("bob")?;
    let client = cluster::trial::client(&front.cluster, Duration::from_secs(20))?;
    client.update_mailbox("bob@example.org", request).await?;
    earlier.expect("APPEND INBOX {11+}\r\n01234567890", "NO [TOOBIG]")?;
    let mut bob = front.login("bob")?;
    bob.expect("CAPABILITY", " APPENDLIMIT=10 ")?;
    bob.expect("APPEND INBOX {11}", "NO [TOOBIG]")?;
    bob.ok("APPEND INBOX {10+}\r\n0123456789").map(drop)
}

fn several_messages(front: &Front) -> anyhow::Result<()> {
    let mut bob = front.login("bob")?;
    let many = |count: usize| format!("APPEND INBOX{}", " {1+}\r\nx".repeat(count));
    bob.expect_bytes(many(10_000), "t NO [LIMIT] one APPEND takes at most 1000 messages")?;

    // A client that waits is asked for each message, and gets the refusal instead of the next request.
    for (text, response) in [("t APPEND INBOX {1}", "+ "), ("x {1}", "+ "), ("y {0}", "t NO ")] {
        bob.send_bytes(text.as_bytes())?;
        ensure!(bob.line_bytes()?.starts_with(response.as_bytes()), "{text}");
    }

    // More than fits into one frame: all of them, or none.
    let large = with_literal(" ", &vec![b'x'; 1_100_000]);
    let mixed = [many(2).as_bytes(), &large, b" {1+}\r\ny"].concat();
    front.cluster.dagctl(["mailbox", "set-quota", "bob@example.org", "--messages", "7"])?;
    bob.expect_bytes(&mixed, " 1:4] done")?;
    bob.expect_bytes(&mixed, "t NO [OVERQUOTA]")?;
    bob.expect_bytes("STATUS INBOX (MESSAGES UIDNEXT)", "(MESSAGES 4 UIDNEXT 5)")?;

    // A URL can name more than one response of the store holds.
    bob.expect_bytes("APPEND Sent CATENATE (URL /INBOX/;UID=3 URL /INBOX/;UID=4)", "t OK")?;
    bob.expect_bytes("STATUS Sent (SIZE)", "(SIZE 1100001)")?;

    bob.send_bytes(b"t APPEND INBOX {1+}\r\nx is longer\r\nu DELETE Sent")?;
    ensure!(bob.line_bytes()?.starts_with(b"* BYE APPEND does not continue"));
    Ok(())
}

/// RFC 3502 6.3.11. One MODSEQ shows that it is one change of the store, which no crash of the gateway can divide.
fn more_than_one_log_entry_is_appended_atomically(front: &Front) -> anyhow::Result<()> {
    let sizes = [4_200_000, 3_000_000, 2_000_000].into_iter().chain([40_000; 70]);
    let text = |(number, size): (usize, usize)| format!("X: {number}\r\n\r\n{}", "x".repeat(size));
    let texts: Vec<String> = sizes.enumerate().map(text).collect();
    let literals = texts.iter().map(|text| format!(" (Big) {{{}+}}\r\n{text}", text.len()));
    let append = format!("APPEND Junk{}", literals.collect::<String>());
    let quota =
        |size| front.cluster.dagctl(["mailbox", "set-quota", "cat@example.org", "--storage", size]);
    let mut cat = front.login("cat")?;
    quota("11MB")?;
    cat.expect(&append, "NO [OVERQUOTA]")?;
    quota("0")?;
    cat.expect(&append, " 1:73] done")?;
    cat.ok("SELECT Junk (CONDSTORE)")?;
    let fetched = cat.command("FETCH 1:* (MODSEQ BODY.PEEK[])")?;
    let modseq = |line: &String| Some(line.split_once("MODSEQ (")?.1.split_once(')')?.0.to_owned());
    ensure!(fetched.len() == 74 && modseq(&fetched[0]).is_some());
    for (line, text) in fetched.iter().zip(&texts) {
        ensure!(line.ends_with(&format!("\n{text})")) && modseq(line) == modseq(&fetched[0]));
    }
    cat.expect("SEARCH RETURN (COUNT) KEYWORD Big", "COUNT 73")?;
    cat.expect("APPEND Junk {1+}\r\nx {67108864}", "NO [TOOBIG]")
}

/// RFC 4978.
fn compression(front: &Front) -> anyhow::Result<()> {
    let mut cat = front.login("cat")?;
    cat.compress()?;
    cat.expect_bytes("COMPRESS DEFLATE", "t NO [COMPRESSIONACTIVE]")?;
    let text: String = (0..50_000).map(|number| format!("{number}\r\n")).collect();
    cat.expect_bytes(with_literal("APPEND INBOX ", text.as_bytes()), "t OK")?;
    cat.expect_bytes("SELECT INBOX", "* 1 EXISTS")?;
    cat.expect_bytes("FETCH 1 BODY.PEEK[]", format!("{text})\r\nt OK"))?;

    // A line that expands a thousandfold meets the limit of any line.
    cat.send_bytes(&vec![b'x'; 3 << 20])?;
    ensure!(cat.line_bytes()?.starts_with(b"* BYE a line is longer than"));

    let mut cat = front.login("cat")?;
    cat.compress()?;
    cat.socket().write_all(b"\xff\xff\xff\xff")?;
    ensure!(cat.line_bytes()?.starts_with(b"* BYE the compressed stream is not valid DEFLATE"));
    Ok(())
}
