//! The history checker judges what IMAP sessions are shown while the active node is cut off or frozen.
//!
//! Other clients write through the nodes' API. During each fault, one of the two gateways reaches only the
//! former active node, so that a read without a barrier would be stale.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use cluster::ask;
use cluster::cuts::{self, Partition, Party};
use cluster::front::{IMAP, WEB, Wire};
use cluster::gateway::GatewayProcess;
use cluster::trial::{Promise, Trial, now};
use cluster::work::{Load, Work};
use history::Recorder;
use history::event::Phase;
use history::op::{Answer, Observed, ObservedFlags, Op, Outcome, Place};
use testkit::scratch::Scratch;

const WITHIN: Duration = Duration::from_secs(90);
/// Between the commands of a session.
const PAUSE: Duration = Duration::from_millis(30);
/// The number of the user that the first gateway runs as.
const CONFINED: u64 = 90;
const SELECT: &str = "SELECT INBOX (CONDSTORE)";
/// All but STATUS run in the selected INBOX. Every message matches the search.
const COMMANDS: [&str; 6] = [
    SELECT,
    "UID SEARCH FROM @",
    "NOOP",
    "UID SORT (REVERSE DATE) UTF-8 ALL",
    "STATUS INBOX (MESSAGES UIDNEXT HIGHESTMODSEQ)",
    "UID FETCH 1:* (FLAGS MODSEQ)",
];

/// The number that follows a word in a response.
fn number_after(line: &str, word: &str) -> Option<u64> {
    let rest = line.split_once(word)?.1;
    rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

fn fetched_flags(line: &str) -> Option<ObservedFlags> {
    let names = line.split_once("FLAGS (")?.1.split_once(')')?.0.split_whitespace();
    let flags = names.map(|name| name.trim_start_matches('\\').to_lowercase()).collect();
    let (uid, modseq) = (number_after(line, "UID ")?, number_after(line, "MODSEQ (")?);
    Some(ObservedFlags { uid, modseq, flags })
}

/// A session, and what it has been told about its INBOX.
struct Session {
    wire: Wire,
    /// Its name in the history.
    client: u64,
    /// The number of its gateway.
    gateway: usize,
    count: u64,
    /// It has been told of every message below this UID.
    told_below: u64,
}

impl Session {
    fn observe(&mut self, command: &str, responses: &str) -> anyhow::Result<Observed> {
        let complete_below = if command.starts_with("UID") { self.told_below } else { 0 };
        let (mut seen, mut flags) =
            (Observed { complete_below, ..Observed::default() }, Vec::new());
        for line in responses.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["*", count, "EXISTS"] => self.count = count.parse()?,
                ["*", _, "EXPUNGE"] => self.count -= 1,
                ["*", "SEARCH" | "SORT", ref uids @ ..] => {
                    seen.uids = uids.iter().map(|uid| uid.parse()).collect::<Result<_, _>>()?;
                }
                ["*", _, "FETCH", ..] => {
                    flags.push(fetched_flags(line).with_context(|| line.to_owned())?);
                }
                ["*", "STATUS" | "OK", ..] => {
                    seen.count = seen.count.or(number_after(line, "MESSAGES "));
                    seen.uid_next = seen.uid_next.or(number_after(line, "UIDNEXT "));
                    let highest = number_after(line, "HIGHESTMODSEQ ");
                    seen.highest_modseq = seen.highest_modseq.or(highest);
                }
                _ => {}
            }
        }
        // Of two responses for one message, the first is the older one.
        flags.sort_by_key(|message| message.uid);
        flags.dedup_by_key(|message| message.uid);
        if command.contains("FETCH") {
            seen.uids = flags.iter().map(|message| message.uid).collect();
        }
        seen.flags = flags;
        if command == SELECT {
            self.told_below = seen.uid_next.context("SELECT has no UIDNEXT")?;
        }
        self.told_below = seen.uids.iter().map(|uid| uid + 1).fold(self.told_below, u64::max);
        // This code says that the session still counts expunged messages.
        if !responses.contains("[EXPUNGEISSUED]") {
            seen.count = seen.count.or(Some(self.count));
        }
        Ok(seen)
    }
}

