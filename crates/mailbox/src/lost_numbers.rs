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
//! built of it. A single mailbox that is restored from a snapshot jumps as it arrives, and one from a backup before it
//! is sent ([`crate::backup::prepare`]).
//!
//! A database that continues while another branch of its history is abandoned lost nothing itself, but clients know
//! the numbers of that branch, which has jumped. It passes them by commands: [`JumpDatabase`] before it serves again,
//! by the longest distance that the other branch can have covered, and [`JumpMailbox`] if an old copy of that branch
//! shows that this was not enough.
//!
//! A folder whose UIDs are nearly exhausted has no room for the jump, and gets a new UIDVALIDITY instead.
//!
//! A jump counts as a change of every message, because any of them may differ from what a client has seen. The rows
//! stay as they are, and reads report [`floor`] for messages with a lower mod-sequence.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Millis, Mutant, Write};

use crate::backup::Counters;
use crate::command::{
    BRANCHES_CONVERGE, JumpDatabase, JumpMailbox, OLD_COPIES_MERGE, PROPERTIES_MERGE, UidRange,
};
use crate::keys::{self, table};
use crate::limits;
use crate::records::{FolderRecord, JumpProgress, LostNumbers, LostUids, MailboxRecord};
use crate::transaction::{Stop, Transaction, decode};
use crate::view::MailboxView;

/// The least jump of a 32-bit counter.
const JUMP: u32 = 1 << 20;
/// Random bits of it.
const RANDOM_BITS: u32 = 24;
/// The longest jump of another branch, plus the numbers that it can have assigned afterwards.
const FOREIGN_JUMP: u32 = 2 * JUMP + (1 << RANDOM_BITS);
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
    let jump = Jump::beyond(0, random);
    let mut transaction = Transaction::begin(view, Millis(0))?;
    let next = match jump.mailboxes(&mut transaction, done) {
        Ok(next) => next,
        Err(Stop::Fault(fault)) => return Err(fault),
        Err(Stop::Rejected(_)) => unreachable!("nothing here can be refused"),
    };
    if done.is_none() {
        jump.uid_validity(&mut transaction);
    }
    Ok((transaction.finish(), next))
}

/// Notes in the mailboxes behind `done` what the rest of the old log has changed since their [`jump`], so that a
/// merge does not take it for a conflicting change. The UID ranges of those commands are forgotten, because they may
/// cover lost messages that the commands did not remove. Gives the same as [`jump`].
///
/// Folders get a new UIDVALIDITY only now, because the replayed entries expect the old one.
pub fn mark_replayed<V: MailboxView>(
    view: &V,
    done: Option<MailboxId>,
) -> Result<(Vec<Write>, Option<MailboxId>), V::Error> {
    let mut transaction = Transaction::begin(view, Millis(0))?;
    let next = for_mailboxes(&mut transaction, done, |transaction, id, mailbox| {
        if let Some((key, mut lost)) = of_mailbox(transaction, id)?.pop() {
            if keys::last_u64(&key) < mailbox.highest_modseq {
                lost.replayed_through = mailbox.highest_modseq;
            }
            lost.removed.clear();
            transaction.update(&key, &lost);
        }
        Ok(2 + renew_exhausted_folders(transaction, id)?)
    });
    match next {
        Ok(next) => Ok((transaction.finish(), next)),
        Err(Stop::Fault(fault)) => Err(fault),
        Err(Stop::Rejected(_)) => unreachable!("nothing here can be refused"),
    }
}

/// Whether a folder with this UIDNEXT has too few UIDs left for a jump to pass those that were lost.
pub fn lacks_room(uid_next: u32) -> bool {
    (u32::MAX - uid_next) / 4 < FOREIGN_JUMP
}

/// Gives a new UIDVALIDITY to each folder of a mailbox that [`lacks_room`]. Returns the number of all its folders.
fn renew_exhausted_folders<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
) -> Result<usize, Stop<V::Error>> {
    let all = keys::of_mailbox(table::FOLDER, id);
    let most = limits::FOLDERS_PER_MAILBOX.max as usize;
    let folders = transaction.scan::<FolderRecord>(&all, &keys::end_of(&all), most)?;
    let now = u32::try_from(transaction.now_ms() / 1_000).unwrap_or(0);
    for (key, folder) in folders.iter().filter(|(_, folder)| lacks_room(folder.uid_next)) {
        let last = &mut transaction.database.last_uid_validity;
        let uid_validity = folder.uid_validity.max(*last).max(now).saturating_add(1);
        *last = uid_validity;
        transaction.update(key, &FolderRecord { uid_validity, taken_over: 0, ..folder.clone() });
    }
    Ok(folders.len())
}

