//! One visit to a folder: lists it, finds its folder in the mailbox, and opens its books.

use std::collections::HashMap;

use dag_client::v1;

use super::folder::Task;
use super::holdings::Holdings;
use super::listing::Entries;
use super::{Condition, Event, Run, Stop, Visit};
use crate::files::Numbers;
use crate::imap::{Account, Folder, Listing, State};
use crate::import::report::{Ignored, Mode, Report};

impl Run<'_> {
    /// Replaces the books of a folder with those of a new listing. If the folder can no longer be
    /// listed, its books stay and get a failure.
    pub(super) async fn visit(
        &mut self,
        account: &mut Account<'_>,
        folder: Folder,
        mut condition: Condition,
    ) -> Result<(), Stop> {
        let (name, origin) = (folder.name.clone(), format!("folder {}", folder.path.join("/")));
        let last = self.visits.remove(&name);
        self.listings += 1;
        if let Some(sightings) = &mut self.sightings {
            sightings.current = self.visits.values().map(|visit| visit.number).collect();
        }
        let (entries, listing) = self.list(account, &folder, &condition).await?;
        if let Condition::Present(state) = &mut condition {
            *state = listing.state;
        }
        let (number, books, removals) = (self.listings, Report::default(), Vec::new());
        let left_behind = last.as_ref().map_or(0, |last| last.left_behind);
        let mut visit = Visit {
            folder,
            condition,
            number,
            books,
            removals,
            left_behind,
            depends_on_others: false,
        };
        match (&listing.error, last) {
            (Some(error), Some(last)) if last.books.in_source > 0 => {
                visit = Visit { condition: visit.condition, ..last };
                visit.books.fail(origin, error.to_string());
            }
            (error, last) => {
                let books = &mut visit.books;
                if let Some(last) = last.filter(|_| self.sync.mode == Mode::Import) {
                    (books.changed, books.adapted) = (last.books.changed, last.books.adapted);
                    books.renumbered = last.books.renumbered;
                }
                let unlisted = u64::from(listing.state.exists.saturating_sub(listing.count));
                books.in_source = u64::from(listing.count - entries.elsewhere) + unlisted;
                books.ignore(Ignored::InAnotherFolder, entries.elsewhere.into());
                (self.sync.progress)(Event::Processed(unlisted));
                match error {
                    Some(error) if unlisted > 0 => {
                        books.skip_many(unlisted, &origin, error.to_string())
                    }
                    Some(error) => books.fail(origin, error.to_string()),
                    None => {}
                }
                let is_known = self.record.folders().contains_key(&name);
                let has_messages = listing.count > entries.elsewhere;
                // A view gets no folder for nothing, and neither does a folder that is unreadable.
                if has_messages || (error.is_none() && (is_known || !visit.folder.is_view())) {
                    self.work(account, &mut visit, entries, &listing).await?;
                }
            }
        }
        self.visits.insert(name, visit);
        Ok(())
    }

    async fn list(
        &mut self,
        account: &mut Account<'_>,
        folder: &Folder,
        condition: &Condition,
    ) -> Result<(Entries, Listing), Stop> {
        let error = match condition {
            Condition::Present(state) => {
                let views = self.sightings.as_mut().map(|sightings| (sightings, self.listings));
                let flags = &mut self.record.flags;
                return Ok(Entries::read(account, folder, *state, flags, views).await?);
            }
            Condition::Absent => None,
            Condition::Unreadable(error) => Some(error.clone()),
        };
        let uid_validity = self.record.folders().get(&folder.name).map(|known| known.uid_validity);
        let state = State { exists: 0, uid_validity, uid_next: None, highest_modseq: 0 };
        Ok((Entries::default(), Listing { state, count: 0, error }))
    }

    /// The folder of the mailbox, and whether it has the UIDs of the server.
    async fn place(
        &mut self,
        number: u32,
        condition: &Condition,
        last_uid: u32,
    ) -> Result<(v1::Folder, bool), dag_client::Error> {
        let (Condition::Present(state), Mode::Import) = (condition, self.sync.mode) else {
            return Ok((self.target.find(number).cloned().unwrap_or_default(), false));
        };
        let uid_next = state.uid_next.unwrap_or(0).max(last_uid.saturating_add(1));
        let highest_modseq = state.highest_modseq;
        let numbers = state.uid_validity.map(|uid_validity| Numbers {
            uid_validity,
            uid_next,
            highest_modseq,
        });
        self.target.folder_with(number, numbers).await
    }

    async fn work(
        &mut self,
        account: &mut Account<'_>,
        visit: &mut Visit,
        entries: Entries,
        listing: &Listing,
    ) -> Result<(), Stop> {
        let (sync, number) = (self.sync, self.number(&visit.folder));
        let path = self.target.path(number);
        let (here, keeps_uids) = match self.place(number, &visit.condition, entries.last_uid).await
        {
            Err(error) if error.problem().is_some() => {
                let (origin, why) = (format!("folder {path}"), error.to_string());
                match listing.count - entries.elsewhere {
                    0 => visit.books.fail(origin, why),
                    count => visit.books.skip_many(count.into(), &origin, why),
                }
                return Ok(());
            }
            place => place?,
        };
        // Where UIDs do not last, nothing that was known of them counts.
        let unique = || uuid::Uuid::new_v4().as_fields().0;
        // An empty folder has lost its messages under any UIDVALIDITY. A server gives an emptied
        // account new ones, which must not get it past the guard on deletions.
        let known = self.record.folders().get(&visit.folder.name).filter(|_| listing.count == 0);
        let known = known.map(|known| known.uid_validity);
        let uid_validity = known.or(listing.state.uid_validity).unwrap_or_else(unique);
        let (record, id) = (&mut self.record, &here.folder_id);
        record.enter(&visit.folder.name, self.target.levels(number), uid_validity, id)?;
        let holdings = match id.is_empty() {
            true => Holdings::default(),
            false => Holdings::read(sync.client, sync.address, id, record).await?,
        };
        let mut task = Task {
            sync,
            record,
            folder: &visit.folder,
            state: listing.state,
            here,
            path,
            keeps_uids,
            entries,
            holdings,
            books: &mut visit.books,
            markings: HashMap::new(),
            from_files: &mut self.from_files,
            depends_on_others: &mut visit.depends_on_others,
        };
        if listing.error.is_none() {
            visit.removals = task.removals()?;
        }
        visit.left_behind += task.books.kept;
        task.books.kept = visit.left_behind;
        let needed = task.compare().await?;
        task.transfer(account, needed, &mut self.moved).await?;
        task.mark().await
    }
}
