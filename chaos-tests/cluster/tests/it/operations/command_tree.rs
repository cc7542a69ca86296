//! Every read-only command and every plan ends in time and says nothing false, whatever state the DAG is in.

use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cluster::ANN;
use cluster::ask::{self, Ending};
use cluster::states::{Stage, State};

const TIMEOUT: Duration = Duration::from_secs(3);
/// `dagctl` promises one second. The rest is for a busy machine.
const SLACK: Duration = Duration::from_secs(5);
/// Most commands only wait, so several run at a time.
const AT_ONCE: usize = 8;

/// These commands ask no DAG.
const OFFLINE: [&str; 7] = ["backup", "cert", "completion", "console", "demo", "help", "local"];

/// Arguments for the commands that need more than the placeholders of their usage line, or other values.
const ARGUMENTS: &[(&str, &str)] = &[
    ("access grant", "operator=operator"),
    ("access revoke", "vera"),
    ("access block", "vera"),
    ("access unblock", "vera"),
    ("dag hook add", "database-moved pager"),
    ("dag hook remove", "database-moved pager"),
    ("dag set", "--snapshots-kept 3"),
    ("dag timeouts", "default"),
    ("db move", "DB1 --to-site beta"),
    ("db reform", "DB1"),
    ("db restore", "DB1 --from-snapshot <ID>"),
    ("db salvage", "DB1"),
    ("db set", "DB1 --survive node"),
    ("domain key activate", "example.org first"),
    ("domain key create", "example.org first"),
    ("domain key import", "example.org first <SCRIPT>"),
    ("domain key remove", "example.org first"),
    ("lint accept", "0123abcd --until 30d"),
    ("lint forget", "retired"),
    ("lint revoke", "0123abcd"),
    ("mail limit", "<ADDRESS> 100"),
    ("mail recover", "<ADDRESS> --all"),
    ("mail restore", "<ADDRESS> --from-snapshot <ID>"),
    ("mail trace", "--to <ADDRESS>"),
    ("mailbox join", "nobody@example.org --into <ADDRESS>"),
    ("mailbox move", "<ADDRESS> --to DB2"),
    ("mailbox set-quota", "<ADDRESS> --storage 1GB"),
    ("node join", "b3 --address <[NODE/]HOST:PORT> --site beta"),
    ("node limit", "<NODE> --maximum-active 9"),
    ("report", "<ADDRESS> --without-console"),
    ("sieve activate", "<ADDRESS> rules"),
    ("sieve get", "<ADDRESS> rules"),
    ("sieve list", "<ADDRESS>"),
    ("sieve put", "<ADDRESS> rules <SCRIPT>"),
    ("sieve remove", "<ADDRESS> rules"),
    ("sieve test", "<ADDRESS> <PATHS>..."),
    ("site activate", "beta"),
    ("site rehearse", "beta"),
    ("site remove", "beta"),
    ("user app-password add", "<ADDRESS> phone"),
    ("user app-password remove", "<ADDRESS> phone"),
    ("user send-as add", "<ADDRESS> <ADDRESS>"),
    ("user send-as remove", "<ADDRESS> <ADDRESS>"),
    ("user set", "<ADDRESS> --services imap"),
    ("user sync", "<USERS>"),
];

/// The DAG, its databases, its snapshot and an operation exist in every state, and no command changes anything.
const NEVER_TRUE: [&str; 15] = [
    "There is no DAG",
    "there is no DAG yet",
    "Next: dagctl dag create",
    "There is no database",
    "There is no node",
    "There is no operation",
    "There is no snapshot",
    "DB1 would be created",
    "NOT EQUAL",
    "Not all copies are identical",
    "may have been executed",
    "may still be applied",
    "continues in the background",
    "upgrade the node",
    "panicked",
];
/// These are false while no database is served.
const FALSE_IN_AN_OUTAGE: [&str; 6] = [
    ": HEALTHY",
    "each database can lose",
    "where it should be",
    "0 sound cop",
    "alpha continues",
    "alpha takes over",
];
/// A list that succeeds has this in it.
const LISTED: [(&str, &str); 12] = [
    ("domain list", "example.org"),
    ("user export", ANN),
    ("user list", ANN),
    ("copies", "DB1"),
    ("db list", "DB1"),
    ("db verify", "DB1"),
    ("events", "DB1"),
    ("mail list", "hello"),
    ("mailbox list", ANN),
    ("node list", "a1"),
    ("ops list", "DB2"),
    ("site status", "alpha"),
];
/// These find a problem where a node is missing. Other read-only commands succeed as long as there is a majority.
const JUDGING: [&str; 4] = ["status", "lint", "db verify", "gate explain"];

