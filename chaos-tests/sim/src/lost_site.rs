//! A site that is lost, activated over, and comes back: without power, frozen, or cut off in one direction or
//! both. In half of the runs the witness goes with it, and so does the control group's majority: then it may serve on
//! behind the cut, and be activated too. A node that is left may lose its power at any moment. Replication is
//! asynchronous, so that there is much to merge.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | A3 | in the end an acknowledged message is not there, or twice |
//! | A4 | a message is missing that was acknowledged before the time that the plan stated |
//! | A5 | a site was taken over without a majority though it was heard, or a fork closed a gate |
//! | A6 | after a fork, a folder's UIDNEXT or HIGHESTMODSEQ is below what the other site has shown |
//! | A7 | in the end an account has another password than the last one that was acknowledged |
//! | S9 | the other site does not serve, or the lost one does not come back |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::{self, AccountChange, Effect, SetAccounts};
use directory::{Order, Outcome as DirectoryOutcome};
use history::op::Seen;
use mailbox::command::{Content, CreateMailbox, Deliver, Parsed, Recipient};
use mailbox::{Operation, Outcome};
use mailbox_service::MailboxServer;
use mailbox_service::pools::Pools;
use prost::Message as _;
use tokio::sync::oneshot;

use crate::calls::AdminClient;
use crate::dice::Dice;
use crate::heal::is_level;
use crate::host::EPOCH;
use crate::network::sides;
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::server::{Reply, Request};
use crate::shape::{CLIENTS, DATA_NODES, NODES, SITES, WITNESS, mailbox_databases, name_of, site};
use crate::stale::ask;
use crate::work::{address, mailbox_id};
use crate::world::World;

/// Mailboxes that no schedule makes: one that both sites have, and one that only the lost site may have.
const COMMON: u64 = 20;
const LATE: u64 = 21;
const ACCOUNTS: u8 = 4;
/// How long the takeover, and how long the way back may take.
const SERVES_MS: u64 = 120_000;
pub(crate) const BACK_MS: u64 = 300_000;

/// What a run came to.
#[derive(Debug, Default)]
pub struct Played {
    /// Empty where everything is there in the end.
    pub findings: Vec<String>,
    /// What happened, and what its plan stated.
    pub seen: BTreeSet<&'static str>,
    /// Acknowledged messages that were missing after the activation.
    pub missing: usize,
    /// The operations that were drawn, with their outcomes.
    pub operations: Vec<String>,
}

impl Played {
    /// Whether the lost site has carried out such an operation alone.
    pub fn has_lost(&self, step: &str) -> bool {
        let start = format!("Lost: {step} ");
        self.operations.iter().any(|line| line.starts_with(&start) && line.ends_with("done"))
    }
}

/// Plays the run of a seed.
pub fn run(seed: u64) -> Played {
    run_with(seed, false, false)
}

/// Plays a run in which both sites also change passwords.
pub fn with_accounts(seed: u64) -> Played {
    run_with(seed, false, true)
}

/// Plays a run that always forks. Odd seeds choose the site that did not jump.
pub fn fork(seed: u64) -> Vec<String> {
    run_with(seed, true, false).findings
}

fn run_with(seed: u64, forks: bool, has_accounts: bool) -> Played {
    let mut schedule = calm(seed);
    // Every database has copies in both sites.
    schedule.weather.pair = false;
    schedule.weather.is_asynchronous = true;
    let mut played = Played::default();
    played.findings = play(&schedule, |world| {
        let choice = forks.then_some(usize::from(seed.is_multiple_of(2)));
        let passwords = has_accounts.then(BTreeMap::new);
        Scene { choice, passwords, ..Scene::new(world, &mut played) }.play()
    });
    played
}

/// A site, with the witness or without.
#[derive(Clone)]
pub(crate) struct Side {
    pub site: &'static str,
    pub nodes: Vec<u64>,
}

impl Side {
    /// Efforts for [`Side::call`].
    pub const ONCE: (u64, u64) = (1, 10_000);
    pub const UNTIL_KNOWN: (u64, u64) = (60, 10_000);

    pub fn of(place: u64, witness: bool) -> Self {
        let nodes = (1..=DATA_NODES).filter(|node| site(*node) == place);
        Self {
            site: SITES[place as usize],
            nodes: nodes.chain(witness.then_some(WITNESS)).collect(),
        }
    }

