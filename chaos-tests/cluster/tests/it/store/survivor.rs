//! Most nodes are lost for good, and `dagctl dag recover` resumes service from those that are left.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use certificates::authority;
use cluster::front::{Front, Wire};
use cluster::secured::Secured;
use cluster::{ANN, ask, node, wait};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const CALM: Duration = Duration::from_secs(120);
/// The least by which UIDs jump over those that lost mail may have had.
const JUMP: u32 = 1 << 20;

fn names(list: &str) -> Vec<String> {
    list.split(',').map(str::to_owned).collect()
}

/// Creates DB1 with these options, and a gateway. Ann has one message, which every copy has.
fn with_mail(cluster: ScratchCluster, options: &str) -> anyhow::Result<Front> {
    ask::json(&cluster, &format!("db create DB1 {options}"))?;
    let status = ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["mailbox", "create", ANN])?;
    let front = Front::before(cluster, "")?;
    deliver(&front, "common")?;
    ask::expect_equal(&front.cluster, "DB1", ask::copies(&status, "DB1").count())?;
    Ok(front)
}

/// Tries again, as a mail server does.
fn deliver(front: &Front, subject: &str) -> anyhow::Result<()> {
    let mail = format!("Subject: {subject}\r\n");
    wait::for_success(CALM, || Wire::lmtp(front.host)?.deliver(subject, ANN, &mail))
}

/// The UIDs and subjects in the inbox.
fn inbox(front: &Front) -> anyhow::Result<Vec<(u32, String)>> {
    let mut ann = front.login("ann")?;
    ann.ok("SELECT INBOX")?;
    let fetched = ann.ok("UID FETCH 1:* BODY.PEEK[HEADER.FIELDS (Subject)]")?;
    let after = |text: &str, word: &str| {
        let rest = text.split_once(word)?.1;
        rest.split([' ', ')', '\r']).next().map(str::to_owned)
    };
    let message =
        |text: &str| Some((after(text, "UID ")?.parse().ok()?, after(text, "Subject: ")?));
    Ok(fetched.split(" FETCH (").skip(1).filter_map(message).collect())
}

/// Waits until the inbox has exactly these subjects, in any order.
fn expect_inbox(front: &Front, subjects: &str) -> anyhow::Result<Vec<(u32, String)>> {
    let mut wanted = names(subjects);
    wanted.sort();
    wait::until(CALM, || {
        let read = inbox(front);
        let mut found: Vec<String> = read.iter().flatten().map(|it| it.1.clone()).collect();
        found.sort();
        wait::expect(found == wanted, || format!("{read:?} instead of {subjects}"))?;
        read
    })
}

fn expect_recipient(front: &Front, address: &str, code: &str) -> anyhow::Result<()> {
    wait::until(CALM, || {
        let codes =
            Wire::lmtp(front.host)?.codes(&format!("MAIL FROM:<>\r\nRCPT TO:<{address}>"), 2)?;
        wait::expect(codes.ends_with(code), || format!("{address}: {codes}"))
    })
}

fn is_forked(status: &Value) -> bool {
    status["warnings"].to_string().contains("FORKED")
}

/// Runs the command that `status` advises, which must name these nodes, and applies its plan. Gives the plan.
fn recover(cluster: &ScratchCluster, lost: &str) -> anyhow::Result<Value> {
    let command = format!("dag recover --lost {lost}");
    let advised = format!("`dagctl recover --lost {lost} --plan`");
    ask::wait_for(cluster, &advised, CALM, |it| it["warnings"].to_string().contains(&advised))?;
    let plan = ask::plan(cluster, &command)?;
    let token = plan["token"].as_str().context("a plan has a token")?;
    let done = ask::json(cluster, &format!("{command} --apply {token}"))?;
    ensure!(done["active"] == true, "{done:#}");
    Ok(plan)
}

async fn restart_empty(cluster: &mut ScratchCluster, nodes: &str) -> anyhow::Result<()> {
    names(nodes).iter().try_for_each(|name| node::wipe(cluster, name))?;
    cluster.restart(&names(nodes)).await
}

