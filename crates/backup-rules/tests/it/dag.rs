//! A DAG reduced to what a backup can see, with the true history of every mailbox.

use std::collections::{BTreeMap, BTreeSet};

use backup_rules::{Directory, Kind, Listing, Presence};
use dag_types::{DagId, DatabaseId, MailboxId};
use xxhash_rust::xxh3::xxh3_64;

use crate::model::{Dice, Rule};

pub const DATABASES: [DatabaseId; 3] = [DatabaseId(16), DatabaseId(17), DatabaseId(18)];
/// So few that deleted bodies return.
const BODIES: u64 = 6;

/// The body of each email.
pub type Rows = BTreeMap<u64, u8>;
pub type State = BTreeMap<MailboxId, (Presence, Rows)>;
/// A log position, and the digest of the state at that position.
pub type Cursor = (usize, u64);
/// An email's row, or with `None` the mailbox's own.
pub type Key = (MailboxId, Option<u64>);

#[derive(Default)]
struct Copy {
    applied: usize,
    /// Each position since the journal was cleared, with the keys that its entry changed.
    journal: Vec<(Cursor, BTreeSet<Key>)>,
    is_isolated: bool,
}

struct Database {
    /// The state after each entry.
    log: Vec<State>,
    /// Entries up to here are never lost.
    safe: usize,
    copies: [Copy; 2],
}

pub struct View {
    pub state: State,
    pub cursor: Cursor,
    /// The keys that changed, if the copy accepted the cursor.
    pub changed: Option<BTreeSet<Key>>,
}

/// A move, or without a target a purge.
struct Procedure {
    from: DatabaseId,
    to: Option<DatabaseId>,
    step: u8,
}

pub struct Dag {
    pub now_ms: u64,
    /// Each mailbox's rows, with the time from which clients saw them.
    pub truth: BTreeMap<MailboxId, Vec<(u64, Rows)>>,
    /// Where each mailbox that is not being purged serves its clients.
    pub homes: BTreeMap<MailboxId, DatabaseId>,
    /// The mailboxes that the directory has lost at some time.
    pub ever_unlisted: BTreeSet<MailboxId>,
    directory: BTreeMap<MailboxId, DatabaseId>,
    databases: BTreeMap<DatabaseId, Database>,
    procedures: BTreeMap<MailboxId, Procedure>,
    without: Option<Rule>,
}

impl Database {
    fn state(&self) -> &State {
        self.log.last().expect("the log starts with the empty state")
    }

    fn cursor(&self, position: usize) -> Cursor {
        (position, xxh3_64(format!("{:?}", self.log[position]).as_bytes()))
    }

    fn catch_up(&mut self, copy: usize) {
        while self.copies[copy].applied + 1 < self.log.len() {
            let position = self.copies[copy].applied + 1;
            let entry =
                (self.cursor(position), changed(&self.log[position - 1], &self.log[position]));
            self.copies[copy].journal.push(entry);
            self.copies[copy].applied = position;
        }
    }

    fn replace_state(&mut self, copy: usize, clears_journal: bool) {
        let cursor = self.cursor(self.log.len() - 1);
        let copy = &mut self.copies[copy];
        if clears_journal {
            copy.journal.clear();
        }
        copy.applied = cursor.0;
        copy.journal.push((cursor, BTreeSet::new()));
    }
}

fn changed(old: &State, new: &State) -> BTreeSet<Key> {
    let mut keys = BTreeSet::new();
    for mailbox in old.keys().chain(new.keys()) {
        let [old, new] = [old, new].map(|state| state.get(mailbox));
        if old.map(|it| it.0) != new.map(|it| it.0) {
            keys.insert((*mailbox, None));
        }
        let emails = old.into_iter().chain(new).flat_map(|it| it.1.keys());
        let differs =
            |email: &&u64| old.and_then(|it| it.1.get(email)) != new.and_then(|it| it.1.get(email));
        keys.extend(emails.filter(differs).map(|email| (*mailbox, Some(*email))));
    }
    keys
}

