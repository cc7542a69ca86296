//! Counters jump over the numbers that a loss took back.
//!
//! A database that goes on from one copy (`dagctl db reform`) may lack entries whose answers clients know:
//! UIDs, mod-sequences, ids, UIDVALIDITYs. Given out again, they would name other mail, and a client that
//! deletes "UID 105" would hit it. So all counters move on, by as much as no lost tail is long, and by a
//! random part that is drawn once for the new generation: two generations that are made of one old copy, in
//! two sites, do not give out the same numbers either.
//!
//! ```text
//! mod-sequence  1 ........ 121 │ 122 ... lost or never given out ... │ 2 ^ 40 and more: new
//!                              └ after                          end ┘
//! ```
//! A reader who knows a number between the two knows mail that is not there, and has to read anew.
//!
//! This is no command: the first copy of the generation is changed before it opens, and all others are
//! built of it. A single mailbox that is restored from a snapshot jumps as it arrives.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Millis, Mutant, Write};

use crate::command::{OLD_COPIES_MERGE, UidRange};
use crate::keys::{self, table};
use crate::limits;
use crate::records::{FolderRecord, LostNumbers, LostUids, MailboxRecord};
use crate::transaction::{Stop, Transaction, decode};
use crate::view::MailboxView;

/// The least jump of a 32-bit counter.
const JUMP: u32 = 1 << 20;
/// Random bits of it.
const RANDOM_BITS: u32 = 24;
/// 64-bit counters jump so many times as far.
const WIDE_BITS: u32 = 20;
/// Rows that one batch changes, unless a single mailbox has more.
const BATCH_ROWS: usize = 10_000;
/// Losses of one mailbox that are looked at, and removals that are remembered of each.
pub(crate) const REMEMBERED: usize = 1_000;

/// Lets the counters of the next mailboxes behind `done` jump. Gives the writes, for one batch, and the last
/// of these mailboxes; none: all have jumped.
pub fn jump<V: MailboxView>(
    view: &V,
    random: u32,
    done: Option<MailboxId>,
) -> Result<(Vec<Write>, Option<MailboxId>), V::Error> {
    if Mutant::LostNumbersGivenAgain.planted() {
        return Ok((Vec::new(), None));
    }
    let jump = Jump(JUMP + random % (1 << RANDOM_BITS));
    let mut transaction = Transaction::begin(view, Millis(0))?;
    let next = match jump.mailboxes(&mut transaction, done) {
        Ok(next) => next,
        Err(Stop::Fault(fault)) => return Err(fault),
        Err(Stop::Rejected(_)) => unreachable!("nothing here can be refused"),
    };
    if done.is_none() {
        // A lost folder's UIDVALIDITY is the second of its creation, however old the last one is.
        let now = u32::try_from(transaction.now_ms() / 1_000).unwrap_or(0);
        let last = &mut transaction.database.last_uid_validity;
        *last = jump.narrow(now.max(*last));
    }
    Ok((transaction.finish(), next))
}

/// Lets the counters of one mailbox jump that was brought back from an older state.
pub(crate) fn jump_mailbox<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    mailbox: MailboxRecord,
    random: u32,
) -> Result<(), Stop<V::Error>> {
    Jump(JUMP + random % (1 << RANDOM_BITS)).mailbox(transaction, id, mailbox).map(drop)
}

struct Jump(u32);

impl Jump {
    /// However often a database loses something, numbers are left.
    fn narrow(&self, last: u32) -> u32 {
        last + self.0.min((u32::MAX - last) / 4)
    }

    fn wide(&self, last: u64) -> u64 {
        last + (u64::from(self.0) << WIDE_BITS).min((limits::MODSEQ_MAX - last) / 4)
    }

