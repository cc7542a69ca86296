//! Users who each receive, read, file and delete their own mail, and audit their mailbox at every visit.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use cluster::console::Probed;
use cluster::front::{IMAP, Wire};
use cluster::{postfix, wait};
use dag_client::v1::{self, Filing};
use dag_client::{Client, Delivery};
use local_cluster::mail::Dice;
use tokio::runtime::Handle;

use super::PATIENCE;
use super::ledger::{Ledger, Listed, Message, Period, Route, Stage, Violation, subject_in};

pub const USERS: usize = 16;
pub const POP3: u16 = 1110;
const FOLDERS: [&str; 3] = ["INBOX", "Filed", "Archive"];
const PAUSE: Duration = Duration::from_millis(700);

/// Each user may read the archive of the next one.
pub fn address(user: usize) -> String {
    format!("u{}@example.org", user % USERS)
}

#[derive(Default)]
struct Shared {
    acknowledged: AtomicU64,
    is_over: AtomicBool,
    losses: Mutex<Vec<Period>>,
    violation: Mutex<Option<String>>,
    /// For each user, the number of complete visits and the last error.
    visits: [Mutex<(u64, String)>; USERS],
}

/// All users at work.
pub struct Crowd {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<User>>,
}

impl Crowd {
    pub fn begin(probed: &Probed) -> anyhow::Result<Self> {
        let (shared, api) = (Arc::<Shared>::default(), probed.cluster.client_as("gateway")?);
        let gateways = Vec::from_iter(probed.gateways.iter().map(|it| it.host));
        let begin = |number| {
            let (shared, api, gateways) = (shared.clone(), api.clone(), gateways.clone());
            let (ledger, runtime) = (Ledger::default(), Handle::current());
            let user = User { number, address: address(number), ledger, shared, api, runtime };
            thread::spawn(move || user.work(&gateways))
        };
        let threads = (0..USERS).map(begin).collect();
        Ok(Self { shared, threads })
    }

    /// Counts each delivery and each IMAP or POP3 command that has succeeded.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Relaxed)
    }

    pub fn accept_loss(&self, period: Period) {
        self.shared.losses.lock().unwrap().push(period);
    }

    /// Waits until every user has completed another visit.
    pub fn progress(&self) -> anyhow::Result<()> {
        let visits = || self.shared.visits.each_ref().map(|it| it.lock().unwrap().clone());
        let before = visits();
        wait::until(PATIENCE, || {
            self.shared.expect_no_violation()?;
            let now = visits();
            let stuck = (0..USERS).find(|it| now[*it].0 == before[*it].0);
            stuck.map_or(Ok(()), |it| wait::not_yet(format!("{}: {}", address(it), now[it].1)))
        })
    }

    pub fn stop(mut self) -> anyhow::Result<Vec<User>> {
        self.shared.is_over.store(true, Relaxed);
        let users = self.threads.drain(..).map(|it| it.join().ok().context("a user has panicked"));
        let users = users.collect();
        self.shared.expect_no_violation().and(users)
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Relaxed);
    }
}

impl Shared {
    fn expect_no_violation(&self) -> anyhow::Result<()> {
        self.violation.lock().unwrap().clone().map_or(Ok(()), |it| bail!(it))
    }
}

pub struct User {
    number: usize,
    address: String,
    ledger: Ledger,
    shared: Arc<Shared>,
    api: Client,
    runtime: Handle,
}

impl User {
    pub fn messages(&self) -> usize {
        self.ledger.count()
    }

    /// The subjects of the messages that the filter must have redirected.
    pub fn redirected(&self) -> impl Iterator<Item = String> {
        self.ledger.accepted().filter(|it| it.is_redirected()).map(|it| it.subject(&self.address))
    }

    /// Fails unless every accepted message is there with its content, and the shares are as they were.
    pub fn verify(&mut self, gateway: IpAddr) -> anyhow::Result<()> {
        let mut imap = self.login(gateway)?;
        let listing = self.audit(&mut imap, SystemTime::now())?;
        let missing = self.ledger.missing(&listing);
        ensure!(missing.is_none(), "{} lacks {missing:?}", self.address);
        for folder in FOLDERS {
            imap.ok(&format!("EXAMINE {folder}"))?;
            for listed in listing.values().filter(|it| it.folder == folder) {
                self.read(&mut imap, listed)?;
            }
        }
        self.use_shares(&mut imap)
    }

