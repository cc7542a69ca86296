//! Each kind of file is damaged on one copy, on all, and on the last one left. An operator follows the advice of
//! `dagctl status`, and must end with every message that the files or the backup still had.
//!
//! `HOLDFAST_SEED` draws the kind of damage, its place, the victim, and whether there are snapshots and a backup.
//! `HOLDFAST_CASE` selects cases by parts of their names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::damage::{Harm, draw, files_below, files_like};
use cluster::mail::deliver_one;
use cluster::operator::Operator;
use cluster::{ANN, ask, node, setup, trial};
use dag_client::v1::query::Condition;
use dag_client::v1::{Query, QueryMessagesRequest};
use dag_client::{Client, Reason};
use local_cluster::mail::{Dice, dense_lines};
use memchr::memmem;
use testkit::scratch::{Scratch, ScratchCluster};

use super::searched;
use super::sent::{CALM, insist};

/// The name of each kind, and its files. The seed chooses among patterns that `|` separates. Votes are in the log.
const KINDS: [(&str, &str); 20] = [
    ("mail-bodies", "copies/16/gen-*/state/*.body"),
    ("mail-tables", "copies/16/gen-*/state/*.sst"),
    ("mail-manifest", "copies/16/gen-*/state/MANIFEST-*"),
    ("mail-engine", "copies/16/gen-*/state/CURRENT|IDENTITY|OPTIONS-*"),
    ("mail-log", "copies/16/gen-*/log/*.seg"),
    ("mail-meta", "copies/16/gen-*/META"),
    ("mail-index", "copies/16/gen-*/index/*/*"),
    ("snapshot-manifest", "copies/16/snapshots/*/manifest"),
    ("snapshot-tables", "copies/16/snapshots/*/state/*.sst"),
    ("directory-tables", "copies/1/gen-*/state/*.sst"),
    ("directory-manifest", "copies/1/gen-*/state/MANIFEST-*|CURRENT"),
    ("directory-log", "copies/1/gen-*/log/*.seg"),
    ("directory-meta", "copies/1/gen-*/META"),
    ("control-tables", "copies/0/gen-*/state/*.sst"),
    ("control-manifest", "copies/0/gen-*/state/MANIFEST-*|CURRENT"),
    ("control-log", "copies/0/gen-*/log/*.seg"),
    ("control-meta", "copies/0/gen-*/META"),
    ("identity-meta", "node.meta"),
    ("identity-formation", "formation"),
    ("node-notes", "*"),
];
/// These files are not among a node's notes.
const NO_NOTES: [&str; 3] = ["node.meta", "formation", "journal.jsonl"];
/// The messages that are flushed, and are in the snapshots and the backup if there are any.
const OLD: u32 = 12;
/// What a plan or an advice says if messages will be missing.
const WARNINGS: [&str; 4] =
    ["messages lost", "log entries lost", "last changes may be missing", "has all mail up to"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// One of three servers.
    One,
    /// All three.
    All,
    /// One of two servers with a witness, after the other has lost its disk.
    Last,
}

/// The message with this UID. Every fifth of the old ones goes straight to a body file.
fn message(uid: u32) -> Vec<u8> {
    let size = if uid <= OLD && uid.is_multiple_of(5) { 100_000 } else { 2_000 };
    format!("Subject: {uid}\r\n\r\n<<{uid}>> everywhere\r\n{}", dense_lines(uid.into(), size))
        .into()
}

/// The number of each message, by its hash.
static NUMBERS: LazyLock<BTreeMap<Vec<u8>, u32>> = LazyLock::new(|| {
    (1..500).map(|uid| (blake3::hash(&message(uid)).as_bytes().to_vec(), uid)).collect()
});

/// A cluster, and the number of messages that it has acknowledged.
struct World {
    cluster: ScratchCluster,
    backup: Option<Backup>,
    count: u32,
}

impl World {
    async fn new(scope: Scope, has_spares: bool) -> anyhow::Result<Self> {
        let shape = if scope == Scope::Last { "two-servers" } else { "three-node" };
        let scratch = Scratch::shape(shape).set("compression=false").set("scrub.every=2s");
        let cluster = setup::with_mailbox(scratch, ANN).await?;
        let mut world = Self { cluster, backup: None, count: 0 };
        world.deliver(OLD).await?;
        // A snapshot flushes its copy.
        let snapshots = world.take_snapshots()?;
        if has_spares {
            world.backup.insert(Backup::init(&world.cluster)?).once()?;
        } else {
            snapshots
                .iter()
                .try_for_each(|id| insist(&world.cluster, &format!("snapshot delete {id}")))?;
        }
        Ok(world)
    }

