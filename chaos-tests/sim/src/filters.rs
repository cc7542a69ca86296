//! A script files, redirects and answers mail while nodes lose power, the mailbox moves, and its site is lost and
//! returns. Gateways die before or after they have sent what they have claimed.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | R1 | an acknowledged message was never redirected |
//! | R2 | an acknowledged message is not in its folder, is there twice, or is in another one |
//! | R3 | a sender has no reply, or two that were queued in one lineage |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::mailbox_service_server::MailboxService as _;
use dag_api::{Problem, convert};
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use mailbox::query;
use mailbox::records::OutgoingKind;

use crate::heal::is_level;
use crate::lost_site::{Played, Scene, Side};
use crate::parted_sites::{cut, reconnect};
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::server::reference;
use crate::shape::{DATA_NODES, mailbox_databases};

const ADDRESS: &str = "anna@example.org";
const SCRIPT: &str = r#"require ["fileinto", "mailbox", "vacation"];
    if header :contains "Message-ID" "filed" { fileinto :create "Filed"; }
    redirect "far@example.net";
    vacation "away";"#;
/// The steps that are drawn for the common past, and for each site.
const STEPS: u64 = 25;
const DIRECTORY: DatabaseId = DatabaseId::DIRECTORY;

/// Calls a handler on the node that serves a database.
macro_rules! call {
    ($run:ident, $effort:expr, $database:expr, $method:ident, $request:expr) => {
        $run.side.call($run.scene.world, $effort, $database, $request, |server, it| async move {
            server.$method(it).await
        })
    };
}

struct Run<'a> {
    scene: Scene<'a>,
    /// Where users and gateways work at present.
    side: Side,
    /// The attempts of a call, and the milliseconds of each.
    effort: (u64, u64),
    mailbox: MailboxId,
    /// The sender of each message, by its key.
    mail: BTreeMap<String, String>,
    acknowledged: BTreeSet<String>,
    redirected: BTreeSet<String>,
    /// The messages to which each sender has had a reply.
    replies: BTreeMap<String, BTreeSet<String>>,
}

/// Plays the run of a seed.
pub fn run(seed: u64) -> Played {
    let mut schedule = calm(seed);
    let weather = &mut schedule.weather;
    weather.pair = false;
    weather.is_asynchronous = true;
    weather.mailboxes = 0;
    let mut played = Played::default();
    played.findings = play(&schedule, |world| {
        let run = Run {
            scene: Scene::new(world, &mut played),
            side: Side { nodes: (1..=DATA_NODES).collect(), ..Side::of(0, false) },
            effort: Side::UNTIL_KNOWN,
            mailbox: MailboxId::NIL,
            mail: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            redirected: BTreeSet::new(),
            replies: BTreeMap::new(),
        };
        run.play()
    });
    played
}