    fn work(mut self, gateways: &[IpAddr]) -> Self {
        let mut dice = Dice::new(self.number as u64);
        while !self.shared.is_over.load(Relaxed) {
            let gateway = gateways[dice.below(gateways.len() as u64) as usize];
            let result = (0..4).try_for_each(|_| self.receive(gateway, gateways));
            let result = result.and_then(|()| self.visit(gateway, dice.below(8)));
            let mut visits = self.shared.visits[self.number].lock().unwrap();
            match result {
                Ok(()) => visits.0 += 1,
                Err(error) if error.is::<Violation>() => {
                    let violation = format!("{}: {error:#}", self.address);
                    eprintln!("{violation}");
                    self.shared.violation.lock().unwrap().get_or_insert(violation);
                    break;
                }
                Err(error) => visits.1 = format!("{error:#}"),
            }
            drop(visits);
            thread::sleep(PAUSE);
        }
        self
    }

    fn receive(&mut self, gateway: IpAddr, gateways: &[IpAddr]) -> anyhow::Result<()> {
        let (message, from, to) = (self.ledger.add(), SystemTime::now(), &self.address);
        let (content, id) = (message.content(to), format!("u{}m{}", self.number, message.0));
        let mut stage = Stage::Stored;
        match message.route() {
            Route::Postfix => postfix::send(to, &content).map(|()| stage = Stage::Unsent)?,
            Route::Lmtp => deliver(gateways, &id, to, content.trim_end())?,
            Route::Api => {
                let filing = Filing { filter: Some(v1::Filter::default()), ..Filing::default() };
                let delivery = self.api.deliver_filed(Delivery::new(id, [to], content), filing);
                self.runtime.block_on(delivery)?.recipients.remove(0).result?;
            }
            Route::Append => {
                let literal = format!("{{{}+}}\r\n{content}", content.len());
                self.login(gateway)?.ok(&format!("APPEND {} {literal}", message.folder()))?;
            }
        }
        self.shared.acknowledged.fetch_add(1, Relaxed);
        self.ledger.promise(message, stage, from);
        Ok(())
    }

    fn visit(&mut self, gateway: IpAddr, extra: u64) -> anyhow::Result<()> {
        // Each change depends on the listing, so a loss since then excuses it.
        let (from, mut imap) = (SystemTime::now(), self.login(gateway)?);
        let listing = self.audit(&mut imap, from)?;
        for folder in FOLDERS {
            self.ask(&mut imap, &format!("SELECT {folder}"))?;
            let is_due = |it: &&Listed| it.folder == folder && it.stage < it.message.last_stage();
            for listed @ Listed { message, uid, .. } in listing.values().filter(is_due) {
                let (stage, command) = match listed.stage {
                    Stage::Stored => {
                        self.read(&mut imap, listed)?;
                        (Stage::Flagged, format!("UID STORE {uid} +FLAGS (\\Flagged)"))
                    }
                    Stage::Flagged => (Stage::Archived, format!("UID MOVE {uid} Archive")),
                    _ => {
                        self.ask(&mut imap, &format!("UID STORE {uid} +FLAGS (\\Deleted)"))?;
                        (Stage::Expunged, format!("UID EXPUNGE {uid}"))
                    }
                };
                self.ledger.request(*message, stage);
                self.ask(&mut imap, &command)?;
                self.ledger.promise(*message, stage, from);
            }
        }
        match extra {
            0 => self.use_shares(&mut imap),
            1 => self.use_pop3(gateway),
            2 => self.ask(&mut imap, "UID SEARCH TEXT redirected").map(drop),
            _ => Ok(()),
        }
    }

    fn login(&self, gateway: IpAddr) -> anyhow::Result<Wire> {
        let mut imap = Wire::connect(gateway, IMAP)?;
        match self.ask(&mut imap, &format!("LOGIN {} secret", self.address)) {
            Err(error) if error.to_string().contains("AUTHENTICATIONFAILED") => {
                bail!(Violation(format!("the right password is rejected: {error}")))
            }
            result => result.map(|_| imap),
        }
    }

    fn ask(&self, imap: &mut Wire, command: &str) -> anyhow::Result<String> {
        let response = imap.ok(command)?;
        self.shared.acknowledged.fetch_add(1, Relaxed);
        Ok(response)
    }