    fn servers(&self) -> Vec<String> {
        self.cluster.nodes().iter().filter(|it| !it.witness).map(|it| it.name.clone()).collect()
    }

    /// Delivers messages, and waits until every copy has them.
    async fn deliver(&mut self, count: u32) -> anyhow::Result<()> {
        let client = trial::client(&self.cluster, CALM)?;
        for uid in self.count + 1..=self.count + count {
            let stored = deliver_one(&client, format!("mail-{uid}"), ANN, message(uid)).await?;
            ensure!(stored.result.uid == uid, "message {uid} got UID {}", stored.result.uid);
        }
        self.count += count;
        ask::expect_equal(&self.cluster, "DB1", self.servers().len())
    }

    fn take_snapshots(&self) -> anyhow::Result<Vec<String>> {
        let take = |node: &String| {
            let taken = ask::json(&self.cluster, &format!("snapshot create DB1 --node {node}"))?;
            Ok(taken["snapshot_id"].as_str().context("an ID")?.to_owned())
        };
        self.servers().iter().map(take).collect()
    }

    /// Stops the victims and damages their files. Returns the messages that are left in some source.
    fn damage(&mut self, case: &mut Case, victims: &[String]) -> anyhow::Result<BTreeSet<u32>> {
        // Only a crash leaves mail that is nowhere but in the log. Such a log counts as a source.
        let is_crash = case.kind == "mail-log";
        match is_crash {
            true => self.cluster.kill_all(victims)?,
            false => victims.iter().try_for_each(|node| self.cluster.stop(node).map(drop))?,
        }
        let mut sources = Vec::new();
        for node in self.servers() {
            let mut files = files_like(&self.cluster, &node, "copies/16/gen-*/state/*.body")?;
            if is_crash {
                files.extend(files_like(&self.cluster, &node, "copies/16/gen-*/log/*.seg")?);
            }
            sources
                .extend(files.into_iter().filter_map(|file| Some((fs::read(&file).ok()?, file))));
        }
        let all = 1..=self.count;
        ensure!(
            case.scope == Scope::One || self.intact_in(&sources).into_iter().eq(all.clone()),
            "the scan misses mail"
        );

        for node in victims {
            let mut files = files_like(&self.cluster, node, &case.pattern)?;
            files.retain(|file| {
                case.pattern != "*" || !NO_NOTES.iter().any(|it| file.ends_with(it))
            });

            ensure!(!files.is_empty(), "{node} has no {}", case.pattern);
            // Snapshots share files, so this one may have been zeroed under another name.
            let is_used =
                |file: &PathBuf| fs::read(file).is_ok_and(|it| it.iter().any(|byte| *byte != 0));
            for file in files.into_iter().filter(is_used) {
                let at = case.harm.inflict(&file, &mut case.dice)?;
                eprintln!("{:?} at {at} of {}", case.harm, file.display());
            }
            // A snapshot matters only when its copy is gone.
            if case.kind.starts_with("snapshot") {
                for meta in files_like(&self.cluster, node, "copies/16/gen-*/META")? {
                    fs::remove_dir_all(meta.with_file_name("state"))?;
                    fs::remove_dir_all(meta.with_file_name("log"))?;
                }
            }
        }
        let saved = all.clone().filter(|uid| *uid <= OLD && self.backup.is_some());
        Ok(match case.scope {
            Scope::One => all.collect(),
            _ => self.intact_in(&sources).into_iter().chain(saved).collect(),
        })
    }

    /// The messages of which one of these files has every byte unchanged, including the record around them.
    fn intact_in(&self, sources: &[(Vec<u8>, PathBuf)]) -> BTreeSet<u32> {
        const RECORD: usize = 1_000;
        let mut intact = BTreeSet::new();
        for (before, file) in sources {
            let after = fs::read(file).unwrap_or_default();
            intact.extend((1..=self.count).filter(|uid| {
                let message = message(*uid);
                memmem::find_iter(before, &message[..40]).any(|at| {
                    let end = before.len().min(at + message.len() + RECORD);
                    let place = at.saturating_sub(RECORD)..end;
                    after.get(place.clone()) == before.get(place)
                })
            }));
        }
        intact
    }

    /// Starts the nodes. One that rejects its identity gets an empty disk, unless all sources are affected.
    async fn start(&mut self, case: &Case) -> anyhow::Result<()> {
        let names = self.cluster.names();
        self.cluster.launch(&names, local_cluster::process::Lifetime::WithParent)?;
        for name in names.chunks(1) {
            match self.cluster.wait_ready(name).await {
                Err(_) if case.kind.starts_with("identity") && case.scope == Scope::One => {
                    node::wipe(&self.cluster, &name[0])?;
                    self.cluster.restart(name).await?;
                }
                started => started?,
            }
        }
        Ok(())
    }