impl Dag {
    pub fn new(without: Option<Rule>) -> Self {
        let database = || Database { log: vec![State::new()], safe: 0, copies: Default::default() };
        Self {
            now_ms: 1,
            truth: BTreeMap::new(),
            homes: BTreeMap::new(),
            ever_unlisted: BTreeSet::new(),
            directory: BTreeMap::new(),
            databases: DATABASES.map(|id| (id, database())).into(),
            procedures: BTreeMap::new(),
            without,
        }
    }

    pub fn directory(&self) -> Directory {
        let listing = |(mailbox, database): (&MailboxId, &DatabaseId)| {
            (*mailbox, Listing { database: *database, is_live: self.homes.contains_key(mailbox) })
        };
        Directory {
            dag: DagId([1; 16]),
            is_restoring: false,
            databases: DATABASES.map(|id| (id, Kind::Ordinary)).into(),
            mailboxes: self.directory.iter().map(listing).collect(),
        }
    }

    /// What a copy shows to a reader who has asked the active copy for a token.
    pub fn view(
        &mut self,
        database: DatabaseId,
        copy: usize,
        since: Option<Cursor>,
    ) -> Option<View> {
        let without = self.without;
        let database = self.database(database);
        match database.copies[copy].is_isolated {
            true if without == Some(Rule::RequireToken) => {}
            true => return None,
            false => database.catch_up(copy),
        }
        let Copy { applied, journal, .. } = &database.copies[copy];
        let matches = |(cursor, _): &(Cursor, _)| match without {
            Some(Rule::MatchDigest) => Some(cursor.0) == since.map(|since| since.0),
            _ => Some(*cursor) == since,
        };
        let later = journal.iter().position(matches).map(|at| &journal[at + 1..]);
        Some(View {
            state: database.log[*applied].clone(),
            cursor: database.cursor(*applied),
            changed: later.map(|later| later.iter().flat_map(|it| it.1.clone()).collect()),
        })
    }

    /// Lets one random thing happen.
    pub fn step(&mut self, dice: &mut Dice) {
        let (database, copy) = (DATABASES[dice.below(3) as usize], dice.below(2) as usize);
        let mailbox = dice.pick(self.homes.keys().copied());
        let idle = mailbox.filter(|mailbox| !self.procedures.contains_key(mailbox));
        match (dice.below(100), mailbox, idle) {
            (0..5, ..) if self.homes.len() < 5 => self.create(database),
            (5..40, Some(mailbox), _) => self.change_mail(mailbox, dice),
            (40..48, _, Some(mailbox)) if self.directory.contains_key(&mailbox) => {
                let from = self.homes[&mailbox];
                if from != database {
                    self.procedures
                        .insert(mailbox, Procedure { from, to: Some(database), step: 0 });
                }
            }
            (48, _, Some(mailbox)) => {
                let from = self.homes.remove(&mailbox).expect("it was picked from them");
                self.procedures.insert(mailbox, Procedure { from, to: None, step: 4 });
                self.advance(mailbox);
            }
            (49, _, Some(mailbox)) => {
                self.directory.remove(&mailbox);
                self.ever_unlisted.insert(mailbox);
            }
            (50..85, ..) => {
                if let Some(mailbox) = dice.pick(self.procedures.keys().copied()) {
                    self.advance(mailbox);
                }
            }
            (85..90, ..) => {
                let clears_journal = self.without != Some(Rule::ClearJournal);
                self.database(database).replace_state(copy, clears_journal);
            }
            (90..95, ..) => self.database(database).copies[copy].is_isolated = dice.below(3) == 0,
            (95.., ..) => self.roll_back(database),
            _ => {}
        }
    }

