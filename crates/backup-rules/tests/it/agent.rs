//! An agent that follows the rules, with a mirror and a repository in maps. Its captures take any number of rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use backup_rules::{Capture, Ledger, Method, Presence, Round, Step, body_to_save};
use bytes::Bytes;
use dag_types::{DatabaseId, MailboxId};
use mailbox::backup::{Damage, RowSum};
use mailbox::keys;
use mailbox::records::EmailRecord;
use prost::Message as _;

use crate::dag::{Cursor, DATABASES, Dag, Rows, View};
use crate::model::{Dice, Rule};

type Mirror = BTreeMap<MailboxId, Rows>;

/// The changed rows and the new bodies of one mailbox.
#[derive(Default)]
struct Change {
    rows: BTreeMap<u64, Option<u8>>,
    bodies: BTreeSet<u8>,
}

struct Running {
    round: Rc<Round>,
    mirror: Mirror,
    result: Option<(Capture, BTreeMap<MailboxId, Change>)>,
}

#[derive(Default)]
pub struct Agent {
    pub ledger: Ledger,
    pub mirror: Mirror,
    /// The bodies in each mailbox's last base and in the later segments. All others have expired.
    pub retained: BTreeMap<MailboxId, BTreeSet<u8>>,
    pub round: Option<Rc<Round>>,
    ever_saved: BTreeSet<(MailboxId, u8)>,
    running: BTreeMap<DatabaseId, Running>,
    without: Option<Rule>,
}

impl Agent {
    pub fn new(without: Option<Rule>) -> Self {
        Self { without, ..Self::default() }
    }

    pub fn step(&mut self, dag: &mut Dag, dice: &mut Dice) {
        match dice.below(100) {
            0..20 => self.start_round(dag),
            20..70 => self.read(DATABASES[dice.below(3) as usize], dag, dice, true),
            70..90 => self.commit(),
            90..99 => {
                if let Some(mailbox) = dice.pick(self.mirror.keys().copied()) {
                    self.retained
                        .insert(mailbox, self.mirror[&mailbox].values().copied().collect());
                }
            }
            // The agent is killed.
            _ => self.running.clear(),
        }
    }

    /// A round in which nothing is slow.
    pub fn whole_round(&mut self, dag: &mut Dag, dice: &mut Dice) {
        self.start_round(dag);
        DATABASES.into_iter().for_each(|database| self.read(database, dag, dice, false));
        self.commit();
    }

    fn start_round(&mut self, dag: &Dag) {
        let directory = dag.directory();
        self.ledger.enter(directory.dag);
        let round = Rc::new(Round::new(dag.now_ms, directory, self.ledger.clone()));
        for database in DATABASES {
            let start =
                || Running { round: round.clone(), mirror: self.mirror.clone(), result: None };
            self.running.entry(database).or_insert_with(start);
        }
        self.round = Some(round);
    }

    fn read(&mut self, database: DatabaseId, dag: &mut Dag, dice: &mut Dice, defers: bool) {
        let running = self.running.get(&database).filter(|it| it.result.is_none());
        let Some(Running { round, mirror, .. }) = running else { return };
        let since = round.ledger().databases.get(&database).map(|it| decode(&it.cursor));
        let Some(view) = dag.view(database, dice.below(2) as usize, since) else {
            self.running.remove(&database);
            return;
        };
        let method = if view.changed.is_some() { Method::Journal } else { Method::Comparison };
        let (mut capture, mut changes) =
            (round.capture(database, encode(view.cursor), method), BTreeMap::new());
        let mut mailboxes = round.unsettled(database, method);
        match &view.changed {
            Some(keys) => mailboxes.extend(keys.iter().map(|key| key.0)),
            None => mailboxes.extend(view.state.keys()),
        }
        for mailbox in mailboxes {
            if defers && dice.below(10) == 0 {
                round.defer(&mut capture, mailbox);
                continue;
            }
            let old = mirror.get(&mailbox).cloned().unwrap_or_default();
            let Some(emails) = self.emails(round, &mut capture, mailbox, &view, &old) else {
                continue;
            };
            let (mut change, mut new) = (Change::default(), old.clone());
            for email in emails {
                let body = view.state.get(&mailbox).and_then(|it| it.1.get(&email)).copied();
                change.rows.insert(email, body);
                change.bodies.extend(body.filter(|body| self.must_save(mailbox, *body, &old)));
            }
            apply(&mut new, &change);
            let rows = new.iter().map(|(email, body)| (email.to_be_bytes(), [*body]));
            capture.take(mailbox, RowSum::of(rows).digest());
            changes.insert(mailbox, change);
        }
        self.running.get_mut(&database).expect("found above").result = Some((capture, changes));
    }

