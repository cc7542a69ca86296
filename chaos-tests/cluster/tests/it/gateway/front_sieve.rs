//! Scripts are managed by ManageSieve and `dagctl`, and filter what LMTP delivers.

use anyhow::ensure;
use cluster::front::{Front, Wire};
use cluster::{ANN, ask, wait};

use crate::store::filters::{expect_trace, put, submit};
use crate::store::sent::CALM;

const SETTINGS: &str = "listen.managesieve = 'HOST:14190'";
const SCRIPT: &str = "\u{feff}require [\"fileinto\", \"mailbox\", \"reject\", \"imap4flags\"];
if header :is \"Subject\" \"list\" { fileinto :create :flags \"\\\\Seen\" \"Lists/Bär\"; }
if header :is \"Subject\" \"drop\" { discard; }
if header :is \"Subject\" \"no\" { reject \"not\n250 wanted\"; }
";

/// Fails unless the response has this text.
fn expect(sieve: &mut Wire, command: &str, wanted: &str) -> anyhow::Result<()> {
    sieve.send(command)?;
    let said = response(sieve)?;
    ensure!(said.contains(wanted), "{command:.80}: no `{wanted}` in {said}");
    Ok(())
}

fn response(sieve: &mut Wire) -> anyhow::Result<String> {
    let mut said = String::new();
    loop {
        let line = sieve.line()?;
        said.extend([&line, "\n"]);
        if ["OK", "NO", "BYE"].iter().any(|it| line.starts_with(it)) {
            return Ok(said);
        }
    }
}

fn log_in(front: &Front) -> anyhow::Result<Wire> {
    let mut sieve = Wire::connect(front.host, 14190)?;
    ensure!(response(&mut sieve)?.contains("vacation"));
    expect(&mut sieve, "LISTSCRIPTS", "NO")?;
    expect(&mut sieve, r#"AUTHENTICATE "PLAIN" "AGFubgBzZWNyZXQ=""#, "OK").map(|()| sieve)
}

fn saving(name: &str, text: &str) -> String {
    format!("PUTSCRIPT \"{name}\" {{{}+}}\r\n{text}", text.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_is_saved_fails_over_filters_once_and_is_named_in_the_trace() -> anyhow::Result<()>
{
    let mut front = Front::up(SETTINGS).await?;
    let mut sieve = log_in(&front)?;
    for (command, wanted) in [
        (&*saving("bad", "keep;\r\nfileinto \"A\";"), "NO \"line 2"),
        (&saving("a/b", "keep;"), "NO \"a name"),
        (&saving("deep", &"if true {".repeat(100_000)), "NO \"line 1"),
        (&saving("large", &"#".repeat((1 << 20) + 1)), "NO (QUOTA/MAXSIZE)"),
        ("CHECKSCRIPT \"keep;\"", "OK"),
        ("HAVESPACE \"x\" 99999999", "NO (QUOTA/MAXSIZE)"),
        ("SETACTIVE \"none\"", "NO (NONEXISTENT)"),
        (&saving("first", SCRIPT), "OK"),
        (&saving("other", "keep;"), "OK"),
        ("SETACTIVE \"first\"", "OK"),
        ("RENAMESCRIPT \"first\" \"other\"", "NO (ALREADYEXISTS)"),
        ("RENAMESCRIPT \"first\" \"rules\"", "OK"),
        ("DELETESCRIPT \"rules\"", "NO (ACTIVE)"),
        ("DELETESCRIPT \"other\"", "OK"),
    ] {
        expect(&mut sieve, command, wanted)?;
    }
    let active = [ask::active(&front.cluster, "DB1")?];
    front.cluster.kill_all(&active)?;
    expect(&mut sieve, "LISTSCRIPTS", "\"rules\" ACTIVE\nOK")?;
    expect(&mut sieve, "GETSCRIPT \"rules\"", SCRIPT)?;

    let (mut lmtp, cluster) = (Wire::lmtp(front.host)?, &front.cluster);
    for (subject, code) in [("list", "250"), ("drop", "250"), ("no", "550"), ("other", "250")] {
        for _ in 0..2 {
            let found =
                submit(&mut lmtp, subject, "a@example.net", &format!("Subject: {subject}"))?;
            ensure!(found == code, "{subject}: {found}");
        }
    }
    let mut ann = front.login("ann")?;
    ann.expect("STATUS Lists/B&AOQ-r (MESSAGES UNSEEN)", "(MESSAGES 1 UNSEEN 0)")?;
    ann.expect("STATUS INBOX (MESSAGES)", "(MESSAGES 1)")?;
    expect_trace(cluster, "filed into \"Lists/Bär\" (script \"rules\", line 2)")?;
    expect_trace(cluster, "discarded (script \"rules\", line 3)")?;
    expect_trace(cluster, "(script \"rules\", line 4)")?;

    let message = cluster.folder().join("message.eml");
    std::fs::write(&message, "Subject: drop\n\n")?;
    let dry_run = || cluster.dagctl(["sieve", "test", ANN, &message.to_string_lossy()]);
    ensure!(dry_run()?.contains("discarded (script \"rules\", line 3)"));
    put(cluster, "operator", "before", "require \"fileinto\";\nfileinto \"Lists\"; stop;")?;
    wait::until(CALM, || {
        let said = dry_run()?;
        wait::expect(said.trim().ends_with("(the operator's script \"before\", line 2)"), || said)
    })?;
    ann.expect("STATUS Lists (MESSAGES)", "(MESSAGES 0)")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_fails_keeps_the_message() -> anyhow::Result<()> {
    let front = Front::up(SETTINGS).await?;
    let (mut ann, mut lmtp) = (front.login("ann")?, Wire::lmtp(front.host)?);
    put(&front.cluster, ANN, "rules", "require \"include\";\ninclude \"rules\"; discard;")?;
    lmtp.deliver("loop", ANN, "Subject: loop\r\n\r\n")?;
    expect_trace(&front.cluster, "the script failed, so the message was kept")?;

    let test = r#"if body :raw :regex "(a|b|ab)*a(a|b){20}c" { stop; }"#;
    let script = format!("require [\"body\", \"regex\"]; {} discard;", test.repeat(200));
    put(&front.cluster, ANN, "rules", &script)?;
    let line = |number: u32| format!("{:064b}\r\n", u64::from(number).wrapping_mul(u64::MAX / 997));
    let body: String = (0..1_000_000).map(line).collect();
    lmtp.deliver("large", ANN, &format!("\r\n{}", body.replace('0', "a").replace('1', "b")))?;
    ann.expect("STATUS INBOX (MESSAGES)", "(MESSAGES 2)")
}
