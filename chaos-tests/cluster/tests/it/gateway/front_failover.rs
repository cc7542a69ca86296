//! Nodes and the gateway die while it is used. The kills continue until `HOLDFAST_KILLS`, `HOLDFAST_SECONDS` and
//! `HOLDFAST_MAILS` have all been reached.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::front::{Front, READING_ROOM, WEB, Wire};
use cluster::{ANN, ask, wait};
use testkit::scratch::Scratch;

/// As a mail server does it: each mail until it is accepted. Gives how many.
fn send(host: IpAddr, sender: usize, accepted: &AtomicU64, stopped: &AtomicBool) -> usize {
    let mut sent = 0;
    loop {
        std::thread::sleep(Duration::from_millis(50));
        let Ok(mut lmtp) = Wire::lmtp(host) else { continue };
        while lmtp
            .deliver(&format!("{sender}-{sent}"), ANN, &format!("Subject: {sender}-{sent}\r\n"))
            .is_ok()
        {
            sent += 1;
            accepted.fetch_add(1, Ordering::Relaxed);
            if stopped.load(Ordering::Relaxed) {
                return sent;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_mail_is_lost_or_doubled_and_no_session_ends_with_a_node() -> anyhow::Result<()> {
    let mut front = Front::up("").await?;
    let (host, stopped) = (front.host, Arc::new(AtomicBool::new(false)));
    front.login("ann")?;
    let (began, accepted) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    let start = |sender| {
        let (accepted, stopped) = (accepted.clone(), stopped.clone());
        std::thread::spawn(move || send(host, sender, &accepted, &stopped))
    };
    let senders: Vec<_> = (0..4).map(start).collect();
    let mut round = 0;
    while round < cluster::number("HOLDFAST_KILLS", 2)
        || began.elapsed().as_secs() < cluster::number("HOLDFAST_SECONDS", 0)
        || accepted.load(Ordering::Relaxed) < cluster::number("HOLDFAST_MAILS", 0)
    {
        round += 1;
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
    let mut sent = Vec::new();
    for (sender, thread) in senders.into_iter().enumerate() {
        let count = thread.join().expect("it does not panic");
        sent.extend((0..count).map(|number| format!("{sender}-{number}")));
    }
    let seconds = began.elapsed().as_secs();
    let mut ann = front.login("ann")?;
    ann.ok("SELECT INBOX")?;
    let all = ann.ok("FETCH 1:* BODY.PEEK[HEADER.FIELDS (Subject)]")?;
    let stored: Vec<_> = all.lines().filter_map(|line| line.strip_prefix("Subject: ")).collect();
    let distinct: BTreeSet<_> = stored.iter().copied().collect();
    let lost = sent.iter().filter(|subject| !distinct.contains(subject.as_str())).count();
    let doubled = stored.len() - distinct.len();
    eprintln!(
        "{} messages accepted in {seconds} s, with {round} kills each of the active node and the \
         gateway: {} stored, {lost} lost, {doubled} doubled",
        sent.len(),
        stored.len()
    );
    ensure!(lost == 0 && stored.len() == sent.len());
    ann.expect("SELECT INBOX", &format!("* {} EXISTS", sent.len()))?;
    ask::expect_equal(&front.cluster, "DB1", 2)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_active_copy_mail_is_deferred_and_the_reading_room_serves() -> anyhow::Result<()>
{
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
    ensure!(lmtp.deliver("2", ANN, "x").is_err_and(|codes| codes.to_string().contains("451")));
    ensure!(ready()? == 503);

    front.restart()?;
    let mut reader = Wire::connect(front.host, READING_ROOM)?;
    reader.ok("LOGIN ann secret")?;
    reader.expect("SELECT INBOX", "READ-ONLY")?;
    reader.expect("FETCH 1 BODY[]", "urgent")?;
    reader.expect("CREATE x", "NO [NOPERM]")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_stays_down_holds_up_no_other() -> anyhow::Result<()> {
    let cluster = Scratch::shape("three-node").formed().await?;
    for (database, node, user) in [("DB1", "n1", ANN), ("DB2", "n3", "bob@example.org")] {
        cluster.dagctl(["db", "create", database, "--copies", node])?;
        ask::active(&cluster, database)?;
        cluster.dagctl(["mailbox", "create", user, "--db", database])?;
    }
    cluster.dagctl(["mailbox", "create", "dan@example.org", "--db", "DB1"])?;
    // Longer than the test's own read timeout, so that a delivery that waits fails the test.
    let mut front = Front::before(cluster, "patience_seconds = 600")?;
    let mut lmtp = Wire::lmtp(front.host)?;
    let both = "XFORWARD IDENT=1\r\nMAIL FROM:<>\r\nRCPT TO:<bob>\r\nRCPT TO:<ann>\r\nDATA";
    ensure!(lmtp.codes(both, 5)? == "250 250 250 250 354");
    front.cluster.kill("n3")?;
    ensure!(lmtp.codes("Subject: 1\r\n.", 2)? == "451 250");

    let eventually = |lmtp: &mut Wire, codes: &str| {
        wait::until(Duration::from_secs(90), || {
            if lmtp.codes("MAIL FROM:<>\r\nRCPT TO:<bob+x>\r\nRCPT TO:<ann>\r\nRSET", 4)? != codes {
                wait::not_yet(format!("never {codes}"))
            } else {
                Ok(())
            }
        })
    };
    eventually(&mut lmtp, "250 451 250 250")?;
    lmtp.deliver("2", ANN, "Subject: 2")?;
    // A new user gets a database that is up, although the other one has fewer mailboxes.
    lmtp.deliver("3", "cat@example.org", "Subject: 3")?;
    let metrics = testkit::http::get((front.host, WEB).into(), "/metrics")?.1;
    ensure!(metrics.contains("holdfast_front_unavailable_databases 1"), "{metrics}");

    front.cluster.restart(&["n3".to_owned()]).await?;
    eventually(&mut lmtp, "250 250 250 250")?;
    ensure!(lmtp.codes(both, 5).and(lmtp.codes("Subject: 1\r\n.", 2))? == "250 250");
    front.login("ann")?.expect("SELECT INBOX", "* 2 EXISTS")?;
    front.login("bob")?.expect("SELECT INBOX", "* 1 EXISTS")
}