    fn audit(
        &mut self,
        imap: &mut Wire,
        from: SystemTime,
    ) -> anyhow::Result<BTreeMap<Message, Listed>> {
        let mut listing = BTreeMap::new();
        for folder in FOLDERS {
            for listed in self.list(imap, folder, &self.address)? {
                let listed = Listed { folder, ..listed };
                let Some(first) = listing.insert(listed.message, listed) else { continue };
                // A MOVE whose outcome was unknown, or a merge, may have taken effect between the two listings.
                let again = self.list(imap, first.folder, &self.address)?;
                let is_doubled = again.iter().any(|it| it.uid == first.uid);
                ensure!(!is_doubled, Violation(format!("doubled: {first:?} and {listed:?}")));
                bail!("{listed:?} has just moved");
            }
        }
        let losses = self.shared.losses.lock().unwrap().clone();
        self.ledger.audit(&listing, from, &losses)?;
        Ok(listing)
    }

    /// Fails if the folder has a message of anyone but its owner.
    fn list(&self, imap: &mut Wire, folder: &str, owner: &str) -> anyhow::Result<Vec<Listed>> {
        self.ask(imap, &format!("EXAMINE {folder}"))?;
        let rows = self.ask(imap, "UID FETCH 1:* (FLAGS BODY.PEEK[HEADER.FIELDS (SUBJECT)])")?;
        let rows = rows.split(" FETCH (").filter_map(|row| Some((row, subject_in(row)?)));
        let parse = |row: &str, subject: &str| {
            let message = Message(subject.strip_prefix(owner)?.split(' ').nth(1)?.parse().ok()?);
            let uid = row.split_once("UID ")?.1.split([' ', ')']).next()?.parse().ok()?;
            let stage = match (folder, row.contains("\\Flagged")) {
                ("Archive", _) => Stage::Archived,
                (_, true) => Stage::Flagged,
                (_, false) => Stage::Stored,
            };
            Some(Listed { message, folder: "", uid, stage })
        };
        let foreign = |row| Violation(format!("{folder} shows {row}")).into();
        rows.map(|(row, subject)| parse(row, subject).ok_or_else(|| foreign(row))).collect()
    }

    fn read(&self, imap: &mut Wire, listed: &Listed) -> anyhow::Result<()> {
        let response = self.ask(imap, &format!("UID FETCH {} BODY[]", listed.uid))?;
        ensure!(response.contains("BODY[] {"), "{listed:?} has just moved");
        let lines = response.split_inclusive('\n');
        let as_sent = String::from_iter(lines.filter(|it| !it.starts_with("X-Holdfast-Shadow: ")));
        let is_intact = as_sent.contains(&listed.message.content(&self.address));
        ensure!(is_intact, Violation(format!("{listed:?} reads as {response:.900}")));
        Ok(())
    }

    fn use_shares(&self, imap: &mut Wire) -> anyhow::Result<()> {
        let (next, other) = (address(self.number + 1), address(self.number + 2));
        for private in
            [format!("{next}/INBOX"), format!("{next}/Filed"), format!("{other}/Archive")]
        {
            let is_open = imap.ok(&format!("EXAMINE Shared/{private}")).is_ok();
            ensure!(!is_open, Violation(format!("{private} is disclosed")));
        }
        self.list(imap, &format!("Shared/{next}/Archive"), &next).map(drop)
    }

    fn use_pop3(&self, gateway: IpAddr) -> anyhow::Result<()> {
        let mut pop = Wire::connect(gateway, POP3)?;
        for command in [&format!("USER {}", self.address), "PASS secret", "TOP 1 0"] {
            pop.send(command)?;
            let line = pop.line()?;
            ensure!(line.starts_with("+OK"), "{command}: {line}");
            self.shared.acknowledged.fetch_add(1, Relaxed);
        }
        loop {
            let line = pop.line()?;
            let Some(subject) = subject_in(&line) else { continue };
            ensure!(subject.starts_with(&self.address), Violation(format!("POP3 shows {subject}")));
            return pop.send("QUIT");
        }
    }
}

/// Repeats a delivery at each gateway in turn until one accepts it, as a mail server would.
pub fn deliver(gateways: &[IpAddr], id: &str, to: &str, content: &str) -> anyhow::Result<()> {
    let mut gateways = gateways.iter().cycle().skip(id.len());
    wait::until(PATIENCE, || {
        let gateway = *gateways.next().context("a gateway")?;
        let Err(error) = Wire::lmtp(gateway).and_then(|mut it| it.deliver(id, to, content)) else {
            return Ok(());
        };
        let codes = error.to_string();
        let is_bounce =
            codes.split(' ').find(|it| *it != "250").is_some_and(|it| it.starts_with('5'));
        ensure!(!is_bounce, Violation(format!("{id} has bounced: {codes}")));
        wait::not_yet(codes)
    })
}