    /// The emails whose rows are taken from the view, or nothing if the mailbox keeps its state.
    fn emails(
        &self,
        round: &Round,
        capture: &mut Capture,
        mailbox: MailboxId,
        view: &View,
        old: &Rows,
    ) -> Option<Vec<u64>> {
        let found = view.state.get(&mailbox);
        let presence = match found.map_or(Presence::Missing, |it| it.0) {
            Presence::Partial if self.without == Some(Rule::KeepPreviousState) => Presence::Live,
            presence => presence,
        };
        let trusts_journal = self.without == Some(Rule::CompareArrivals) && view.changed.is_some();
        match round.examine(capture, mailbox, presence) {
            Step::Keep => None,
            Step::Compare if !trusts_journal => {
                Some(old.keys().chain(found.iter().flat_map(|it| it.1.keys())).copied().collect())
            }
            Step::Compare | Step::Follow => {
                let keys = view.changed.iter().flatten().filter(|key| key.0 == mailbox);
                Some(keys.filter_map(|key| key.1).collect())
            }
        }
    }

    fn must_save(&self, mailbox: MailboxId, body: u8, old: &Rows) -> bool {
        let record = EmailRecord { blake3: vec![body; 32].into(), ..EmailRecord::default() };
        let was_referenced = |hash: &[u8; 32]| match self.without {
            Some(Rule::DeduplicateAgainstPrevious) => {
                Ok(self.ever_saved.contains(&(mailbox, hash[0])))
            }
            _ => Ok::<_, Damage>(old.values().any(|body| *body == hash[0])),
        };
        let found = body_to_save(&keys::email(mailbox, 1), &record.encode_to_vec(), was_referenced);
        found.expect("the row is valid").is_some()
    }

    fn commit(&mut self) {
        let Some(round) = &self.round else { return };
        let finished = self.running.extract_if(.., |_, running| running.result.is_some());
        let finished: BTreeMap<_, _> =
            finished.filter_map(|(id, it)| Some((id, it.result?))).collect();
        let effects = self.ledger.commit(round, finished.values().map(|it| &it.0));
        for (slot, database) in effects.taken {
            let change = &finished[&database].1[&slot.mailbox];
            apply(self.mirror.entry(slot.mailbox).or_default(), change);
            self.retained.entry(slot.mailbox).or_default().extend(&change.bodies);
            self.ever_saved.extend(change.bodies.iter().map(|body| (slot.mailbox, *body)));
        }
        for slot in effects.removed {
            self.mirror.remove(&slot.mailbox);
            self.retained.remove(&slot.mailbox);
        }
    }
}

fn apply(rows: &mut Rows, change: &Change) {
    for (email, body) in &change.rows {
        match body {
            Some(body) => rows.insert(*email, *body),
            None => rows.remove(email),
        };
    }
}

fn encode((position, digest): Cursor) -> Bytes {
    ((position as u128) << 64 | u128::from(digest)).to_be_bytes().to_vec().into()
}

fn decode(cursor: &[u8]) -> Cursor {
    let number = u128::from_be_bytes(cursor.try_into().expect("16 bytes"));
    ((number >> 64) as usize, number as u64)
}