    pub fn serving(&self, world: &World, database: DatabaseId) -> Option<u64> {
        let serves = |node: &u64| {
            let node = &world.nodes[node];
            node.paused_ms.is_none() && node.group(database).is_some_and(|it| it.serving().is_ok())
        };
        self.nodes.iter().copied().find(serves)
    }

    /// Calls a handler on the node that serves a database, in at most so many attempts of so many milliseconds.
    pub fn call<R: Clone, T: Send + 'static, F>(
        &self,
        world: &mut World,
        (attempts, limit_ms): (u64, u64),
        database: DatabaseId,
        message: R,
        method: impl Fn(MailboxServer, tonic::Request<R>) -> F,
    ) -> Result<T, Problem>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send + 'static,
    {
        let mut failure = Problem::new(Reason::CheckFailed, "the side does not serve the database");
        for attempt in 0..attempts {
            world.advance(attempt.min(1) * 500);
            let Some(node) = self.serving(world, database) else { continue };
            let mut request = tonic::Request::new(message.clone());
            request.set_timeout(Duration::from_secs(2));
            let answer = world.ask(node, limit_ms, |node| {
                let pools = Pools::new(&node).into();
                method(MailboxServer::new(node, pools), request)
            });
            match answer.map(|it| it.map_err(|status| Problem::from_status(&status))) {
                Some(Ok(response)) => return Ok(response.into_inner()),
                Some(Err(Some(problem))) if problem.reason == Reason::InvalidRequest => {
                    world.find(format!("S9: a request is malformed: {}", problem.message));
                    return Err(problem);
                }
                Some(Err(Some(problem))) if !problem.is_retryable() => return Err(problem),
                _ => failure = Problem::new(Reason::OutcomeUnknown, "the call has no final answer"),
            }
        }
        Err(failure)
    }

    /// It is the primary site, no activation is under way, and all databases are here.
    fn serves_all(&self, world: &World) -> bool {
        let state = world.nodes[&self.nodes[0]].running().and_then(|node| node.control());
        let is_over = state.is_some_and(|state| {
            let activates = state.running().any(|it| it.object == active_manager::site::SITES);
            state.lineage.len() > 1 && state.dag.primary_site == self.site && !activates
        });
        is_over && mailbox_databases().all(|database| self.serving(world, database).is_some())
    }
}

#[derive(Clone)]
struct Mail {
    database: DatabaseId,
    mailbox: u64,
    key: String,
    /// When it was acknowledged, since 1970.
    at_ms: u64,
}

pub(crate) struct Scene<'a> {
    pub world: &'a mut World,
    pub dice: Dice,
    pub played: &'a mut Played,
    /// In a run that always forks: 0 chooses the site that was given up first, 1 the other one.
    choice: Option<usize>,
    sent: u64,
    acknowledged: Vec<Mail>,
    /// In a run with accounts: the passwords that each may have in the end. They are the last one that was
    /// acknowledged, and those with an unknown outcome.
    passwords: Option<BTreeMap<u8, Passwords>>,
}

#[derive(Default)]
struct Passwords {
    acknowledged: Option<String>,
    in_doubt: Vec<String>,
}

impl<'a> Scene<'a> {
    pub fn new(world: &'a mut World, played: &'a mut Played) -> Self {
        let (dice, acknowledged) = (world.dice("lost site"), Vec::new());
        Self { world, dice, played, choice: None, sent: 0, acknowledged, passwords: None }
    }

