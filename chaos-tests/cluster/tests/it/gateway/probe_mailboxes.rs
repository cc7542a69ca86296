//! Probe mailboxes through a real gateway: what they do, and what they stay out of.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask;
use cluster::front::{Front, IMAP, PROBE_PASSWORD, READING_ROOM, WEB, Wire};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_types::{DatabaseId, probe};
use testkit::scratch::ScratchCluster;
use tonic::transport::Channel;

const DB1: DatabaseId = DatabaseId(16);
const DB2: DatabaseId = DatabaseId(17);
const PATIENCE: Duration = Duration::from_secs(60);

fn login(front: &Front, port: u16, database: DatabaseId) -> anyhow::Result<Wire> {
    let mut imap = Wire::connect(front.host, port)?;
    imap.ok(&format!("LOGIN {} {PROBE_PASSWORD}", probe::address(database)))?;
    Ok(imap)
}

/// Delivers, reads and expunges a message, as the console does.
fn run_probe(front: &Front, database: DatabaseId, name: &str) -> anyhow::Result<()> {
    let mail = format!("X-Spam-Flag: yes\r\nSubject: {name}\r\n\r\nbody of {name}");
    Wire::lmtp(front.host)?.deliver(name, &probe::address(database), &mail)?;
    let mut imap = login(front, IMAP, database)?;
    imap.ok("SELECT INBOX")?;
    let found = imap.ok(&format!("UID SEARCH SUBJECT {name}"))?;
    let uid = found.lines().find_map(|line| line.strip_prefix("* SEARCH ")).context("not found")?;
    imap.expect(&format!("UID FETCH {uid} BODY.PEEK[]"), &mail)?;
    imap.ok(&format!("UID STORE {uid} +FLAGS (\\Deleted)"))?;
    imap.expect(&format!("UID EXPUNGE {uid}"), "EXPUNGE")
}

async fn admin(
    cluster: &ScratchCluster,
    node: &str,
) -> anyhow::Result<DagAdminServiceClient<Channel>> {
    Ok(DagAdminServiceClient::connect(format!("http://{}", cluster.node(node)?.admin)).await?)
}

fn servers(cluster: &ScratchCluster) -> Vec<String> {
    cluster.names().into_iter().filter(|name| name != "w").collect()
}

/// The sums of all nodes' counters that are not 0.
async fn counters(cluster: &ScratchCluster) -> anyhow::Result<BTreeMap<String, u64>> {
    let mut sums = BTreeMap::new();
    for node in servers(cluster) {
        let request = api::GetCountersRequest {};
        let counters = admin(cluster, &node).await?.get_counters(request).await?.into_inner();
        ensure!(counters.counts_databases);
        let mut add = |name: String, count: u64| *sums.entry(name).or_default() += count;
        add("deliveries".into(), counters.deliveries);
        counters.calls.into_iter().for_each(|(name, calls)| add(name, calls.count));
        counters.refusals.into_iter().for_each(|(reason, count)| add(reason, count));
        for (database, traffic) in counters.databases {
            add(format!("deliveries {database}"), traffic.deliveries);
            add(format!("expunged {database}"), traffic.expunged);
        }
    }
    sums.retain(|_, count| *count > 0);
    Ok(sums)
}

fn probes_are_bounded_and_confined(front: &Front) -> anyhow::Result<()> {
    let address = probe::address(DB1);
    let mut watching = login(front, IMAP, DB1)?;
    watching.expect("SELECT INBOX", "* 0 EXISTS")?;
    run_probe(front, DB1, "first")?;
    run_probe(front, DB2, "second")?;
    let mut lmtp = Wire::lmtp(front.host)?;
    for number in 0..probe::MESSAGES_MAX * 3 {
        lmtp.deliver(&format!("left-{number}"), &address, "Subject: abandoned")?;
    }
    let full = format!("* {} EXISTS", probe::MESSAGES_MAX);
    watching.expect("NOOP", &full)?;
    run_probe(front, DB1, "third")?;
    watching.expect("CREATE Junk", "NO [NOPERM]")?;
    watching.expect("APPEND INBOX {1+}\r\nx", "NO [NOPERM]")?;
    let large = "x".repeat(probe::MESSAGE_BYTES_MAX as usize);
    let codes = lmtp.deliver("large", &address, &large).err().context("a large probe is stored")?;
    ensure!(codes.to_string() == "250 250 250 552", "{codes}");
    for _ in 0..3 {
        let wrong = format!("LOGIN {address} secret");
        Wire::connect(front.host, IMAP)?.expect(&wrong, "NO [AUTHENTICATIONFAILED]")?;
    }
    Ok(())
}