fn replace(cluster: &ScratchCluster, nodes: &str) -> anyhow::Result<()> {
    names(nodes).iter().try_for_each(|name| {
        let address = cluster.node(name)?.admin;
        let command = format!("node replace {name} --address {address} --timeout 120");
        ask::json(cluster, &command).map(drop)
    })
}

async fn join(cluster: &mut ScratchCluster, id: u64) -> anyhow::Result<()> {
    let name = format!("n{id}");
    let address = node::start_new(cluster, "n1", &name, id).await?;
    let command = format!("node join {name} --address {address} --site alpha --timeout 120");
    ask::json(cluster, &command).map(drop)
}

/// Gives a stopped node another address, and tells the gateway.
fn renumber(front: &mut Front, name: &str) -> anyhow::Result<()> {
    let old = front.cluster.node(name)?.clients.to_string();
    front.cluster.renumber(name)?;
    let (new, file) =
        (front.cluster.node(name)?.clients, front.cluster.folder().join("front.toml"));
    Ok(fs::write(&file, fs::read_to_string(&file)?.replace(&old, &new.to_string()))?)
}

fn expect_redundant(cluster: &ScratchCluster, copies: usize) -> anyhow::Result<()> {
    ask::wait_healthy(cluster, CALM)?;
    ask::expect_equal(cluster, "DB1", copies)
}

