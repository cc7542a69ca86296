//! What scripts send is not lost, and what they file is not doubled, on any path.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::front::{Front, Wire};
use cluster::mail::{list_inbox, purge};
use cluster::relay::Relay;
use cluster::sites::{ALPHA, BETA, expect_whole};
use cluster::trial::client;
use cluster::{ANN, ask, setup, wait};
use dag_api::mailbox::v1::outbox_service_client::OutboxServiceClient;
use dag_client::v1::{self, Filing};
use dag_client::{Client, Delivery, Stored};
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::sent::{CALM, insist};

/// A lease that a dead gateway has held lasts for 30 seconds, and the next one for 60.
const SENT_WITHIN: Duration = Duration::from_secs(150);

/// Delivers a message through the recipient's scripts.
pub async fn deliver(client: &Client, id: &str, to: &str) -> anyhow::Result<Stored> {
    let delivery = Delivery::new(id, [to], format!("To: {to}\r\nSubject: {id}\r\n\r\nText\r\n"));
    let delivery = Delivery { envelope_from: "sender@example.net".into(), ..delivery };
    let filing = Filing { filter: Some(v1::Filter::default()), ..Filing::default() };
    Ok(client.deliver_filed(delivery, filing).await?.recipients.remove(0).result?)
}

/// Leases mail as a gateway does.
pub async fn claim(
    cluster: &ScratchCluster,
    database: &str,
) -> anyhow::Result<v1::ClaimOutgoingResponse> {
    let node = cluster.node(&ask::active(cluster, database)?)?.clients;
    let mut service = OutboxServiceClient::connect(format!("http://{node}")).await?;
    Ok(service.claim_outgoing(v1::ClaimOutgoingRequest::default()).await?.into_inner())
}

/// Saves a script through `dagctl`, and activates a mailbox's.
pub fn put(cluster: &ScratchCluster, owner: &str, name: &str, text: &str) -> anyhow::Result<()> {
    let file = cluster.folder().join("script.sieve");
    std::fs::write(&file, text)?;
    let activate = if owner == "operator" { "" } else { "--activate" };
    insist(cluster, format!("sieve put {owner} {name} {} {activate}", file.display()).trim())
        .map(drop)
}

/// Delivers by LMTP, and returns the last code.
pub fn submit(lmtp: &mut Wire, id: &str, from: &str, header: &str) -> anyhow::Result<String> {
    let mail = format!("To: {ANN}\r\nMessage-ID: <{id}@x>\r\n{header}\r\n\r\nText");
    let envelope = format!("XFORWARD IDENT={id}\r\nMAIL FROM:<{from}>\r\nRCPT TO:<{ANN}>");
    let codes = lmtp.codes(&format!("{envelope}\r\nBDAT {} LAST\r\n{mail}", mail.len() + 2), 4)?;
    Ok(codes[codes.len() - 3..].into())
}