    /// The way out that the runbooks give when no node can know the DAG any more.
    fn expect_export(&mut self, node: &str, kept: &BTreeSet<u32>) -> anyhow::Result<()> {
        let names = self.cluster.names();
        self.cluster.kill_all(&names)?;
        let (out, root) = (self.cluster.folder().join("rescued"), &self.cluster.node(node)?.folder);
        let export = format!(
            "mail export all {} --from-data-dir {} --form maildir",
            out.display(),
            root.display()
        );
        let ending = ask::within(self.cluster.command(export.split(' ')), CALM)?;
        let files = files_below(&out).with_context(|| ending.words.clone())?;
        let plain = |content: Vec<u8>| String::from_utf8_lossy(&content).replace('\r', "");
        let found: BTreeSet<String> = files.iter().flat_map(fs::read).map(plain).collect();
        let missing = kept.iter().filter(|uid| !found.contains(&plain(message(**uid))));
        ensure!(missing.count() == 0, "the export lacks mail: {}", ending.words);
        Ok(())
    }
}

/// The UIDs that can be read, and those that are reported as damaged. Altered content is an error.
async fn read(client: &Client) -> anyhow::Result<(BTreeSet<u32>, BTreeSet<u32>)> {
    let inbox = client.inbox(ANN).await?.folder_id;
    let (mut whole, mut damaged) = (BTreeSet::new(), BTreeSet::new());
    for listed in client.list_all(ANN, &inbox).await? {
        // A salvage may give a message a new UID.
        let sent = NUMBERS.get(&listed.blake3[..]);
        let uid = *sent.with_context(|| format!("UID {} was never sent", listed.uid))?;
        let is_first = match client.fetch(ANN, &inbox, listed.uid).await {
            Err(error) if error.problem().is_some_and(|it| it.reason == Reason::DigestMismatch) => {
                damaged.insert(uid)
            }
            fetched => {
                ensure!(fetched?.content == message(uid), "message {uid} was served altered");
                whole.insert(uid)
            }
        };
        ensure!(is_first, "message {uid} is there twice");
    }
    Ok((whole, damaged))
}

/// Reads for as long as it runs. An outage is no error.
async fn keep_reading(client: Client) -> anyhow::Result<()> {
    loop {
        match read(&client).await {
            Err(error) if !error.is::<dag_client::Error>() => return Err(error),
            _ => tokio::time::sleep(Duration::from_secs(2)).await,
        }
    }
}

struct Case {
    kind: &'static str,
    scope: Scope,
    pattern: String,
    harm: Harm,
    has_spares: bool,
    dice: Dice,
}

impl Case {
    /// Four consecutive seeds give a case every kind of damage.
    fn draw(seed: u64, scope: Scope, number: usize) -> Self {
        let (kind, patterns) = KINDS[number];
        let mut dice = Dice::new(seed * 1_000 + scope as u64 * 100 + number as u64);
        let (folder, names) = patterns.split_at(patterns.rfind('/').map_or(0, |at| at + 1));
        let names: Vec<&str> = names.split('|').collect();
        let pattern = format!("{folder}{}", names[dice.below(names.len() as u64) as usize]);
        let harm = Harm::ALL[(seed as usize + scope as usize + number) % Harm::ALL.len()];
        let has_spares = dice.below(2) == 0 || scope == Scope::One || kind.starts_with("snapshot");
        Self { kind, scope, pattern, harm, has_spares, dice }
    }

    /// Whether the damage may leave no node that knows the DAG.
    fn may_end_the_dag(&self) -> bool {
        (self.kind.starts_with("identity") && self.scope != Scope::One)
            || (self.kind.starts_with("control") && self.scope == Scope::All)
    }