#[tokio::test(flavor = "multi_thread")]
async fn majority_lost() -> anyhow::Result<()> {
    let mut front = with_mail(Scratch::shape("three-node").formed().await?, "")?;
    ask::refused_by_check(&front.cluster, "dag recover --lost n1,n2", "lost-is-silent")?;
    ensure!(ask::json(&front.cluster, "dag recover")?["was_so"] == true);
    front.cluster.kill("n3")?;
    deliver(&front, "lost")?;
    front.cluster.dagctl(["mailbox", "add-address", ANN, "lost@example.org"])?;
    let given = expect_inbox(&front, "common,lost")?[1].0;
    front.cluster.kill_all(&names("n1,n2"))?;
    front.cluster.restart(&names("n3")).await?;
    restart_empty(&mut front.cluster, "n1,n2").await?;

    ask::refused_by_check(&front.cluster, "dag recover --lost n1", "surely-lost")?;
    ask::refused_by_check(&front.cluster, "dag recover --lost n1,n2", "loss-acknowledged")?;
    let plan = recover(&front.cluster, "n1,n2")?;
    ensure!(plan["former"] == "n3" && plan["databases"][1]["missing"] != "NOTHING", "{plan:#}");
    deliver(&front, "after")?;
    let found = expect_inbox(&front, "common,after")?;
    ensure!(found[1].0 >= JUMP && found.iter().all(|it| it.0 != given), "{found:?}");

    // The survivor must be able to start alone, and must not give votes to the nodes that it has not heard yet.
    front.cluster.kill("n3")?;
    front.cluster.restart(&names("n3")).await?;
    deliver(&front, "restarted")?;
    replace(&front.cluster, "n1,n2")?;
    expect_redundant(&front.cluster, 3)?;

    // No merge will bring the alias back, so its mail waits for the operator's decision.
    expect_recipient(&front, "lost@example.org", "451")?;
    expect_recipient(&front, "ann+detail@example.org", "250")?;
    ensure!(ask::has_warning(&ask::status(&front.cluster)?, "ADDRESSES_DEFERRED"));
    ensure!(ask::json(&front.cluster, "dag deferral --end")?["deferred"] == false);
    expect_recipient(&front, "lost@example.org", "550")?;

    front.cluster.kill("n3")?;
    deliver(&front, "replaced")?;
    expect_inbox(&front, "common,after,restarted,replaced").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_nodes_that_return_open_no_gate_of_their_own_and_their_mail_is_merged()
-> anyhow::Result<()> {
    let mut front = with_mail(Scratch::shape("three-node").formed().await?, "")?;
    front.cluster.kill("n3")?;
    deliver(&front, "missing")?;
    front.cluster.kill_all(&names("n1,n2"))?;
    // The two do not know where the survivor is, so they cannot ask it.
    renumber(&mut front, "n3")?;
    front.cluster.restart(&names("n3")).await?;
    recover(&front.cluster, "n1,n2")?;
    front.restart()?;
    deliver(&front, "after")?;
    expect_inbox(&front, "common,after")?;

    front.cluster.restart(&names("n1,n2")).await?;
    let ended = |status: &Value| is_forked(status) || status["healthy"] == true;
    let status = ask::wait_for(&front.cluster, "healthy", CALM, ended)?;
    ensure!(!is_forked(&status), "{status:#}");
    expect_inbox(&front, "common,after,missing")?;
    expect_redundant(&front.cluster, 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fork_within_one_site_ends_when_one_side_is_named() -> anyhow::Result<()> {
    let mut front = with_mail(Scratch::shape("three-node").formed().await?, "")?;
    front.cluster.kill_all(&names("n1,n2"))?;
    recover(&front.cluster, "n1,n2")?;
    deliver(&front, "survivor")?;
    front.cluster.kill("n3")?;
    front.cluster.restart(&names("n1,n2")).await?;
    front.restart()?;
    deliver(&front, "returned")?;
    front.cluster.restart(&names("n3")).await?;

    ask::wait_for(&front.cluster, "FORKED", CALM, is_forked)?;
    ask::refused_by_check(&front.cluster, "dag recover", "surely-lost")?;
    // A node on the side that is to stop passes the request on.
    let n1 = front.cluster.node("n1")?.admin;
    ask::plan(&front.cluster, &format!("dag recover --lost n1,n2 --nodes {n1} --timeout 30"))?;
    recover(&front.cluster, "n1,n2")?;
    front.restart()?;
    expect_inbox(&front, "common,survivor,returned")?;
    expect_redundant(&front.cluster, 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_server_recovers_without_the_other_and_without_the_witness() -> anyhow::Result<()> {
    let mut front = with_mail(Scratch::shape("two-servers").formed().await?, "")?;
    front.cluster.kill_all(&names("n1,w"))?;
    let plan = recover(&front.cluster, "n1,w")?;
    ensure!(plan["databases"][1]["missing"] == "AFTER", "{plan:#}");
    deliver(&front, "after")?;
    restart_empty(&mut front.cluster, "n1,w").await?;
    replace(&front.cluster, "n1,w")?;
    expect_redundant(&front.cluster, 2)?;
    front.cluster.kill("n2")?;
    deliver(&front, "replaced")?;
    expect_inbox(&front, "common,after,replaced").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_five_voters_recover_and_the_lost_nodes_are_removed() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    join(&mut cluster, 4).await?;
    join(&mut cluster, 5).await?;
    let mut front = with_mail(cluster, "--copies n1,n2,n3,n4,n5")?;
    front.cluster.kill_all(&names("n1,n2,n3"))?;
    recover(&front.cluster, "n1,n2,n3")?;
    deliver(&front, "after")?;
    join(&mut front.cluster, 6).await?;
    front.cluster.dagctl(["copy", "add", "DB1@n6", "--follow"])?;
    for name in names("n1,n2,n3") {
        ask::json(&front.cluster, &format!("copy remove DB1@{name} --timeout 120"))?;
        ask::json(&front.cluster, &format!("node remove {name} --timeout 120"))?;
    }
    expect_redundant(&front.cluster, 3)?;
    front.cluster.kill("n4")?;
    deliver(&front, "rebuilt")?;
    expect_inbox(&front, "common,after,rebuilt").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_that_votes_nowhere_is_enough() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    join(&mut cluster, 4).await?;
    let mut front = with_mail(cluster, "--copies n1,n2,n3,n4")?;
    let status = ask::status(&front.cluster)?;
    let copies = status["copies"].as_array().context("a status has copies")?;
    ensure!(copies.iter().all(|it| it["node"] != "n4" || it["voter"] == false), "{status:#}");
    front.cluster.kill_all(&names("n1,n2,n3"))?;
    recover(&front.cluster, "n1,n2,n3")?;
    deliver(&front, "after")?;
    expect_inbox(&front, "common,after").map(drop)
}

/// With TLS and roles. The CA is lost too, and every machine has a new address.
#[tokio::test(flavor = "multi_thread")]
async fn data_directory_recovered() -> anyhow::Result<()> {
    let secured = Secured::up(Scratch::shape("three-node")).await?;
    secured.admit("front-end", "gateway", "mail")?;
    let tls = secured.certificates();
    let settings = "nodes_tls = { authority = 'tls/authority.pem', certificate = \
                    'tls/gateway.pem', key = 'tls/gateway.key' }";
    let mut front = Front::before(secured.0, settings)?;
    deliver(&front, "common")?;
    ask::expect_equal(&front.cluster, "DB1", 3)?;
    front.cluster.kill_all(&names("n1,n2,n3"))?;

    // A plain copy, which keeps neither inodes nor hard links.
    let root = front.cluster.node("n3")?.folder.clone();
    let rescued = root.with_file_name("rescued");
    ensure!(Command::new("cp").arg("-R").args([&root, &rescued]).status()?.success());
    fs::remove_dir_all(&root).and_then(|()| fs::rename(&rescued, &root))?;
    fs::remove_dir_all(&tls)?;
    authority::provide(front.cluster.folder())?;
    ask::json(&front.cluster, &format!("cert front-end gateway --dir {}", tls.display()))?;
    names("n1,n2,n3").iter().try_for_each(|name| renumber(&mut front, name))?;

    front.cluster.restart(&names("n3")).await?;
    let (admin, tls) = (front.cluster.node("n3")?.admin, tls.display());
    let alone = format!(
        "node reconnect --nodes {admin} --tls-authority {tls}/authority.pem --tls-certificate \
         {tls}/operator.pem --tls-key {tls}/operator.key"
    );
    ask::json(&front.cluster, &alone)?;
    recover(&front.cluster, "n1,n2")?;
    front.restart()?;
    deliver(&front, "after")?;
    expect_inbox(&front, "common,after")?;
    restart_empty(&mut front.cluster, "n1,n2").await?;
    replace(&front.cluster, "n1,n2")?;
    expect_redundant(&front.cluster, 3)?;
    front.cluster.kill("n3")?;
    deliver(&front, "replaced")?;
    expect_inbox(&front, "common,after,replaced").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fork_is_remembered_and_a_stale_token_never_succeeds() -> anyhow::Result<()> {
    let mut front = with_mail(Scratch::shape("three-node").formed().await?, "")?;
    let stale = "--apply s1-0123456789abcdef";
    for command in ["dag recover", "site activate alpha", "db reform --all"] {
        ask::exits_with(&front.cluster, &format!("{command} {stale}"), 4, "plan-token")?;
    }
    front.cluster.kill_all(&names("n1,n2"))?;
    recover(&front.cluster, "n1,n2")?;
    front.cluster.kill("n3")?;
    front.cluster.restart(&names("n1,n2")).await?;
    front.restart()?;
    deliver(&front, "returned")?;
    front.cluster.restart(&names("n3")).await?;
    ask::eventually("n3 sees the fork", CALM, || {
        Ok(is_forked(&ask::status_at(&front.cluster, "n3")?))
    })?;
    let command = format!("dag recover --lost n1,n2 --nodes {}", front.cluster.node("n3")?.admin);
    let plan = ask::plan(&front.cluster, &command)?;
    let token = plan["token"].as_str().context("a plan has a token")?;

    names("n1,n2").iter().try_for_each(|node| front.cluster.pause(node))?;
    tokio::time::sleep(Duration::from_secs(6)).await;
    let remembered = ask::status_at(&front.cluster, "n3");
    let applied = front.cluster.try_dagctl(format!("{command} --apply {token}").split(' '));
    names("n1,n2").iter().try_for_each(|node| front.cluster.resume(node))?;
    ensure!(is_forked(&remembered?), "the fork was forgotten");
    let applied = applied?;
    if !applied.status.success() {
        ensure!(String::from_utf8_lossy(&applied.stderr).contains("plan-token"), "{applied:?}");
        recover(&front.cluster, "n1,n2")?;
    }
    front.restart()?;
    expect_inbox(&front, "common,returned")?;
    expect_redundant(&front.cluster, 3)
}
