//! `docs/runbooks/key-stolen.md`, `operator-keys-lost.md`, and the first grants of a running DAG.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::front::{Front, Wire};
use cluster::secured::{CALM, Secured};
use cluster::{ANN, ask};
use dag_api::Reason;
use dag_api::mailbox::v1::UpdateMailboxRequest;
use dag_client::{Client, Delivery};
use local_cluster::mail::mixed;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use testkit::scratch::Scratch;
use tokio::task::JoinHandle;

/// A front end that delivers one mail after the other, and ends with the first that fails.
struct Sender {
    sent: Arc<AtomicU64>,
    stopped: Arc<AtomicBool>,
    task: JoinHandle<Result<(), dag_client::Error>>,
}

impl Sender {
    fn start(client: Client, name: &'static str) -> Self {
        let (sent, stopped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, is_stopped, session) = (sent.clone(), stopped.clone(), client.session());
        let task = tokio::spawn(async move {
            while !is_stopped.load(Ordering::Relaxed) {
                let number = count.load(Ordering::Relaxed);
                let mail = Delivery::new(format!("{name}-{number}"), [ANN], mixed(number));
                session.deliver(mail).await?.recipients.remove(0).result?;
                count.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Ok(())
        });
        Self { sent, stopped, task }
    }

    async fn progress(&self) {
        let wanted = self.sent.load(Ordering::Relaxed) + 30;
        while self.sent.load(Ordering::Relaxed) < wanted && !self.task.is_finished() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Gives how many it delivered; fails if one delivery did.
    async fn stop(self) -> anyhow::Result<u64> {
        self.progress().await;
        self.stopped.store(true, Ordering::Relaxed);
        self.task.await??;
        Ok(self.sent.load(Ordering::Relaxed))
    }
}

async fn stored(cluster: &Secured) -> anyhow::Result<u64> {
    Ok(cluster.client_as("operator")?.mailbox(ANN).await?.messages)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_front_ends_key_was_stolen() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.certify("front-end", &["mx", "webmail"])?;
    cluster.grant("clients/mx=delivery clients/webmail=mail,provisioner")?;
    let (mx, thief) = (
        Sender::start(cluster.client_as("mx")?, "mx"),
        Sender::start(cluster.client_as("webmail")?, "thief"),
    );
    thief.progress().await;
    let mut hold = UpdateMailboxRequest::default();
    hold.settings.get_or_insert_default().litigation_hold = true;
    hold.update_mask.get_or_insert_default().paths.push("litigation_hold".into());
    cluster.client_as("webmail")?.update_mailbox(ANN, hold).await?;

    ask::refused_by_check(&cluster, "access block webmail", "perhaps clients/webmail")?;
    let blocked = ask::json(&cluster, "access block clients/webmail --reason stolen")?;
    ensure!(blocked["nodes_behind"] == Value::Array(Vec::new()), "{blocked}");
    let ended =
        tokio::time::timeout(CALM, thief.task).await??.err().context("the thief goes on")?;
    ensure!(ended.to_string().contains("NAME_BLOCKED"), "{ended}");

    let events = ask::json(&cluster, "events --who clients/webmail")?;
    ensure!(events[0]["change"] == "litigation_hold: false -> true", "{events:#}");
    let called = ask::json(&cluster, "access callers clients/webmail")?;
    ensure!(
        called["callers"][0]["methods"]["DeliverMessages"]["admitted"].as_u64() > Some(0),
        "{called:#}"
    );

    cluster.certify("front-end", &["webmail-2"])?;
    ask::json(&cluster, "access grant clients/webmail-2=mail")?;
    let sent =
        Sender::start(cluster.client_as("webmail-2")?, "new").stop().await? + mx.stop().await?;
    // The thief's last mail may have been stored without its answer.
    let surplus = stored(&cluster).await?.checked_sub(sent + thief.sent.load(Ordering::Relaxed));
    ensure!(matches!(surplus, Some(0 | 1)), "{surplus:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn all_operator_keys_are_lost() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.grant("")?;
    cluster.certify("operator", &["rescue"])?;
    let leader = ask::control_leader(&cluster)?;
    let node = cluster.nodes().iter().find(|node| node.name != leader).context("three nodes")?;
    let settings = std::fs::read_to_string(&node.settings)?;
    let reload = |text: &str| {
        std::fs::write(&node.settings, text)?;
        let pid = node
            .process
            .as_ref()
            .and_then(|process| Pid::from_raw(process.pid))
            .context("it runs")?;
        anyhow::Ok(kill_process(pid, Signal::HUP)?)
    };
    let everywhere = |is_shown: bool| {
        let shows = |at| {
            let status = cluster.json_as("operator", &format!("status --nodes {at}"));
            status.is_ok_and(|it| {
                it["warnings"].to_string().contains("makes rescue an operator") == is_shown
            })
        };
        ask::wait_for(&cluster, "every status", CALM, |_| {
            cluster.nodes().iter().all(|node| shows(node.admin))
        })
    };
    reload(&settings.replace("[tls]\n", "[tls]\noperator = 'Rescue'\n"))?;
    everywhere(true)?;
    let grant = "access grant rescue=operator";
    cluster.refused_as(
        "rescue",
        &format!("{grant} --nodes {}", cluster.node(&leader)?.admin),
        Reason::RoleMissing,
    )?;
    cluster.json_as("rescue", &format!("{grant} --nodes {}", node.admin))?;
    ensure!(cluster.events("grant", 2)?[1]["role"] == "operator (by settings)");
    reload(&settings)?;
    everywhere(false)?;
    cluster.json_as("rescue", "access block operator").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_files_mail_with_the_role_delivery() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("two-servers")).await?;
    cluster.admit("front-end", "gateway", "delivery")?;
    let operator = cluster.client_as("operator")?;
    operator.create_folder(ANN, "", "Lists").await?;
    let settings = "lmtp.create_mailboxes_in = ['example.org']\n\
                    nodes_tls = { authority = 'tls/authority.pem', certificate = 'tls/gateway.pem', key = 'tls/gateway.key' }";
    let front = Front::before(cluster.0, settings)?;
    let mut lmtp = Wire::lmtp(front.host)?;
    lmtp.deliver("1", "ann+lists@example.org", "Subject: filed")?;
    lmtp.deliver("2", ANN, "X-Spam-Flag: YES")?;
    lmtp.deliver("3", ANN, "Subject: plain")?;
    let folders = operator.folders(ANN).await?;
    ensure!(folders.len() == 3 && folders.iter().all(|folder| folder.exists == 1), "{folders:#?}");
    // What it has no role for waits at the sender, and does not bounce.
    ensure!(lmtp.codes("MAIL FROM:<>\r\nRCPT TO:<bob@example.org>\r\nRSET", 3)? == "250 451 250");
    ask::json(&front.cluster, "access grant clients/gateway=mail,creator")?;
    lmtp.deliver("4", "bob@example.org", "Subject: made")?;
    let mut bob = front.login("bob")?;
    bob.expect("SELECT INBOX", "* 1 EXISTS")?;
    ["FETCH 1 BODY[]", "SEARCH TEXT made", "GETQUOTAROOT INBOX", "LSUB \"\" *", "MOVE 1 Trash"]
        .iter()
        .try_for_each(|command| bob.ok(command).map(drop))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dag_gets_its_first_grants_under_load() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.certify("front-end", &["mx"])?;
    cluster.certify("operator", &["webmail"])?;
    let senders = [
        Sender::start(cluster.client_as("mx")?, "mx"),
        Sender::start(cluster.client_as("webmail")?, "web"),
    ];
    let grant = "access grant operator=operator clients/mx=delivery webmail=mail";
    for sender in &senders {
        sender.progress().await;
    }
    ask::refused_by_check(
        &cluster,
        "access grant operator=operator webmail=mail",
        "clients/mx calls",
    )?;
    let before = ask::status(&cluster)?;
    ask::json(&cluster, grant)?;
    let leaders =
        |status: &Value| (status["control_leader"].clone(), ask::active_in(status, "DB1"));
    ask::watch_never(&cluster, "a change of leaders", Duration::from_secs(5), |status| {
        leaders(status) != leaders(&before)
    })?;
    let mut sent = 0;
    for sender in senders {
        sent += sender.stop().await?;
    }
    ensure!(stored(&cluster).await? == sent && cluster.events("failover", 0)?.is_empty());
    ask::expect_equal(&cluster, "DB1", 3)
}
