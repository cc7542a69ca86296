//! A mailbox grows while its copies lose power, their index files are corrupted, and it moves to another database and
//! back. All along, every copy's searches are compared with the scan ([`crate::index_check`]). The seed draws the
//! messages, the queries, the order of the disturbances and their victims.
//!
//! | rule | what must hold |
//! | --- | --- |
//! | X2 | Nothing that happens to an index fails a copy or a search. |
//! | X3 | Once it is left alone, every copy works off its backlog and searches through its index again. |

use std::time::Duration;

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::query::Condition;
use dag_node::copies::indexer;
use dag_node::mailboxes::anywhere::Anywhere;
use dag_node::store::bodies::compress_content;
use dag_node::store::index::IndexStatistics;
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use directory::{Confirm, Move, Order, Reserve, moves};
use mailbox::Operation;
use mailbox::command::{
    Content, CreateMailbox, Deliver, Expunge, Parsed, Recipient, UidRange, id_bytes,
};
use tokio::time::Instant;

use crate::damage::is_index_file;
use crate::dice::Dice;
use crate::heal::is_level;
use crate::index_check::{Comparison, compare, query_for};
use crate::run::{Waiting, insist, setup};
use crate::scene::{Missing, calm, play};
use crate::server::{INBOX, Request};
use crate::shape::{DATA_NODES, FIRST_DATABASE};
use crate::work::{address, mailbox_id};
use crate::world::World;

/// The mailbox moves between these.
const HOMES: [DatabaseId; 2] = [DatabaseId(FIRST_DATABASE), DatabaseId(FIRST_DATABASE + 1)];
/// Some are parts of others, and some match only after folding.
const WORDS: [&str; 10] =
    ["invoice", "voice", "Müller", "muller", "report", "port", "東京都", "京都", "zebra", "a"];
/// A quarter of the real size, which gives as many files for fewer deliveries.
const SEGMENT_EMAILS: u64 = 16;
/// How long anything may take that needs no repair.
const LIMIT_MS: u64 = 60_000;

/// What came of the scene.
#[derive(Debug, Default)]
pub struct Played {
    /// The rules that were broken.
    pub findings: Vec<String>,
    /// The hash of everything that happened.
    pub trace: u64,
    /// Searches with matches for which the index spared some reads.
    pub helped: u64,
    /// Searches for one word that had to read some messages, but not all.
    pub with_tail: u64,
    /// The most segments that a copy merged in one run of its node.
    pub merges: u64,
    /// The most corrupt files that a copy noticed in one run of its node.
    pub corrupt_files: u64,
}

#[derive(Debug, Clone, Copy)]
enum Disturbance {
    PowerCut,
    Corruption,
    Expunge,
    Move,
    /// The power goes while a copy rebuilds its index.
    Rebuild,
}

struct Scene<'a> {
    world: &'a mut World,
    played: &'a mut Played,
    dice: Dice,
    mailbox: MailboxId,
    home: DatabaseId,
    writes: u64,
    /// Writes that may not have been answered yet.
    pending: Vec<Waiting>,
}

/// Plays the scene.
pub fn run(seed: u64) -> Played {
    let mut schedule = calm(seed);
    schedule.weather.pair = false;
    schedule.weather.segment_emails = Some(SEGMENT_EMAILS);
    let mut played = Played::default();
    let findings = play(&schedule, |world| {
        if !setup(world) {
            return Err("the cluster does not come up");
        }
        let (dice, mailbox) = (world.dice("indexing"), mailbox_id(HOMES[0], 8));
        let (played, pending) = (&mut played, Vec::new());
        Scene { world, played, dice, mailbox, home: HOMES[0], writes: 0, pending }.play()
    });
    Played { findings, ..played }
}