    fn play(mut self) -> Result<(), Missing> {
        if !setup(self.world) {
            return Err("the cluster does not come up");
        }
        let (place, with_majority) = (self.dice.below(2), self.happens("no majority", 500));
        let (lost, left) = (Side::of(place, with_majority), Side::of(1 - place, !with_majority));
        for side in [&lost, &left] {
            self.make_mailboxes(side, COMMON);
        }
        self.world.advance(self.dice.below(12_000));
        self.deliver(&left, COMMON);
        self.deliver(&lost, COMMON);
        let is_alive = self.lose(&lost, &left);
        let plan = self.activate(&left, &lost.nodes)?;
        self.check_statement(&left, &plan)?;
        if !self.wrong_passwords(&left).is_empty() {
            self.played.seen.insert("an old password");
        }
        self.deliver(&left, COMMON);
        let is_forked = is_alive && with_majority && self.happens("fork", 600);
        if is_forked {
            self.activate(&lost, &left.nodes)?;
        }
        self.deliver(&lost, COMMON);
        if self.happens("restart", 400) {
            left.nodes.iter().for_each(|node| self.world.stop(*node, true));
            left.nodes.iter().for_each(|node| self.world.start(*node));
            self.until_serving(&left)?;
        }
        self.world.network.heal();
        for node in &lost.nodes {
            self.world.nodes.get_mut(node).expect("a node").resume();
            self.world.start(*node);
        }
        let serving = if is_forked { self.end_fork([lost.clone(), left])? } else { left };
        if self.happens("killed on the way back", 300) {
            self.world.advance(self.dice.below(8_000));
            let node = if serving.site == lost.site { 3 - 2 * place } else { lost.nodes[0] };
            self.cycle_power(node);
        }
        let ended = self.check_end(&serving);
        // The chosen branch names copies that the other one has replaced: these fail, and are built anew.
        for node in (1..=DATA_NODES).filter(|node| is_forked && !serving.nodes.contains(node)) {
            let replaced = format!("there is no copy in /node-{node}/");
            self.world.findings.retain(|it| !(it.starts_with("F1") && it.contains(&replaced)));
        }
        ended
    }

    pub fn happens(&mut self, what: &'static str, permille: u64) -> bool {
        let happens = match (self.choice, what) {
            (Some(_), "no majority" | "cut" | "alive" | "fork") => true,
            (Some(_), "one way") => false,
            _ => self.dice.chance(permille),
        };
        if happens {
            self.played.seen.insert(what);
        }
        happens
    }

    pub fn cycle_power(&mut self, node: u64) {
        self.world.stop(node, true);
        self.world.advance(self.dice.below(3_000));
        self.world.start(node);
    }

    /// Takes a site away, mostly after it acknowledged mail alone. Gives whether it still runs.
    fn lose(&mut self, lost: &Side, left: &Side) -> bool {
        let cuts = sides(&lost.nodes.iter().copied().collect::<BTreeSet<_>>(), 1..=NODES);
        let is_cut = self.happens("cut", 800);
        // What the site sends still arrives.
        let one_way = is_cut && self.happens("one way", 250);
        for (from, to) in cuts.into_iter().filter(|_| is_cut) {
            if !one_way || lost.nodes.contains(&to) {
                self.world.network.cut(from, to);
            }
        }
        self.deliver(lost, COMMON);
        self.make_mailboxes(lost, LATE);
        self.deliver(lost, LATE);
        let is_heard = one_way && lost.nodes.contains(&WITNESS);
        if is_heard {
            self.world.advance(25_000);
            let mut asking = self.ask(left.nodes[0], request(left, &lost.nodes, None));
            if self.answer(&mut asking).is_some_and(|plan| is_possible(&plan)) {
                self.world.find("A5: a site that is heard would be taken over".into());
            }
        }
        if is_cut && !is_heard && self.happens("alive", 600) {
            return true;
        }
        let pauses = self.happens("pause", 400);
        for node in &lost.nodes {
            match pauses {
                true => self.world.nodes.get_mut(node).expect("a node").paused_ms = Some(0),
                false => self.world.stop(*node, true),
            }
        }
        false
    }

    // --- The operator ---------------------------------------------------------------------------

    fn ask(&self, node: u64, request: api::ActivateSiteRequest) -> Asking {
        let mut client = AdminClient::new(self.world.calls.connection(CLIENTS, node));
        let (mut request, (done, asking)) = (tonic::Request::new(request), oneshot::channel());
        request.set_timeout(Duration::from_secs(6));
        self.world.spawn_client(async move {
            drop(done.send(client.activate_site(request).await.ok().map(|it| it.into_inner())));
        });
        asking
    }

    fn answer(&mut self, asking: &mut Asking) -> Option<api::ActivateSiteResponse> {
        self.world.until(SERVES_MS, |_| !asking.is_empty());
        asking.try_recv().ok().flatten()
    }