async fn probes_left_no_mark(front: &Front) -> anyhow::Result<()> {
    let counted = counters(&front.cluster).await?;
    ensure!(counted.is_empty(), "{counted:?}");
    let (_, metrics) = testkit::http::get((front.host, WEB).into(), "/metrics")?;
    let is_counter = |line: &&str| line.contains("_total") || line.contains("_count");
    let mut counters = metrics.lines().filter(|line| !line.starts_with('#')).filter(is_counter);
    ensure!(counters.all(|line| line.ends_with(" 0")), "{metrics}");
    let log = fs::read_to_string(&front.log)?;
    ensure!(log.matches("rejected a probe").count() == 1, "{log}");
    ensure!(!log.contains("logged in") && !log.contains("login failed"), "{log}");
    for command in ["mailbox list", "events"] {
        let shown = ask::json(&front.cluster, command)?.to_string();
        ensure!(!shown.contains("probe"), "{command}: {shown}");
    }
    Ok(())
}

async fn users_are_counted(front: &Front) -> anyhow::Result<()> {
    let cluster = &front.cluster;
    cluster.dagctl(["mailbox", "create", "ann@example.org", "bob@example.org", "--db", "DB1"])?;
    for alias in ["sales@example.org", "ann@b\u{fc}cher.example"] {
        cluster.dagctl(["mailbox", "add-address", "ann@example.org", alias])?;
    }
    let mut lmtp = Wire::lmtp(front.host)?;
    for id in ["1", "2", "3", "4", "4"] {
        lmtp.deliver(id, "ann@example.org", &format!("Subject: {id}"))?;
    }
    let mut ann = front.login("ann")?;
    for command in [
        "APPEND INBOX {1+}\r\nx",
        "CREATE Old",
        "SELECT INBOX",
        "UID MOVE 1 Old",
        "UID STORE 2:3 +FLAGS (\\Deleted)",
        "EXPUNGE",
        "DELETE Old",
    ] {
        ann.ok(command)?;
    }
    let counted = counters(cluster).await?;
    let traffic = ["deliveries 16", "expunged 16", "deliveries 17"].map(|it| counted.get(it));
    ensure!(traffic == [Some(&4), Some(&3), None], "{counted:?}");

    // Any node responds from its own copy of the directory.
    ask::expect_equal(cluster, "directory", 2)?;
    let mut directory = admin(cluster, "n2").await?;
    let page = directory.list_domains(api::ListDomainsRequest::default()).await?.into_inner();
    let domains = page.domains.iter().map(|it| (&*it.domain, it.database_id, it.mailboxes));
    let expected = [("example.org", DB1.0, 2), ("xn--bcher-kva.example", DB1.0, 1)];
    ensure!(domains.eq(expected) && page.mailboxes == [(DB1.0, 2)].into(), "{page:?}");
    Ok(())
}

fn the_domain_is_reserved(front: &Front) -> anyhow::Result<()> {
    let address = probe::address(DB1);
    for command in [
        "mailbox create eve@Probe.Holdfast.invalid".to_owned(),
        "mailbox add-address ann@example.org db-99@probe.holdfast.invalid".to_owned(),
        format!("mailbox add-address {address} alias@example.org"),
        format!("mailbox move {address} --to DB2"),
        format!("mailbox delete {address}"),
    ] {
        ask::refused_with(&front.cluster, &command, "reserved for probe mailboxes")?;
    }
    let as_user = format!("LOGIN ann {PROBE_PASSWORD}");
    Wire::connect(front.host, IMAP)?.expect(&as_user, "NO [AUTHENTICATIONFAILED]")
}

#[tokio::test(flavor = "multi_thread")]
async fn every_database_has_a_probe_mailbox_that_users_never_notice() -> anyhow::Result<()> {
    let mut front = Front::up("").await?;
    front.cluster.dagctl(["db", "create", "DB2"])?;
    ask::wait_healthy(&front.cluster, PATIENCE)?;
    probes_are_bounded_and_confined(&front)?;
    probes_left_no_mark(&front).await?;
    users_are_counted(&front).await?;
    the_domain_is_reserved(&front)?;

    front.cluster.dagctl(["db", "remove", "DB2", "--timeout", "60"])?;
    ask::eventually("the probe mailbox goes with its database", PATIENCE, || {
        let sent = Wire::lmtp(front.host)?.deliver("late", &probe::address(DB2), "x");
        Ok(sent.is_err_and(|codes| codes.to_string().contains("550")))
    })?;

    ask::expect_equal(&front.cluster, "DB1", 2)?;
    let active = ask::active(&front.cluster, "DB1")?;
    front.cluster.kill_all(&["w".into(), active])?;
    front.restart()?;
    let mut reader = login(&front, READING_ROOM, DB1)?;
    reader.expect("SELECT INBOX", "READ-ONLY")?;
    reader.expect("FETCH 1 BODY[]", "abandoned")?;
    ensure!(login(&front, IMAP, DB1).is_err_and(|it| it.to_string().contains("[UNAVAILABLE]")));
    ensure!(run_probe(&front, DB1, "down").is_err_and(|it| it.to_string().ends_with("451")));
    let log = fs::read_to_string(&front.log)?;
    ensure!(!log.contains("deferred a message") && !log.contains("the mail store"), "{log}");
    Ok(())
}
