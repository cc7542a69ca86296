//! Gateways and nodes of this release and the last one work together in every combination.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use cluster::front::{Front, IMAP, WEB, Wire};
use cluster::gateway::GatewayProcess;
use cluster::{ANN, ask};
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::sent::{CALM, Sent, activate};
use crate::store::summaries::{COMMANDS, MESSAGES, await_bodies_read, message};
use crate::store::upgrade::released;

const OTHER_COMMANDS: [&str; 6] = [
    "STATUS INBOX (MESSAGES UNSEEN UIDNEXT)",
    "UID FETCH 1:* (FLAGS)",
    "SEARCH FROM sender3",
    "UID SEARCH UNSEEN OR TEXT \"topic 31\" BODY inner",
    "FETCH 7:9 BODY.PEEK[]",
    "NOOP",
];

fn old_gateway(cluster: &ScratchCluster, programs: &Path) -> anyhow::Result<GatewayProcess> {
    let (folder, host) = (cluster.folder().join("old-gateway"), cluster.node("n1")?.peers.ip());
    let nodes = [cluster.node("n1")?, cluster.node("n2")?].map(|it| it.clients.to_string());
    let settings = format!(
        "nodes = {nodes:?}\ninsecure = true\n[auth]\npasswd_file = 'users'\ndomain = 'example.org'\n\
         [listen]\nimap = '{host}:{IMAP}'\nweb = '{host}:{WEB}'"
    );
    fs::create_dir(&folder)?;
    let mut gateway = GatewayProcess::prepare(programs, &folder, host, &settings)?;
    gateway.start().map(|()| gateway)
}

/// Each command, with its responses.
fn responses(imap: &mut Wire) -> anyhow::Result<Vec<(String, String)>> {
    let one_by_one = (100..120).map(|uid| format!("UID FETCH {uid} BODY.PEEK[]"));
    let commands = ["SELECT INBOX"].into_iter().chain(COMMANDS).chain(OTHER_COMMANDS);
    let run = |command: String| imap.ok(&command).map(|said| (command, said));
    commands.map(String::from).chain(one_by_one).map(run).collect()
}

fn expect_responses(imap: &mut Wire, expected: &[(String, String)]) -> anyhow::Result<()> {
    for ((command, before), (_, now)) in expected.iter().zip(responses(imap)?) {
        let difference = before.lines().zip(now.lines()).find(|(before, now)| before != now);
        ensure!(*before == now, "{command}: {difference:?}");
    }
    Ok(())
}

async fn upgrade(cluster: &mut ScratchCluster, node: &str) -> anyhow::Result<()> {
    let programs = cluster.bins().to_path_buf();
    cluster.use_daemons(&programs)?;
    ensure!(cluster.stop(node)?, "{node} had to be killed");
    cluster.restart(&[node.to_owned()]).await?;
    ask::wait_healthy(cluster, CALM).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs release-95e3d34e"]
async fn old_and_new_gateways_read_from_old_and_new_nodes() -> anyhow::Result<()> {
    let programs = released()?;
    let cluster = Scratch::shape("two-servers").daemons(&programs).formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver_all((1..=MESSAGES + 70).map(message), 16).await?;
    let accented = "Content-Type: text/plain; charset=utf-8\r\n\r\nUn café\r\n";
    let accented = sent.deliver(ANN, accented.into()).await?.uid;
    let old_gateway = old_gateway(&cluster, &programs)?;
    let mut front = Front::before(cluster, "")?;
    let (mut old, mut new) = (old_gateway.login("ann")?, front.login("ann")?);
    new.ok("SELECT INBOX")?;
    new.ok("STORE 1:29 +FLAGS.SILENT (\\Seen work)")?;
    new.expect("SELECT INBOX", "[UNSEEN 30]")?;
    old.ok("SELECT INBOX")?;
    let (of_old, of_new) = (responses(&mut old)?, responses(&mut new)?);
    ensure!(of_new[1].1.split(' ').count() > MESSAGES as usize, "{:?}", of_new[1]);
    let search = "UID SEARCH BODY cafe";
    let found = format!("* SEARCH {accented}\n");
    new.expect(search, &found)?;

    // The other voters remain old, and confirm the new leader for its reads.
    let (first, second) =
        (ask::passive(&front.cluster, "DB1")?, ask::active(&front.cluster, "DB1")?);
    upgrade(&mut front.cluster, &first).await?;
    activate(&front.cluster, &first)?;
    // The new node has the summaries of the messages that the last release has stored.
    await_bodies_read(&sent, "References", [0; 4]).await?;
    expect_responses(&mut old, &of_old).context("the old gateway with a new node")?;
    expect_responses(&mut new, &of_new).context("the new gateway with a new node")?;
    for imap in [&mut old, &mut new] {
        imap.expect(search, &found)?;
    }

    // The same sessions continue when an old node becomes active again.
    activate(&front.cluster, &second)?;
    expect_responses(&mut new, &of_new).context("the new gateway with an old node again")?;
    old.ok("STORE 40 +FLAGS \\Flagged")?;
    new.expect("NOOP", "* 40 FETCH (UID 40 FLAGS (\\Flagged))")
}
