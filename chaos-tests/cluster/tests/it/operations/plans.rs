//! For every command that changes something, the plan and the real run agree, whatever state the DAG is in.

mod prepared;

use std::collections::BTreeSet;
use std::process::{Command, Output};

use anyhow::{Context as _, ensure};
use cluster::secured::{CALM, reason_in};
use cluster::states::{Stage, State};
use cluster::{ANN, ask};
use serde_json::Value;
use testkit::scratch::bins;

/// A command line, and whether a healthy DAG accepts it after the lines before it in its chain.
type Case = (&'static str, bool);

/// Chains that do not affect each other, and therefore run at the same time.
const INDEPENDENT: &[&[Case]] = &[
    &[
        ("mailbox create new@example.org --db DB1", true),
        ("mailbox create NEW@example.org", false),
        ("mailbox create a@example.org a@example.org --db DB1", false),
    ],
    &[
        ("mailbox create --from LIST", true),
        ("mailbox create --from LIST", true),
        ("mailbox create no..dots@example.org", false),
    ],
    &[
        ("mailbox purge ben@example.org", false),
        ("mailbox delete ben@example.org", true),
        ("mailbox create ben@example.org", false),
        ("mailbox purge ben@example.org", true),
    ],
    &[
        ("mailbox set-quota cat@example.org --hold true", true),
        ("mailbox delete cat@example.org", false),
        ("mailbox set-quota nobody@example.org --storage 1G", false),
    ],
    &[
        ("mailbox add-address dan@example.org ann@example.org", false),
        ("mailbox remove-address dan@example.org dan@example.org", false),
        ("mailbox add-address dan@example.org daniel@example.org", true),
        ("mailbox remove-address dan@example.org daniel@example.org", true),
    ],
    &[
        ("mailbox move gone@example.org --to DB1", false),
        ("mailbox undelete gone@example.org", true),
        ("mailbox undelete nobody@example.org", false),
        ("mailbox purge nobody@example.org", false),
    ],
    &[
        ("mailbox move eve@example.org --to DB77", false),
        ("mailbox move eve@example.org --to DB1", true),
    ],
    &[
        ("mail import MESSAGE --to fay@example.org --create --db DB77", false),
        ("mail import MESSAGE --to fay@example.org --create --db DB1", true),
    ],
    &[
        ("domain add example.net", true),
        ("user add una@example.com --generate", false),
        ("user add una@example.net --generate --db DB1", true),
        ("user add una@example.net --generate", false),
        ("user passwd una@example.net --generate", true),
        ("user set una@example.net --networks nowhere", false),
        ("user set una@example.net --services imap", true),
        ("user app-password add una@example.net phone", true),
        ("user app-password remove una@example.net phone", true),
        ("user send-as add una@example.net nobody@example.net", false),
        ("user send-as add una@example.net ann@example.org", true),
        ("user send-as remove una@example.net ann@example.org", true),
        ("user disable una@example.net", true),
        ("user enable nobody@example.net", false),
        ("user enable una@example.net", true),
        ("domain remove example.net", false),
        ("user remove una@example.net", true),
    ],
    &[
        ("domain add example.info", true),
        ("forward add a@example.info b@example.info", true),
        ("forward set b@example.info a@example.info", false),
        ("forward set a@example.info ann@example.org", true),
        ("forward remove a@example.info", true),
        ("domain key activate example.info first", false),
        ("domain key create example.info first", true),
        ("domain key import example.info second SCRIPT", false),
        ("domain key import example.info second PRIVATE_KEY", true),
        ("domain key activate example.info first", true),
        ("domain key remove example.info first", true),
        ("mail limit @example.info 50", true),
        ("mail limit nobody@example.info 50", false),
        ("domain remove example.info", true),
    ],
    &[
        ("mailbox share ann@example.org --with nobody@example.org --rights read", false),
        ("mailbox share ann@example.org --with anyone --rights read --folder Missing", false),
        ("mailbox share ann@example.org --with anyone --rights read", true),
        ("mailbox share ann@example.org --with anyone --rights none", true),
    ],
    &[
        ("mailbox join ivy@example.org --into ivy@example.org", false),
        ("mailbox join ivy@example.org --into nobody@example.org", false),
        ("mailbox join ivy@example.org --into ann@example.org", true),
    ],
    &[
        ("sieve put ann@example.org rules LIST", false),
        ("sieve activate ann@example.org rules", false),
        ("sieve put ann@example.org rules SCRIPT", true),
        ("sieve activate ann@example.org rules", true),
        ("sieve remove ann@example.org rules", false),
        ("sieve deactivate ann@example.org", true),
        ("sieve remove ann@example.org rules", true),
        ("sieve put operator shared LIST", false),
        ("sieve put operator shared SCRIPT", true),
        ("sieve remove operator shared", true),
        ("sieve remove operator shared", false),
    ],
    &[("site release", true), ("site remove alpha", false), ("site remove nowhere", false)],
    &[("site add beta --server x=192.0.2.9", false)],
    &[("user sync LIST", false), ("user sync USERS", true)],
    &[("mail recover ann@example.org --item 77", false)],
    &[("dag restore", false), ("mailbox restore ann@example.org --from-backup", false)],
    &[("backup abandon", false), ("backup connect", false)],
    &[
        ("lint accept 0123abcd --until 30d", false),
        ("lint revoke 0123abcd", false),
        ("lint forget unknown", false),
    ],
    &[("backup forget unknown", false), ("backup forget retired", true)],
    &[("mail restore ann@example.org --from-snapshot SNAPSHOT --to Restored", true)],
    &[
        ("snapshot create DB1 --node b2", true),
        ("snapshot create DB3 --node b2", false),
        ("snapshot delete PROTECTED", false),
        ("snapshot delete PROTECTED --skip snapshot-protected", true),
    ],
    &[
        ("dag set --snapshots-kept 100000", false),
        ("dag set --snapshots-kept 3", true),
        ("dag set --snapshots-kept 3", true),
        ("dag hook add no-such-event pager", false),
        ("dag hook add gate-closed pager", true),
        ("dag hook remove gate-closed pager", true),
    ],
    &[("dag version --raise", true), ("dag time --accept", true), ("dag create", true)],
    // Deferring would change what the other chains see.
    &[
        ("dag deferral --for 31d", false),
        ("dag deferral --end", true),
        ("dag accept-one-disk", true),
    ],
    &[
        ("db create DB1", false),
        ("db create no.dots", false),
        ("db create DB9 --copies a2,w", false),
        ("db remove DB1", false),
    ],
    &[
        ("access grant vera=viewer", false),
        ("access grant operator=operator vera=viewer", true),
        ("access block vera", true),
        ("access unblock vera", true),
        ("access revoke vera", true),
    ],
    &[
        ("node join b3 --address VACANT --site beta", false),
        ("node replace b2", false),
        ("node remove b2", false),
        ("witness replace --to VACANT", false),
    ],
    &[
        ("node block w", false),
        ("node drain w", false),
        ("node limit w --maximum-active 1", false),
        ("ops cancel 77", false),
    ],
    &[
        ("copy add DB1@b2", false),
        ("copy add DB1@w", false),
        ("copy seed DB1@b2", false),
        ("copy reseed DB1@b2 --path relative", false),
    ],
    &[
        ("db restore DB1 --from-snapshot SNAPSHOT", false),
        ("db restore DB1 --from-snapshot SNAPSHOT --to DB1", false),
        ("db move-path DB1 --node b2 --to relative", false),
    ],
];

/// Has an effect only after an election that no fault has caused.
const UNDO_ELECTION: &str = "db move DB3 --to a2 --skip move-block-time";

/// These change where databases are, so they run afterwards and one at a time.
const IN_ORDER: &[Case] = &[
    ("copy reseed DB1@b2 --follow", true),
    ("mailbox apply-retention", true),
    ("db compress DB77", false),
    ("db compress DB1 DB2", true),
    ("mail repair DB77", false),
    ("mail repair DB1", true),
    ("db erase DB77", false),
    ("db erase DB1", true),
    ("db reindex DB77", false),
    ("db reindex DB1 --node w", false),
    ("db reindex DB1", true),
    ("db create DB4 --copies b2 --skip both-sites", true),
    ("db set DB1 --survive node", true),
    ("node limit b2 --maximum-active 9", true),
    ("node block b2", true),
    ("db move DB2 --to b2", false),
    ("node allow b2", true),
    (UNDO_ELECTION, true),
    ("copy suspend DB3@b1", true),
    ("copy resume DB3@b1", true),
    ("copy remove DB3@a2", false),
    ("copy remove DB3@b1 --skip both-sites", true),
    ("copy add DB3@b2 --follow", true),
    ("db remove DB3", true),
    ("db remove DB4", true),
    ("node drain b2", true),
    ("node undrain b2", true),
    ("db move DB1 --to a2", true),
    ("db move DB1 --to a2", true),
    ("db rebalance", true),
    ("db move DB2 --to b2 --skip move-block-time", true),
    ("db reform DB1", false),
    ("db salvage DB1", false),
    ("node reconnect", true),
    ("dag recover", true),
    ("recover", true),
    ("site rehearse alpha", false),
    ("site rehearse beta --canary", false),
    ("site rehearse beta --canary --skip probes,drift", true),
    ("site activate beta", true),
    ("site activate beta", true),
    ("db create DB5 --copies a1,a2 --skip both-sites", true),
    ("dag timeouts default", true),
];

/// Without `--apply`, these only plan.
const NEED_APPLY: [&str; 6] =
    ["site release", "dag restore", "mailbox restore", "mailbox purge", "db restore", "db erase"];
/// Options that each run gets from the test, whatever the plan suggests.
const GIVEN: [&str; 4] = ["--cluster", "--nodes", "--timeout", "-o"];

/// A DAG in one of the states, with what the cases refer to.
struct Trial {
    stage: Stage,
    state: State,
    values: Vec<(&'static str, String)>,
}

impl Trial {
    async fn up(state: State) -> anyhow::Result<Self> {
        let mut stage = Stage::up().await?;
        let cluster = &stage.cluster;
        ask::json(cluster, "db create DB3 --copies a2,b1")?;
        let names =
            ["ben", "cat", "dan", "eve", "gone", "ivy"].map(|name| format!("{name}@example.org"));
        ask::json(cluster, &format!("mailbox create {} --db DB2", names.join(" ")))?;
        ask::json(cluster, "mailbox delete gone@example.org")?;
        let snapshot = |options: &str| {
            let taken = ask::json(cluster, &format!("snapshot create DB1 --node b2 {options}"))?;
            anyhow::Ok(taken["snapshot_id"].as_str().context("an id")?.to_owned())
        };
        let list = cluster.folder().join("list.csv");
        std::fs::write(&list, format!("{ANN}\r\none@example.org;DB1\r\ntwo@example.org;DB2\r\n"))?;
        let users = cluster.folder().join("users");
        std::fs::write(&users, format!("{ANN}:{{PLAIN}}secret\n"))?;
        let script = users.with_file_name("rules.sieve");
        std::fs::write(&script, "keep;")?;
        let key = users.with_file_name("dkim.pem");
        let made =
            std::process::Command::new("openssl").args(["genrsa", "-out"]).arg(&key).status()?;
        ensure!(made.success(), "openssl has made no key");
        let values = vec![
            ("PRIVATE_KEY", key.display().to_string()),
            ("SCRIPT", script.display().to_string()),
            ("USERS", users.display().to_string()),
            ("LIST", list.display().to_string()),
            ("MESSAGE", stage.message.display().to_string()),
            ("SNAPSHOT", snapshot("")?),
            ("PROTECTED", snapshot("--protect")?),
            // Nothing listens on this port of a node's own address.
            ("VACANT", format!("{}:1", cluster.node("b2")?.admin.ip())),
        ];
        let channel = cluster.channel_as("operator", cluster.node("b2")?.admin)?;
        crate::backup::backup_reads::report(channel, "retired", 0).await?;
        ask::wait_healthy(cluster, CALM)?;
        stage.enter(state).await?;
        Ok(Self { stage, state, values })
    }

    fn filled(&self, line: &str) -> String {
        self.values.iter().fold(line.to_owned(), |line, (name, value)| line.replace(name, value))
    }

    /// A rejection for want of a majority takes the whole timeout, which is therefore short in an outage.
    fn run(&self, line: &str, is_approved: bool) -> anyhow::Result<Output> {
        let is_outage = matches!(self.state, State::SiteFrozen | State::NoMajority);
        let timeout = if is_outage && !is_approved { 3 } else { 60 };
        self.stage.run(&format!("{line} -o json --timeout {timeout}"))
    }

    fn plan(&self, line: &str) -> anyhow::Result<Output> {
        self.run(&format!("{} --plan", self.filled(line)), false)
    }

    /// Runs what the plan suggests, or the command itself, and compares.
    fn compare(&self, case: Case, plan: &Output) -> anyhow::Result<()> {
        let mut result = self.compare_once(case, plan);
        // The DAG may still be adjusting voters after the previous case, and a token rightly notices that.
        for _ in 0..2 {
            if result.as_ref().is_err_and(|it| it.to_string().contains("the plan is out of date")) {
                result = self.compare_once(case, &self.plan(case.0)?);
            }
        }
        result
    }

    fn compare_once(&self, (line, is_accepted): Case, plan: &Output) -> anyhow::Result<()> {
        if line == UNDO_ELECTION && self.state == State::Healthy && cluster::is_strict()? {
            ensure!(ask::active(&self.stage.cluster, "DB3")? == "a2", "an election has moved DB3");
        }
        let is_approved = matches!(plan.status.code(), Some(0 | 10));
        let real = match plan.status.code() {
            Some(10) => suggested(plan)?,
            _ if NEED_APPLY.iter().any(|it| line.starts_with(it)) => self.filled(line) + " --apply",
            _ => self.filled(line),
        };
        let may_wait = is_approved && told(plan).contains("not finish");
        let run = self.run(&real, is_approved && !may_wait)?;
        let is_pending = may_wait && run.status.code() == Some(5);
        eprintln!("{:?}, {:?}: {line}", plan.status.code(), run.status.code());
        let both = || format!("plan: {}\n`{real}`: {}", told(plan), told(&run));
        ensure!(plan.status.code() != Some(2), "the command line is invalid\n{}", both());
        let doubts = ["may have been executed", "may still be applied", "may have succeeded"];
        ensure!(
            !doubts.iter().any(|it| told(plan).contains(it)),
            "a plan leaves doubt\n{}",
            both()
        );
        let is_unjudged = |plan: &Output| {
            let told = told(plan);
            matches!(plan.status.code(), Some(5 | 6)) || told.contains("did not respond in time")
        };
        if is_unjudged(plan)
            && run.status.success()
            && self.state != State::Healthy
            && !cluster::is_strict()?
        {
            // The short timeout of an outage may end a plan on a busy machine. With more time, it must be judged.
            let again = self.run(&format!("{} --plan", self.filled(line)), true)?;
            ensure!(!is_unjudged(&again), "only the plan gets no answer\n{}", both());
            return Ok(());
        }
        // A rehearsal that skips a check runs to its end, but does not pass.
        let is_inconclusive =
            run.status.code() == Some(3) && told(&run).contains("is inconclusive");
        let has_run = run.status.success() || is_pending || (is_approved && is_inconclusive);
        ensure!(is_approved == has_run, "they disagree\n{}", both());
        if self.state == State::Healthy {
            ensure!(is_approved == is_accepted, "both are wrong\n{}", both());
            // A plan that lists its checks names the failed one in place of a reason.
            let is_same = reason_in(plan).is_none_or(|it| Some(it) == reason_in(&run));
            // A rejection after a lost attempt cannot rule out that the attempt was executed.
            let is_doubted = told(&run).contains("an earlier attempt may have succeeded");
            ensure!(
                is_same || (is_doubted && !cluster::is_strict()?),
                "their reasons differ\n{}",
                both()
            );
        }
        Ok(())
    }

    fn chain(&self, cases: &[Case]) -> Vec<String> {
        let check = |case: &Case| self.compare(*case, &self.plan(case.0)?);
        cases.iter().filter_map(|case| fault(case, check(case))).collect()
    }

    /// Both the plan and the real run meet a node that has just started.
    async fn in_first_seconds(&mut self, case: Case) -> anyhow::Result<()> {
        self.stage.enter(self.state).await?;
        let plan = self.plan(case.0)?;
        self.stage.enter(self.state).await?;
        self.compare(case, &plan)
    }
}

fn fault((line, _): &Case, result: anyhow::Result<()>) -> Option<String> {
    result.err().map(|error| format!("=== dagctl {line}: {error:#}"))
}

fn told(output: &Output) -> String {
    format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())
}

/// The command that a plan names as the next one.
fn suggested(plan: &Output) -> anyhow::Result<String> {
    let errors = String::from_utf8_lossy(&plan.stderr);
    let failure: Value = serde_json::from_str(errors.lines().last().unwrap_or_default())?;
    let mut words = failure["next"].as_str().context("a next command")?.split_whitespace().skip(1);
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        match GIVEN.contains(&word) {
            true => drop(words.next()),
            false => kept.push(word),
        }
    }
    Ok(kept.join(" "))
}