impl Run<'_> {
    fn play(mut self) -> Result<(), Missing> {
        if !setup(self.scene.world) {
            return Err("the cluster does not come up");
        }
        self.make_mailbox().map_err(|_| "the mailbox cannot be made")?;
        self.work(2)?;
        self.drain()?;
        let databases = || mailbox_databases().chain([DIRECTORY]);
        self.scene.world.until(10_000, |world| databases().all(|it| is_level(world, it)));
        let answered = BTreeSet::from_iter(self.replies.keys().cloned());

        let with_majority = self.scene.happens("no majority", 600);
        let (lost, left) = (Side::of(0, with_majority), Side::of(1, !with_majority));
        let (database, before) = (self.database()?, self.acknowledged.len());
        cut(self.scene.world, &lost);
        (self.side, self.effort) = (lost.clone(), Side::ONCE);
        for _ in 0..STEPS {
            self.step(database, 4);
        }
        self.scene.played.missing = self.acknowledged.len() - before;
        let before = self.mail.len();
        self.scene.activate(&left, &lost.nodes)?;
        (self.side, self.effort) = (left.clone(), Side::UNTIL_KNOWN);
        self.work(4)?;
        reconnect(self.scene.world);
        self.scene.until_back(&left)?;
        self.drain()?;

        let is_late = |key: &&String| key[..4].parse::<usize>().is_ok_and(|it| it >= before);
        let late = self.acknowledged.iter().filter(is_late).map(|key| self.mail[key].clone());
        let late = BTreeSet::from_iter(late);
        for sender in BTreeSet::from_iter(self.mail.values()) {
            let least = usize::from(answered.contains(sender) || late.contains(sender));
            let most = if answered.contains(sender) { 1 } else { 2 };
            let replies = self.replies.get(sender).map_or(0, BTreeSet::len);
            if !(least..=most).contains(&replies) {
                self.scene.world.find(format!("R3: {sender} has {replies} replies"));
            }
        }
        self.check_messages()
    }

    fn make_mailbox(&mut self) -> Result<(), Problem> {
        let request = api::CreateMailboxRequest {
            address: ADDRESS.into(),
            database_id: mailbox_databases().next().unwrap_or_default().0,
            request_id: "create".into(),
            ..Default::default()
        };
        let made = call!(self, self.effort, DIRECTORY, create_mailbox, request)?;
        let made = made.mailbox.unwrap_or_default();
        self.mailbox = convert::mailbox_id(&made.mailbox_id)?;
        let database = DatabaseId(made.database_id);
        let request = api::ChangeScriptRequest {
            mailbox: Some(reference(database, self.mailbox)),
            request_id: "script".into(),
            change: api::ScriptChange::Save.into(),
            name: "rules".into(),
            text: SCRIPT.into(),
            activate: true,
            ..Default::default()
        };
        call!(self, self.effort, database, change_script, request).map(drop)
    }

    /// Where the directory has the mailbox, or an old place while it moves.
    fn database(&mut self) -> Result<DatabaseId, Missing> {
        let (mailbox, only_look) = (self.mailbox.to_string(), true);
        let request = api::MoveMailboxRequest { mailbox, database_id: 0, only_look };
        let found = call!(self, self.effort, DIRECTORY, move_mailbox, request);
        found.map(|it| DatabaseId(it.database_id)).map_err(|_| "the mailbox cannot be found")
    }

    fn work(&mut self, senders: u64) -> Result<(), Missing> {
        for _ in 0..STEPS {
            let database = self.database()?;
            if self.scene.happens("a move", 60) {
                let to = self.scene.dice.pick(&Vec::from_iter(mailbox_databases())).0;
                let mailbox = self.mailbox.to_string();
                let request =
                    api::MoveMailboxRequest { mailbox, database_id: to, only_look: false };
                drop(call!(self, self.effort, DIRECTORY, move_mailbox, request));
            }
            let node = self.side.serving(self.scene.world, database);
            let node = node.filter(|_| self.scene.happens("a power cut in a call", 120));
            if node.is_some() {
                self.effort = (1, self.scene.dice.below(60));
            }
            self.step(database, senders);
            self.effort = Side::UNTIL_KNOWN;
            node.into_iter().for_each(|node| self.scene.cycle_power(node));
        }
        Ok(())
    }

    fn step(&mut self, database: DatabaseId, senders: u64) {
        let dice = &mut self.scene.dice;
        let key = match dice.below(10) {
            0..2 => return self.send(database, 400),
            2..5 if !self.mail.is_empty() => {
                (*dice.pick(&Vec::from_iter(self.mail.keys()))).clone()
            }
            _ => format!("{:04}-{}", self.mail.len(), dice.pick(&["filed", "passed"])),
        };
        let sender = format!("sender{}@example.net", dice.below(senders));
        let sender = self.mail.entry(key.clone()).or_insert(sender).clone();
        let content = Bytes::from(format!("Message-ID: <{key}>\r\nTo: {ADDRESS}\r\n\r\nText\r\n"));
        let header = Some(api::DeliverHeader {
            delivery_id: key.clone(),
            database_id: database.0,
            envelope_from: sender,
            recipients: vec![api::Recipient {
                mailbox_id: self.mailbox.to_string(),
                address: ADDRESS.into(),
            }],
            size: content.len() as u64,
            filing: Some(api::Filing { filter: Some(Default::default()), ..Default::default() }),
            ..Default::default()
        });
        let request = api::DeliverMessageRequest { header, content };
        let done = call!(self, self.effort, database, deliver_message, request);
        let result = done.ok().and_then(|it| it.delivered?.results.pop());
        use api::DeliverCode::{Duplicate, Filtered, Stored};
        if result.is_some_and(|it| matches!(it.code(), Stored | Duplicate | Filtered)) {
            self.acknowledged.insert(key);
        }
    }

    /// Acts as a gateway, which dies with this chance before it sends, and again before it settles.
    fn send(&mut self, database: DatabaseId, dies_permille: u64) {
        let (world, mailbox) = (&mut *self.scene.world, self.mailbox);
        let Some(node) = self.side.serving(world, database) else { return };
        let claimed = world.ask(node, self.effort.1, |node| async move {
            node.claim_outgoing((database, mailbox), false).await
        });
        for row in claimed.and_then(Result::ok).unwrap_or_default() {
            if self.scene.happens("a gateway dies before it sends", dies_permille) {
                return;
            }
            match row.record.kind() {
                OutgoingKind::Redirect => &mut self.redirected,
                _ => self.replies.entry(row.record.recipient).or_default(),
            }
            .insert(key_of(&row.record.delivery_id));
            if self.scene.happens("a gateway dies before it settles", dies_permille) {
                return;
            }
            let request = api::SettleOutgoingRequest {
                mailbox: Some(reference(database, mailbox)),
                ticket: [&row.id[..], &row.record.modseq.to_be_bytes()].concat().into(),
                ..Default::default()
            };
            drop(call!(self, self.effort, database, settle_outgoing, request));
        }
    }

    fn read<T>(&mut self, read: impl Fn(&View<'_>, MailboxId) -> T) -> Result<Option<T>, Missing> {
        let database = self.database()?;
        let node = self.side.serving(self.scene.world, database);
        let group = node.and_then(|node| self.scene.world.nodes[&node].group(database));
        Ok(group.map(|group| read(&View(&*group.view()), self.mailbox)))
    }

    /// Sends until the mailbox has arrived and its outbox is empty.
    fn drain(&mut self) -> Result<(), Missing> {
        for _ in 0..500 {
            let database = self.database()?;
            self.send(database, 0);
            let request = api::MoveMailboxRequest {
                mailbox: self.mailbox.to_string(),
                database_id: 0,
                only_look: true,
            };
            let moving = call!(self, self.effort, DIRECTORY, move_mailbox, request);
            let is_empty = |view: &View<'_>, id| {
                query::list_outgoing(view, Some(id), None).is_ok_and(|it| it.items.is_empty())
            };
            if moving.is_ok_and(|it| it.moving_to_database_id == 0)
                && self.read(is_empty)? == Some(true)
            {
                return Ok(());
            }
            self.scene.world.advance(1_000);
        }
        Err("the outbox does not become empty")
    }

    fn check_messages(&mut self) -> Result<(), Missing> {
        let places = |view: &View<'_>, id| {
            let mut places = BTreeMap::<String, Vec<String>>::new();
            for folder in query::list_folders(view, id, None, 10).expect("folders").items {
                let all = query::list_messages(view, id, folder.id, &<_>::default(), None, 1_000);
                for message in all.expect("messages").items {
                    let email = query::get_email(view, id, message.email_id).expect("readable");
                    let key = key_of(&email.expect("its email").delivery_id);
                    places.entry(key).or_default().push(folder.name.clone());
                }
            }
            places
        };
        let mut places = self.read(places)?.ok_or("the mailbox cannot be read")?;
        for key in &self.acknowledged {
            if !self.redirected.contains(key) {
                self.scene.world.find(format!("R1: {key} was not redirected"));
            }
            let found = places.remove(key).unwrap_or_default();
            if found != Vec::from_iter(key.ends_with("filed").then_some("Filed")) {
                self.scene.world.find(format!("R2: {key} is in {found:?}"));
            }
        }
        for key in places.keys().filter(|key| !self.mail.contains_key(*key)) {
            self.scene.world.find(format!("R2: {key} is a second copy"));
        }
        Ok(())
    }
}

/// A stored delivery ID is followed by a digest of its message.
fn key_of(delivery_id: &str) -> String {
    delivery_id.split(' ').next().unwrap_or_default().into()
}
