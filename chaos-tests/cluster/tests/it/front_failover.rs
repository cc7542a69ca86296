//! Nodes and the gateway die while it is used. `HOLDFAST_KILLS` makes it longer.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use cluster::ask;
use cluster::front::{Front, READING_ROOM, WEB, Wire};

const ANN: &str = "ann@example.org";

/// As a mail server does it: each mail until it is accepted. Gives how many.
fn send(host: IpAddr, sender: usize, stopped: &AtomicBool) -> usize {
    let mut sent = 0;
    loop {
        std::thread::sleep(Duration::from_millis(50));
        let Ok(mut lmtp) = Wire::lmtp(host) else { continue };
        while lmtp
            .deliver(&format!("{sender}-{sent}"), ANN, &format!("Subject: {sender}-{sent}\r\n"))
            .is_ok()
        {
            sent += 1;
            if stopped.load(Ordering::Relaxed) {
                return sent;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_mail_is_lost_or_doubled_and_no_session_ends_with_a_node() -> anyhow::Result<()> {
    let _turn = cluster::turn().await;
    let mut front = Front::up("").await?;
    let (host, stopped) = (front.host, Arc::new(AtomicBool::new(false)));
    front.login("ann")?;
    let start = |sender| {
        let stopped = stopped.clone();
        std::thread::spawn(move || send(host, sender, &stopped))
    };
    let senders: Vec<_> = (0..4).map(start).collect();
    for round in 1..=cluster::number("HOLDFAST_KILLS", 2) {
        let (mut idle, mut busy) = (front.login("bob")?, front.login("bob")?);
        idle.ok("SELECT INBOX").and(idle.send("t IDLE")).and(idle.line())?;
        let active = [ask::active(&front.cluster, "DB1")?];
        front.cluster.kill_all(&active)?;
        busy.ok("APPEND INBOX {1+}\r\nx")?;
        ensure!(idle.line()? == format!("* {round} EXISTS"));
        front.cluster.restart(&active).await?;
        ask::wait_healthy(&front.cluster, Duration::from_secs(90))?;
        front.restart()?;
    }
    stopped.store(true, Ordering::Relaxed);
    let sent: usize =
        senders.into_iter().map(|sender| sender.join().expect("it does not panic")).sum();
    let mut ann = front.login("ann")?;
    ann.expect("SELECT INBOX", &format!("* {sent} EXISTS"))?;
    let all = ann.ok("FETCH 1:* BODY.PEEK[HEADER.FIELDS (Subject)]")?;
    ensure!(
        all.lines().filter(|line| line.starts_with("Subject")).collect::<BTreeSet<_>>().len()
            == sent
    );
    eprintln!("{sent} mails");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_active_copy_mail_is_deferred_and_the_reading_room_serves() -> anyhow::Result<()>
{
    let _turn = cluster::turn().await;
    let mut front = Front::up("patience_seconds = 4").await?;
    let (mut ann, mut lmtp) = (front.login("ann")?, Wire::lmtp(front.host)?);
    let web = (front.host, WEB).into();
    let ready = || testkit::http::get(web, "/readyz").map(|answer| answer.0);
    lmtp.deliver("1", ANN, "Subject: urgent")?;
    ann.ok("SELECT INBOX")?;
    ask::expect_equal(&front.cluster, "DB1", 2)?;
    ensure!(ready()? == 200);

    let active = ask::active(&front.cluster, "DB1")?;
    front.cluster.kill("w").and(front.cluster.pause(&active))?;
    ann.send("t STORE 1 FLAGS \\Flagged")?;
    ensure!(
        ann.line()?.starts_with("* BYE") && ann.line().is_err(),
        "what is not known gets no answer"
    );
    front.cluster.kill(&active)?;
    ensure!(lmtp.deliver("2", ANN, "x").is_err_and(|codes| codes.to_string().ends_with("451")));
    ensure!(ready()? == 503);

    front.restart()?;
    let mut reader = Wire::connect(front.host, READING_ROOM)?;
    reader.ok("LOGIN ann secret")?;
    reader.expect("SELECT INBOX", "READ-ONLY")?;
    reader.expect("FETCH 1 BODY[]", "urgent")?;
    reader.expect("CREATE x", "NO [NOPERM]")
}
