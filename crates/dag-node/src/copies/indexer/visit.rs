//! What the indexer does with the files of one mailbox: it examines, builds, merges and erases them.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use dag_types::{DatabaseId, MailboxId, Millis};
use mail_index::Fault;
use mail_index::plan::{self, Outline};
use replication::OpenCopy;
use storage::disk::Disk;
use storage::state::StateRead;

use super::build::Built;
use super::output::{self, IndexError, Output};
use crate::copies::{CopyNode, snapshots};
use crate::store::index::coverage::{Build, Coverage};
use crate::store::index::ledger::Measure;
use crate::store::index::name::FileName;
use crate::store::index::rows::{self, MailboxFacts};
use crate::store::index::{IndexFolder, Kind, Segment, SummarySegment, WordSegment};
use crate::store::machine::View;

/// How long a build reads messages. Its view delays the replacement of the state, and it cannot yield to a burst.
const BUILD_TIME: Millis = Millis(300);

/// One mailbox of an open copy. The caller holds the folder's turn.
pub(super) struct Visit<'a> {
    pub node: &'a CopyNode,
    pub database: DatabaseId,
    pub copy: &'a OpenCopy,
    pub folder: &'a IndexFolder,
    pub mailbox: MailboxId,
}

/// A view, and the files that belong to it.
struct Examined {
    view: Arc<dyn StateRead>,
    coverage: Coverage,
}