/// A command, ready to run.
struct Case {
    path: String,
    line: String,
    is_plan: bool,
}

/// What stands for the placeholders of usage lines.
fn placeholders(stage: &Stage) -> anyhow::Result<Vec<(&'static str, String)>> {
    let cluster = &stage.cluster;
    let text = |value: &serde_json::Value| value.as_str().map(str::to_owned).context("a text");
    cluster.dagctl(["db", "move", "DB2", "--to", &ask::passive(cluster, "DB2")?])?;
    let snapshot = text(&ask::json(cluster, "snapshot create DB1 --node b2")?["snapshot_id"])?;
    let message = &ask::json(cluster, &format!("mail list {ANN}"))?[0];
    // Nothing listens on this port of a node's own address.
    let vacant = format!("{}:1", cluster.node("b2")?.admin.ip());
    let inside = |name: &str| cluster.folder().join(name).display().to_string();
    std::fs::write(inside("users"), format!("{ANN}:{{PLAIN}}secret\n"))?;
    cluster.dagctl(["user", "add", ANN, "--generate"])?;
    std::fs::write(inside("script"), "keep;")?;
    cluster.dagctl(["sieve", "put", ANN, "rules", &inside("script")])?;
    Ok(vec![
        ("<SCRIPT>", inside("script")),
        ("<DOMAINS>...", "example.net".into()),
        ("<TARGETS>...", "ann@example.net".into()),
        ("<USERS>", inside("users")),
        ("<ADDRESS>", ANN.into()),
        ("<ADDRESSES>...", "new@example.org".into()),
        ("<COPY>", "DB1@b2".into()),
        ("<DATABASE>", "DB1".into()),
        ("<DIR>", inside("elsewhere")),
        ("<EMAIL_ID>", text(&message["email_id"])?),
        ("<FOLDER>", "INBOX".into()),
        ("<ID>", snapshot.clone()),
        ("<INTO>", inside("exported")),
        ("<MAILBOX>", ANN.into()),
        ("<MAILBOXES>...", ANN.into()),
        ("<NAMES>...", "DB1".into()),
        ("<NODE>", "b2".into()),
        ("<OPERATION>", ask::json(cluster, "ops list")?[0]["operation"].to_string()),
        ("<PATHS>...", stage.message.display().to_string()),
        ("<SNAPSHOT>", snapshot),
        ("<UID>", message["uid"].to_string()),
        ("<[NODE/]HOST:PORT>", vacant),
    ])
}

/// Reads the commands from the reference that `dagctl` generates. One with `--plan` is planned; any other only reads.
fn cases(stage: &Stage) -> anyhow::Result<Vec<Case>> {
    let (reference, values) = (stage.cluster.dagctl(["help", "commands"])?, placeholders(stage)?);
    let mut cases = Vec::new();
    for section in reference.split("Usage: dagctl ").skip(1) {
        let usage = section.lines().next().unwrap_or_default();
        let (path, rest) = usage.split_once(" [OPTIONS]").context("a usage line")?;
        if path == "site add"
            || OFFLINE
                .iter()
                .chain(&["init", "invite", "join", "upkeep"])
                .chain(&["baseline", "link", "notice", "postfix"])
                .any(|name| path.split(' ').next() == Some(name))
        {
            continue;
        }
        let arguments = ARGUMENTS.iter().find(|(it, _)| *it == path).map_or(rest, |(_, it)| it);
        let mut line = match path {
            "mail import" => format!("{path} --to {ANN}"),
            "mailbox create" => format!("{path} new@example.org"),
            _ => path.to_owned(),
        };
        for word in arguments.split_whitespace().filter(|word| !word.starts_with('[')) {
            let value = values.iter().find(|(name, _)| *name == word).map(|(_, it)| it.as_str());
            ensure!(value.is_some() || !word.starts_with('<'), "{path}: give {word} a value here");
            line = format!("{line} {}", value.unwrap_or(word));
        }
        let is_plan = section.contains("\n| `--plan` |");
        line += if is_plan { " --plan" } else { "" };
        cases.push(Case { path: path.to_owned(), line, is_plan });
    }
    ensure!(cases.len() >= 70, "only {} commands were found", cases.len());
    Ok(cases)
}

