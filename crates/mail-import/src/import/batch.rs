//! Mails that are stored by one request, in their order.
//!
//! Where a batch ends follows from the source alone, and its request's id from what is in it. So an import that
//! runs twice at the same time, or again while a request of a killed one is on its way, asks for the same.

use std::collections::{BTreeSet, HashSet, VecDeque};

use bytes::Bytes;
use dag_admin::words::hex;
use dag_api::limits::SINGLE_FRAME_BYTES_MAX;
use dag_client::v1::{AppendBatchItem, AppendBatchRequest, Folder, SystemFlag, UidSet};
use dag_client::{Append, Client, Error, Reason, Timestamp};

use super::known::{Content, content_of};
use super::{forms, keywords};
use crate::files::{Mail, Marks, Numbers};

/// Bytes of mails that wait for their batches to be full; beyond, the oldest goes as it is.
const OPEN_BYTES_MAX: usize = 16 << 20;

/// A sum of `SystemFlag` values.
pub fn system_flags(marks: &Marks) -> u32 {
    let Marks { seen, answered, flagged, deleted, draft, .. } = marks;
    let flags = [
        (seen, SystemFlag::Seen),
        (answered, SystemFlag::Answered),
        (flagged, SystemFlag::Flagged),
        (deleted, SystemFlag::Deleted),
        (draft, SystemFlag::Draft),
    ];
    flags.into_iter().filter(|(set, _)| **set).map(|(_, flag)| flag as u32).sum()
}

/// A mail to be stored.
#[derive(Debug, Clone)]
pub struct Wanted {
    origin: String,
    marks: Marks,
    bytes: Bytes,
    content: Content,
    /// The hash of its essence, if it comes from an mbox file and that is not its content.
    essence: Option<Content>,
    /// The numbers of its folder where it comes from, and its UID there.
    numbers: Option<(Numbers, u32)>,
    /// Its place among the identical messages of its folder, from 1.
    nth: u32,
}

impl Wanted {
    /// A mail of the source.
    pub fn new(mail: Mail, content: Content) -> Self {
        let Mail { origin, marks, numbers, content: bytes, is_from_mbox, .. } = mail;
        let essence = is_from_mbox.then(|| content_of(&forms::essence(&bytes)));
        let essence = essence.filter(|essence| *essence != content);
        Self { origin, marks, bytes: bytes.into(), content, essence, numbers, nth: 1 }
    }

    /// Marks it as a repetition of an identical message, so that it gets a request of its own.
    pub fn nth(self, nth: u32) -> Self {
        Self { nth, ..self }
    }

    /// Where it came from.
    pub fn origin(&self) -> &str {
        &self.origin
    }

    fn date(&self) -> Option<Timestamp> {
        let at = self.marks.received?;
        Some(Timestamp { seconds: at.as_second(), nanos: at.subsec_nanosecond() })
    }
}

/// Mails for one folder.
#[derive(Debug)]
pub struct Batch {
    /// The number of the folder.
    pub folder: u32,
    mails: Vec<Wanted>,
    /// Mails and bytes of this stretch of the source, with those that are there already.
    passed: (usize, usize),
}

/// Gathers mails into batches.
#[derive(Debug)]
pub struct Batches {
    together: usize,
    open: Vec<Batch>,
    full: VecDeque<Batch>,
}

impl Batches {
    /// At most so many mails are stored together.
    pub fn new(together: usize) -> Self {
        Self { together: together.max(1), open: Vec::new(), full: VecDeque::new() }
    }

    /// Takes the next mail of a folder; none where it is there already.
    pub fn add(&mut self, folder: u32, size: usize, mail: Option<Wanted>) {
        let place = self.open.iter().position(|batch| batch.folder == folder);
        let mut batch = match place {
            Some(place) => self.open.remove(place),
            None => Batch { folder, mails: Vec::new(), passed: (0, 0) },
        };
        let (count, bytes) = batch.passed;
        if count == self.together || (count > 0 && bytes + size > SINGLE_FRAME_BYTES_MAX) {
            self.close(std::mem::replace(
                &mut batch,
                Batch { folder, mails: Vec::new(), passed: (0, 0) },
            ));
        }
        batch.passed = (batch.passed.0 + 1, batch.passed.1 + size);
        batch.mails.extend(mail);
        self.open.push(batch);
        while self.open.iter().map(|batch| batch.passed.1).sum::<usize>() > OPEN_BYTES_MAX {
            let oldest = self.open.remove(0);
            self.close(oldest);
        }
    }

    fn close(&mut self, batch: Batch) {
        if !batch.mails.is_empty() {
            self.full.push_back(batch);
        }
    }

    /// There are no more mails.
    pub fn close_all(&mut self) {
        for batch in std::mem::take(&mut self.open) {
            self.close(batch);
        }
    }

    /// Whether a batch is to be sent.
    pub fn is_waiting(&self) -> bool {
        !self.full.is_empty()
    }

