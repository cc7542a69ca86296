//! Fetches the messages of a folder whose content is needed, and stores or verifies them.

use std::collections::BTreeMap;
use std::time::Instant;

use super::body::{accept, mend_date, shortfall};
use super::folder::Task;
use super::holdings::{Digests, digests};
use super::listing::{Entry, flags_there};
use super::merge::{Flags, Pair};
use super::spill::Cursor;
use super::verify::{Fate, MovedMessages};
use super::{Event, Stop};
use crate::files::{Mail, Marks, Numbers};
use crate::imap::{Account, Bodies};
use crate::import::batch::{Batches, Goal, Wanted};
use crate::import::known::content_of;
use crate::import::report::Mode;

/// Bytes that are read ahead of being stored.
const READ_BYTES_MAX: u64 = 4 << 20;
/// The size that is assumed for a message whose size the server did not tell.
const UNKNOWN_BYTES: u32 = 256 << 10;
/// Messages of one FETCH. Their UIDs must fit into the 8 KB that servers allow for a command.
const READ_MESSAGES_MAX: usize = 600;

/// A message that arrived whole.
struct Arrival {
    entry: Entry,
    marks: Marks,
    content: Vec<u8>,
}

/// A message that has to be stored.
struct NewMessage {
    wanted: Wanted,
    flags: Flags,
    size: usize,
}