fn judge(case: &Case, state: State, ending: &Ending) -> anyhow::Result<()> {
    let Ending { code, words, .. } = ending;
    ensure!(*code != 2, "the command line is invalid");
    let is_outage = matches!(state, State::SiteFrozen | State::NoMajority);
    let in_outage = FALSE_IN_AN_OUTAGE.iter().filter(|_| is_outage);
    if let Some(statement) = NEVER_TRUE.iter().chain(in_outage).find(|it| words.contains(**it)) {
        bail!("\"{statement}\" is false");
    }
    if let Some((_, fact)) = LISTED.iter().find(|(path, _)| *path == case.path) {
        ensure!(*code != 0 || words.contains(fact), "{fact} is not listed");
    }
    if matches!(state, State::Healthy | State::NodeFrozen) {
        let may_fail = case.is_plan || JUDGING.contains(&case.path.as_str());
        ensure!(*code == 0 || may_fail, "it failed");
        // A second creation of the DAG needs every node.
        ensure!(*code != 6 || case.path == "dag create", "it got no answer");
        let is_late = words.contains("did not finish within") || words.contains("gave up after");
        ensure!(!is_late && *code != 5, "it ran out of time");
    }
    if matches!(state, State::FirstSecond | State::EmptyNode) {
        for next in words.lines().filter_map(|line| line.strip_prefix("Next: dagctl ")) {
            ensure!(next.contains("--nodes") || next.starts_with("local "), "--nodes is dropped");
        }
    }
    Ok(())
}

/// Runs the cases, and returns what was wrong with them.
fn run(stage: &Stage, state: State, cases: &[Case]) -> Vec<String> {
    // Where service continues, the commands are given time to succeed on a busy machine.
    let is_served = matches!(state, State::Healthy | State::NodeFrozen);
    let timeout = if is_served { TIMEOUT * 5 } else { TIMEOUT };
    let check = |case: &Case| {
        let command = stage.command(&format!("{} --timeout {}", case.line, timeout.as_secs()))?;
        let ending = ask::within(command, timeout + SLACK)?;
        eprintln!(
            "{state:?} {:.2} s, exit {}: {}",
            ending.took.as_secs_f64(),
            ending.code,
            case.path
        );
        judge(case, state, &ending)
            .with_context(|| format!("exit {}\n{}", ending.code, ending.words))
    };
    let (queue, faults) = (Mutex::new(cases.iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().expect("no panic while held").next();
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                while let Some(case) = next() {
                    let Err(fault) = check(case) else { continue };
                    let fault = format!("=== {state:?}: dagctl {}: {fault:#}", case.line);
                    faults.lock().expect("no panic while held").push(fault);
                }
            });
        }
    });
    faults.into_inner().expect("no panic while held")
}

async fn sweep(states: &[State]) -> anyhow::Result<()> {
    let mut stage = Stage::up().await?;
    let (cases, mut faults) = (cases(&stage)?, Vec::new());
    for state in states {
        stage.leave().await?;
        let _ = std::fs::remove_dir_all(stage.cluster.folder().join("exported"));
        let _ = std::fs::remove_file(stage.cluster.folder().join("exported"));
        // A first second is soon over.
        let together = if *state == State::FirstSecond { AT_ONCE } else { cases.len() };
        for cases in cases.chunks(together) {
            stage.enter(*state).await?;
            faults.extend(run(&stage, *state, cases));
        }
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn slice_with_one_node_frozen() -> anyhow::Result<()> {
    sweep(&[State::NodeFrozen]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_alone_leads_to_the_nodes_that_have_the_data() -> anyhow::Result<()> {
    let stage = Stage::up().await?;
    let mut cases = cases(&stage)?;
    let witness = stage.cluster.node("w")?.admin;
    cases.iter_mut().for_each(|case| case.line += &format!(" --nodes {witness}"));
    let faults = run(&stage, State::Healthy, &cases);
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn in_the_other_states() -> anyhow::Result<()> {
    let others: Vec<State> = State::ALL.into_iter().filter(|it| *it != State::NodeFrozen).collect();
    sweep(&others).await
}