    /// As `dagctl site activate` does it, typed on every node of the side at once. Gives the plan.
    pub fn activate(
        &mut self,
        side: &Side,
        lost: &[u64],
    ) -> Result<api::ActivateSiteResponse, Missing> {
        let epoch = |world: &World| {
            let nodes = side.nodes.iter().filter_map(|node| world.nodes[node].running());
            nodes.map(|node| node.lineage().epoch).max()
        };
        let (before, end) = (epoch(self.world), self.world.now_ms + SERVES_MS);
        let (mut kills, mut applied) = (self.happens("killed meanwhile", 400), None);
        while epoch(self.world) == before && self.world.now_ms < end {
            let node = *self.dice.pick(&side.nodes);
            let mut asking = self.ask(node, request(side, lost, None));
            let plan = self
                .answer(&mut asking)
                .filter(|it| is_possible(it) && (it.former_node != 0 || !it.lost.is_empty()));
            let Some(plan) = plan else {
                self.world.advance(500);
                continue;
            };
            let apply = |node: &u64| {
                let request_id = format!("{} on {node}", self.world.now_ms);
                self.ask(
                    *node,
                    api::ActivateSiteRequest { request_id, ..request(side, lost, Some(&plan)) },
                )
            };
            let mut all: Vec<Asking> = side.nodes.iter().map(apply).collect();
            if std::mem::take(&mut kills) {
                let (within, node) =
                    (*self.dice.pick(&[400, 2_000, 8_000]), *self.dice.pick(&side.nodes));
                self.world.advance(500 + self.dice.below(within));
                self.cycle_power(node);
            }
            let begun = all.iter_mut().filter_map(|asking| self.answer(asking));
            let begun: BTreeSet<u64> = begun.map(|it| it.operation).filter(|it| *it != 0).collect();
            if begun.len() > 1 {
                return Err("one command on several nodes is several activations");
            }
            applied = Some(plan);
        }
        let plan = applied.ok_or("the activation does not begin")?;
        self.world.advance(3_000);
        self.until_serving(side).map(|()| plan)
    }

    pub fn until_serving(&mut self, side: &Side) -> Result<(), Missing> {
        let serves = self.world.until(SERVES_MS, |world| side.serves_all(world));
        serves.then_some(()).ok_or("the site that was activated does not serve")
    }

    /// Both sites go on until one is chosen.
    fn end_fork(&mut self, both: [Side; 2]) -> Result<Side, Missing> {
        self.world.advance(20_000);
        if !(1..=DATA_NODES).all(|node| self.world.gate_is_open(node)) {
            self.world.find("A5: a fork closed a gate".into());
        }
        both.iter().for_each(|side| self.deliver(side, COMMON));
        let Some(choice) = self.choice else {
            let chosen = self.dice.pick(&both).clone();
            return self.activate(&chosen, &[]).map(|_| chosen);
        };
        let (chosen, other) = (&both[choice], &both[1 - choice]);
        let known = mailbox_databases().map(|database| self.read(other, database, COMMON));
        let known = known.collect::<Result<Vec<_>, _>>()?;
        self.activate(chosen, &[])?;
        for (database, known) in mailbox_databases().zip(known) {
            let numbers = |seen: &Seen| (seen.uid_next, seen.highest_modseq);
            let now = self.read(chosen, database, COMMON)?;
            let is_lower =
                now.uid_next < known.uid_next || now.highest_modseq < known.highest_modseq;
            if now.uid_validity == known.uid_validity && is_lower {
                let (now, known) = (numbers(&now), numbers(&known));
                self.world.find(format!("A6: database {database} shows {now:?} after {known:?}"));
            }
        }
        Ok(chosen.clone())
    }

    // --- Mail -----------------------------------------------------------------------------------

    /// None where the side does not serve the database, or does not say what became of it.
    fn write(
        &mut self,
        side: &Side,
        database: DatabaseId,
        operation: Operation,
    ) -> Option<Outcome> {
        self.sent += 1;
        let (node, request_id) = (side.serving(self.world, database)?, self.sent.to_string());
        let request = Request::Write { database, request_id, operation: Box::new(operation) };
        match ask(self.world, node, request)? {
            Reply::Written(response) => response.outcome,
            _ => None,
        }
    }

    pub fn make_mailboxes(&mut self, side: &Side, number: u64) {
        for database in mailbox_databases() {
            let mailbox = mailbox_id(database, number);
            self.write(side, database, CreateMailbox::new(mailbox, vec![address(mailbox)]).into());
        }
    }

