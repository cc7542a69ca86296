//! Writes and reads marks.

use dag_types::MailboxId;
use futures::stream::{self, StreamExt as _};

use super::walk::MEMBERS_AHEAD;
use super::{Object, Repository};
use crate::index::Index;
use crate::name::LAST_NUMBER;
use crate::{Damage, Error, Kind, Mark, Marks, ObjectName};

impl Repository {
    /// Uploads a mark. An erasure takes effect at once for this handle.
    pub async fn write_mark(&self, mark: Mark) -> Result<Object, Error> {
        // With the number of a missing mark, it would hide that loss.
        let recorded = self.recorded_findings().await?.last_mark;
        self.list_marks().await?;
        let number = LAST_NUMBER.min(self.listing().last_mark.max(recorded).saturating_add(1));
        let kind = Kind::Mark { number, kind: mark.kind() };
        let index = Index { mark: Some(mark), ..Index::default() };
        self.put(&self.sealer.seal(kind, index, Vec::new())).await
    }

    pub(super) async fn list_marks(&self) -> Result<(), Error> {
        let listed = self.shared.target.list("marks/", None).await?;
        self.listing_mut().add(&self.sealer.key, &listed);
        Ok(())
    }

    /// Stops reporting that marks up to this number are missing or unreadable. An operator has made up for them.
    pub fn write_off_marks(&self, number: u64) {
        self.listing_mut().written_off_marks = number;
    }

    /// Reads all marks.
    pub async fn marks(&self) -> Result<Marks, Error> {
        let names: Vec<_> = self.listing().marks().collect();
        let reads: Vec<_> = names.into_iter().map(|name| self.read_mark(name)).collect();
        let mut results = stream::iter(reads).buffered(MEMBERS_AHEAD).boxed();
        let mut marks = Marks::default();
        while let Some((name, mark)) = results.next().await {
            let is_trusted = !self.listing().untrusted.contains(&name);
            match mark {
                Ok(Mark::Restore(restore)) if is_trusted => marks.restores.push(restore),
                Ok(Mark::Restore(restore)) => marks.untrusted_restores.push(restore),
                Ok(Mark::Hold(hold)) => marks.holds.push(hold),
                Ok(Mark::Erasure(erasure)) => marks.erasures.push(erasure),
                Err(error @ Error::Target(_)) => return Err(error),
                Err(_) if self.listing().is_written_off(&name) => {}
                Err(error) => marks.unreadable.extend(is_trusted.then_some(error)),
            }
        }
        Ok(marks)
    }

    async fn read_mark(&self, name: ObjectName) -> (ObjectName, Result<Mark, Error>) {
        let is_named =
            |mark: &Mark| matches!(name.kind, Kind::Mark { kind, .. } if kind == mark.kind());
        let mark = self.source(name).await.and_then(|source| {
            let mark = source.index.mark.clone().filter(is_named);
            mark.ok_or_else(|| {
                self.found(name, Damage::corrupt("it is not the mark that it is named"))
            })
        });
        (name, mark)
    }

    /// Whether a trusted mark erases this mailbox. Its rows and history then cannot be read.
    pub fn is_erased(&self, mailbox: MailboxId) -> bool {
        self.listing().erased.contains(&mailbox)
    }
}