    /// Finishes every procedure, and ends every isolation.
    pub fn calm_down(&mut self) {
        while let Some(mailbox) = self.procedures.keys().next().copied() {
            self.advance(mailbox);
        }
        let copies = self.databases.values_mut().flat_map(|database| &mut database.copies);
        copies.for_each(|copy| copy.is_isolated = false);
    }

    fn database(&mut self, id: DatabaseId) -> &mut Database {
        self.databases.get_mut(&id).expect("databases stay")
    }

    fn rows(&self, mailbox: MailboxId) -> Rows {
        self.truth[&mailbox].last().expect("a history starts with the creation").1.clone()
    }

    fn write(&mut self, database: DatabaseId, mailbox: MailboxId, value: Option<(Presence, Rows)>) {
        let database = self.database(database);
        let mut state = database.state().clone();
        match value {
            Some(value) => state.insert(mailbox, value),
            None => state.remove(&mailbox),
        };
        database.log.push(state);
    }

    fn write_safely(
        &mut self,
        id: DatabaseId,
        mailbox: MailboxId,
        value: Option<(Presence, Rows)>,
    ) {
        self.write(id, mailbox, value);
        let database = self.database(id);
        database.safe = database.log.len() - 1;
    }

    fn create(&mut self, database: DatabaseId) {
        let mailbox = MailboxId(u128::from(self.now_ms).to_be_bytes());
        self.directory.insert(mailbox, database);
        self.homes.insert(mailbox, database);
        self.truth.insert(mailbox, vec![(self.now_ms, Rows::new())]);
        self.write_safely(database, mailbox, Some((Presence::Live, Rows::new())));
    }

    fn change_mail(&mut self, mailbox: MailboxId, dice: &mut Dice) {
        let is_sealed = self.procedures.get(&mailbox).is_some_and(|it| (2..4).contains(&it.step));
        if is_sealed {
            return;
        }
        let mut rows = self.rows(mailbox);
        match dice.pick(rows.keys().copied()).filter(|_| dice.below(5) < 2) {
            Some(email) => rows.remove(&email),
            None => rows.insert(self.now_ms, dice.below(BODIES) as u8),
        };
        self.write(self.homes[&mailbox], mailbox, Some((Presence::Live, rows.clone())));
        self.truth.entry(mailbox).or_default().push((self.now_ms, rows));
    }

    fn advance(&mut self, mailbox: MailboxId) {
        let procedure = self.procedures.get_mut(&mailbox).expect("it is in progress");
        let (from, to, step) = (procedure.from, procedure.to, procedure.step);
        procedure.step += 1;
        let rows = self.rows(mailbox);
        let half: Rows = rows.clone().into_iter().step_by(2).collect();
        match (step, to) {
            (0, Some(to)) => self.write_safely(to, mailbox, Some((Presence::Partial, half))),
            (1, _) => self.write_safely(from, mailbox, Some((Presence::Live, rows))),
            (2, Some(to)) => self.write_safely(to, mailbox, Some((Presence::Live, rows))),
            (3, Some(to)) => {
                self.directory.insert(mailbox, to);
                self.homes.insert(mailbox, to);
            }
            (4, _) => self.write_safely(from, mailbox, Some((Presence::Partial, half))),
            (5, _) => self.write_safely(from, mailbox, None),
            _ => {
                self.procedures.remove(&mailbox);
                if to.is_none() {
                    self.directory.remove(&mailbox);
                }
            }
        }
    }

    /// The last entry is lost on every copy, and its position is used again.
    fn roll_back(&mut self, id: DatabaseId) {
        let database = self.database(id);
        if database.log.len() - 1 == database.safe {
            return;
        }
        database.log.pop();
        (0..2).for_each(|copy| database.replace_state(copy, true));
        for (mailbox, (_, rows)) in database.state().clone() {
            if self.homes.get(&mailbox) == Some(&id) {
                self.truth.entry(mailbox).or_default().push((self.now_ms, rows));
            }
        }
    }
}
