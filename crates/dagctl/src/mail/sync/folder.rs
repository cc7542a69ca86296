//! One folder of an account: what there is to do, and doing it.

use std::collections::{BTreeMap, HashMap, HashSet};

use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_client::v1::{self, FlagOperation, MessageMeta, UidSet};
use dag_client::{Expunge, FlagChange};
use mail_files::{Mail, Marks, Numbers};
use mail_imap::{Folder, Listing, Session};

use super::merge::{Changes, Flags, Pair, merge};
use super::record::Record;
use super::{Stop, Sync};
use crate::mail::import::Report;
use crate::mail::import::batch::{Batches, Goal, Wanted, system_flags};
use crate::mail::import::known::{Content, content_of};
use crate::mail::import::mailbox::{Target, content};
use crate::mail::progress::Progress;

/// Mails that one request may change.
const CHANGED_TOGETHER: usize = 1_000;
/// Bytes that are read ahead of being stored.
const READ_BYTES_MAX: u64 = 8 << 20;
/// UIDs are kept free for mails that still come there while others come here. So no number ever names two.
const UIDS_FREE: u32 = 100_000;

/// A message of the mailbox that belongs to no mail of the server yet.
#[derive(Debug)]
struct Free {
    uid: u32,
    /// None where somebody changed or delivered it.
    flags: Option<Flags>,
}

/// What there is to do in a folder.
pub struct Task {
    /// None where the server has it no more.
    folder: Option<Folder>,
    name: String,
    listing: Listing,
    /// The mailbox's; none where it would be made.
    here: Option<v1::Folder>,
    levels: Vec<String>,
    path: String,
    number: u32,
    keeps_uids: bool,
    changes: Changes,
    free: HashMap<Content, Vec<Free>>,
}

type Mails = BTreeMap<u32, (Marks, Vec<u8>)>;

fn flags(message: &MessageMeta) -> Flags {
    Flags::new(message.system_flags, &message.keywords)
}

fn flags_there(marks: &Marks) -> Flags {
    Flags::new(system_flags(marks), &marks.keywords)
}

/// What it had when it came, if nobody changed it since.
fn untouched(message: &MessageMeta) -> Option<Flags> {
    let is_own = message.delivery_id.is_empty() && message.modseq == message.created_modseq;
    is_own.then(|| flags(message))
}

impl Task {
    /// Bytes of what comes in.
    pub fn bytes(&self) -> u64 {
        let size = |uid| self.listing.mails.get(uid).map_or(0, |mail| u64::from(mail.size));
        self.changes.bring.iter().map(size).sum()
    }

    fn origin(&self, uid: u32) -> String {
        format!("{} UID {uid}", self.path)
    }

    /// What can be read and stored together.
    fn chunks(&self, together: usize) -> Vec<Vec<u32>> {
        let (mut chunks, mut bytes) = (Vec::<Vec<u32>>::new(), 0);
        for uid in &self.changes.bring {
            let size = self.listing.mails.get(uid).map_or(0, |mail| u64::from(mail.size));
            match chunks.last_mut() {
                Some(last) if last.len() < together && bytes + size <= READ_BYTES_MAX => {
                    last.push(*uid);
                    bytes += size;
                }
                _ => {
                    chunks.push(vec![*uid]);
                    bytes = size;
                }
            }
        }
        chunks
    }
}