/// Visits the whole mailboxes behind `done` until the rows that `visit` reports fill a batch. Gives the last of them;
/// none: all have been visited.
fn for_mailboxes<'v, V: MailboxView>(
    transaction: &mut Transaction<'v, V>,
    done: Option<MailboxId>,
    mut visit: impl FnMut(
        &mut Transaction<'v, V>,
        MailboxId,
        MailboxRecord,
    ) -> Result<usize, Stop<V::Error>>,
) -> Result<Option<MailboxId>, Stop<V::Error>> {
    let mut from = match done {
        None => Bytes::from_static(&[table::MAILBOX]),
        Some(mailbox) => keys::end_of(&keys::mailbox(mailbox)),
    };
    let to = Bytes::from_static(&[table::MAILBOX + 1]);
    let mut rows = 0;
    while let Some((key, mailbox)) = transaction.scan(&from, &to, 1)?.pop() {
        let id = MailboxId(*key[1..].first_chunk().expect("a mailbox's key has its id"));
        rows += if is_whole(&mailbox) { visit(transaction, id, mailbox)? } else { 1 };
        if rows >= BATCH_ROWS {
            return Ok(Some(id));
        }
        from = keys::end_of(&key);
    }
    Ok(None)
}

/// Lets the counters of one mailbox jump that was brought back from an older state.
pub(crate) fn jump_mailbox<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    mailbox: MailboxRecord,
    random: u32,
) -> Result<(), Stop<V::Error>> {
    Jump::beyond(0, random).mailbox(transaction, id, mailbox).map(drop)
}

/// The distance of a restore from a backup, beyond that of an `earlier` one and the numbers assigned after it.
pub(crate) fn distance_of_restore(earlier: u32, random: u32) -> u32 {
    Jump::beyond(if earlier == 0 { 0 } else { earlier.saturating_add(JUMP) }, random).0
}

/// The writes that let a mailbox from a backup jump by a distance, starting at the highest counters that it ever had.
pub(crate) fn jump_restored<V: MailboxView>(
    view: &V,
    id: MailboxId,
    (highest, distance): (&Counters, u32),
    saved_at: Millis,
) -> Result<Vec<Write>, V::Error> {
    let mut transaction = Transaction::begin(view, saved_at)?;
    let jumped = transaction.need(&keys::mailbox(id)).and_then(|mailbox| {
        Jump(distance.max(JUMP)).mailbox_above(&mut transaction, id, mailbox, highest)?;
        // This does not depend on the time of the restore, so that a rerun sends the same rows.
        transaction.database.last_uid_validity =
            uid_validity_of_restore(highest.uid_validity, distance, saved_at);
        renew_exhausted_folders(&mut transaction, id)
    });
    match jumped {
        Ok(_) => Ok(transaction.finish()),
        Err(Stop::Fault(fault)) => Err(fault),
        Err(Stop::Rejected(_)) => unreachable!("nothing here can be refused"),
    }
}

/// The UIDVALIDITY counter after a restore from a backup.
pub(crate) fn uid_validity_of_restore(highest: u32, distance: u32, now: Millis) -> u32 {
    Jump(distance.max(JUMP)).uid_validity_after(highest, now.0)
}

/// Lets the next batch of mailboxes pass the jumps of other branches.
pub(crate) fn pass_foreign_jumps<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &JumpDatabase,
) -> Result<(), Stop<V::Error>> {
    let foreign_jumps = command.foreign_jumps;
    let missed = foreign_jumps.saturating_sub(transaction.database.foreign_jumps_passed);
    let progress = transaction.database.jumping.clone();
    // A delayed command must not disturb a longer jump that has started since.
    if missed == 0 || progress.as_ref().is_some_and(|it| it.foreign_jumps > foreign_jumps) {
        return Ok(());
    }
    let progress = progress.filter(|it| it.foreign_jumps == foreign_jumps);
    let done = progress.and_then(|it| MailboxId::from_slice(&it.done));
    let jump = Jump::beyond(missed.saturating_mul(FOREIGN_JUMP), command.random);
    let mut next = None;
    if !Mutant::ChosenBranchStaysBelow.planted() {
        if done.is_none() && transaction.database.mailboxes > 0 {
            jump.uid_validity(transaction);
        }
        next = jump.mailboxes(transaction, done)?;
    }
    let database = &mut transaction.database;
    database.jumping =
        next.map(|id| JumpProgress { foreign_jumps, done: Bytes::copy_from_slice(&id.0) });
    if next.is_none() {
        database.foreign_jumps_passed = foreign_jumps;
    }
    Ok(())
}

/// Lets a mailbox pass the counters of an old copy. All counters of a mailbox jump together, so the difference
/// between the mod-sequences shows how far the others have to jump.
pub(crate) fn pass_old_copy<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    command: &JumpMailbox,
) -> Result<(), Stop<V::Error>> {
    let last = &mut transaction.database.last_uid_validity;
    *last = command.uid_validity.max(*last);
    let mailbox = transaction.get::<MailboxRecord>(&keys::mailbox(id))?;
    let Some(mailbox) = mailbox.filter(is_whole) else { return Ok(()) };
    if mailbox.highest_modseq >= command.modseq || Mutant::ChosenBranchStaysBelow.planted() {
        return Ok(());
    }
    let ahead = (command.modseq - mailbox.highest_modseq) >> WIDE_BITS;
    let ahead = u32::try_from(ahead).unwrap_or(u32::MAX);
    Jump::beyond(ahead, command.random).mailbox(transaction, id, mailbox).map(drop)
}

