//! Which mails of a source a mailbox has. A mail is known by its content, so that it is there whichever way it
//! came.

use std::io;

use super::table::{Key, Table, Value};

/// The first half of a mail's BLAKE3.
pub type Content = [u8; 16];

/// Of these bytes.
pub fn content_of(bytes: &[u8]) -> Content {
    let mut content = Content::default();
    content.copy_from_slice(&blake3::hash(bytes).as_bytes()[..16]);
    content
}

/// What is to be done with a mail of the source. The number says that it is the n-th identical one of its folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// It is new.
    Store(u32),
    /// The folder has it.
    There,
    /// Another folder has it: see [`Known::settle`].
    Elsewhere(u32),
    /// The mailbox had it, and somebody deleted it.
    Deleted,
}

/// What became of a mail that was elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settled {
    /// Somebody moved it to a folder in which the source does not have it.
    Moved,
    /// Somebody deleted it.
    Deleted,
    /// It is missing, and this folder has an identical one.
    CopyFrom(u32),
}

/// What is known of the mails of a mailbox and of the source. Each mail of the mailbox stands for at most one of
/// the source. Folders have numbers of the caller's.
#[derive(Debug, Default)]
pub struct Known {
    /// By content: mails of the mailbox that stand for none of the source yet; mails that were deleted; mails that
    /// the record of imports need not explain; and 1 + a folder that has one.
    totals: Table,
    /// By content and folder: mails that the folder has; the holder that is being read; how many that holder has
    /// had; and the most that any holder had.
    counts: Table,
    /// The contents that the mailbox had at any time before this run.
    earlier: Table,
    /// By essence: the content of a mail that was deleted.
    deleted_forms: Table,
    knows_any: bool,
}

fn key(content: Content, folder: u32) -> Key {
    let spread = u64::from(folder).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (u128::from_le_bytes(content) ^ u128::from(spread)).to_le_bytes()
}

/// Takes one from a count, if it has any.
fn take_one(count: &mut u32) -> bool {
    count.checked_sub(1).map(|less| *count = less).is_some()
}

impl Known {
    /// The mailbox has a mail in a folder.
    pub fn has(&mut self, content: Content, folder: u32) -> io::Result<()> {
        self.remember(content)?;
        self.counts.update(key(content, folder), |[there, ..]| *there += 1)?;
        self.totals.update(content, |[free, _, explained, place]| {
            (*free, *explained, *place) = (*free + 1, *explained + 1, folder + 1);
        })
    }

    /// Somebody deleted a mail, and it could be brought back.
    pub fn had(&mut self, content: Content) -> io::Result<()> {
        self.remember(content)?;
        self.totals.update(content, |[_, deleted, explained, _]| {
            (*deleted, *explained) = (*deleted + 1, *explained + 1);
        })
    }

    /// An earlier import brought a mail. If the mailbox neither has nor had it, it was deleted.
    pub fn came(&mut self, content: Content) -> io::Result<()> {
        self.remember(content)?;
        self.totals.update(content, |[_, deleted, explained, _]| {
            *deleted += u32::from(!take_one(explained));
        })
    }

    /// Notes the essence of a mail that [came](Self::came), if it was deleted.
    pub fn came_as(&mut self, essence: Content, content: Content) -> io::Result<()> {
        if self.totals.update(content, |[_, deleted, ..]| *deleted == 0)? {
            return Ok(());
        }
        let (words, _) = content.as_chunks::<4>();
        let value: Value = std::array::from_fn(|at| u32::from_ne_bytes(words[at]));
        self.deleted_forms.update(essence, |it| *it = value)
    }

    /// If another form of a mail was deleted, lets that deletion count for this content instead.
    pub fn inherit_deletion(&mut self, essence: Content, content: Content) -> io::Result<()> {
        let value = self.deleted_forms.update(essence, |it| *it)?;
        let mut form = Content::default();
        form.copy_from_slice(value.map(u32::to_ne_bytes).as_flattened());
        if value != [0; 4] && self.totals.update(form, |[_, deleted, ..]| take_one(deleted))? {
            self.totals.update(content, |[_, deleted, ..]| *deleted += 1)?;
        }
        Ok(())
    }

    fn remember(&mut self, content: Content) -> io::Result<()> {
        self.knows_any = true;
        self.earlier.update(content, |[is_known, ..]| *is_known = 1)
    }

    /// Whether the mailbox had any message before this run.
    pub fn knows_any(&self) -> bool {
        self.knows_any
    }

    /// Whether the mailbox had this message before this run.
    pub fn knows(&mut self, content: Content) -> io::Result<bool> {
        self.earlier.update(content, |[is_known, ..]| *is_known == 1)
    }

