//! Gets everything that a log holds out of its files, not only out of its index.
//!
//! A purge alone leaves entries in the segment that is being written, in segments that wait to be recycled, in the
//! unwritten part of recycled ones, and in the current body file. So the log first moves on to clean files. The
//! caller then purges through the last entry of the old ones, which deletes them.

use std::io;
use std::sync::atomic::Ordering;

use super::job::Work;
use super::{CopyLog, Done, LogFault, segment};

/// The files that a log has left behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldFiles {
    /// The last of the segments.
    pub(super) segment: u64,
    /// The last of the body files.
    pub(super) body_file: u64,
    /// The last entry in them.
    pub last: Option<u64>,
}

impl CopyLog {
    /// Continues in files that have never held an entry. Every entry that was appended before this call stays in
    /// the old ones, which [`Self::old_files`] names once `done` has been called.
    pub fn leave_files(&self, done: Done) {
        let log = self.clone();
        self.sync(Box::new(move |synced| match synced {
            Ok(()) => log.stop_recycling_and_roll(done),
            Err(fault) => done(Err(fault)),
        }));
    }

    /// The background thread alone recycles segments. Whatever it prepared earlier reaches the writer before the
    /// roll, which clears it, and whatever it prepares later is new.
    fn stop_recycling_and_roll(self, done: Done) {
        self.shared.volume.clone().background(move || {
            let shared = self.shared.clone();
            shared.erased_through.store(u64::MAX, Ordering::SeqCst);
            if let Err(error) = segment::trim_recycled(&**shared.volume.disk(), &shared.folder, 0) {
                return done(Err(LogFault::from_io("remove recycled segments", &error)));
            }
            let rolled: Done = Box::new(move |result| {
                if let (Ok(()), Some(old)) = (&result, self.old_files()) {
                    self.shared.erased_through.store(old.segment, Ordering::SeqCst);
                }
                done(result);
            });
            shared.request(rolled, |_| Work::Roll);
        });
    }

    /// The files that the last [`Self::leave_files`] left behind.
    pub fn old_files(&self) -> Option<OldFiles> {
        self.shared.writer().rolled
    }

    /// Whether all of them are gone from the log's directory, durably. Waits for the disk.
    pub fn has_deleted(&self, old: OldFiles) -> io::Result<bool> {
        let folder = self.shared.body_folder();
        let names = folder.disk.list(folder.path)?;
        if names.iter().filter_map(|name| segment::number(name)).any(|it| it <= old.segment)
            || folder.list()?.into_iter().any(|number| number <= old.body_file)
        {
            return Ok(false);
        }
        folder.disk.sync_dir(folder.path).map(|()| true)
    }
}