    /// The next batch for a folder that none is on its way to: mails keep their order.
    pub fn next(&mut self, busy: &[u32]) -> Option<Batch> {
        let place = self.full.iter().position(|batch| !busy.contains(&batch.folder))?;
        self.full.remove(place)
    }
}

/// What became of a batch.
#[derive(Debug, Default)]
pub struct Sent {
    /// The number of the folder.
    pub folder: u32,
    /// The mails that came in, and their sizes.
    pub stored: Vec<(Content, usize)>,
    /// The essence and the content of those that can have other forms.
    pub essences: Vec<(Content, Content)>,
    /// UIDs of mails where they come from, and the ones that they have here.
    pub placed: Vec<(u32, u32)>,
    /// A message did not get the UID that it asked for.
    pub is_renumbered: bool,
    /// Mails that an earlier request stored and that are gone since.
    pub gone: u64,
    /// Mails that an earlier request stored.
    pub there: u64,
    /// Which did not, and why.
    pub failed: Vec<(String, String)>,
    /// Origin and description of each message that came in without some of its keywords.
    pub adapted: Vec<(String, String)>,
    /// The keywords that those messages lost, by their UIDs here.
    pub dropped: Vec<(u32, Vec<String>)>,
    /// The mailbox takes no more.
    pub full: Option<String>,
    /// Nobody could say what became of it.
    pub stopped: Option<Error>,
    /// The UIDs that the latest request reported.
    latest: UidSet,
}

/// Where batches go.
#[derive(Clone)]
pub struct Goal<'a> {
    pub client: &'a Client,
    pub address: &'a str,
    pub folder: Folder,
    /// The folder has the numbers of the source.
    pub keeps_uids: bool,
    /// Distinguishes requests that are meant to store again what they stored before.
    pub turn: String,
}

impl Batch {
    /// The numbers that its folder has where it comes from.
    pub fn numbers(&self) -> Option<Numbers> {
        self.mails.iter().find_map(|mail| Some(mail.numbers?.0))
    }

    /// Where its mails came from.
    pub fn origins(&self) -> impl Iterator<Item = &str> {
        self.mails.iter().map(|mail| mail.origin.as_str())
    }

    /// Stores them. One that is refused does not hold the others up.
    pub async fn send(self, goal: Goal<'_>) -> Sent {
        let mut sent = Sent { folder: self.folder, ..Sent::default() };
        let large = self.mails.iter().any(|mail| mail.bytes.len() > SINGLE_FRAME_BYTES_MAX);
        if !large {
            match goal.store(&self.mails, &mut sent).await {
                Ok(()) => return sent,
                Err(error) if error.problem().is_none() => {
                    sent.stopped = Some(error);
                    return sent;
                }
                Err(_) => {}
            }
        }
        for mail in &self.mails {
            if let Some(full) = &sent.full {
                sent.failed.push((mail.origin.clone(), full.clone()));
                continue;
            }
            let stored = match goal.store_afresh(mail, &mut sent).await {
                Err(error) if keywords::may_be_the_cause(&error) => {
                    goal.store_with_some_keywords(mail, &mut sent).await
                }
                stored => stored,
            };
            if sent.stopped.is_some() {
                return sent;
            }
            let Err(error) = stored else { continue };
            let Some(problem) = error.problem() else {
                sent.stopped = Some(error);
                return sent;
            };
            if problem.reason == Reason::OverQuota {
                sent.full = Some(error.to_string());
            }
            sent.failed.push((mail.origin.clone(), error.to_string()));
        }
        sent
    }
}