/// Waits until the trace of the mailbox has a text.
pub fn expect_trace(cluster: &ScratchCluster, text: &str) -> anyhow::Result<()> {
    wait::until(Duration::from_secs(40), || {
        let trace = cluster.dagctl(["mail", "trace", "--mailbox", ANN])?;
        wait::expect(trace.contains(text), || format!("no `{text}` in {trace}"))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_server_gets_a_redirect_once_and_the_message_stays_recoverable() -> anyhow::Result<()>
{
    let cluster = setup::with_databases(Scratch::shape("single-node"), "DB1").await?;
    cluster.dagctl(["mailbox", "create", ANN])?;
    put(&cluster, ANN, "rules", r#"redirect "far@slow.example";"#)?;
    let relay = Relay::start()?;
    let front = Front::before(cluster, &format!("outbox.smtp = '{}'", relay.address))?;
    ensure!(
        submit(&mut Wire::lmtp(front.host)?, "m1", "s@example.net", "Subject: Only copy")? == "250"
    );
    wait::until(SENT_WITHIN, || {
        let items = front.cluster.dagctl(["mail", "recoverable", ANN])?;
        wait::expect(items.contains("Only copy"), || format!("not recoverable: {items}"))
    })?;
    let sent = relay.accepted("Only copy");
    ensure!(sent.len() == 1 && sent[0].contains("dagctl mail recoverable"), "{sent:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_a_move_and_an_activation_lose_no_redirect_and_double_nothing() -> anyhow::Result<()>
{
    let cluster = Scratch::shape("two-site-witness").formed().await?;
    cluster.dagctl(["db", "create", "DB1", "DB2"])?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    let script = r#"require ["fileinto", "mailbox", "vacation"];
        if header :is "Subject" "0" { fileinto :create "Filed"; }
        redirect "far@example.net"; vacation "away";"#;
    put(&cluster, ANN, "rules", script)?;
    expect_whole(&cluster)?;
    let relay = Relay::start()?;
    let settings = format!("patience_seconds = 5\noutbox.smtp = '{}'", relay.address);
    let mut front = Front::before(cluster, &settings)?;
    let (host, accepted) = (front.host, Arc::new(AtomicUsize::new(0)));
    let is_over = Arc::new(AtomicBool::new(false));
    let sender = std::thread::spawn({
        let (accepted, is_over) = (accepted.clone(), is_over.clone());
        move || {
            loop {
                std::thread::sleep(Duration::from_millis(100));
                let number = accepted.load(Relaxed);
                let (from, header) =
                    (format!("s{}@example.net", number % 3), format!("Subject: {}", number % 2));
                let code = Wire::lmtp(host)
                    .and_then(|mut lmtp| submit(&mut lmtp, &format!("m{number}"), &from, &header));
                if code.is_ok_and(|it| it == "250") {
                    accepted.fetch_add(1, Relaxed);
                    if is_over.load(Relaxed) {
                        return;
                    }
                }
            }
        }
    });
    let progress = || {
        let wanted = accepted.load(Relaxed) + 6;
        ask::eventually("mail flows", CALM, || Ok(accepted.load(Relaxed) >= wanted))
    };

    progress()?;
    let active = [ask::active(&front.cluster, "DB1")?];
    front.cluster.kill_all(&active)?;
    progress()?;
    front.cluster.restart(&active).await?;
    front.restart()?;
    progress()?;
    relay.is_down.store(true, Relaxed);
    progress()?;
    insist(&front.cluster, &format!("mailbox move {ANN} --to DB2 --timeout 120"))?;
    ask::wait_healthy(&front.cluster, CALM)?;
    front.cluster.kill_all(&BETA.names())?;
    progress()?;
    front.cluster.kill_all(&ALPHA.names())?;
    front.cluster.restart(&BETA.names()).await?;
    BETA.activate(&front.cluster, "--lost alpha")?;
    relay.is_down.store(false, Relaxed);
    progress()?;
    front.cluster.restart(&ALPHA.names()).await?;
    BETA.wait_for_return(&front.cluster, ALPHA)?;
    is_over.store(true, Relaxed);
    sender.join().ok().context("the sender has panicked")?;

    let count = accepted.load(Relaxed);
    wait::until(SENT_WITHIN, || {
        let is_lost = |it: &usize| relay.accepted(&format!("Message-ID: <m{it}@x>")).is_empty();
        let lost = Vec::from_iter((0..count).filter(is_lost));
        wait::expect(lost.is_empty(), || format!("not redirected: {lost:?} of {count}"))
    })?;
    let mut ann = front.login("ann")?;
    ann.expect("STATUS Filed (MESSAGES)", &format!("(MESSAGES {})", count.div_ceil(2)))?;
    ann.expect("STATUS INBOX (MESSAGES)", "(MESSAGES 0)")?;
    for sender in 0..3 {
        // A reply that is sent again is the same message.
        let mut replies = relay.accepted(&format!("RCPT TO:<s{sender}@example.net>"));
        replies.dedup();
        ensure!(replies.len() == 1, "{replies:#?}");
    }
    ask::expect_equal(&front.cluster, "DB2", 4)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_that_must_not_be_sent_goes_into_the_inbox() -> anyhow::Result<()> {
    let cluster = setup::with_mailbox(Scratch::shape("single-node"), ANN).await?;
    let (api, backup) = (client(&cluster, CALM)?, Backup::init(&cluster)?);
    put(&cluster, ANN, "rules", r#"redirect "far@example.net";"#)?;
    deliver(&api, "saved", ANN).await?;
    backup.once()?;
    purge(&cluster, ANN)?;
    backup.dagctl_on(&cluster, &format!("mailbox restore {ANN} --from-backup --apply"))?;

    let relay = Relay::start()?;
    let front = Front::before(cluster, &format!("outbox.smtp = '{}'", relay.address))?;
    let (cluster, api) = (&front.cluster, client(&front.cluster, CALM)?);
    expect_trace(cluster, "not sent to far@example.net: the mailbox was restored")?;
    put(cluster, ANN, "rules", r#"redirect "far@refused.example";"#)?;
    deliver(&api, "refused", ANN).await?;
    expect_trace(cluster, "not sent to far@refused.example: 550 no such user")?;

    put(cluster, ANN, "rules", r#"redirect "far@example.net";"#)?;
    deliver(&api, "sent", ANN).await?;
    expect_trace(cluster, "the mail server accepted the mail to far@example.net")?;
    let disabled = v1::AccountChange {
        disabled: Some(true),
        ..crate::store::accounts::password(ANN, "{PLAIN}secret")
    };
    crate::store::accounts::set(&api, [disabled]).await?;
    deliver(&api, "disabled", ANN).await?;
    wait::until_async(CALM, async || {
        let inbox = list_inbox(&api, ANN).await?.len();
        wait::expect(inbox == 3, || format!("{inbox} messages"))
    })
    .await?;
    let sent = relay.accepted("");
    ensure!(sent.len() == 1 && sent[0].contains(&format!("MAIL FROM:<{ANN}>")), "{sent:#?}");
    Ok(())
}