impl Sync<'_> {
    /// Finds out what there is to do in a folder.
    pub(super) async fn compare(
        &self,
        folder: Folder,
        listing: Listing,
        number: u32,
        target: &mut Target<'_>,
        record: &mut Record,
    ) -> Result<Task, Stop> {
        let (here, keeps_uids) = match self.plan {
            true => (target.find(number).cloned(), false),
            false => {
                let room = |it: Numbers| Numbers {
                    uid_next: (it.uid_next / UIDS_FREE).saturating_add(2).saturating_mul(UIDS_FREE),
                    ..it
                };
                let (here, keeps) = target.folder_with(number, listing.numbers.map(room)).await?;
                (Some(here), keeps)
            }
        };
        let mut task = Task {
            name: folder.name.clone(),
            folder: Some(folder),
            listing,
            here,
            levels: target.levels(number).to_vec(),
            path: target.path(number),
            number,
            keeps_uids,
            changes: Changes::default(),
            free: HashMap::new(),
        };
        self.look(&mut task, record).await?;
        Ok(task)
    }

    /// Folders that the server had when an earlier run looked.
    pub(super) async fn vanished(
        &self,
        tasks: &[Task],
        session: &mut Session,
        target: &mut Target<'_>,
        record: &mut Record,
    ) -> Result<Vec<Task>, Stop> {
        let listed: HashSet<&str> = tasks.iter().map(|task| task.name.as_str()).collect();
        let mut gone = Vec::new();
        for name in record.names().into_iter().filter(|name| !listed.contains(name.as_str())) {
            let Some(known) = record.folder(&name) else { continue };
            let (path, uid_validity) = (known.path.clone(), known.uid_validity);
            let number = target.number(&path);
            let Some(here) = target.find(number).cloned() else { continue };
            // A list may lack what can still be read.
            if session.has(&name).await? {
                continue;
            }
            let numbers = Some(Numbers { uid_validity, uid_next: 1 });
            let mut task = Task {
                folder: None,
                name,
                listing: Listing { numbers, ..Listing::default() },
                here: Some(here),
                levels: target.levels(number).to_vec(),
                path: target.path(number),
                number,
                keeps_uids: false,
                changes: Changes::default(),
                free: HashMap::new(),
            };
            self.look(&mut task, record).await?;
            gone.push(task);
        }
        Ok(gone)
    }

    /// Compares both sides of a folder.
    async fn look(&self, task: &mut Task, record: &mut Record) -> Result<(), Stop> {
        let here = task.here.clone().unwrap_or_default();
        let messages = match &task.here {
            Some(here) => self.client.list_all(self.address, &here.folder_id).await?,
            None => Vec::new(),
        };
        // Where UIDs do not last, nothing that was known of them counts.
        let now = || jiff::Timestamp::now().as_second() as u32;
        let uid_validity = task.listing.numbers.map_or_else(now, |it| it.uid_validity);
        let known = record.enter(&task.name, &task.levels, uid_validity, &here.folder_id)?.clone();

        let taken: HashSet<u32> = known.pairs.values().map(|pair| pair.here).collect();
        let mut free: BTreeMap<u32, &MessageMeta> = messages
            .iter()
            .filter(|message| !taken.contains(&message.uid))
            .map(|message| (message.uid, message))
            .collect();
        // An import of the server's files brought it, or a run whose record is lost.
        if here.uid_validity == uid_validity {
            for (uid, mail) in &task.listing.mails {
                let fits = |it: &&&MessageMeta| it.size == u64::from(mail.size);
                if !known.pairs.contains_key(uid) && free.get(uid).filter(fits).is_some() {
                    let flags = free.remove(uid).and_then(untouched);
                    let brought = known.wanted.contains(uid) && flags.is_some();
                    record.pair(&task.name, *uid, Pair { here: *uid, flags, brought })?;
                }
            }
        }
        for message in free.into_values() {
            let Some(content) = content(&message.blake3) else { continue };
            let known = Free { uid: message.uid, flags: untouched(message) };
            task.free.entry(content).or_default().push(known);
        }
        let there = task.listing.mails.iter().map(|(uid, mail)| (*uid, flags_there(&mail.marks)));
        let here = messages.iter().map(|message| (message.uid, flags(message))).collect();
        let known = record.folder(&task.name).map(|it| it.pairs.clone()).unwrap_or_default();
        task.changes = merge(&there.collect(), &known, &here);
        for uid in std::mem::take(&mut task.changes.forget) {
            record.forget(&task.name, uid)?;
        }
        if self.again {
            task.changes.bring.append(&mut task.changes.gone_here);
            task.changes.bring.sort_unstable();
        }
        Ok(())
    }

    /// Brings the new mails of a folder in.
    pub(super) async fn bring(
        &self,
        task: &mut Task,
        session: &mut Session,
        record: &mut Record,
        report: &mut Report,
        progress: &Progress,
    ) -> Result<(), Stop> {
        let Some(folder) = task.folder.clone() else { return Ok(()) };
        let listed = task.listing.mails.len();
        report.deleted += task.changes.gone_here.len() as u64;
        report.kept += task.changes.kept;
        report.already_there +=
            (listed - task.changes.bring.len() - task.changes.gone_here.len()) as u64;
        let too_large = |uid: &u32| {
            task.listing.mails.get(uid).is_some_and(|it| u64::from(it.size) > MESSAGE_BYTES_MAX)
        };
        let (large, fit): (Vec<u32>, Vec<u32>) =
            task.changes.bring.iter().copied().partition(too_large);
        task.changes.bring = fit;
        for uid in large {
            let limit = MESSAGE_BYTES_MAX >> 20;
            report.fail(task.origin(uid), format!("the message exceeds the limit of {limit} MiB"));
        }
        if self.plan {
            for uid in &task.changes.bring {
                report.store(&task.path, task.listing.mails[uid].size as usize);
            }
            return Ok(());
        }
        let mut chunks = task.chunks(self.together).into_iter();
        let Some(first) = chunks.next() else { return Ok(()) };
        session.enter(&folder, task.listing.numbers).await?;
        let (mut uids, mut mails) = (first.clone(), session.read(&first).await?);
        let mut missing = Vec::new();
        loop {
            missing.extend(uids.iter().filter(|uid| !mails.contains_key(uid)));
            let next = chunks.next();
            let ahead = async {
                match &next {
                    Some(next) => session.read(next).await.map(Some),
                    None => Ok(None),
                }
            };
            let (ahead, stored) =
                tokio::join!(ahead, self.store(task, mails, record, report, progress));
            stored?;
            let (Some(next), Some(read)) = (next, ahead?) else { break };
            (uids, mails) = (next, read);
        }
        if !missing.is_empty() {
            // Deleted meanwhile, or the server cannot read them itself.
            let listing = session.open_folder(&folder, false).await?;
            for uid in missing.into_iter().filter(|uid| listing.mails.contains_key(uid)) {
                let why =
                    "the server lists the message but does not return it; see the server's log";
                report.fail(task.origin(uid), why.to_owned());
            }
        }
        Ok(())
    }

    async fn store(
        &self,
        task: &mut Task,
        mails: Mails,
        record: &mut Record,
        report: &mut Report,
        progress: &Progress,
    ) -> Result<(), Stop> {
        let mut batches = Batches::new(self.together);
        let mut wanted = BTreeMap::new();
        let known = record.folder(&task.name).map(|it| it.wanted.clone()).unwrap_or_default();
        for (uid, (marks, bytes)) in mails {
            progress.add(bytes.len() as u64);
            let content = content_of(&bytes);
            if let Some(free) = task.free.get_mut(&content).and_then(Vec::pop) {
                let brought = known.contains(&uid) && free.flags.is_some();
                record.pair(
                    &task.name,
                    uid,
                    Pair { here: free.uid, flags: free.flags, brought },
                )?;
                report.already_there += 1;
                continue;
            }
            wanted.insert(uid, flags_there(&marks));
            let mail = Mail {
                origin: task.origin(uid),
                folders: Vec::new(),
                marks,
                // A server whose UIDs do not last still tells equal mails apart by them.
                numbers: Some((
                    task.listing.numbers.unwrap_or(Numbers { uid_validity: 0, uid_next: 1 }),
                    uid,
                )),
                content: bytes,
                weight: 0,
            };
            batches.add(task.number, mail.content.len(), Some(Wanted::new(mail, content)));
        }
        if wanted.is_empty() {
            return Ok(());
        }
        record.want(&task.name, wanted.keys().copied().collect())?;
        batches.close_all();
        while let Some(batch) = batches.next(&[]) {
            let begun = std::time::Instant::now();
            let sent = batch.send(self.goal(task)).await;
            report.gap(begun.elapsed());
            for (uid, here) in sent.placed {
                let flags = wanted.remove(&uid);
                record.pair(&task.name, uid, Pair { here, flags, brought: true })?;
                // Also where a node that failed had stored it, and another one says so.
                report.store(&task.path, task.listing.mails[&uid].size as usize);
            }
            report.deleted += sent.gone;
            sent.failed.into_iter().for_each(|(origin, why)| report.fail(origin, why));
            if let Some(error) = sent.stopped {
                return Err(error.into());
            }
            progress.tell(report.stored + report.already_there);
        }
        Ok(())
    }

    fn goal(&self, task: &Task) -> Goal<'_> {
        let turn = if self.again { uuid::Uuid::new_v4().to_string() } else { String::new() };
        Goal {
            client: self.client,
            address: self.address,
            folder: task.here.clone().unwrap_or_default(),
            keeps_uids: task.keeps_uids,
            turn,
        }
    }

    /// Gives mails the flags that they have there now.
    pub(super) async fn mark(
        &self,
        task: &Task,
        record: &mut Record,
        report: &mut Report,
    ) -> Result<(), Stop> {
        let mut groups: BTreeMap<&Flags, Vec<u32>> = BTreeMap::new();
        for (uid, flags) in &task.changes.mark {
            groups.entry(flags).or_default().push(*uid);
        }
        for (flags, uids) in groups {
            for some in uids.chunks(CHANGED_TOGETHER) {
                report.changed += some.len() as u64;
                if self.plan {
                    continue;
                }
                let change = FlagChange {
                    folder_id: task.here.clone().unwrap_or_default().folder_id,
                    uids: pairs(record, &task.name, some).map(|(_, pair)| pair.here).collect(),
                    operation: FlagOperation::Replace,
                    system_flags: flags.system,
                    keywords: flags.keywords.clone(),
                    unchanged_since: None,
                    expected_uid_validity: 0,
                    request_id: None,
                };
                self.client.store_flags(self.address, change).await?;
                let marked: Vec<(u32, Pair)> = pairs(record, &task.name, some).collect();
                for (uid, pair) in marked {
                    record.pair(&task.name, uid, Pair { flags: Some(flags.clone()), ..pair })?;
                }
            }
        }
        Ok(())
    }

    /// Deletes what was deleted or moved there, unless something is still to come in.
    pub(super) async fn remove(
        &self,
        task: &Task,
        record: &mut Record,
        report: &mut Report,
    ) -> Result<(), Stop> {
        if report.failed > 0 {
            return Ok(());
        }
        for some in task.changes.remove.chunks(CHANGED_TOGETHER) {
            report.removed += some.len() as u64;
            if self.plan {
                continue;
            }
            let uids: UidSet = pairs(record, &task.name, some).map(|(_, pair)| pair.here).collect();
            let folder_id = task.here.clone().unwrap_or_default().folder_id;
            let expunge = Expunge { folder_id, uids, ..Expunge::default() };
            self.client.expunge(self.address, expunge).await?;
            for uid in some {
                record.forget(&task.name, *uid)?;
            }
        }
        Ok(())
    }
}

fn pairs<'r>(
    record: &'r Record,
    name: &str,
    uids: &'r [u32],
) -> impl Iterator<Item = (u32, Pair)> + use<'r> {
    let folder = record.folder(name);
    uids.iter().filter_map(move |uid| Some((*uid, folder?.pairs.get(uid)?.clone())))
}
