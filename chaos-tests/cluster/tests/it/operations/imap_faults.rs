//! Whatever goes wrong at whichever point of an import over IMAP, exit code 0 implies equal
//! mailboxes, nothing that the source still has is deleted, and the next run completes the work.
//!
//! `HOLDFAST_SEED` selects other faults.

use anyhow::{Context as _, ensure};
use cluster::imap_proxy::{Fault, FaultProxy, Injection, Span};
use cluster::scripted_imap::{Account, ScriptedServer};

use crate::operations::imap_source::{Destination, contents_of};

/// The kinds of [`Trouble`].
const KINDS: usize = 7;
const REJECTIONS: [&str; 5] =
    ["NO Failed", "NO [UNAVAILABLE] Later", "NO [NONEXISTENT] Gone", "BAD Error", "NO [THROTTLED]"];

#[derive(Debug, Clone, Copy)]
enum Trouble {
    None,
    Proxy(Injection),
    /// At this command, a message moves from one folder to another.
    Move(usize, &'static str, &'static str),
}

/// The trouble at a point, of the given kind or of one that the seed chooses.
fn trouble(seed: &str, point: usize, kind: Option<usize>) -> Trouble {
    let dice = *blake3::hash(format!("{seed} {point} {kind:?}").as_bytes()).as_bytes();
    let [chosen, span, detail, high] = [0, 1, 2, 3].map(|place| usize::from(dice[place]));
    let fault = match kind.unwrap_or(chosen % KINDS) {
        0 => Fault::Cut(high << 8 | detail),
        1 => Fault::Stall(high << 8 | detail),
        2 => Fault::Delay,
        3 => Fault::Reject(REJECTIONS[detail % REJECTIONS.len()]),
        4 => Fault::RejectLate(REJECTIONS[detail % REJECTIONS.len()]),
        5 => Fault::Bye,
        _ => return Trouble::Move(point, "Work", ["INBOX", "Created"][detail % 2]),
    };
    let span = [Span::Once, Span::SameCommand, Span::Outage][span % 3];
    Trouble::Proxy(Injection { point, fault, span })
}

fn account() -> Account {
    let mut account = Account::default();
    for (folder, count) in [("INBOX", 4), ("Old", 1), ("Work", 3), ("Shared.Team", 1)] {
        for number in 0..count {
            account.add(folder, &format!("{folder}{number}"), ["", "\\Seen work"][number % 2]);
        }
    }
    account
}

/// A move, a renamed folder, a deletion, a flag and a new message.
fn change(account: &mut Account) {
    account.relocate("INBOX", 1, "Work");
    account.relocate("Old", 1, "Renamed");
    account.0.remove("Old");
    account.folder("INBOX").messages.remove(&2);
    account.folder("INBOX").messages.entry(3).and_modify(|it| it.flags = "\\Seen".to_owned());
    account.add("INBOX", "new", "");
}

struct Bench {
    destination: Destination,
    server: ScriptedServer,
    proxy: FaultProxy,
}

impl Bench {
    /// Runs one import and checks it. Returns the number of its points, and whether it succeeded.
    async fn run(&self, address: &str, trouble: Trouble) -> anyhow::Result<(usize, bool)> {
        let had = self.destination.contents(address).await?;
        let before = contents_of(&self.server.stage().account);
        let mut commands = 0;
        self.server.stage().script = Box::new(move |account, _| {
            commands += 1;
            match trouble {
                Trouble::Move(point, from, to) if point == commands => {
                    let uid = *account.folder(from).messages.keys().next()?;
                    account.relocate(from, uid, to);
                }
                _ => {}
            }
            None
        });
        let (injection, silence) = match trouble {
            Trouble::Proxy(it @ Injection { fault: Fault::Stall(_), .. }) => (Some(it), "50ms"),
            Trouble::Proxy(it) => (Some(it), "1m"),
            Trouble::None | Trouble::Move(..) => (None, "1m"),
        };
        self.proxy.inject(injection);
        // Only the rules may protect messages here, not the guard against many deletions.
        let options =
            format!("--in-flight 3 --retry-for 0 --allow-deletions 100 --max-silence {silence}");
        let ending = self.destination.import(self.proxy.listener.port, address, &options, None)?;
        let commands = self.proxy.inject(None);
        let has = self.destination.contents(address).await?;
        let after = contents_of(&self.server.stage().account);
        let context = || format!("{trouble:?}: {ending:?} after {commands:?}");

        let hashes = |all: &[(String, String, String)]| -> Vec<String> {
            all.iter().map(|(_, hash, _)| hash.clone()).collect()
        };
        let (had, kept, source) = (hashes(&had), hashes(&has), hashes(&after));
        let is_lost = |hash| source.contains(hash) && !kept.contains(hash);
        ensure!(!had.iter().any(is_lost), "a message was deleted: {}", context());
        let is_real = |hash| source.contains(hash) || had.contains(hash);
        ensure!(kept.iter().all(is_real), "a damaged message was stored: {}", context());
        ensure!(!ending.errors.contains("accounted for"), "unbalanced books: {}", context());
        if ending.code == Some(0) {
            ensure!(has == after || has == before, "the mailboxes differ: {}", context());
        } else {
            let is_fault = matches!(trouble, Trouble::Proxy(_));
            ensure!(is_fault && ending.code == Some(1), "it should have succeeded: {}", context());
        }
        Ok((commands.len(), ending.code == Some(0)))
    }

    /// A first and a repeated run with this trouble, each followed by one without. Returns the
    /// number of points of the longer run, and how many of the two failed.
    async fn migrate(&self, address: &str, trouble: Trouble) -> anyhow::Result<(usize, usize)> {
        self.server.stage().account = account();
        let (mut points, mut failures) = (0, 0);
        for _ in 0..2 {
            let (count, is_complete) = self.run(address, trouble).await?;
            if !is_complete || matches!(trouble, Trouble::Move(..)) {
                self.run(address, Trouble::None)
                    .await
                    .with_context(|| format!("after {trouble:?}"))?;
            }
            (points, failures) = (points.max(count), failures + usize::from(!is_complete));
            change(&mut self.server.stage().account);
        }
        Ok((points, failures))
    }
}

async fn disturb_every_point(kinds: &[Option<usize>]) -> anyhow::Result<()> {
    let seed = std::env::var("HOLDFAST_SEED").unwrap_or_else(|_| "1".to_owned());
    let server = ScriptedServer::start(Account::default())?;
    let proxy = FaultProxy::start(server.listener.port)?;
    let bench = Bench { destination: Destination::start().await?, server, proxy };
    let (points, _) = bench.migrate("plain@example.org", Trouble::None).await?;
    let mut failures = 0;
    for point in 0..points {
        for (number, kind) in kinds.iter().enumerate() {
            let address = format!("user-{point}-{number}@example.org");
            let result = bench.migrate(&address, trouble(&seed, point, *kind)).await;
            failures += result.with_context(|| format!("HOLDFAST_SEED={seed}"))?.1;
        }
    }
    println!("{points} points, {} disturbed runs, {failures} failed", 2 * points * kinds.len());
    ensure!(failures > 0, "no fault made a run fail, so the test has shown nothing");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_fault_at_every_point() -> anyhow::Result<()> {
    disturb_every_point(&[None]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_fault_at_every_point() -> anyhow::Result<()> {
    disturb_every_point(&(0..KINDS).map(Some).collect::<Vec<_>>()).await
}
