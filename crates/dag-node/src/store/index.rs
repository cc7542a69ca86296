//! The index of a copy: files that are derived from its mail, and that make searches and listings faster.
//!
//! ```text
//!  <copy's directory>/index/MAILBOX/INCARNATION-FIRST-LAST-EMAILS-BYTES.words
//!  <copy's directory>/index/MAILBOX/INCARNATION-FIRST-LAST-EMAILS-BYTES.summaries
//! ```
//! The directory listing is the only catalogue, and any file may be missing. This module gives readers the files
//! that are valid for their view. [`crate::copies::indexer`] writes them.
//!
//! | module | what it does |
//! | --- | --- |
//! | `name` | the kinds of files, and their names |
//! | `rows` | what a view says about a mailbox, including its incarnation |
//! | `coverage` | which files count, and which emails lack one |
//! | `segment` | opens a file and checks it against its name |
//! | [`summary_format`] | the version and the compression of summaries |
//! | `ledger` | the pending work and the statistics of a copy |

pub(crate) mod coverage;
pub(crate) mod ledger;
pub(crate) mod name;
pub(crate) mod rows;
pub(crate) mod segment;
pub mod summary_format;

use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dag_types::{Generation, MailboxId};
use storage::disk::{Disk, OpenMode, list_or_empty};
use tokio::sync::Notify;

use self::coverage::Coverage;
pub use self::ledger::IndexStatistics;
use self::ledger::SharedLedger;
use self::name::FileName;
pub use self::name::Kind;
use self::rows::MailboxFacts;
pub use self::segment::{Segment, SegmentFile, SummarySegment, WordSegment};
use crate::settings::Indexing;
use crate::store::machine::{ReadFault, View};

/// The index's directory, below the copy's own.
const FOLDER: &str = "index";
/// How often a reader lists the directory when merges keep replacing the files that it is about to open.
const LISTINGS: usize = 3;

/// The index directory of an open copy.
pub(crate) struct IndexFolder {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
    pub generation: Generation,
    pub ledger: Arc<SharedLedger>,
    /// Held for each step that changes files, from before its view is taken.
    turn: Mutex<()>,
    is_closed: AtomicBool,
}

impl IndexFolder {
    pub fn new(
        disk: Arc<dyn Disk>,
        copy: &Path,
        generation: Generation,
        wake: Arc<Notify>,
    ) -> Self {
        Self {
            disk,
            path: copy.join(FOLDER),
            generation,
            ledger: Arc::new(SharedLedger::new(wake)),
            turn: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Waits for the right to change files. `None` once the copy is closed.
    pub fn turn(&self) -> Option<MutexGuard<'_, ()>> {
        // A step that panicked has left at most a temporary file.
        let turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        (!self.is_closed()).then_some(turn)
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Interrupts the current step and waits for it. Afterwards the copy's directory can be moved away, and nothing
    /// creates it again.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        drop(self.turn());
    }

    pub fn path_of(&self, mailbox: MailboxId) -> PathBuf {
        self.path.join(mailbox.to_string())
    }

    /// The names in a directory, which need not exist.
    pub fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        list_or_empty(&*self.disk, folder)
    }

    /// Opens a file without reading it.
    pub fn open(&self, mailbox: MailboxId, name: FileName) -> io::Result<SegmentFile> {
        let path = self.path_of(mailbox).join(name.to_string());
        let file = self.disk.open(&path, OpenMode::Read)?;
        Ok(SegmentFile::new(file, mailbox, name, self.ledger.clone()))
    }
}

/// A reader's access to the index of a copy.
#[derive(Clone)]
pub struct CopyIndex {
    pub(crate) folder: Arc<IndexFolder>,
    pub(crate) settings: Indexing,
}

impl CopyIndex {
    /// The segments of a mailbox that are valid for this view and overlap `emails`, in ascending order. There may be
    /// gaps between them. Each contains every email that the view has in its range. Blocks.
    ///
    /// If emails are waiting to be indexed, the mailbox moves to the front of the queue. Only a fault of the view is
    /// an error: a file that cannot be used is left out.
    pub fn segments<S: Segment>(
        &self,
        view: View<'_>,
        mailbox: MailboxId,
        emails: RangeInclusive<u64>,
    ) -> Result<Vec<S>, ReadFault> {
        let mut segments = Vec::new();
        if !S::KIND.is_enabled(&self.settings) {
            return Ok(segments);
        }
        let Some(facts) = MailboxFacts::read(view, self.folder.generation, mailbox)? else {
            return Ok(segments);
        };
        for _ in 0..LISTINGS {
            segments.clear();
            let Ok(names) = self.folder.list(&self.folder.path_of(mailbox)) else { break };
            let coverage = Coverage::new(facts, &self.settings, &names);
            if coverage.next_build(true).is_some() {
                self.folder.ledger.notify(|ledger| ledger.want(mailbox));
            }
            let mut is_complete = true;
            let overlaps = |it: &&FileName| it.first <= *emails.end() && *emails.start() <= it.last;
            for name in coverage.files(S::KIND).iter().filter(overlaps) {
                match self.folder.open(mailbox, *name) {
                    Ok(file) => segments.extend(file.checked::<S>()),
                    Err(error) => is_complete &= error.kind() != ErrorKind::NotFound,
                }
            }
            if is_complete {
                break;
            }
        }
        // An older view can still have emails that were removed before the file was written.
        segments.retain(|segment: &S| segment.header().position <= facts.position);
        Ok(segments)
    }
}