fn all_cases() -> impl Iterator<Item = &'static Case> {
    INDEPENDENT.iter().copied().flatten().chain(IN_ORDER)
}

async fn agree(state: State) -> anyhow::Result<()> {
    let (mut trial, mut faults) = (Trial::up(state).await?, Vec::new());
    if state == State::FirstSecond {
        for case in all_cases() {
            faults.extend(fault(case, trial.in_first_seconds(*case).await));
        }
        // The node was killed hundreds of times, often while it opened its copies.
        crate::store::bad_bodies::expect_no_failure(&trial.stage.cluster)?;
    } else {
        std::thread::scope(|scope| {
            let chains: Vec<_> =
                INDEPENDENT.iter().map(|it| scope.spawn(|| trial.chain(it))).collect();
            faults.extend(chains.into_iter().flat_map(|it| it.join().expect("no chain panics")));
        });
        faults.extend(trial.chain(IN_ORDER));
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

#[test]
fn every_changing_command_has_a_case() -> anyhow::Result<()> {
    let reference = Command::new(bins()?.join("dagctl")).args(["help", "commands"]).output()?;
    let reference = String::from_utf8(reference.stdout)?;
    let changing = reference.split("Usage: dagctl ").filter(|it| it.contains("\n| `--plan` |"));
    let changing: BTreeSet<&str> =
        changing.filter_map(|section| Some(section.split_once(" [OPTIONS]")?.0)).collect();
    ensure!(changing.len() >= 45, "only these commands were found: {changing:?}");
    let is_among = |path: &str, lines: &[&str]| {
        lines.iter().any(|line| format!("{line} ").starts_with(&format!("{path} ")))
    };
    let all: Vec<&str> = all_cases().map(|(line, _)| *line).collect();
    let accepted = all_cases().filter(|(_, is_accepted)| *is_accepted).map(|(line, _)| *line);
    let accepted = accepted
        .chain(crate::backup::backup_restore::ACCEPTED)
        .chain(crate::operations::enrolment::first_year::ACCEPTED)
        .chain(crate::operations::drift::ACCEPTED);
    let accepted: Vec<&str> = accepted.chain(prepared::ACCEPTED).collect();
    // These ask no DAG. `backup_admin`, `console_signals`, `customers` and `status_page` test their plans.
    let is_offline = |path: &str| {
        path.starts_with("notice ")
            || path == "baseline reset"
            || is_among(path, &["backup erase", "backup hold", "link issue", "link revoke"])
    };
    let has_case =
        |path: &&str| is_offline(path) || (is_among(path, &all) && is_among(path, &accepted));
    let uncovered: Vec<&str> = changing.into_iter().filter(|path| !has_case(path)).collect();
    ensure!(
        uncovered.is_empty(),
        "add a case, and one that is accepted, for each of {uncovered:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_plan_changes_anything() -> anyhow::Result<()> {
    let trial = Trial::up(State::Healthy).await?;
    let cluster = &trial.stage.cluster;
    let state = || {
        // Reading a snapshot or a mailbox is recorded, also for a plan.
        let mut events = ask::json(cluster, "events --last 10000")?;
        let is_read = |it: &Value| it["action"].as_str().is_some_and(|it| it.starts_with("read "));
        let is_typed = |it: &Value| it["who"] == "operator" && !is_read(it);
        events.as_array_mut().context("a list")?.retain(is_typed);
        let mut databases = ask::json(cluster, "db list")?;
        if !cluster::is_strict()? {
            // An election may change the active copy. A move would be among the events.
            databases
                .as_array_mut()
                .context("a list")?
                .iter_mut()
                .for_each(|it| it["active"] = Value::Null);
        }
        let shown = [
            "mailbox list",
            "mailbox show cat@example.org",
            "dag settings",
            "user list",
            "domain list",
            "forward list",
        ];
        let shown: anyhow::Result<Vec<Value>> =
            shown.iter().map(|it| ask::json(cluster, it)).collect();
        anyhow::Ok((events, shown?, databases))
    };
    cluster.events("take snapshot", 2)?;
    let before = state()?;
    ensure!(before.0.as_array().is_some_and(|events| events.len() > 5), "{before:#?}");
    all_cases().try_for_each(|(line, _)| trial.plan(line).map(drop))?;
    let after = state()?;
    ensure!(before == after, "before: {before:#?}\nafter: {after:#?}");
    Ok(())
}

/// Scripts were written against the codes of the releases, in which only some plans exit with 0.
#[tokio::test(flavor = "multi_thread")]
async fn a_plan_without_effect_keeps_its_released_exit_code() -> anyhow::Result<()> {
    let stage = Stage::up().await?;
    for (line, code) in [
        ("dag set --snapshots-kept 3", 10),
        ("dag hook remove gate-closed pager", 10),
        ("node limit b2 --maximum-active 9", 10),
        ("copy resume DB1@b2", 10),
        ("mailbox move ann@example.org --to DB1", 10),
        ("node allow b2", 0),
        ("node undrain b2", 0),
        ("site activate alpha", 0),
    ] {
        ask::json(&stage.cluster, line)?;
        let plan = stage.run(&format!("{line} --plan"))?;
        ensure!(plan.status.code() == Some(code), "{line}: {}", told(&plan));
        ensure!(code == 0 || told(&plan).contains("no change needed"), "{line}: {}", told(&plan));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_cannot_be_removed() -> anyhow::Result<()> {
    let trial = Trial::up(State::Healthy).await?;
    let cluster = &trial.stage.cluster;
    ask::exits_with(cluster, "db remove directory", 1, "only to a mailbox database")?;
    ask::wait_healthy(cluster, std::time::Duration::from_secs(60)).map(drop)
}

/// `dagctl` makes none of these checks itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_plan_names_the_check_that_the_handler_fails() -> anyhow::Result<()> {
    let trial = Trial::up(State::Healthy).await?;
    let active = ask::active(&trial.stage.cluster, "DB1")?;
    for (line, check) in [
        ("db create DB1".to_owned(), "name-free"),
        ("db remove DB1".to_owned(), "mailboxes"),
        ("snapshot delete PROTECTED".to_owned(), "snapshot-protected"),
        ("copy add DB3@b1".to_owned(), "copy-absent"),
        ("copy remove DB3@b2".to_owned(), "copy-exists"),
        ("copy resume DB3@b2".to_owned(), "copy-exists"),
        (format!("copy remove DB1@{active}"), "not-active"),
        (format!("copy suspend DB1@{active}"), "not-active"),
    ] {
        let output = trial.plan(&line)?;
        ensure!(output.status.code() == Some(4), "{line}: {}", told(&output));
        let plan: Value = serde_json::from_slice(&output.stdout)?;
        let failed = ask::items(&plan["checks"]).find(|it| it["passed"] == false);
        ensure!(failed.is_some_and(|it| it["name"] == check), "{line}: {plan:#}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn agree_when_healthy() -> anyhow::Result<()> {
    agree(State::Healthy).await
}

#[tokio::test(flavor = "multi_thread")]
async fn agree_with_a_node_frozen() -> anyhow::Result<()> {
    agree(State::NodeFrozen).await
}

#[tokio::test(flavor = "multi_thread")]
async fn agree_with_the_site_frozen() -> anyhow::Result<()> {
    agree(State::SiteFrozen).await
}

#[tokio::test(flavor = "multi_thread")]
async fn agree_in_the_first_second() -> anyhow::Result<()> {
    agree(State::FirstSecond).await
}

#[tokio::test(flavor = "multi_thread")]
async fn agree_without_a_majority() -> anyhow::Result<()> {
    agree(State::NoMajority).await
}

#[tokio::test(flavor = "multi_thread")]
async fn agree_on_an_empty_node() -> anyhow::Result<()> {
    agree(State::EmptyNode).await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_recovery_plans_and_the_trace_still_answer() -> anyhow::Result<()> {
    let mut stage = Stage::up().await?;
    let trace = |stage: &Stage, filter: &str| {
        let output = stage.run(&format!("mail trace {filter} -o json"))?;
        ensure!(output.status.success(), "{}", told(&output));
        let events: Value = serde_json::from_slice(&output.stdout)?;
        let is_stale = told(&output).contains("POSSIBLY STALE");
        ensure!(events[0]["possibly_stale"] == is_stale, "{events:#}");
        anyhow::Ok(is_stale)
    };
    ensure!(!trace(&stage, &format!("--mailbox {ANN}"))?);
    ask::expect_equal(&stage.cluster, "DB1", 4)?;
    stage.enter(State::NoMajority).await?;
    for filter in [&format!("--mailbox {ANN}"), "--hours 1", "--db DB1"] {
        ensure!(trace(&stage, filter)?, "{filter}");
    }
    for plan in ["db reform DB1", "db reform --all", "db create DB9", "db rebalance"] {
        let output = stage.run(&format!("{plan} --plan"))?;
        let is_advised = told(&output).contains("dagctl recover --lost ");
        ensure!(output.status.code() == Some(4) && is_advised, "{plan}: {}", told(&output));
    }
    ask::json(&stage.cluster, "dag version").map(drop)
}
