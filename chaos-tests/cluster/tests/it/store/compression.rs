//! Compressed messages read as they were delivered, wherever they are copied to and whatever happens to them.

use std::fs;

use anyhow::{Context as _, ensure};
use cluster::damage::{ZSTD_MAGIC, files_below, find, flip_bit, repairs};
use cluster::front::Front;
use cluster::{ANN, ask, node};
use dag_client::v1::FetchMessageRequest;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::damage::files_of;
use crate::store::seeding::replica;
use crate::store::sent::{
    CALM, KIB, MIB, Message, Sent, activate, insist, noise, restart_with, text,
};
use crate::store::snapshots;

const FIRST_FRAME: usize = 16 * KIB;
const FRAME: usize = 64 * KIB;
const CHUNK: usize = 4 * MIB;

/// Runs `db compress`, and returns the number of messages that it compressed or, with `--plan`, would try to.
pub fn compress(cluster: &ScratchCluster, options: &str) -> anyhow::Result<u64> {
    let (code, report) = ask::outcome(cluster, &format!("db compress {options} --timeout 120"))?;
    ensure!(matches!(code, 0 | 10), "db compress {options}: {code}: {report}");
    report["bodies"].as_u64().with_context(|| report.to_string())
}

/// Offsets and lengths at the ends of a message, and before, on and across its first borders of frames and chunks.
fn ranges(size: usize) -> Vec<(usize, usize)> {
    let mut ranges = vec![(0, 1), (1, size), (size.saturating_sub(1), 10), (size, 10)];
    for border in [FIRST_FRAME, FIRST_FRAME + FRAME, CHUNK, CHUNK + FIRST_FRAME]
        .into_iter()
        .filter(|border| *border <= size)
    {
        ranges.extend([(border - 1, 1), (border - 1, 2), (border, 1), (border - 9, FRAME + 18)]);
    }
    ranges.retain(|(_, length)| *length > 0);
    ranges
}

fn part(content: &[u8], (offset, length): (usize, usize)) -> &[u8] {
    &content[offset.min(content.len())..(offset + length).min(content.len())]
}

async fn expect_ranges(sent: &Sent, message: &Message) -> anyhow::Result<()> {
    let Message { address, uid, content } = message;
    let folder_id = sent.client.inbox(address.as_str()).await?.folder_id;
    for range in ranges(content.len()) {
        let request = FetchMessageRequest {
            folder_id: folder_id.clone(),
            uid: *uid,
            offset: range.0 as u64,
            length: range.1 as u64,
            ..FetchMessageRequest::default()
        };
        let fetched = sent.client.fetch_section(address.as_str(), request).await?;
        ensure!(fetched.content == part(content, range), "{range:?} of {} bytes", content.len());
    }
    Ok(())
}

/// The size of DB1's flushed state on a node.
fn state_bytes(cluster: &ScratchCluster, node: &str) -> anyhow::Result<u64> {
    // Compaction deletes files.
    let files = files_of(cluster, node, "state")?;
    Ok(files.iter().filter_map(|file| file.metadata().ok()).map(|facts| facts.len()).sum())
}

