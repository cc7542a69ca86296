//! What mail clients see after a site was lost or a fork was resolved, through LMTP and IMAP. For root only: each
//! node runs as its own user, so that the sites can be cut apart while the gateway reaches both.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::front::{Front, Wire};
use cluster::sites::{ALPHA, BETA, Site, expect_whole};
use cluster::{ANN, ask, cuts, wait};
use testkit::scratch::Scratch;

const PATIENCE: Duration = Duration::from_secs(120);

/// A gateway that uses alpha, and an INBOX with the messages 1 to 3 on every copy. None: the test has run in another
/// process.
async fn start() -> anyhow::Result<Option<Front>> {
    let Some(cluster) =
        cuts::separable_cluster(Scratch::shape("two-site").with_changes_while_apart()).await?
    else {
        return Ok(None);
    };
    cluster.dagctl(["dag", "create"])?;
    ask::wait_healthy(&cluster, PATIENCE)?;
    cluster.dagctl(["db", "create", "DB1", "DB2"])?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    let front = Front::before(cluster, "patience_seconds = 150")?;
    front.login("ann")?;
    deliver(&front, &["1", "2", "3"])?;
    expect_whole(&front.cluster)?;
    Ok(Some(front))
}

fn cut(front: &Front) -> anyhow::Result<()> {
    cuts::cut_between(&front.cluster, &ALPHA.nodes, &BETA.nodes)?;
    cuts::cut_between(&front.cluster, &BETA.nodes, &ALPHA.nodes)
}

fn heal(front: &Front) -> anyhow::Result<()> {
    cuts::heal_between(&front.cluster, &ALPHA.nodes, &BETA.nodes)?;
    cuts::heal_between(&front.cluster, &BETA.nodes, &ALPHA.nodes)
}

/// Restarts the gateway so that it contacts this site first.
fn use_site(front: &mut Front, site: Site) -> anyhow::Result<()> {
    let mut nodes = front.cluster.nodes().to_vec();
    nodes.sort_by_key(|node| !site.nodes.contains(&node.name.as_str()));
    let nodes: Vec<String> = nodes.iter().map(|node| node.clients.to_string()).collect();
    let file = front.cluster.folder().join("front.toml");
    let settings = std::fs::read_to_string(&file)?;
    let (_, rest) = settings.split_once('\n').context("the nodes are the first setting")?;
    std::fs::write(&file, format!("nodes = {nodes:?}\n{rest}"))?;
    front.restart()
}

/// Each subject is also the queue id.
fn deliver(front: &Front, subjects: &[&str]) -> anyhow::Result<()> {
    subjects.iter().try_for_each(|it| {
        Wire::deliver_after_outage(front.host, it, ANN, &format!("Subject: {it}\r\n"))
    })
}

/// A QRESYNC session, and the responses to its SELECT.
fn select(front: &Front, arguments: &str) -> anyhow::Result<(Wire, String)> {
    let mut imap = front.login("ann")?;
    imap.ok("ENABLE QRESYNC")?;
    let responses = imap.ok(&format!("SELECT {arguments}"))?;
    Ok((imap, responses))
}

/// The number that follows a word.
fn number(responses: &str, word: &str) -> anyhow::Result<u64> {
    let (_, rest) = responses.split_once(word).with_context(|| format!("{word} in {responses}"))?;
    let mut digits = rest.split(|it: char| !it.is_ascii_digit()).filter(|it| !it.is_empty());
    Ok(digits.next().context("a number")?.parse()?)
}

fn subjects(front: &Front, folder: &str) -> anyhow::Result<Vec<String>> {
    let all = select(front, folder)?.0.ok("UID FETCH 1:* BODY.PEEK[HEADER.FIELDS (Subject)]")?;
    let found = all.lines().filter_map(|line| line.strip_prefix("Subject: "));
    let mut found: Vec<String> = found.map(|it| it.trim().to_owned()).collect();
    found.sort();
    Ok(found)
}

fn expunge(imap: &mut Wire, subject: &str) -> anyhow::Result<()> {
    let uid = number(&imap.ok(&format!("UID SEARCH SUBJECT {subject}"))?, "* SEARCH")?;
    imap.ok(&format!("UID STORE {uid} +FLAGS.SILENT (\\Deleted)"))?;
    imap.ok(&format!("UID EXPUNGE {uid}")).map(drop)
}