impl Goal<'_> {
    /// Under which UID it is to be stored; 0: any. Of several sources of one folder only one gave it its numbers.
    fn uid(&self, mail: &Wanted) -> u32 {
        let is_its_own =
            |it: &(Numbers, u32)| self.keeps_uids && it.0.uid_validity == self.folder.uid_validity;
        mail.numbers.filter(is_its_own).map_or(0, |(_, uid)| uid)
    }

    /// Which UIDs mails got: their own where those were free, the others in their order.
    fn placed(&self, mails: &[Wanted], uids: &UidSet) -> Vec<(u32, u32)> {
        let own: HashSet<u32> = mails.iter().map(|mail| self.uid(mail)).collect();
        let (kept, new): (BTreeSet<u32>, BTreeSet<u32>) =
            uids.iter().partition(|uid| own.contains(uid));
        let mut new = new.into_iter();
        let place = |mail: &Wanted| {
            let uid = self.uid(mail);
            let here = if kept.contains(&uid) { Some(uid) } else { new.next() };
            Some((mail.numbers?.1, here?))
        };
        mails.iter().filter_map(place).collect()
    }

    fn request_id(&self, mails: &[Wanted]) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.folder.folder_id.as_bytes());
        hasher.update(&self.folder.uid_validity.to_be_bytes());
        hasher.update(self.turn.as_bytes());
        mails.iter().for_each(|mail| {
            // The same id with anything else in it would be refused.
            let (flags, date) =
                (system_flags(&mail.marks), mail.marks.received.map_or(0, |at| at.as_second()));
            hasher.update(&mail.content).update(&flags.to_be_bytes()).update(&date.to_be_bytes());
            hasher.update(&self.uid(mail).to_be_bytes());
            // Equal mails of one folder are several.
            hasher.update(&mail.numbers.map_or(0, |(_, uid)| uid).to_be_bytes());
            if mail.nth > 1 {
                hasher.update(b"#").update(&mail.nth.to_be_bytes());
            }
            mail.marks.keywords.iter().for_each(|name| {
                hasher.update(name.as_bytes()).update(b" ");
            });
        });
        format!("import-{}", hex(&hasher.finalize().as_bytes()[..16]))
    }

    async fn store_afresh(&self, mail: &Wanted, sent: &mut Sent) -> Result<(), Error> {
        match self.store_one(mail, sent).await {
            // A refusal is remembered for a day, whatever was mended since.
            Err(error) if error.problem().is_some() => {
                let turn = uuid::Uuid::new_v4().to_string();
                Goal { turn, ..self.clone() }.store_one(mail, sent).await
            }
            stored => stored,
        }
    }

    /// Stores a message without keywords, and then adds those that its folder accepts.
    async fn store_with_some_keywords(&self, mail: &Wanted, sent: &mut Sent) -> Result<(), Error> {
        let mut bare = mail.clone();
        let wanted = std::mem::take(&mut bare.marks.keywords);
        // Messages that differ only in their keywords need different requests.
        let goal = Goal { turn: format!("{} {}", self.turn, wanted.join(" ")), ..self.clone() };
        goal.store_afresh(&bare, sent).await?;
        let (folder, uids) = (&self.folder.folder_id, &sent.latest);
        match keywords::add_each(self.client, self.address, folder, uids, &wanted).await {
            Ok(dropped) if dropped.is_empty() => {}
            Ok(dropped) => {
                sent.adapted.push((mail.origin.clone(), keywords::describe(&dropped)));
                sent.dropped.extend(uids.iter().map(|uid| (uid, dropped.clone())));
            }
            // The message itself is stored and counted.
            Err(error) => sent.stopped = Some(error),
        }
        Ok(())
    }

    async fn store_one(&self, mail: &Wanted, sent: &mut Sent) -> Result<(), Error> {
        match mail.bytes.len() > SINGLE_FRAME_BYTES_MAX {
            true => self.store_large(mail, sent).await,
            false => self.store(std::slice::from_ref(mail), sent).await,
        }
    }

    async fn store(&self, mails: &[Wanted], sent: &mut Sent) -> Result<(), Error> {
        let message = |mail: &Wanted| AppendBatchItem {
            content: mail.bytes.clone(),
            system_flags: system_flags(&mail.marks),
            keywords: mail.marks.keywords.clone(),
            internal_date: mail.date(),
            uid: self.uid(mail),
        };
        let request = AppendBatchRequest {
            folder_id: self.folder.folder_id.clone(),
            messages: mails.iter().map(message).collect(),
            request_id: self.request_id(mails),
            ..AppendBatchRequest::default()
        };
        let answer = self.client.append_batch(self.address, request).await?;
        let uids = answer.uids.unwrap_or_default();
        self.account(mails, answer.replayed, uids, sent).await
    }

    async fn store_large(&self, mail: &Wanted, sent: &mut Sent) -> Result<(), Error> {
        let append = Append {
            folder_id: self.folder.folder_id.clone(),
            content: mail.bytes.clone(),
            system_flags: system_flags(&mail.marks),
            keywords: mail.marks.keywords.clone(),
            internal_date: mail.date(),
            expected_uid_validity: 0,
            request_id: Some(self.request_id(std::slice::from_ref(mail))),
        };
        let answer = self.client.append_under(self.address, append, self.uid(mail)).await?;
        let uids = UidSet::range(answer.uid, answer.uid);
        self.account(std::slice::from_ref(mail), answer.replayed, uids, sent).await
    }

    /// What an earlier request stored may be gone since.
    async fn account(
        &self,
        mails: &[Wanted],
        replayed: bool,
        uids: UidSet,
        sent: &mut Sent,
    ) -> Result<(), Error> {
        let mut placed = self.placed(mails, &uids);
        sent.latest = uids.clone();
        if !replayed {
            let mut kept = mails.iter().map(|mail| self.uid(mail)).filter(|uid| *uid != 0);
            sent.is_renumbered |= kept.any(|uid| !placed.contains(&(uid, uid)));
            sent.stored.extend(mails.iter().map(|mail| (mail.content, mail.bytes.len())));
            sent.essences.extend(mails.iter().filter_map(|it| Some((it.essence?, it.content))));
            sent.placed.append(&mut placed);
            return Ok(());
        }
        let count = mails.len() as u64;
        let page = self.client.list(self.address, &self.folder.folder_id, Some(uids), "").await?;
        let there = (page.messages.len() as u64).min(count);
        placed.retain(|(_, here)| page.messages.iter().any(|message| message.uid == *here));
        sent.placed.append(&mut placed);
        (sent.there, sent.gone) = (sent.there + there, sent.gone + count - there);
        Ok(())
    }
}