#[tokio::test(flavor = "multi_thread")]
async fn fetches_are_exact_across_frames_and_chunks() -> anyhow::Result<()> {
    let cluster = Scratch::shape("two-servers").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let sizes =
        [600, FIRST_FRAME, FIRST_FRAME + 1, FIRST_FRAME + FRAME - 1, 200_000, CHUNK + FRAME + 100];
    let texts = (0..).zip(sizes).map(|(number, size)| text(number, size));
    let tiny = [&b"x"[..], b"Subject: no body\r\n\r\n"].map(Vec::from);
    sent.deliver_all(texts.chain(tiny), 1).await?;
    let readable_as_text = sent.messages.clone();
    // The second message has frames that shrink between frames that do not.
    let mixed = [noise(7, 100_000), text(8, 200_000), noise(9, 100_000)].concat();
    sent.deliver_all([noise(6, 200_000), mixed, Vec::new()], 1).await?;
    let active = ask::active(&cluster, "DB1")?;
    let has_frame = |file| find(file, &ZSTD_MAGIC).is_ok_and(|at| at.is_some());
    let files = files_of(&cluster, &active, "log")?;
    ensure!(files.iter().map(|file| file.as_path()).any(has_frame), "nothing is compressed");

    // The other copy has only ever seen the stored form.
    sent.expect_all().await?;
    sent.expect_all_on(&cluster, &ask::passive(&cluster, "DB1")?).await?;
    for message in &sent.messages {
        expect_ranges(&sent, message).await?;
    }
    let front = Front::before(cluster, "")?;
    let mut ann = front.login("ann")?;
    ann.ok("EXAMINE INBOX")?;
    for Message { uid, content, .. } in &readable_as_text {
        let mut expect = |item: &str, bytes: &[u8]| {
            let fetched = ann.ok(&format!("UID FETCH {uid} {item}"))?;
            let literal = format!("{{{}}}\r\n{})", bytes.len(), String::from_utf8_lossy(bytes));
            ensure!(fetched.contains(&literal), "{item} of {uid}: {fetched:.200}");
            Ok(())
        };
        expect("BODY.PEEK[]", content)?;
        for range in ranges(content.len()) {
            expect(&format!("BODY.PEEK[]<{}.{}>", range.0, range.1), part(content, range))?;
        }
        ann.expect(&format!("UID FETCH {uid} RFC822.SIZE"), &format!("SIZE {})", content.len()))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_shrinks_unless_compression_is_off() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("single-node").set("compression=false").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let batch =
        |first: u64| (first..first + 60).map(|it| text(it, [10_000, 200_000][it as usize % 2]));
    sent.deliver_all(batch(0), 1).await?;
    restart_with(&mut cluster, &["compression=true"]).await?;
    let (mail, plain) = (sent.bytes(), state_bytes(&cluster, "n1")?);
    ensure!(plain >= mail, "{plain} bytes for {mail} bytes of uncompressed mail");

    sent.deliver_all(batch(60), 1).await?;
    restart_with(&mut cluster, &[]).await?;
    let growth = state_bytes(&cluster, "n1")? - plain;
    ensure!(growth < mail * 7 / 10, "{growth} bytes for {mail} bytes of compressed mail");

    ensure!(compress(&cluster, "--plan")? == 60 && compress(&cluster, "DB1")? == 60);
    ensure!(compress(&cluster, "")? == 0, "a repetition compresses nothing");
    ask::json(&cluster, "db erase DB1 --apply --timeout 120")?;
    let all = state_bytes(&cluster, "n1")?;
    eprintln!("{mail} bytes of mail take {plain} plain and {growth} compressed; twice that, {all}");
    ensure!(all < 2 * mail * 7 / 10, "{all} bytes for {} bytes of mail", 2 * mail);
    sent.expect_all().await
}

/// Fails unless an export has exactly the messages that were sent.
fn expect_export(
    cluster: &ScratchCluster,
    sent: &Sent,
    address: &str,
    name: &str,
    options: &str,
) -> anyhow::Result<()> {
    let into = cluster.folder().join(name);
    ask::json(cluster, &format!("mail export {address} {} {options}", into.display()))?;
    let mut files = files_below(&into)?;
    files.retain(|file| file.extension().is_some_and(|kind| kind == "eml"));
    let mut found = files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
    let mut expected: Vec<&[u8]> = sent.messages.iter().map(|it| &it.content[..]).collect();
    found.sort();
    expected.sort();
    ensure!(found == expected, "the export {name} differs");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn both_forms_survive_moves_reseeds_restores_and_exports() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").set("compression=false").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    ask::json(&cluster, "db create DB2")?;
    let batch = |first: u64| {
        let texts =
            (first..).zip([600, 10_000, 200_000, CHUNK + 100]).map(|(it, size)| text(it, size));
        texts.chain([noise(first, 100_000)])
    };
    sent.deliver_all(batch(0), 1).await?;
    restart_with(&mut cluster, &["compression=true"]).await?;
    sent.deliver_all(batch(10), 1).await?;
    for database in ["DB2", "DB1"] {
        ask::json(&cluster, &format!("mailbox move {ANN} --to {database} --timeout 120"))?;
        sent.expect_all().await.with_context(|| format!("after the move to {database}"))?;
    }
    for way in ["", "--whole"] {
        let node = ask::passive(&cluster, "DB1")?;
        insist(&cluster, &format!("copy reseed DB1@{node} {way} --follow --timeout 120"))?;
        sent.expect_all_on(&cluster, &node).await.with_context(|| format!("reseed {way}"))?;
    }
    cluster.dagctl(["db", "verify", "DB1", "--deep", "--wait", "60"])?;

    let (snapshot, _) = snapshots::create(&cluster, "")?;
    expect_export(&cluster, &sent, ANN, "snapshot", &format!("--from-snapshot {snapshot}"))?;
    ask::json(&cluster, "mailbox create bob@example.org --db DB2")?;
    ask::json(
        &cluster,
        &format!("mail restore {ANN} --from-snapshot {snapshot} --to bob@example.org"),
    )?;
    expect_export(&cluster, &sent, "bob@example.org", "restored", "")?;
    crate::store::mailboxes::delete_old_logs(&mut cluster).await?;
    insist(&cluster, &format!("db restore DB1 --from-snapshot {snapshot} --apply --timeout 120"))?;
    sent.expect_all().await.context("after `db restore`")?;

    // These messages are only in the log.
    sent.deliver_all(batch(20), 1).await?;
    let (active, names) = (ask::active(&cluster, "DB1")?, cluster.names());
    cluster.kill_all(&names)?;
    let root = cluster.node(&active)?.folder.display();
    expect_export(&cluster, &sent, ANN, "offline", &format!("--from-data-dir {root}"))
}

/// A ranged read has no digest of the whole message that could reveal the damage.
#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_a_frame_is_repaired_and_the_client_gets_the_message() -> anyhow::Result<()>
{
    expect_repaired(1_000).await
}

/// This byte holds part of the size to which the frame claims to expand, or that of its first block.
#[tokio::test(flavor = "multi_thread")]
async fn a_frame_with_a_wrong_size_is_repaired_and_the_client_gets_the_message()
-> anyhow::Result<()> {
    expect_repaired(6).await
}

async fn expect_repaired(offset_in_frame: u64) -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let message = sent.deliver(ANN, text(0, 200_000)).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    let victim = ask::passive(&cluster, "DB1")?;
    let before = replica(&cluster, "DB1", &victim)?;
    ensure!(cluster.stop(&victim)?, "{victim} had to be killed");
    cluster.restart(std::slice::from_ref(&victim)).await?;
    ask::wait_healthy(&cluster, CALM)?;
    activate(&cluster, &victim)?;
    let files = files_of(&cluster, &victim, "state")?;
    let frame = files.iter().find_map(|file| Some((file, find(file, &ZSTD_MAGIC).ok()??)));
    let (file, at) = frame.context("the state has a compressed body")?;
    flip_bit(file, at + offset_in_frame)?;

    expect_ranges(&sent, &message).await?;
    sent.expect_all().await?;
    ensure!(repairs(&cluster, &victim)? == 1 && replica(&cluster, "DB1", &victim)? == before);
    ask::expect_equal(&cluster, "DB1", 3)?;
    sent.expect_all_on(&cluster, &victim).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rerun_finishes_what_a_crash_interrupted() -> anyhow::Result<()> {
    const MESSAGES: u64 = 60;
    let mut cluster = Scratch::shape("three-node").set("compression=false").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver_all((0..MESSAGES).map(|number| text(number, 100_000)), 4).await?;
    restart_with(&mut cluster, &["compression=true"]).await?;
    let active = [ask::active(&cluster, "DB1")?];
    let mut running = ask::begin(&cluster, "db compress DB1 --rate 256KiB")?;
    let begun =
        ask::eventually("it has begun", CALM, || Ok(compress(&cluster, "--plan")? < MESSAGES));
    let killed = cluster.kill_all(&active);
    running.kill()?;
    running.wait()?;
    begun.and(killed)?;

    let rest = compress(&cluster, "DB1")?;
    ensure!(rest > 0 && rest < MESSAGES, "the rerun compressed {rest} of {MESSAGES} messages");
    ensure!(compress(&cluster, "--plan")? == 0);
    sent.expect_all().await?;
    cluster.restart(&active).await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["db", "verify", "DB1", "--deep", "--wait", "60"])?;
    sent.expect_all_on(&cluster, &active[0]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_incompressible_message_fits_into_a_small_container() -> anyhow::Result<()> {
    const CONTAINER_KIB: u64 = 512 << 10;
    // These are the defaults in a cgroup with 512 MiB.
    let budgets = ["cache", "memory", "in_flight", "in_flight_per_database"];
    let small = |scratch: Scratch, budget| scratch.set(&format!("budget.{budget}=64MiB"));
    let cluster = budgets.into_iter().fold(Scratch::shape("two-servers"), small).formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let message = sent.deliver(ANN, noise(0, 64 * MIB)).await?;
    expect_ranges(&sent, &message).await?;
    sent.expect_all().await?;
    ensure!(compress(&cluster, "")? == 0, "the message does not shrink");
    ask::expect_equal(&cluster, "DB1", 2)?;
    for node in cluster.nodes() {
        let peak = node::peak_memory(&cluster, &node.name)?;
        eprintln!("{} used at most {} MiB", node.name, peak >> 10);
        ensure!(peak < CONTAINER_KIB, "{} used {peak} KiB", node.name);
    }
    Ok(())
}
