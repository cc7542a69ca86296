//! Makes the state of a new generation from what is readable of a failed copy, which stays as it is.
//!
//! ```text
//!  its tables ──► rows ── complete? ── no ──► the log has every entry? ── no ──► repaired
//!                             │ yes                 │ yes: start empty              │
//!  its log ───────────────────┴────► the readable entries are applied ◄─────────────┘
//!                                      ──► unreadable bodies become gaps ──► salvaged-<generation>-<replica>/
//! ```
//! A plan builds that directory to state the loss, and the first copy of the new generation takes it over.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_types::change::recount_digest;
use dag_types::{DatabaseId, Generation, LogId, ReplicaId, Write};
use mailbox::MailboxView;
use mailbox::salvage::{self, Fidelity, Losses, SalvageStore};
use replication::MachineFault;
use replication::reform::{Loss, level_salvaged, sole_member};
use seeding::{SeedFault, install, reform};
use storage::copy_directory::LOG;
use storage::log::remains::LogRemains;
use storage::state::gaps::scan_with_gaps;
use storage::state::salvage::{Pace, advance, write_bounded};
use storage::state::{self, Row, StateStore, gaps};

use crate::copies::CopyNode;
use crate::store::Opened;
use crate::store::closed::CopyFolder;
use crate::store::machine::{ReadFault, View, machine};

/// The beginning of the name of a salvaged state, in its database's folder.
pub const SALVAGED: &str = "salvaged-";
/// The tables below this one are those of `storage` and `replication`.
const FIRST_TABLE: u8 = 0x10;
/// A report lists no more mailboxes than this.
const LISTED_MAX: usize = 1_000;

/// Where the salvaged state of a copy waits.
pub fn salvaged_folder(copy: &CopyFolder) -> PathBuf {
    copy.within.join(format!("{SALVAGED}{}-{}", copy.generation, copy.replica))
}

/// What a salvaged state is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// It becomes the first copy of a generation, so it must give out no number twice.
    Serving,
    /// Its mail is read. It keeps its numbers as far as it can, and has the same ones whenever it is built again.
    Reading,
}

/// A state as [`mailbox::salvage`] works on it.
struct Workbench<'a> {
    state: &'a dyn StateStore,
    pace: Pace<'a>,
}

impl MailboxView for Workbench<'_> {
    type Error = ReadFault;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadFault> {
        Ok(gaps::get_with_gaps(self.state, key)?)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, ReadFault> {
        let rows =
            scan_with_gaps(from, to, limit, |from, to, limit| self.state.scan(from, to, limit))?;
        advance(self.pace, rows.iter().map(|(key, value)| key.len() + value.len()).sum())?;
        Ok(rows)
    }
}

impl SalvageStore for Workbench<'_> {
    fn write(&self, writes: Vec<Write>) -> Result<(), ReadFault> {
        Ok(write_bounded(self.state, writes)?)
    }
}