impl Task<'_> {
    /// Gives the remaining `count` messages their outcomes. The next ones are read meanwhile.
    pub async fn transfer(
        &mut self,
        account: &mut Account<'_>,
        mut count: u64,
        moved: &mut MovedMessages,
    ) -> Result<(), Stop> {
        let (folder, state, mut cursor) = (self.folder, self.state, Cursor::new(&[]));
        let (mut bodies, mut smaller) = (Bodies::default(), 0);
        loop {
            let stopped = bodies.stopped.map(|error| error.to_string());
            let next = if stopped.is_some() { Vec::new() } else { self.next_chunk(&mut cursor)? };
            count -= bodies.messages.len() as u64;
            let arrivals = self.check(bodies.messages, &mut smaller)?;
            let work = async {
                match self.sync.mode {
                    Mode::Verify => {
                        for Arrival { entry, content, .. } in arrivals {
                            self.verify(entry, digests(&content), moved).await?;
                        }
                        Ok(None)
                    }
                    _ => self.store(arrivals, moved).await,
                }
            };
            let read = async { Ok::<_, Stop>(account.read(folder, state, &next).await) };
            let full;
            (bodies, full) = tokio::try_join!(read, work)?;
            if let Some(why) = stopped.or(full) {
                self.books.skip_many(count, &self.path, why);
                (self.sync.progress)(Event::Processed(count));
                break;
            }
            if next.is_empty() {
                break;
            }
        }
        if smaller > 0 {
            let why =
                format!("{smaller} of its messages are slightly smaller than the server lists");
            self.books.adapted.push((format!("folder {}", self.path), why));
        }
        Ok(())
    }

    /// The UIDs of what can be read and stored together.
    fn next_chunk(&mut self, cursor: &mut Cursor<1>) -> Result<Vec<u32>, Stop> {
        let (mut uids, mut bytes) = (Vec::new(), 0);
        while uids.len() < self.sync.together.clamp(1, READ_MESSAGES_MAX)
            && bytes < READ_BYTES_MAX
            && let Some(entry) = self.entries.next(cursor)?
        {
            uids.push(entry.uid);
            bytes += u64::from(entry.size.unwrap_or(UNKNOWN_BYTES));
        }
        Ok(uids)
    }

    /// Skips what did not arrive whole, and counts in `smaller` what lacks only a little.
    fn check(
        &mut self,
        messages: BTreeMap<u32, Result<crate::imap::Message, crate::imap::Error>>,
        smaller: &mut u64,
    ) -> Result<Vec<Arrival>, Stop> {
        (self.sync.progress)(Event::Processed(messages.len() as u64));
        let mut arrivals = Vec::new();
        for (uid, message) in messages {
            let entry = self.entries.get(uid)?.expect("only listed messages are read");
            let stated = entry.size.or(message.as_ref().ok().and_then(|message| message.size));
            let stated = stated.filter(|_| !self.sync.ignores_sizes);
            match message.map_err(|error| error.to_string()).and_then(|it| accept(it, stated)) {
                Ok((marks, content)) => {
                    *smaller += u64::from(shortfall(&content, stated.unwrap_or(0) as usize) > 0);
                    arrivals.push(Arrival { entry, marks, content });
                }
                Err(why) => self.books.skip(self.origin(uid), why),
            }
        }
        Ok(arrivals)
    }

    /// Stores what the folder does not have. Returns the reason if the mailbox is full.
    async fn store(
        &mut self,
        arrivals: Vec<Arrival>,
        moved: &mut MovedMessages,
    ) -> Result<Option<String>, Stop> {
        let mut new = BTreeMap::new();
        for Arrival { entry, mut marks, content } in arrivals {
            if self.may_be_here(entry)? && self.is_held(entry, digests(&content), moved).await? {
                continue;
            }
            if let Some(why) = mend_date(&mut marks, &content) {
                self.books.adapted.push((self.origin(entry.uid), why));
            }
            if self.sync.mode == Mode::Plan {
                self.books.store(&self.path, content.len());
                continue;
            }
            let hash = content_of(&content);
            // A server whose UIDs do not last still tells equal mails apart by them.
            let numbers = Numbers {
                uid_validity: self.state.uid_validity.unwrap_or(0),
                uid_next: 1,
                highest_modseq: 0,
            };
            let (flags, size) = (flags_there(&marks), content.len());
            let mail = Mail {
                origin: self.origin(entry.uid),
                folders: Vec::new(),
                marks,
                numbers: Some((numbers, entry.uid)),
                content,
                weight: 0,
                is_from_mbox: false,
            };
            new.insert(entry.uid, NewMessage { wanted: Wanted::new(mail, hash), flags, size });
        }
        if new.is_empty() {
            return Ok(None);
        }
        self.record.want(&self.folder.name, new.keys().copied().collect())?;
        let full = self.send(&mut new, self.folder.name.clone()).await?;
        // What remains was stored by an identical request and deleted since. The cluster remembers
        // that request for a day, so these need a new one.
        Ok(self.send(&mut new, uuid::Uuid::new_v4().to_string()).await?.or(full))
    }

    /// Counts a message if the folder has its content, or if it was imported and then moved or deleted.
    async fn is_held(
        &mut self,
        entry: Entry,
        digests: Digests,
        moved: &mut MovedMessages,
    ) -> Result<bool, Stop> {
        let pair = self.record.get(&self.folder.name, entry.uid)?;
        let paired = pair.map(|pair| self.holdings.get(pair.here)).transpose()?.flatten();
        if let Some((pair, held)) = pair.zip(paired) {
            if self.is_form_of(held, digests).await? {
                return self.count_as_present(entry, pair, held).await.map(|()| true);
            }
            let why =
                "an earlier run stored an incomplete copy, which remains beside the whole one";
            self.books.adapted.push((self.origin(entry.uid), why.to_owned()));
        }
        if let Some(held) = self.take_form_of(digests, entry.uid).await? {
            return self.adopt(entry, held).await.map(|()| true);
        }
        let fate = match (pair, paired) {
            (None, _) => self.fate(digests, moved).await?,
            (Some(_), None) if self.was_moved(digests, moved).await? => Fate::Moved,
            _ => Fate::New,
        };
        match fate {
            Fate::Moved => self.books.already_there += 1,
            Fate::Deleted if !self.sync.again => {
                // No message has UID 0, so later runs know without a download that it is gone.
                let gone = Pair { here: 0, flags: None, brought: false, is_fresh: false };
                self.record.pair(&self.folder.name, entry.uid, gone)?;
                self.books.deleted += 1;
            }
            Fate::Deleted | Fate::New => return Ok(false),
        }
        Ok(true)
    }

    /// Sends messages, and removes from `new` those that got an outcome.
    async fn send(
        &mut self,
        new: &mut BTreeMap<u32, NewMessage>,
        turn: String,
    ) -> Result<Option<String>, Stop> {
        let mut batches = Batches::new(self.sync.together);
        new.values().for_each(|it| batches.add(0, it.size, Some(it.wanted.clone())));
        batches.close_all();
        let (client, address, keeps_uids) = (self.sync.client, self.sync.address, self.keeps_uids);
        let goal = Goal { client, address, folder: self.here.clone(), keeps_uids, turn };
        let mut full = None;
        while let Some(batch) = batches.next(&[]) {
            let begun = Instant::now();
            let sent = batch.send(goal.clone()).await;
            self.books.gap(begun.elapsed());
            for (uid, here) in sent.placed {
                let Some(NewMessage { flags, size, .. }) = new.remove(&uid) else { continue };
                let dropped = sent.dropped.iter().find(|(of, _)| *of == here);
                let flags = flags.without(dropped.map_or(&[][..], |(_, keywords)| keywords));
                let flags = Some(self.record.flags.id(flags));
                let pair = Pair { here, flags, brought: true, is_fresh: true };
                self.record.pair(&self.folder.name, uid, pair)?;
                // Also where a node that failed had stored it, and another one says so.
                self.books.store(&self.path, size);
            }
            self.record.flush()?;
            self.books.adapted.extend(sent.adapted);
            self.books.renumbered.extend(sent.is_renumbered.then(|| self.path.clone()));
            for (origin, why) in sent.failed {
                new.retain(|_, message| message.wanted.origin() != origin);
                self.books.skip(origin, why);
            }
            full = full.or(sent.full);
            sent.stopped.map_or(Ok(()), Err)?;
        }
        Ok(full)
    }
}