/// A mailbox that is still arriving receives its counters from its source, and one that is being purged needs none.
fn is_whole(mailbox: &MailboxRecord) -> bool {
    !mailbox.is_arriving && !mailbox.is_going
}

struct Jump(u32);

impl Jump {
    /// The usual distance, added to that by which another branch may be ahead.
    fn beyond(ahead: u32, random: u32) -> Self {
        Self(ahead.saturating_add(JUMP + random % (1 << RANDOM_BITS)))
    }

    /// A lost folder's UIDVALIDITY is the second of its creation, however old the last one is.
    fn uid_validity<V: MailboxView>(&self, transaction: &mut Transaction<'_, V>) {
        let now_ms = transaction.now_ms();
        let last = &mut transaction.database.last_uid_validity;
        *last = self.uid_validity_after(*last, now_ms);
    }

    fn uid_validity_after(&self, last: u32, now_ms: u64) -> u32 {
        self.narrow(u32::try_from(now_ms / 1_000).unwrap_or(0).max(last))
    }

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
        for_mailboxes(transaction, done, |transaction, id, it| self.mailbox(transaction, id, it))
    }

    fn mailbox<V: MailboxView>(
        &self,
        transaction: &mut Transaction<'_, V>,
        id: MailboxId,
        mailbox: MailboxRecord,
    ) -> Result<usize, Stop<V::Error>> {
        let rows = self.mailbox_above(transaction, id, mailbox, &Counters::default())?;
        if transaction.version >= PROPERTIES_MERGE {
            renew_exhausted_folders(transaction, id)?;
        }
        Ok(rows)
    }

    /// Each counter jumps from its own value or from that in `highest`, whichever is greater.
    fn mailbox_above<V: MailboxView>(
        &self,
        transaction: &mut Transaction<'_, V>,
        id: MailboxId,
        mut mailbox: MailboxRecord,
        highest: &Counters,
    ) -> Result<usize, Stop<V::Error>> {
        let wide = |last: u64, highest: u64| self.wide(last.max(highest.min(limits::MODSEQ_MAX)));
        let after = mailbox.highest_modseq;
        let (last_email, stamp_ms) = (mailbox.last_email, transaction.now_ms());
        let mut lost = LostNumbers { after, last_email, stamp_ms, ..LostNumbers::default() };
        mailbox.highest_modseq = wide(after, highest.modseq);
        mailbox.last_email = wide(mailbox.last_email, highest.last_email);
        mailbox.last_item = wide(mailbox.last_item, highest.last_item);
        mailbox.last_folder = self.narrow(mailbox.last_folder.max(highest.last_folder));
        transaction.update(&keys::mailbox(id), &mailbox);
        let folders = keys::of_mailbox(table::FOLDER, id);
        let most = limits::FOLDERS_PER_MAILBOX.max as usize;
        let folders = transaction.scan::<FolderRecord>(&folders, &keys::end_of(&folders), most)?;
        let rows = folders.len() + 2;
        for (key, mut folder) in folders {
            let first = folder.uid_next;
            let known = highest.uid_next.get(&keys::last_u32(&key));
            folder.uid_next = self.narrow(known.map_or(first, |known| first.max(*known)));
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

/// The mod-sequence at which the last jump of a mailbox ended; 0 if it has never jumped. A reader who knows a lower
/// one may have seen changes that were lost, even if these did not advance its own mod-sequence: an untagged
/// VANISHED carries none (RFC 7162 3.2.10).
pub fn floor<V: MailboxView>(view: &V, mailbox: MailboxId) -> Result<u64, V::Error> {
    let mut from = keys::of_mailbox(table::LOST_NUMBERS, mailbox);
    let (to, mut floor) = (keys::end_of(&from), 0);
    loop {
        let rows = view.scan(&from, &to, REMEMBERED)?;
        if let Some((key, _)) = rows.last() {
            (floor, from) = (keys::last_u64(key), keys::after(key));
        }
        if rows.len() < REMEMBERED {
            return Ok(floor);
        }
    }
}

/// The bound of a conditional STORE, for comparison with stored mod-sequences. Every message has changed since a
/// mod-sequence below the [`floor`], and 0 fails for all of them (RFC 7162 3.1.3).
pub(crate) fn unchanged_since<V: MailboxView>(
    transaction: &Transaction<'_, V>,
    mailbox: MailboxId,
    bound: Option<u64>,
) -> Result<Option<u64>, Stop<V::Error>> {
    let Some(known) = bound.filter(|_| transaction.version >= BRANCHES_CONVERGE) else {
        return Ok(bound);
    };
    let floor = floor(transaction.before(), mailbox).map_err(Stop::Fault)?;
    Ok(Some(if known < floor { 0 } else { known }))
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