    /// Some mails to each database that the side serves, and some of earlier again.
    fn deliver(&mut self, side: &Side, mailbox: u64) {
        self.change_passwords(side);
        for database in mailbox_databases() {
            for _ in 0..self.dice.between(1, 5) {
                let again = self.acknowledged.iter().rfind(|it| it.database == database).cloned();
                let new = Mail { database, mailbox, key: format!("mail-{}", self.sent), at_ms: 0 };
                let mail = again.filter(|_| self.dice.chance(250)).unwrap_or(new);
                let deliver = delivery(database, mail.mailbox, &mail.key);
                let Some(Outcome::Delivered(done)) = self.write(side, database, deliver.into())
                else {
                    break;
                };
                if mail.at_ms == 0 && done.results[0].stored.is_some() {
                    self.acknowledged.push(Mail { at_ms: EPOCH + self.world.now_ms, ..mail });
                }
            }
        }
    }

    /// The INBOX of a mailbox, as the side shows it.
    pub fn read(
        &mut self,
        side: &Side,
        database: DatabaseId,
        number: u64,
    ) -> Result<Seen, Missing> {
        let request = Request::Read { database, mailbox: mailbox_id(database, number) };
        let seen = (0..120).find_map(|attempt| {
            self.world.advance(attempt.min(1) * 500);
            let node = side.serving(self.world, database)?;
            match ask(self.world, node, request.clone())? {
                Reply::Seen(seen, _) => Some(seen),
                Reply::NoMailbox => Some(Seen::default()),
                _ => None,
            }
        });
        seen.ok_or("a read is not answered")
    }

    /// Each acknowledged mail, and how often the side has it.
    fn count(&mut self, side: &Side) -> Result<Vec<(Mail, usize)>, Missing> {
        let mut keys = Vec::new();
        for (database, number) in mailbox_databases().flat_map(|it| [(it, COMMON), (it, LATE)]) {
            keys.extend(self.read(side, database, number)?.messages.into_iter().map(|it| it.key));
        }
        let count =
            |mail: &Mail| (mail.clone(), keys.iter().filter(|key| **key == mail.key).count());
        Ok(self.acknowledged.iter().map(count).collect())
    }

    fn check_statement(
        &mut self,
        side: &Side,
        plan: &api::ActivateSiteResponse,
    ) -> Result<(), Missing> {
        for (Mail { database, key, at_ms, .. }, count) in self.count(side)? {
            let planned = plan.databases.iter().find(|planned| planned.name == name_of(database));
            let planned = planned.ok_or("a plan lacks a database")?;
            let (stated, after) = match (planned.missing(), planned.missing_after_ms) {
                (api::LossVerdict::Zero, _) => ("NOTHING", u64::MAX),
                (_, 0) => ("UNKNOWN", 0),
                (_, after) => ("AFTER", after),
            };
            self.played.seen.insert(stated);
            self.played.missing += usize::from(count == 0);
            if count == 0 && at_ms < after {
                self.world
                    .find(format!("A4: {key} of {at_ms} is missing; stated: {stated} {after}"));
            }
        }
        Ok(())
    }

    /// Waits until every site is ready and every merge has ended.
    pub fn until_back(&mut self, side: &Side) -> Result<(), Missing> {
        let is_back = |world: &World| {
            world.control().is_some_and(|state| {
                let is_calm = state.running().next().is_none() && !state.awaits_merge();
                state.lineage.len() > 1 && state.sites.iter().all(|site| site.started) && is_calm
            }) && mailbox_databases().all(|database| is_level(world, database))
        };
        if !self.world.until(BACK_MS, is_back) {
            return Err("the lost site does not come back");
        }
        if !self.world.until(5_000, |world| side.serves_all(world)) {
            return Err("a database went back by itself");
        }
        Ok(())
    }

    fn check_end(&mut self, side: &Side) -> Result<(), Missing> {
        self.until_back(side)?;
        for (Mail { database, key, .. }, count) in self.count(side)? {
            if count != 1 {
                self.world.find(format!("A3: {key} of database {database} is there {count} times"));
            }
        }
        for user in self.wrong_passwords(side) {
            self.world.find(format!("A7: account {user} does not have its last password"));
        }
        Ok(())
    }

    // --- Accounts -------------------------------------------------------------------------------