impl Visit<'_> {
    /// Deletes the files that are stale, replaced or corrupt, and records the rest in the ledger.
    pub fn examine(&self) -> Result<(), IndexError> {
        self.tidy().map(drop)
    }

    /// Does one merge or one build. Returns false if neither is needed.
    pub fn work(&self, is_read: bool) -> Result<bool, IndexError> {
        let Some(examined) = self.tidy()? else { return Ok(false) };
        if let Some(inputs) = self.plan_merge(&examined)? {
            self.merge(examined, &inputs)?;
        } else if let Some(build) = examined.coverage.next_build(is_read) {
            self.build(examined, &build)?;
        } else {
            return Ok(false);
        }
        self.examine().map(|()| true)
    }

    /// Leaves nothing about the emails that are no longer in the mailbox, durably. A file that cannot be rewritten
    /// is deleted, so neither a full disk nor a corrupt file stops an erasure.
    pub fn erase(&self) -> Result<(), IndexError> {
        let (disk, directory) = (&*self.folder.disk, self.folder.path_of(self.mailbox));
        let files = |it: Examined| Kind::ALL.map(|kind| it.coverage.files(kind).to_vec()).concat();
        for name in self.tidy()?.map(files).unwrap_or_default() {
            if let Err(error) = self.erase_file(name) {
                if self.is_stopped() {
                    return Err(error);
                }
                let file = directory.join(name.to_string());
                let (db, path) = (self.database, file.display());
                tracing::info!(%db, %path, %error, "deleting an index file instead of rewriting it");
                remove(disk, &file)?;
            }
        }
        self.examine()?;
        // This also covers the files that earlier merges have deleted.
        Ok(sync_if_present(disk, &directory)?)
    }

    fn erase_file(&self, name: FileName) -> Result<(), IndexError> {
        let Some(examined) = self.tidy()?.filter(|it| it.coverage.contains(&name)) else {
            return Ok(());
        };
        if examined.coverage.is_ahead(&name) {
            return Err(Fault::Invalid("it is newer than the copy's state").into());
        }
        self.merge(examined, &[name])
    }

    fn tidy(&self) -> Result<Option<Examined>, IndexError> {
        let (disk, directory) = (&*self.folder.disk, self.folder.path_of(self.mailbox));
        self.delete_condemned(&directory)?;
        let view = self.copy.state().snapshot();
        let Some(facts) = MailboxFacts::read(View(&*view), self.folder.generation, self.mailbox)?
        else {
            if disk.exists(&directory)? {
                remove(disk, &directory)?;
            }
            self.folder.ledger.lock().record(self.mailbox, Measure::default(), false);
            return Ok(None);
        };
        let names = self.folder.list(&directory)?;
        let coverage = Coverage::new(facts, &self.node.settings.index, &names);
        for name in names {
            if !FileName::parse(&name).is_some_and(|name| coverage.contains(&name)) {
                remove(disk, &directory.join(name))?;
            }
        }
        let measure = Measure {
            word_bytes: coverage.bytes(Kind::Words),
            summary_bytes: coverage.bytes(Kind::Summaries),
            backlog: coverage.backlog(),
        };
        let may_merge = |kind| {
            coverage.is_wasteful(kind) || plan::next_merge(&outlines(&coverage, kind)).is_some()
        };
        let is_due = measure.backlog > 0 || Kind::ALL.into_iter().any(may_merge);
        self.folder.ledger.lock().record(self.mailbox, measure, is_due);
        Ok(Some(Examined { view, coverage }))
    }

    fn delete_condemned(&self, directory: &Path) -> io::Result<()> {
        let condemned = self.folder.ledger.lock().take_condemned(self.mailbox);
        for (name, fault) in condemned {
            let path = directory.join(name.to_string());
            if remove(&*self.folder.disk, &path)? && fault != Fault::OtherFormat {
                let (db, path) = (self.database, path.display());
                tracing::warn!(%db, %path, %fault, "deleted a corrupt index file; it will be rebuilt");
                self.folder.ledger.lock().damaged_files += 1;
            }
        }
        Ok(())
    }

    /// Counts the removed emails of each file only if the mailbox's counters show that many are gone.
    fn plan_merge(&self, examined: &Examined) -> Result<Option<Vec<FileName>>, IndexError> {
        let Examined { view, coverage } = examined;
        for kind in Kind::ALL {
            let mut outlines = outlines(coverage, kind);
            for outline in outlines.iter_mut().filter(|_| coverage.is_wasteful(kind)) {
                let live = self.live_emails(&**view, outline.first, outline.last)?.len() as u64;
                outline.removed = outline.emails.saturating_sub(live);
                if outline.removed > 0 && outline.removed >= live {
                    break;
                }
            }
            if let Some(range) = plan::next_merge(&outlines) {
                return Ok(Some(coverage.files(kind)[range].to_vec()));
            }
        }
        Ok(None)
    }

    fn live_emails(
        &self,
        view: &dyn StateRead,
        first: u64,
        last: u64,
    ) -> Result<Vec<u64>, IndexError> {
        Ok(rows::email_ids(View(view), self.mailbox, first..=last, usize::MAX)?)
    }

    fn build(&self, examined: Examined, build: &Build) -> Result<(), IndexError> {
        let floor = snapshots::floor(self.node);
        output::room(self.folder, floor)?;
        let end = self.node.boottime().0 + BUILD_TIME.0;
        let is_over = || self.is_stopped() || self.node.boottime().0 >= end;
        let (mailbox, seed) = ((self.mailbox, examined.coverage.facts), self.node.random() as u64);
        let mut built = Built::read(View(&*examined.view), mailbox, build, seed, &is_over)?;
        drop(examined);
        let is_stopped = || self.is_stopped();
        for &kind in &build.kinds {
            let output = Output::create(self.folder, self.mailbox, floor, &is_stopped)?;
            output.publish(built.name(kind), |sink| built.write(kind, sink))?;
            self.folder.ledger.lock().segments_built += 1;
        }
        Ok(())
    }

    /// Replaces adjacent files with one that lacks the removed emails. A single file that has none is only verified.
    fn merge(&self, examined: Examined, inputs: &[FileName]) -> Result<(), IndexError> {
        let (Some(first), Some(last)) = (inputs.first(), inputs.last()) else { return Ok(()) };
        let live = self.live_emails(&*examined.view, first.first, last.last)?;
        let name = FileName { last: last.last, ..*first };
        let position = examined.coverage.facts.position;
        drop(examined);
        match name.kind {
            Kind::Words => self.rewrite::<WordSegment>(inputs, name, &live, position),
            Kind::Summaries => self.rewrite::<SummarySegment>(inputs, name, &live, position),
        }
    }

    fn rewrite<S: Segment>(
        &self,
        inputs: &[FileName],
        name: FileName,
        live: &[u64],
        position: u64,
    ) -> Result<(), IndexError> {
        let mut keep = |id: u64| live.binary_search(&id).is_ok();
        let (mut segments, mut kept, mut is_shrinking) = (Vec::new(), 0, false);
        for input in inputs {
            // The next examination deletes an input that was reported.
            let file = self.folder.open(self.mailbox, *input)?;
            let Some(segment) = file.checked::<S>() else { return Ok(()) };
            let ids = segment.ids().and_then(|ids| match ids.len() as u64 == input.emails {
                true => Ok(ids),
                false => Err(Fault::Damaged("its emails do not match its name")),
            });
            let Ok(ids) = ids.inspect_err(|it| segment.file().report_damage(it)) else {
                return Ok(());
            };
            let count = ids.iter().filter(|id| keep(**id)).count();
            (kept, is_shrinking) = (kept + count as u64, is_shrinking || count < ids.len());
            segments.push(segment);
        }
        if inputs.len() == 1 && !is_shrinking {
            report_corrupt(&segments);
            return Ok(());
        }
        let (floor, is_stopped) = (snapshots::floor(self.node), || self.is_stopped());
        let position = if is_shrinking { position } else { 0 };
        let output = Output::create(self.folder, self.mailbox, floor, &is_stopped)?;
        let name = FileName { emails: kept, ..name };
        match output.publish(name, |sink| S::merge(&segments, position, &mut keep, sink)) {
            Ok(_) => self.folder.ledger.lock().merges += 1,
            Err(IndexError::Segment(fault)) if fault != Fault::Stopped => {
                if !report_corrupt(&segments) {
                    return Err(fault.into());
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn is_stopped(&self) -> bool {
        self.folder.is_closed() || self.node.stopping.is_cancelled()
    }
}

/// The files that may be merged, as far as their names tell.
fn outlines(coverage: &Coverage, kind: Kind) -> Vec<Outline> {
    let outline = |name: &FileName| {
        let FileName { first, last, emails, bytes, .. } = *name;
        Outline { first, last, emails, bytes, ..Outline::default() }
    };
    coverage.files(kind).iter().take_while(|name| !coverage.is_ahead(name)).map(outline).collect()
}

/// Reads the segments completely. Returns whether any was reported.
fn report_corrupt<S: Segment>(segments: &[S]) -> bool {
    let check = |it: &&S| it.check().inspect_err(|fault| it.file().report_damage(fault)).is_err();
    segments.iter().filter(check).count() > 0
}

/// Removes a file or a directory. Returns whether it existed.
pub(super) fn remove(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.list(path) {
        Ok(_) => disk.remove_dir_all(path).map(|()| true),
        Err(_) => match disk.remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            removed => removed.map(|()| true),
        },
    }
}

/// Makes the names in a directory durable, if it exists.
pub(super) fn sync_if_present(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    if disk.exists(directory)? { disk.sync_dir(directory) } else { Ok(()) }
}