/// The sessions that read, each on a thread of its own.
struct Readers<'a> {
    recorder: &'a Recorder<Vec<u8>>,
    /// The answers so far, by gateway and command.
    answered: Mutex<BTreeMap<(usize, &'static str), u64>>,
    stopped: AtomicBool,
}

impl Readers<'_> {
    /// Logs in and selects the INBOX. Returns `None` if either fails.
    fn open(&self, number: usize, gateway: &GatewayProcess) -> anyhow::Result<Option<Session>> {
        let Ok(wire) = gateway.login("desk0") else { return Ok(None) };
        let client = self.recorder.client();
        let mut session = Session { wire, client, gateway: number, count: 0, told_below: 0 };
        Ok(self.record(&mut session, SELECT)?.then_some(session))
    }

    /// Runs a command, adds it to the history, and returns whether it succeeded.
    fn record(&self, session: &mut Session, command: &'static str) -> anyhow::Result<bool> {
        let place = Place { mailbox: "desk0@example.org".into(), folder: "INBOX".into() };
        let op =
            Op::Observe { place, command: format!("{command} at gateway {}", session.gateway) };
        let called = self.recorder.invoke(session.client, now(), op)?;
        let (result, ended) = (session.wire.ok(command), now());
        let responses = match result {
            Ok(responses) => responses,
            Err(error) => {
                let reason = format!("{error:#}");
                self.recorder.finish(called, ended, Outcome::Fail { reason })?;
                return Ok(false);
            }
        };
        let answer = Answer::Observed(session.observe(command, &responses)?);
        self.recorder.finish(called, ended, Outcome::Ok { answer, token: None })?;
        let mut answered = self.answered.lock().expect("no panic");
        *answered.entry((session.gateway, command)).or_default() += 1;
        Ok(true)
    }

    /// Runs the commands in turn, from the one at `first`, until it is stopped. Reconnects after a failure.
    fn read(&self, number: usize, gateway: &GatewayProcess, first: usize) -> anyhow::Result<()> {
        let mut session = None;
        for command in COMMANDS.into_iter().cycle().skip(first) {
            if self.stopped.load(Ordering::Relaxed) {
                break;
            }
            session = match session {
                Some(mut session) => self.record(&mut session, command)?.then_some(session),
                None => self.open(number, gateway)?,
            };
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Waits until each of these gateways has answered every command three more times.
    fn progress(&self, gateways: &[usize]) -> anyhow::Result<()> {
        let counts = || {
            let answered = self.answered.lock().expect("no panic");
            let keys = gateways.iter().flat_map(|number| COMMANDS.map(|it| (*number, it)));
            keys.map(|key| answered.get(&key).copied().unwrap_or(0)).collect::<Vec<_>>()
        };
        let before = counts();
        let has_grown = || Ok(counts().iter().zip(&before).all(|(now, then)| *now >= then + 3));
        ask::eventually("the gateways answer every command", WITHIN, has_grown)
            .with_context(|| format!("gateways {gateways:?}: {before:?}, then {:?}", counts()))
    }
}

fn start_gateway(trial: &Trial, number: usize) -> anyhow::Result<GatewayProcess> {
    // On a node's address, healing a cut to that node could remove a rule for the gateway instead.
    let (cluster, host) = (&trial.cluster, IpAddr::from([127, 0, 1, 1 + u8::try_from(number)?]));
    let nodes: Vec<_> = cluster.nodes().iter().map(|node| node.clients.to_string()).collect();
    let settings = format!(
        "nodes = {nodes:?}\ninsecure = true\npatience_seconds = 2\n\
         auth = {{ passwd_file = 'users', domain = 'example.org' }}\n\
         listen = {{ imap = '{host}:{IMAP}', web = '{host}:{WEB}' }}"
    );
    let folder = cluster.folder().join(format!("gateway{number}"));
    fs::create_dir(&folder)?;
    let mut gateway = GatewayProcess::prepare(cluster.bins(), &folder, host, &settings)?;
    fs::write(folder.join("users"), "desk0:{PLAIN}secret\n")?;
    gateway.through = cuts::own_user(CONFINED + number as u64);
    gateway.start().map(|()| gateway)
}

/// Cuts off or freezes the active node until another copy has acknowledged changes and has been read.
/// After those changes, the confined gateway is sent every command.
fn depose(
    trial: &Trial,
    work: &Work,
    readers: &Readers<'_>,
    confined: &GatewayProcess,
    fault: &str,
) -> anyhow::Result<()> {
    let cluster = &trial.cluster;
    // A session that waits for one command cannot try the next, so each command gets its own session.
    let mut waiting = Vec::new();
    ask::eventually("the confined gateway opens sessions", WITHIN, || {
        for _ in waiting.len()..COMMANDS.len() {
            waiting.extend(readers.open(0, confined)?);
        }
        Ok(waiting.len() == COMMANDS.len())
    })?;
    let active = ask::active(cluster, "DB1")?;
    let (mut names, mut others) = (Vec::new(), Vec::new());
    for node in cluster.nodes().iter().filter(|node| node.name != active) {
        let ports = (node.clients.port(), node.clients.port());
        names.push(node.name.as_str());
        others.push(Party { number: node.id, host: node.clients.ip(), ports });
    }
    let gateway = [Party { number: CONFINED, host: confined.host, ports: (IMAP, IMAP) }];
    let (confinement, from) = (Partition::between(&gateway, &others)?, now());
    if fault == "frozen" {
        cluster.pause(&active)?;
    } else {
        cuts::cut_between(cluster, &[&active], &names)?;
        cuts::cut_between(cluster, &names, &[&active])?;
    }
    // At most one change of each client was under way when the fault began.
    let goal = work.acknowledged() + 20;
    ask::eventually("another copy takes over", WITHIN, || Ok(work.acknowledged() >= goal))?;
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (session, command) in waiting.iter_mut().zip(COMMANDS) {
            threads.push(scope.spawn(move || readers.record(session, command)));
        }
        readers.progress(&[1])?;
        if fault == "frozen" {
            cluster.resume(&active)?;
        } else {
            cuts::heal_between(cluster, &[&active], &names)?;
            cuts::heal_between(cluster, &names, &[&active])?;
        }
        threads.into_iter().try_for_each(|it| it.join().expect("no panic").map(drop))
    })?;
    trial.fault(fault, &[active], from, Some(now()))?;
    readers.progress(&[1])?;
    confinement.heal()?;
    ask::wait_healthy(cluster, WITHIN)?;
    readers.progress(&[0, 1])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn no_imap_answer_is_stale_when_the_active_node_is_cut_off_or_frozen() -> anyhow::Result<()> {
    let Some(cluster) = cuts::separable_cluster(Scratch::shape("three-node")).await? else {
        return Ok(());
    };
    cluster.dagctl(["dag", "create"])?;
    let (reproduce, faults) = ("make chaos ONLY=no_imap_answer", &["cut off", "frozen"]);
    let trial =
        Trial::with(cluster, &["DB1"], Promise { reproduce, faults, acknowledged_min: 30 })?;
    let load = Load { mailboxes: 1, pause: Duration::from_millis(60), ..Load::default() };
    let work = Work::begin(&trial, &load).await?;
    let gateways = [start_gateway(&trial, 0)?, start_gateway(&trial, 1)?];
    let readers =
        Readers { recorder: &trial.recorder, answered: Mutex::default(), stopped: false.into() };
    std::thread::scope(|scope| {
        let readers = &readers;
        let threads = [(0, 0), (1, 0), (1, 3)].map(|(number, first)| {
            let gateway = &gateways[number];
            scope.spawn(move || readers.read(number, gateway, first))
        });
        let disturb = || {
            readers.progress(&[0, 1])?;
            trial.phase(Phase::Faults)?;
            faults.iter().try_for_each(|fault| depose(&trial, &work, readers, &gateways[0], fault))
        };
        let disturbed = disturb();
        readers.stopped.store(true, Ordering::Relaxed);
        threads.into_iter().try_for_each(|it| it.join().expect("no panic")).and(disturbed)
    })?;
    drop(gateways);
    trial.end(work).await
}