    /// The first call creates the accounts, and each later one changes some of them.
    fn change_passwords(&mut self, side: &Side) {
        let Some(is_first) = self.passwords.as_ref().map(BTreeMap::is_empty) else { return };
        for user in 1..=ACCOUNTS {
            if !is_first && !self.dice.chance(400) {
                continue;
            }
            // Two sites that cannot hear each other order their changes by clocks, which may differ a little.
            self.world.advance(if is_first { 0 } else { 100 });
            self.sent += 1;
            let password = format!("password {}", self.sent);
            let change = AccountChange {
                address: format!("account{user}@example.org"),
                mailbox: vec![user; 16].into(),
                domain: "example.org".into(),
                database: DatabaseId::FIRST_MAILBOX_DATABASE.0,
                password_hash: Some(password.clone()),
                ..AccountChange::default()
            };
            let mut effect = self.set_account(side, change.clone());
            if effect == Some(Effect::Reserved) {
                let create =
                    CreateMailbox::new(MailboxId([user; 16]), vec![change.address.clone()]);
                if self.write(side, DatabaseId(change.database), create.into()).is_some() {
                    let made = AccountChange { is_mailbox_made: true, ..change };
                    effect = self.set_account(side, made);
                }
            }
            let known = self.passwords.get_or_insert_default().entry(user).or_default();
            match effect {
                Some(Effect::Created | Effect::Changed) => known.acknowledged = Some(password),
                _ => known.in_doubt.push(password),
            }
        }
    }

    fn set_account(&mut self, side: &Side, change: AccountChange) -> Option<Effect> {
        let id = side.serving(self.world, DatabaseId::DIRECTORY)?;
        let node = self.world.nodes[&id].running()?;
        let order = SetAccounts {
            stamp: node.account_stamp(),
            add_domains: true,
            candidates: vec![change.database],
            changes: vec![change],
            ..SetAccounts::default()
        };
        let command = node.directory_command(Order::SetAccounts(order));
        let database_id = DatabaseId::DIRECTORY.0;
        let request = api::ProposeCommandRequest {
            database_id,
            command: command.encode_to_vec().into(),
            two_sites: false,
        };
        let mut client = AdminClient::new(self.world.calls.connection(CLIENTS, id));
        let (done, mut asking) = oneshot::channel();
        self.world.spawn_client(async move {
            drop(done.send(client.propose_command(request).await.ok()));
        });
        self.world.until(5_000, |_| !asking.is_empty());
        let reply = asking.try_recv().ok()??.into_inner().reply;
        match directory::Response::decode(reply).ok()?.outcome? {
            DirectoryOutcome::Items(results) => Some(results.items[0].effect()),
            _ => None,
        }
    }

    fn wrong_passwords(&mut self, side: &Side) -> Vec<u8> {
        let database = DatabaseId::DIRECTORY;
        let Some(passwords) = &self.passwords else { return Vec::new() };
        self.world.until(SERVES_MS, |world| side.serving(world, database).is_some());
        let node = side.serving(self.world, database);
        let view = node.and_then(|node| Some(self.world.nodes[&node].group(database)?.view()));
        let is_right = |user: u8, known: &Passwords| {
            let found = accounts::account(&View(&**view.as_ref()?), &[user; 16]).ok()?;
            let found = found.map(|account| account.password_hash);
            Some(
                found == known.acknowledged || found.is_some_and(|it| known.in_doubt.contains(&it)),
            )
        };
        let wrong = passwords.iter().filter(|(user, known)| is_right(**user, known) != Some(true));
        wrong.map(|(user, _)| *user).collect()
    }
}

pub(crate) fn delivery(database: DatabaseId, mailbox: u64, key: &str) -> Deliver {
    let body = Bytes::from(format!("Message-ID: {key}\n\nx\n"));
    Deliver {
        delivery_id: key.into(),
        recipients: vec![Recipient::new("", mailbox_id(database, mailbox))],
        content: Content::new(body.clone(), crc32fast::hash(&body), Parsed::default()),
        ..Deliver::default()
    }
}

type Asking = oneshot::Receiver<Option<api::ActivateSiteResponse>>;

fn is_possible(plan: &api::ActivateSiteResponse) -> bool {
    plan.checks.iter().all(|check| check.passed)
}

/// For a plan, or to carry one out.
fn request(
    side: &Side,
    lost: &[u64],
    plan: Option<&api::ActivateSiteResponse>,
) -> api::ActivateSiteRequest {
    api::ActivateSiteRequest {
        site: side.site.to_owned(),
        lost: lost.iter().map(|node| format!("node{node}")).collect(),
        plan_only: plan.is_none(),
        token: plan.map(|plan| plan.token.clone()).unwrap_or_default(),
        ..api::ActivateSiteRequest::default()
    }
}