impl Scene<'_> {
    fn play(&mut self) -> Result<(), Missing> {
        use Disturbance::{Corruption, Expunge, Move, PowerCut, Rebuild};
        self.create()?;
        self.deliver(SEGMENT_EMAILS + 2);
        self.settle()?;
        let mut left =
            vec![PowerCut, PowerCut, Corruption, Corruption, Expunge, Rebuild, Move, Move];
        while !left.is_empty() && self.world.findings.is_empty() {
            let count = self.dice.between(12, 24);
            self.deliver(count);
            self.world.advance(self.dice.between(0, 1_500));
            let at = self.dice.below(left.len() as u64) as usize;
            self.disturb(left.swap_remove(at))?;
            self.search_everywhere();
            self.settle()?;
            // A few more, which stay unindexed.
            self.deliver(2);
            self.settle()?;
            self.search_everywhere();
        }
        self.expect_recovery();
        self.played.trace = self.world.trace.hash();
        Ok(())
    }

    fn create(&mut self) -> Result<(), Missing> {
        let (request_id, mailbox) = ("indexing".to_owned(), id_bytes(self.mailbox));
        self.order(Order::Reserve(Reserve {
            request_id: request_id.clone(),
            address: address(self.mailbox),
            mailbox: mailbox.clone(),
            database: self.home.0,
            candidates: HOMES.map(|home| home.0).to_vec(),
        }))?;
        self.write(CreateMailbox::new(self.mailbox, vec![address(self.mailbox)]));
        self.settle()?;
        self.order(Order::Confirm(Confirm { request_id, mailbox }))
    }

    /// Changes the directory.
    fn order(&mut self, order: Order) -> Result<(), Missing> {
        let done = self.world.ask(1, LIMIT_MS, |node| async move {
            let deadline = Instant::now() + Duration::from_millis(LIMIT_MS);
            Anywhere::new(&node).directory(order, deadline).await.is_ok()
        });
        (done == Some(true)).then_some(()).ok_or("the directory rejects a change")
    }

    /// Sends a write to the mailbox's database, without waiting for it.
    fn write(&mut self, operation: impl Into<Operation>) {
        self.writes += 1;
        let (request_id, operation) =
            (format!("index-{}", self.writes), Box::new(operation.into()));
        let request = Request::Write { database: self.home, request_id, operation };
        self.pending.push(insist(self.world, request));
    }

    fn deliver(&mut self, count: u64) {
        for _ in 0..count {
            let (number, dice) = (self.writes, &mut self.dice);
            let [from, subject, first, second] = [(); 4].map(|()| *dice.pick(&WORDS));
            let body = Bytes::from(format!(
                "From: {from} <sender@example.org>\r\nSubject: {subject} {number}\r\n\
                 Content-Type: text/plain; charset=utf-8\r\n\r\n{first}\r\n{second} n{number}\r\n{}",
                "-".repeat(200)
            ));
            let crc32 = crc32fast::hash(&body);
            let mut content = Content::new(body, crc32, Parsed::default());
            if self.world.schedule.weather.compresses {
                compress_content(&mut content);
            }
            let recipients = vec![Recipient::new(address(self.mailbox), self.mailbox)];
            let delivery_id = format!("index-{number}");
            self.write(Deliver { delivery_id, recipients, content, ..Deliver::default() });
        }
    }

    /// Waits until every copy has every write, and gives the indexers some time.
    fn settle(&mut self) -> Result<(), Missing> {
        let (mut pending, home) = (std::mem::take(&mut self.pending), self.home);
        let is_settled = self.world.until(LIMIT_MS, |world| {
            pending.iter_mut().all(Waiting::try_is_done) && is_level(world, home)
        });
        self.world.advance(1_500);
        is_settled.then_some(()).ok_or("the writes do not reach every copy")
    }

    fn disturb(&mut self, disturbance: Disturbance) -> Result<(), Missing> {
        self.world.trace.tell(format!("indexing: {disturbance:?}"));
        let (node, home) = (self.dice.between(1, DATA_NODES), self.home);
        match disturbance {
            Disturbance::PowerCut => self.cut_power(node),
            Disturbance::Corruption => (1..=DATA_NODES).for_each(|node| self.corrupt(node)),
            Disturbance::Expunge => {
                let first = self.dice.between(1, 10) as u32;
                let uids = vec![UidRange::new(first, first + self.dice.between(2, 20) as u32)];
                let (mailbox_id, beyond_recovery) = (id_bytes(self.mailbox), self.dice.chance(500));
                let rest = Expunge::default();
                self.write(Expunge { mailbox_id, folder: INBOX, uids, beyond_recovery, ..rest });
            }
            Disturbance::Move => self.move_away()?,
            Disturbance::Rebuild => {
                self.settle()?;
                let running = self.world.nodes[&node].running().cloned().ok_or("a node is down")?;
                let rebuild = async move { drop(indexer::rebuild(&running, home).await) };
                self.world.nodes.get_mut(&node).expect("a node").spawn(rebuild);
                self.cut_power(node);
            }
        }
        Ok(())
    }

    /// The power goes between two calls to the disk, and comes back.
    fn cut_power(&mut self, node: u64) {
        self.note_statistics();
        self.world.nodes[&node].disk.cut_after(self.dice.between(1, 60));
        self.world.until(2_000, |world| world.nodes[&node].disk.is_off());
        self.world.stop(node, true);
        self.world.advance(self.dice.between(100, 1_000));
        self.world.start(node);
    }

    /// Changes, cuts or deletes some index files of a running node.
    fn corrupt(&mut self, node: u64) {
        let disk = self.world.nodes[&node].disk.sim();
        for path in disk.files().into_iter().filter(|path| is_index_file(path)) {
            let bytes = disk.content(&path).map_or(0, |content| content.len() as u64);
            let at = self.dice.below(bytes.max(1));
            // A file that is still empty has nothing to corrupt.
            drop(match self.dice.below(6) {
                0 | 1 => disk.flip_bit(&path, at, self.dice.below(8) as u8),
                2 => disk.cut_file(&path, at),
                3 => storage::disk::Disk::remove_file(disk, &path),
                _ => Ok(()),
            });
        }
    }

    /// Moves the mailbox to its other home, and searches in both meanwhile.
    fn move_away(&mut self) -> Result<(), Missing> {
        let to = HOMES[usize::from(self.home == HOMES[0])];
        let mailbox = id_bytes(self.mailbox);
        self.order(Order::Move(Move { mailbox, database: to.0, ..Move::default() }))?;
        self.world.advance(self.dice.between(200, 1_500));
        self.search_everywhere();
        let is_over = |world: &World| {
            let serving = world.serving(DatabaseId::DIRECTORY);
            let group = serving.and_then(|node| world.nodes[&node].group(DatabaseId::DIRECTORY));
            group.is_some_and(|it| moves::all(&View(&*it.view())).is_ok_and(|all| all.is_empty()))
        };
        self.note_statistics();
        self.home = to;
        self.world.until(LIMIT_MS, is_over).then_some(()).ok_or("the move does not end")
    }

    /// The first query is for one word, which the index decides alone.
    fn draw_queries(&mut self) -> [api::Query; 3] {
        let [one, two, three] = [(); 3].map(|()| *self.dice.pick(&WORDS));
        let field = |name: &str, text: &str| {
            query_for(Condition::Field(api::FieldText { name: name.into(), text: text.into() }))
        };
        let both = api::Queries { queries: vec![field("subject", two), field("from", three)] };
        let combined = match self.dice.below(3) {
            0 => Condition::AllOf(both),
            1 => Condition::AnyOf(both),
            _ => Condition::NoneOf(both),
        };
        let text = match self.dice.below(3) {
            0 => format!("{two} {three}"),
            1 => format!("n{}", self.dice.between(1, 20)),
            _ => two.chars().skip(usize::from(two.len() > 1)).collect(),
        };
        let word = *self.dice.pick(&["invoice", "voic", "MULLER", "port"]);
        let body = if self.dice.chance(700) { word } else { one };
        [Condition::Body(body.into()), Condition::Text(text), combined].map(query_for)
    }

    fn search_everywhere(&mut self) {
        let queries = self.draw_queries();
        for (node, database) in (1..=DATA_NODES).flat_map(|node| HOMES.map(|home| (node, home))) {
            let comparisons = self.search(node, database, &queries);
            let is_helped =
                |it: &&Comparison| !it.scanned.uids.is_empty() && it.indexed.read < it.scanned.read;
            self.played.helped += comparisons.iter().filter(is_helped).count() as u64;
            let word = comparisons.first().filter(is_helped);
            self.played.with_tail += u64::from(word.is_some_and(|it| it.indexed.read > 0));
        }
        self.note_statistics();
    }

    fn search(&mut self, node: u64, home: DatabaseId, queries: &[api::Query]) -> Vec<Comparison> {
        compare(self.world, node, (home, self.mailbox), queries).unwrap_or_else(|fault| {
            self.world.find(format!("X2: node {node} cannot search: {fault}"));
            Vec::new()
        })
    }

    fn note_statistics(&mut self) {
        for node in 1..=DATA_NODES {
            let Some(statistics) = statistics(self.world, node, self.home) else { continue };
            self.played.merges = self.played.merges.max(statistics.merges);
            self.played.corrupt_files = self.played.corrupt_files.max(statistics.damaged_files);
        }
    }

    fn expect_recovery(&mut self) {
        if let Some(((node, database), why)) = self.world.failed.first_key_value() {
            let what = format!("X2: the copy of {database} on node {node} has failed: {why}");
            self.world.find(what);
        }
        let (home, query) = (self.home, [query_for(Condition::Body("invoice".into()))]);
        for node in 1..=DATA_NODES {
            // Corruption is noticed by the first search that meets it.
            self.search(node, home, &query);
            self.world.advance(1_500);
            let has_no_backlog = |world: &World| {
                statistics(world, node, home).is_some_and(|it| it.backlog == Some(0))
            };
            let is_current = self.world.until(LIMIT_MS, has_no_backlog);
            let found = self.search(node, home, &query).pop();
            let read = found.map(|it| (it.indexed.read, it.scanned.read));
            if !is_current || read.is_none_or(|(indexed, scanned)| indexed * 2 > scanned) {
                let statistics = statistics(self.world, node, home);
                self.world.find(format!("X3: node {node} reads {read:?} with {statistics:?}"));
            }
        }
    }
}

fn statistics(world: &World, node: u64, database: DatabaseId) -> Option<IndexStatistics> {
    world.nodes[&node].running()?.index_statistics(database)
}
