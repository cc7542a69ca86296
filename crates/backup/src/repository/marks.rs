//! Writes and reads marks.

use backup_target::CONFIG;
use bytes::Bytes;
use dag_types::MailboxId;
use futures::stream::{self, StreamExt as _};

use super::walk::MEMBERS_AHEAD;
use super::{Object, Repository};
use crate::index::Index;
use crate::name::LAST_NUMBER;
use crate::{Damage, Error, Kind, Mark, Marks, ObjectName, Problem};

impl Repository {
    /// Uploads a mark, and then its receipt. An erasure takes effect at once for this handle.
    pub async fn write_mark(&self, mark: Mark) -> Result<Object, Error> {
        // With the number of a missing mark, it would hide that loss.
        let recorded = self.recorded_last_mark().await?;
        let recorded = recorded.max(self.last_receipt().await?);
        self.list_marks().await?;
        let number = LAST_NUMBER.min(self.last_mark().max(recorded).saturating_add(1));
        let kind = Kind::Mark { number, kind: mark.kind() };
        let index = Index { mark: Some(mark), ..Index::default() };
        let object = self.put(&self.sealer.seal(kind, index, Vec::new())).await?;
        self.write_receipt(number).await.map(|()| object)
    }

    /// The highest number that a mark is known to have had.
    pub fn last_mark(&self) -> u64 {
        self.listing().last_mark
    }

    /// Notes that the marks up to this number were written before the last listing started.
    pub(super) fn expect_marks(&self, last: u64) {
        let mut listing = self.listing_mut();
        listing.last_mark = listing.last_mark.max(last);
    }

    /// It does not read `config`, because a restore must work without that.
    async fn last_receipt(&self) -> Result<u64, Error> {
        let listed = self.shared.target.list(CONFIG, None).await?;
        Ok((*self.config).clone().with_receipts(&self.sealer.key, &listed).last_receipt)
    }

    /// Records outside `marks/` that a mark had this number, so that its loss is noticed even if no segment has
    /// followed it. It is safe to repeat.
    pub async fn write_receipt(&self, number: u64) -> Result<(), Error> {
        let (target, key) = (&self.shared.target, &self.sealer.key);
        let listed = target.list(CONFIG, None).await?;
        let number_of = |name: &str| self.config.number_of_receipt(key, name);
        if listed.iter().all(|it| number_of(&it.name) < Some(number)) && number > 0 {
            let content = Bytes::from_static(b"The name is the receipt for a mark.\n");
            target.put(&self.config.receipt(key, number), content).await?;
            // Every round lists the receipts, and only the newest counts. One that stays does no harm.
            let (now, lock) = (target.now().await?, self.config.lock_seconds as i64);
            for old in listed.iter().filter(|it| number_of(&it.name).is_some()) {
                if now.duration_since(old.received).as_secs() >= lock {
                    drop(target.delete(&old.name, &old.id).await);
                }
            }
        }
        Ok(())
    }

    /// Why these marks may not be all, if one is missing or unreadable. It may be a hold.
    pub fn doubt_about(&self, marks: &Marks) -> Option<String> {
        let is_missing = |it: &Problem| matches!(it, Problem::MissingMarks { .. });
        let missing = self.problems(0).into_iter().find(is_missing);
        marks.unreadable.first().map(ToString::to_string).or(missing.map(|it| it.to_string()))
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
        self.read_marks(|_| true).await
    }

    pub(super) async fn read_marks(
        &self,
        is_wanted: fn(&ObjectName) -> bool,
    ) -> Result<Marks, Error> {
        let names: Vec<_> = self.listing().marks().filter(is_wanted).collect();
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