impl CopyNode {
    /// Builds the state in the new folder `into`, flushed and closed, and says what it lacks; blocks.
    pub fn salvage_copy(
        &self,
        copy: &CopyFolder,
        into: &Path,
        purpose: Purpose,
        pace: Pace<'_>,
    ) -> Result<(api::SourceReport, Fidelity), Box<dyn Error>> {
        let (disk, engine) = (&*self.store.disk, self.store.engine());
        let identity = self.store.root.copy_identity(copy.database, copy.generation, copy.replica);
        let old = install::copy_folder(&self.store.place_in(copy.within.clone()), &identity);
        // A state that was received from another node replaces the old one at the next opening.
        let next = old.join("state.next");
        let tables = if disk.exists(&next)? { next } else { old.join("state") };
        // The digest does not cover the applied position, which may be outdated unless every block was read.
        let mut is_position_sure = engine.salvage(&tables, into, pace)?;
        let mut state = engine.open(into)?;
        let has_mail = copy.database >= DatabaseId::FIRST_MAILBOX_DATABASE;
        let digest = if has_mail { None } else { recount_digest(&View(&*state), FIRST_TABLE)? };
        let mut is_exact = match has_mail {
            true => salvage::is_complete(&Workbench { state: &*state, pace })?,
            false => digest.is_none(),
        };
        let flushed = state::applied(&*state)?.map(|(at, _)| at);
        let read_log = |from| LogRemains::read(disk, &old.join(LOG), from, pace);
        let mut log = read_log(flushed.map_or(0, |at| at.index + 1))?;
        // Rows without a position belong to no known entry.
        is_exact &= flushed.is_some() || state.scan(&[0], &[FIRST_TABLE + 2], 1)?.is_empty();
        if !is_exact && log.has_first_entry {
            let whole = read_log(0)?;
            if whole.is_whole_through(flushed.map_or(0, |at| at.index)) {
                drop(state);
                disk.remove_dir_all(into)?;
                (state, log) = (engine.create(into)?, whole);
                (is_exact, is_position_sure) = (true, true);
            }
        }
        let bench = Workbench { state: &*state, pace };
        let mut losses = Losses::default();
        match (is_exact, has_mail) {
            (true, _) => {}
            (false, true) => losses = salvage::repair(&bench, self.retention_start())?,
            (false, false) => state.write(digest.into_iter().collect())?,
        }
        let committed = log.committed.into_iter().chain(flushed).max_by_key(|at| at.index);
        let (committed, random) = match purpose {
            Purpose::Serving => (committed, self.random() as u32),
            Purpose::Reading => (Some(LogId { term: u64::MAX, index: u64::MAX }), 0),
        };
        let loss = Loss { committed, random, marks_replayed: true };
        let tail_lost = log.is_tail_lost;
        let entries = log.into_entries(disk).map(|entry| {
            let entry = entry.map_err(|error| MachineFault::new(error.to_string()))?;
            advance(pace, entry.entry.payload.len())?;
            Ok(entry)
        });
        // Nobody watches what is applied here.
        let machine = machine(copy.database, &Arc::default());
        let lost_entries =
            level_salvaged(&*machine, entries, &*state, loss, is_exact && is_position_sure)?;
        let (last, _) = state::applied(&*state)?.ok_or("nothing of the copy is readable")?;
        let mut changed_at_ms = 0;
        if has_mail {
            salvage::finish(&bench, &mut losses)?;
            // A repair may have made the stamp up.
            if is_exact {
                changed_at_ms = mailbox::query::get_database(&bench).map_or(0, |it| it.stamp.0);
            }
        }
        state.flush()?;
        let fidelity = match (is_exact, is_position_sure && lost_entries == 0) {
            (true, true) => Fidelity::Exact,
            (true, false) => Fidelity::EntriesLost,
            (false, _) => Fidelity::RowsLost,
        };
        let report = api::SourceReport {
            generation: copy.generation.0,
            replica_id: copy.replica.0,
            last: Some(last.into()),
            lost_entries,
            tail_lost,
            rows_lost: !is_exact,
            changed_at_ms,
            ..report(&bench, losses)?
        };
        Ok((report, fidelity))
    }

    /// Opens the first copy of a generation, or makes it from the salvaged state of the copy `from`; blocks.
    pub(crate) fn open_salvaged(
        &self,
        database: DatabaseId,
        (generation, replica): (Generation, ReplicaId),
        path: &str,
        from: (Generation, ReplicaId),
    ) -> Result<Opened, SeedFault> {
        let (store, place) = (&self.store, self.store.place(database, path));
        let new = store.root.copy_identity(database, generation, replica);
        let installed = store.is_installed(&place, &new)?;
        let within = place.folder.clone();
        let old = CopyFolder { database, generation: from.0, replica: from.1, within };
        let directory = reform::begin(&place, &new, &*store.engine, |into| {
            // An interrupted attempt has used it up.
            if store.disk.rename(&salvaged_folder(&old), into).is_err() {
                let made = self.salvage_copy(&old, into, Purpose::Serving, &|_| true);
                made.map_err(|fault| SeedFault::Level { detail: fault.to_string() })?;
            }
            let state = store.engine.open(into)?;
            let position = sole_member(&*state, (replica, self.id()));
            Ok((state, position.map_err(|fault| fault.to_string())))
        })?;
        Ok(store.keep(directory, (!installed).then_some("reform")))
    }
}

fn report(view: &Workbench<'_>, losses: Losses) -> Result<api::SourceReport, ReadFault> {
    let mut affected = Vec::from_iter(losses.mailboxes);
    affected.sort_by_key(|(_, loss)| std::cmp::Reverse(loss.lost_messages + loss.bad_bodies));
    let listed = affected.iter().take(LISTED_MAX).map(|(id, loss)| {
        Ok(api::MailboxLoss {
            mailbox_id: id.0.to_vec().into(),
            address: salvage::address_of(view, *id)?.unwrap_or_default(),
            lost_messages: loss.lost_messages,
            bad_bodies: loss.bad_bodies,
            reset_messages: loss.reset_messages,
            reset_folders: loss.reset_folders,
            settings_lost: loss.settings_lost,
        })
    });
    Ok(api::SourceReport {
        bodies_read: losses.bodies,
        bad_bodies: losses.bad_bodies,
        all_bodies_read: true,
        lost_mailboxes: losses.lost_mailboxes,
        mailboxes: listed.collect::<Result<_, ReadFault>>()?,
        affected_mailboxes: affected.len() as u64,
        lost_messages: affected.iter().map(|(_, loss)| loss.lost_messages).sum(),
        ..api::SourceReport::default()
    })
}