fn read_until(imap: &mut Wire, start: &str) -> anyhow::Result<()> {
    while !imap.line().with_context(|| format!("waiting for {start}"))?.starts_with(start) {}
    Ok(())
}

fn wait_until_merged(front: &Front, serving: Site, other: Site) -> anyhow::Result<()> {
    wait::until(PATIENCE, || {
        serving.wait_until(&front.cluster, other, "ready")?;
        let sites = ask::json(&front.cluster, &serving.command(&front.cluster, "site status")?)?;
        let is_merged = |site: &serde_json::Value| {
            let pending = &site["merged"]["pending"];
            pending.is_null() || pending.as_array().is_some_and(Vec::is_empty)
        };
        let are_merged = sites.as_array().context("a list of sites")?.iter().all(is_merged);
        wait::expect(are_merged, || format!("the merge has not ended: {sites:#}"))
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn caches_converge_after_a_site_is_destroyed() -> anyhow::Result<()> {
    let Some(mut front) = start().await? else {
        return Ok(());
    };
    let (mut idle, common) = select(&front, "INBOX")?;
    let (validity, common) = (number(&common, "UIDVALIDITY")?, number(&common, "HIGHESTMODSEQ")?);
    let (mut quiet, mut busy) = (select(&front, "INBOX")?.0, select(&front, "INBOX")?.0);
    cut(&front)?;
    busy.ok("UID STORE 1 +FLAGS (\\Flagged)")?;
    deliver(&front, &["lost"])?;
    quiet.expect("NOOP", "UID 1 FLAGS (\\Flagged)")?;
    idle.send("t IDLE")?;
    expunge(&mut busy, "2")?;
    read_until(&mut idle, "* VANISHED 2")?;
    let lost = number(&select(&front, "INBOX")?.1, "HIGHESTMODSEQ")?;
    front.cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&front.cluster, "--lost alpha")?;

    // A session that was told of the lost expunge has to end. One that was not is corrected.
    read_until(&mut idle, "* BYE")?;
    let news = quiet.ok("NOOP")?;
    ensure!(news.contains("UID 1 FLAGS ()") && news.contains("* VANISHED 4"), "{news}");
    // An untagged VANISHED does not advance a client's MODSEQ, so the common one proves nothing either.
    for known in [lost, common] {
        let (mut imap, told) = select(&front, &format!("INBOX (QRESYNC ({validity} {known}))"))?;
        for expected in ["UID 1 FLAGS ()", "UID 2 FLAGS ()", "VANISHED (EARLIER) 4:"] {
            ensure!(told.contains(expected), "no {expected} in {told}");
        }
        ensure!(number(&told, "UID 1 FLAGS () MODSEQ")? > lost, "a MODSEQ went back: {told}");
        imap.expect(&format!("UID FETCH 1:3 FLAGS (CHANGEDSINCE {known})"), "UID 2 FLAGS ()")?;
        imap.expect(&format!("UID SEARCH MODSEQ {}", known + 1), "* SEARCH 1 2 3 ")?;
        imap.expect(&format!("UID STORE 1 (UNCHANGEDSINCE {known}) +FLAGS (x)"), "[MODIFIED 1]")?;
    }
    let current = number(&select(&front, "INBOX")?.1, "HIGHESTMODSEQ")?;
    let (mut imap, told) = select(&front, &format!("INBOX (QRESYNC ({validity} {current}))"))?;
    ensure!(!told.contains("FETCH") && !told.contains("VANISHED"), "{told}");
    imap.expect(&format!("UID STORE 1 (UNCHANGEDSINCE {current}) +FLAGS (x)"), "FLAGS (x)")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn numbers_do_not_go_back_when_the_original_site_is_chosen() -> anyhow::Result<()> {
    let Some(mut front) = start().await? else { return Ok(()) };
    cut(&front)?;
    deliver(&front, &["alpha"])?;
    ALPHA.activate(&front.cluster, "")?;
    BETA.activate(&front.cluster, "--lost alpha")?;
    use_site(&mut front, BETA)?;
    deliver(&front, &["beta"])?;
    front.login("ann")?.ok("CREATE Beta")?;
    let validity = number(&select(&front, "Beta")?.1, "UIDVALIDITY")?;
    let (mut idle, before) = select(&front, "INBOX")?;
    ensure!(subjects(&front, "INBOX")? == ["1", "2", "3", "beta"]);
    idle.send("t IDLE")?;
    heal(&front)?;
    ALPHA.wait_until(&front.cluster, BETA, "FORKED")?;

    // No response may show lower numbers, not even the first one from alpha.
    let (_, choose) = ALPHA.plan(&front.cluster, "")?;
    let mut choosing = ask::begin(&front.cluster, &choose)?;
    let mut imap = front.login("ann")?;
    while choosing.try_wait()?.is_none() {
        let now = imap.ok("STATUS INBOX (UIDNEXT HIGHESTMODSEQ)")?;
        for counter in ["UIDNEXT", "HIGHESTMODSEQ"] {
            ensure!(number(&now, counter)? >= number(&before, counter)?, "{now} after {before}");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    ensure!(choosing.wait()?.success(), "alpha was not chosen");
    read_until(&mut idle, "* BYE")?;
    wait_until_merged(&front, ALPHA, BETA)?;
    deliver(&front, &["after"])?;
    let next = number(&before, "UIDNEXT")?;
    let new = format!("UID FETCH {next}:* BODY.PEEK[HEADER.FIELDS (Subject)]");
    select(&front, "INBOX")?.0.expect(&new, "Subject: after")?;
    ensure!(number(&select(&front, "Beta")?.1, "UIDVALIDITY")? > validity);
    ensure!(subjects(&front, "INBOX")? == ["1", "2", "3", "after", "alpha", "beta"]);
    expect_whole(&front.cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn an_append_that_the_merge_stores_is_not_rejected() -> anyhow::Result<()> {
    let Some(mut front) = start().await? else {
        return Ok(());
    };
    let active = ask::active(&front.cluster, "DB1")?;
    let passive = ALPHA.nodes.into_iter().find(|node| *node != active).context("two nodes")?;
    cut(&front)?;
    let mut imap = front.login("ann")?;
    imap.ok("CREATE Alpha")?;
    let message = "Subject: doubtful\r\n\r\n";
    imap.send(&format!("t APPEND Alpha {{{}}}", message.len()))?;
    read_until(&mut imap, "+")?;
    // The active copy writes the message to its log, and cannot commit it.
    front.cluster.pause(passive)?;
    imap.send(message)?;
    std::thread::sleep(Duration::from_secs(3));
    front.cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&front.cluster, "--lost alpha")?;
    let response = imap.line()?;
    ensure!(response.starts_with("* BYE"), "{response}");
    front.login("ann")?.expect("APPEND Alpha {1+}\r\nx", "NO [TRYCREATE]")?;

    heal(&front)?;
    front.cluster.restart(&ALPHA.names()).await?;
    wait_until_merged(&front, BETA, ALPHA)?;
    ensure!(subjects(&front, "Alpha")? == ["doubtful"], "NO would have been true");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn the_merge_does_not_restore_expunged_mail() -> anyhow::Result<()> {
    let Some(mut front) = start().await? else {
        return Ok(());
    };
    cut(&front)?;
    deliver(&front, &["retried", "late", "moved", "kept"])?;
    let (mut imap, _) = select(&front, "INBOX")?;
    expunge(&mut imap, "retried")?;
    expunge(&mut imap, "late")?;
    // The move cannot finish without the other site, so DB1 keeps its sealed rows.
    let moving =
        ALPHA.command(&front.cluster, &format!("mailbox move {ANN} --to DB2 --no-wait"))?;
    ask::json(&front.cluster, &moving)?;
    let client = ALPHA.client(&front.cluster)?;
    wait::until_async(PATIENCE, async || {
        let has_moved =
            client.locate(ANN).await?.database != dag_types::DatabaseId::FIRST_MAILBOX_DATABASE;
        wait::expect(has_moved, || "the mailbox does not move")
    })
    .await?;
    expunge(&mut imap, "moved")?;

    BETA.activate(&front.cluster, "--lost alpha")?;
    use_site(&mut front, BETA)?;
    deliver(&front, &["retried"])?;
    ensure!(subjects(&front, "INBOX")? == ["1", "2", "3", "retried"]);
    heal(&front)?;
    wait_until_merged(&front, BETA, ALPHA)?;
    deliver(&front, &["late"])?;
    let found = subjects(&front, "INBOX")?;
    ensure!(found == ["1", "2", "3", "kept"], "{found:?}");
    Ok(())
}