    fn mailboxes<V: MailboxView>(
        &self,
        transaction: &mut Transaction<'_, V>,
        done: Option<MailboxId>,
    ) -> Result<Option<MailboxId>, Stop<V::Error>> {
        let mut from = match done {
            None => Bytes::from_static(&[table::MAILBOX]),
            Some(mailbox) => keys::end_of(&keys::mailbox(mailbox)),
        };
        let to = Bytes::from_static(&[table::MAILBOX + 1]);
        let mut rows = 0;
        while let Some((key, mailbox)) = transaction.scan(&from, &to, 1)?.pop() {
            let id = MailboxId(*key[1..].first_chunk().expect("a mailbox's key has its id"));
            rows += self.mailbox(transaction, id, mailbox)?;
            if rows >= BATCH_ROWS {
                return Ok(Some(id));
            }
            from = keys::end_of(&key);
        }
        Ok(None)
    }

    fn mailbox<V: MailboxView>(
        &self,
        transaction: &mut Transaction<'_, V>,
        id: MailboxId,
        mut mailbox: MailboxRecord,
    ) -> Result<usize, Stop<V::Error>> {
        let after = mailbox.highest_modseq;
        let (last_email, stamp_ms) = (mailbox.last_email, transaction.now_ms());
        let mut lost = LostNumbers { after, last_email, stamp_ms, ..LostNumbers::default() };
        mailbox.highest_modseq = self.wide(after);
        mailbox.last_email = self.wide(mailbox.last_email);
        mailbox.last_item = self.wide(mailbox.last_item);
        mailbox.last_folder = self.narrow(mailbox.last_folder);
        transaction.update(&keys::mailbox(id), &mailbox);
        let folders = keys::of_mailbox(table::FOLDER, id);
        let most = limits::FOLDERS_PER_MAILBOX.max as usize;
        let folders = transaction.scan::<FolderRecord>(&folders, &keys::end_of(&folders), most)?;
        let rows = folders.len() + 2;
        for (key, mut folder) in folders {
            let first = folder.uid_next;
            folder.uid_next = self.narrow(first);
            let last = folder.uid_next - 1;
            lost.uids.push(LostUids { folder: keys::last_u32(&key), first, last, to_folder: 0 });
            folder.highest_modseq = mailbox.highest_modseq;
            transaction.update(&key, &folder);
        }
        transaction.insert(keys::lost_numbers(id, mailbox.highest_modseq), &lost);
        Ok(rows)
    }
}

/// The first mod-sequence behind a loss, for a reader who knows one that the loss took back.
pub(crate) fn behind<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    known: u64,
) -> Result<Option<u64>, V::Error> {
    let from = keys::lost_numbers(mailbox, known.saturating_add(1));
    let to = keys::end_of(&keys::of_mailbox(table::LOST_NUMBERS, mailbox));
    let Some((key, value)) = view.scan(&from, &to, 1)?.pop() else { return Ok(None) };
    let lost: LostNumbers = decode(&key, &value)?;
    Ok((known > lost.after).then(|| keys::last_u64(&key)))
}

/// The losses of a mailbox, the oldest first.
pub(crate) fn of_mailbox<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    mailbox: MailboxId,
) -> Result<Vec<(Bytes, LostNumbers)>, Stop<V::Error>> {
    let from = keys::of_mailbox(table::LOST_NUMBERS, mailbox);
    transaction.scan(&from, &keys::end_of(&from), REMEMBERED)
}

/// Remembers that a client expunged lost messages, or moved them `to_folder`. A range counts only if it ends among
/// them: who says `1:*` may never have seen them.
pub(crate) fn note_removed<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    (mailbox, folder): (MailboxId, u32),
    uids: &[UidRange],
    to_folder: u32,
) -> Result<(), Stop<V::Error>> {
    if transaction.version < OLD_COPIES_MERGE {
        return Ok(());
    }
    for (key, mut lost) in of_mailbox(transaction, mailbox)? {
        let Some(gap) = lost.uids.iter().find(|gap| gap.folder == folder).copied() else {
            continue;
        };
        let known = lost.removed.len();
        for range in uids.iter().filter(|range| gap.contains(folder, range.last)) {
            let first = range.first.max(gap.first);
            let removed = LostUids { folder, first, last: range.last, to_folder };
            if lost.removed.len() < REMEMBERED && !lost.removed.contains(&removed) {
                lost.removed.push(removed);
            }
        }
        if lost.removed.len() > known {
            transaction.update(&key, &lost);
        }
    }
    Ok(())
}