    async fn run(&mut self, world: &mut World) -> anyhow::Result<()> {
        world.deliver(if self.kind == "mail-index" { searched::TAIL } else { 6 }).await?;
        ask::wait_indexed(&world.cluster, "DB1")?;
        if self.kind.starts_with("snapshot") {
            world.take_snapshots()?;
        }
        let mut victims = world.servers();
        let victim = draw(&victims, &mut self.dice).context("a server")?.clone();
        if self.scope == Scope::Last {
            let other = victims.iter().find(|it| **it != victim).context("a second server")?;
            world.cluster.kill(other)?;
            node::wipe(&world.cluster, other)?;
        }
        victims.retain(|it| self.scope == Scope::All || *it == victim);
        let kept = world.damage(self, &victims)?;

        let started = world.start(self).await;
        let reader =
            tokio::spawn(keep_reading(trial::client(&world.cluster, Duration::from_secs(2))?));
        let mut operator = Operator::of(&world.cluster, world.backup.as_ref());
        let recovered = started.and_then(|()| operator.recover());
        reader.abort();
        reader.await.unwrap_or(Ok(()))?;
        let status = match recovered {
            Err(error) if self.may_end_the_dag() => {
                eprintln!("the DAG has ended: {error:#}");
                return world.expect_export(&victim, &kept);
            }
            recovered => recovered?,
        };

        super::salvage::wait_merged(&world.cluster, &world.servers())?;

        // Clients read only the active copy.
        let database = status["databases"][0]["name"].as_str().context("a database")?;
        insist(
            &world.cluster,
            &format!("db move {database} --to {victim} --skip move-block-time"),
        )?;
        let client = trial::client(&world.cluster, CALM)?;
        let (whole, damaged) = read(&client).await?;
        let lost: Vec<_> = kept.difference(&whole).collect();
        ensure!(lost.is_empty(), "messages {lost:?} are lost, although a source had them");
        let missing = world.count as usize - whole.len() - damaged.len();
        let is_stated = WARNINGS.iter().any(|it| operator.accepted.contains(it));
        ensure!(missing == 0 || is_stated, "{missing} messages are missing without a warning");
        let (_, report) = ask::outcome(&world.cluster, "mail repair --plan")?;
        let named = ask::items(&report["messages"]).filter_map(|it| it["uid"].as_u64());
        ensure!(
            named.eq(damaged.iter().map(|uid| u64::from(*uid))),
            "{damaged:?} are damaged: {report:#}"
        );
        let mut request = QueryMessagesRequest {
            folder_id: client.inbox(ANN).await?.folder_id,
            query: Some(Query { condition: Some(Condition::Body("everywhere".into())) }),
            skip_damaged: true,
            ..QueryMessagesRequest::default()
        };
        let mut found = 0;
        loop {
            let page = client.query(ANN, request.clone()).await?;
            found += page.count as usize + page.damaged_uids.len();
            request.after_uid = page.next_after_uid;
            if request.after_uid == 0 {
                break;
            }
        }
        ensure!(found == whole.len() + damaged.len(), "a search finds {found} messages");
        eprintln!("{} whole, {} damaged, {missing} missing", whole.len(), damaged.len());

        world.count += 1;
        let stored =
            deliver_one(&client, format!("mail-{}", world.count), ANN, message(world.count))
                .await?;
        ensure!(stored.result.uid >= world.count, "UID {} is given again", stored.result.uid);
        ask::expect_equal(&world.cluster, database, ask::copies(&status, database).count())
    }
}

/// Damage to one copy leaves the cluster whole, so those cases share one.
async fn run_cases(scope: Scope, test: &str) -> anyhow::Result<()> {
    let seed = cluster::number("HOLDFAST_SEED", 1);
    let wanted = std::env::var("HOLDFAST_CASE").unwrap_or_default();
    let (mut shared, mut failures) = (None, String::new());
    for number in 0..KINDS.len() {
        let (mut case, begun) = (Case::draw(seed, scope, number), Instant::now());
        if !wanted.split(',').any(|part| case.kind.contains(part)) {
            continue;
        }
        let Case { kind, harm, has_spares, .. } = case;
        let title = format!("{scope:?} {kind}: {harm:?}, backup and snapshots: {has_spares}");
        eprintln!("--- {title}");
        let mut world = match shared.take() {
            Some(world) => world,
            None => World::new(scope, has_spares).await?,
        };
        let outcome = case.run(&mut world).await;
        let result =
            outcome.as_ref().map_or_else(|error| format!("{error:#}"), |()| "passed".into());
        eprintln!("=== {title}: {:.0?}: {result}", begun.elapsed());
        match outcome {
            Ok(()) => shared = (scope == Scope::One).then_some(world),
            Err(error) => {
                failures += &format!(
                    "\n{title}: {error:#}\nHOLDFAST_SEED={seed} HOLDFAST_CASE={kind} make chaos ONLY={test}\n"
                );
            }
        }
    }
    ensure!(failures.is_empty(), "{failures}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_file_on_one_copy() -> anyhow::Result<()> {
    run_cases(Scope::One, "each_kind_of_file_on_one_copy").await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_file_on_all_copies() -> anyhow::Result<()> {
    run_cases(Scope::All, "each_kind_of_file_on_all_copies").await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_file_on_the_last_copy() -> anyhow::Result<()> {
    run_cases(Scope::Last, "each_kind_of_file_on_the_last_copy").await
}
