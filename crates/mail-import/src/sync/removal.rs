//! Deletes here what was deleted or moved on the server, if that is safe.

use dag_api::limits::MESSAGES_PER_CALL_MAX;
use dag_client::Expunge;

use super::record::Record;
use super::{Stop, Sync};
use crate::import::report::{Mode, Report};

/// So many messages may be deleted from a mailbox of any size.
const FEW: u64 = 5;

/// Whether deleting `count` of a mailbox's messages needs the operator's confirmation.
fn is_suspicious(count: u64, in_mailbox: u64, in_source: u64) -> bool {
    in_source == 0 || (count > FEW && count * 10 > in_mailbox)
}

impl Sync<'_> {
    /// `removals` has the UIDs there for each folder. The report must be complete otherwise.
    pub(super) async fn remove(
        &self,
        removals: &[(String, Vec<u32>)],
        record: &mut Record,
        report: &mut Report,
    ) -> Result<(), Stop> {
        let count: u64 = removals.iter().map(|(_, uids)| uids.len() as u64).sum();
        if count == 0 {
            return Ok(());
        }
        // What is missing may be the new place of a message that was moved.
        if report.check(Mode::Import).is_err() {
            report.deletions_postponed = count;
            return Ok(());
        }
        let folders = self.client.folders(self.address).await?;
        let now: u64 = folders.iter().map(|folder| folder.exists).sum();
        let before = now.saturating_sub(if self.mode == Mode::Import { report.stored } else { 0 });
        let is_confirmed = count <= self.allowed_deletions || self.mode == Mode::Verify;
        if !is_confirmed && is_suspicious(count, before, report.in_source) {
            report.deletions_refused = count;
            return Ok(());
        }
        report.removed = count;
        if self.mode != Mode::Import {
            return Ok(());
        }
        for (name, uids) in removals {
            for some in uids.chunks(MESSAGES_PER_CALL_MAX as usize) {
                let mut here = Vec::new();
                for uid in some {
                    here.extend(record.get(name, *uid)?.map(|pair| pair.here));
                }
                let folder_id = record.folders()[name].here.clone();
                let expunge =
                    Expunge { folder_id, uids: here.into_iter().collect(), ..Expunge::default() };
                self.client.expunge(self.address, expunge).await?;
                some.iter().try_for_each(|uid| record.forget(name, *uid))?;
                record.flush()?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_a_tenth_and_more_than_a_few_or_an_empty_source_need_confirmation() {
        assert!(!is_suspicious(10, 100, 90) && is_suspicious(11, 100, 89));
        assert!(!is_suspicious(5, 6, 1) && is_suspicious(6, 7, 1));
        assert!(is_suspicious(2, 2, 0));
    }
}