    /// Whether the folder had this message before this run.
    pub fn is_in(&mut self, content: Content, folder: u32) -> io::Result<bool> {
        self.counts.update(key(content, folder), |[there, ..]| *there > 0)
    }

    /// This run stores a mail in a folder, from which it can be copied.
    pub fn stores(&mut self, content: Content, folder: u32) -> io::Result<()> {
        self.totals
            .update(content, |[.., place]| *place = if *place == 0 { folder + 1 } else { *place })
    }

    /// Chooses for the next mail of the source. A mail that stands twice in one `holder` is two mails; from
    /// several holders it is one.
    pub fn choose(&mut self, content: Content, folder: u32, holder: u32) -> io::Result<Choice> {
        let new = self.counts.update(key(content, folder), |[there, current, seen, most]| {
            *seen = if *current == holder { *seen + 1 } else { 1 };
            *current = holder;
            let is_new = *seen > *most;
            *most = (*most).max(*seen);
            is_new.then_some((*seen, *seen <= *there))
        })?;
        let Some((nth, is_there)) = new else { return Ok(Choice::There) };
        self.totals.update(content, |[free, deleted, ..]| {
            if is_there {
                take_one(free);
                Choice::There
            } else if *free > 0 {
                Choice::Elsewhere(nth)
            } else if take_one(deleted) {
                Choice::Deleted
            } else {
                Choice::Store(nth)
            }
        })
    }

    /// Decides for a mail that was elsewhere, once the whole source has been chosen for.
    pub fn settle(&mut self, content: Content) -> io::Result<Settled> {
        self.totals.update(content, |[free, deleted, _, place]| {
            if take_one(free) {
                Settled::Moved
            } else if take_one(deleted) || *place == 0 {
                Settled::Deleted
            } else {
                Settled::CopyFrom(*place - 1)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Choice::{Deleted, Elsewhere, Store, There};
    use super::*;

    const A: Content = [1; 16];
    const INBOX: u32 = 0;
    const WORK: u32 = 1;

    /// A mailbox that has the mail in these folders, had it and was brought it so often.
    fn known(folders: &[u32], had: usize, came: usize) -> Known {
        let mut known = Known::default();
        folders.iter().for_each(|folder| known.has(A, *folder).expect("noted"));
        (0..had).for_each(|_| known.had(A).expect("noted"));
        (0..came).for_each(|_| known.came(A).expect("noted"));
        known
    }

    /// The choices for a source that has the mail in these folders and holders.
    fn choices(known: &mut Known, source: &[(u32, u32)]) -> Vec<Choice> {
        source
            .iter()
            .map(|(folder, holder)| known.choose(A, *folder, *holder).expect("chosen"))
            .collect()
    }

    #[test]
    fn a_mail_is_stored_once_from_several_files_and_twice_where_one_has_it_twice() {
        let source = [(INBOX, 1), (INBOX, 2), (INBOX, 2), (INBOX, 3)];
        assert_eq!(choices(&mut known(&[], 0, 0), &source), [Store(1), There, Store(2), There]);
    }

    #[test]
    fn a_second_run_finds_everything_there() {
        let mut known = known(&[INBOX, INBOX], 0, 2);
        assert_eq!(choices(&mut known, &[(INBOX, 1); 3]), [There, There, Store(3)]);
    }

    #[test]
    fn a_mail_in_two_folders_of_the_source_has_two_places_and_one_that_was_moved_has_not() {
        let both = [(INBOX, 1), (WORK, 2)];
        assert_eq!(choices(&mut known(&[], 0, 0), &both), [Store(1), Store(1)]);
        for (folders, came, settled) in [
            (&[WORK][..], 1, Settled::CopyFrom(WORK)),
            (&[WORK], 2, Settled::Deleted),
            (&[WORK, WORK], 2, Settled::Moved),
        ] {
            let mut known = known(folders, 0, came);
            assert_eq!(choices(&mut known, &both), [Elsewhere(1), There]);
            assert_eq!(known.settle(A).expect("settled"), settled);
        }
    }

    #[test]
    fn one_moved_mail_does_not_stand_for_two() {
        let mut known = known(&[WORK], 0, 1);
        assert_eq!(choices(&mut known, &[(INBOX, 1); 2]), [Elsewhere(1), Elsewhere(2)]);
        let settled = [(); 2].map(|()| known.settle(A).expect("settled"));
        assert_eq!(settled, [Settled::Moved, Settled::CopyFrom(WORK)]);
    }

    #[test]
    fn what_was_deleted_stays_away() {
        for (had, came) in [(1, 0), (0, 1), (1, 1)] {
            assert_eq!(choices(&mut known(&[], had, came), &[(INBOX, 1); 2]), [Deleted, Store(2)]);
        }
    }
}
