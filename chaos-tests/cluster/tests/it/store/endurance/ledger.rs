//! What one user was promised about each message, and whether a mailbox agrees with it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::SystemTime;

use local_cluster::mail::dense_lines;

/// A broken promise. Any other error of a client only means that the service was unavailable.
#[derive(Debug)]
pub struct Violation(pub String);

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Violation {}

/// A message passes through these in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Unsent,
    Stored,
    Flagged,
    Archived,
    Expunged,
}

/// How a message reaches its mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Postfix,
    Lmtp,
    Api,
    Append,
}

/// A message, of which everything follows from its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Message(pub usize);

impl Message {
    pub fn route(self) -> Route {
        [Route::Postfix, Route::Lmtp, Route::Api, Route::Append][self.0 % 4]
    }

    /// Where the filter stores it.
    pub fn folder(self) -> &'static str {
        if self.0.is_multiple_of(3) { "Filed" } else { "INBOX" }
    }

    pub fn is_redirected(self) -> bool {
        self.0.is_multiple_of(41) && self.route() != Route::Append
    }

    /// Every seventh message is kept, at one of the stages.
    pub fn last_stage(self) -> Stage {
        match self.0 % 7 {
            0 => [Stage::Stored, Stage::Flagged, Stage::Archived][self.0 / 21 % 3],
            _ => Stage::Expunged,
        }
    }

    pub fn subject(self, user: &str) -> String {
        let redirected = if self.is_redirected() { " redirected" } else { "" };
        format!("{user} {} {}{redirected}", self.0, self.folder())
    }

    /// Some are large enough for a body file.
    pub fn content(self, user: &str) -> String {
        let size = if self.0.is_multiple_of(53) { 100_000 } else { 1_500 };
        let body = dense_lines(self.0 as u64, size);
        format!("Subject: {}\r\n\r\n{}\r\n", self.subject(user), body.trim_end())
    }
}

/// The subject in a message or in a response.
pub fn subject_in(text: &str) -> Option<&str> {
    text.split_once("Subject: ")?.1.lines().next()
}

/// A time in which a change may have been made, or in which a plan has stated that changes may be lost.
#[derive(Debug, Clone, Copy)]
pub struct Period {
    pub from: SystemTime,
    pub until: SystemTime,
}

/// A message in a listing.
#[derive(Debug, Clone, Copy)]
pub struct Listed {
    pub message: Message,
    pub folder: &'static str,
    pub uid: u32,
    pub stage: Stage,
}

#[derive(Debug)]
struct Record {
    /// The furthest stage that was requested, with whatever outcome.
    requested: Stage,
    /// The stages that were acknowledged or seen.
    promises: Vec<(Stage, Period)>,
}

impl Record {
    /// The furthest stage that no stated loss can take back.
    fn floor(&self, losses: &[Period]) -> Stage {
        let is_safe = |it: &Period| losses.iter().all(|l| it.until < l.from || it.from > l.until);
        let safe = self.promises.iter().filter(|(_, period)| is_safe(period));
        safe.map(|(stage, _)| *stage).max().unwrap_or(Stage::Unsent)
    }
}

/// The records of one mailbox, by the numbers of the messages.
#[derive(Debug, Default)]
pub struct Ledger(Vec<Record>);

impl Ledger {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Records a message that is about to be sent.
    pub fn add(&mut self) -> Message {
        self.0.push(Record { requested: Stage::Stored, promises: Vec::new() });
        Message(self.0.len() - 1)
    }

    pub fn request(&mut self, message: Message, stage: Stage) {
        let requested = &mut self.0[message.0].requested;
        *requested = stage.max(*requested);
    }

    /// Records an acknowledgement. Postfix's is [`Stage::Unsent`], because the message is only queued.
    pub fn promise(&mut self, message: Message, stage: Stage, from: SystemTime) {
        self.0[message.0].promises.push((stage, Period { from, until: SystemTime::now() }));
    }

    /// The messages whose delivery was acknowledged.
    pub fn accepted(&self) -> impl Iterator<Item = Message> {
        (0..self.0.len()).filter(|it| !self.0[*it].promises.is_empty()).map(Message)
    }

    /// An accepted message that is neither listed nor expunged. After a merge, no stated loss excuses it.
    pub fn missing(&self, listing: &BTreeMap<Message, Listed>) -> Option<Message> {
        self.accepted()
            .find(|it| self.0[it.0].requested != Stage::Expunged && !listing.contains_key(it))
    }

    /// Compares a listing that began at `from` with the promises, and adds what it shows to them.
    pub fn audit(
        &mut self,
        listing: &BTreeMap<Message, Listed>,
        from: SystemTime,
        losses: &[Period],
    ) -> Result<(), Violation> {
        if let Some(unknown) = listing.range(Message(self.0.len())..).next() {
            return Err(Violation(format!("never sent: {unknown:?}")));
        }
        for (number, record) in self.0.iter_mut().enumerate() {
            let listed = listing.get(&Message(number));
            if listed.is_none() && record.requested == Stage::Expunged {
                continue;
            }
            let (stage, floor) =
                (listed.map_or(Stage::Unsent, |it| it.stage), record.floor(losses));
            let is_misfiled = listed
                .is_some_and(|it| stage < Stage::Archived && it.folder != it.message.folder());
            if stage < floor || stage > record.requested || is_misfiled {
                let found = format!("message {number} is {listed:?}");
                return Err(Violation(format!("{found} after {record:?}; losses: {losses:?}")));
            }
            if stage > floor {
                record.promises.push((stage, Period { from, until: SystemTime::now() }));
            }
        }
        Ok(())
    }
}

#[test]
fn only_a_stated_loss_excuses_a_missing_or_reverted_message() {
    let (mut ledger, from) = (Ledger::default(), SystemTime::now());
    let message = ledger.add();
    ledger.request(message, Stage::Flagged);
    ledger.promise(message, Stage::Flagged, from);
    let at =
        |stage| BTreeMap::from([(message, Listed { message, folder: "Filed", uid: 1, stage })]);
    for listing in [BTreeMap::new(), at(Stage::Stored), at(Stage::Archived)] {
        assert!(ledger.audit(&listing, from, &[]).is_err(), "{listing:?}");
    }
    let loss = Period { from, until: SystemTime::now() };
    assert!(ledger.audit(&BTreeMap::new(), from, &[loss]).is_ok());
    assert_eq!(ledger.missing(&BTreeMap::new()), Some(message));
    assert!(ledger.audit(&at(Stage::Flagged), from, &[]).is_ok());
}
