//! Evaluates the query of `QueryMessages` on a folder.
//!
//! One evaluator decides every result. A text condition is true, false or unknown according to the index, and the
//! message is read only if the whole query is still unknown. Without an index, every text condition is unknown.
//! A condition that needs a bad body stays unknown, and so may the query: that message is listed as damaged.
//!
//! | module | what it does |
//! | --- | --- |
//! | `plan` | folds the terms and orders the conditions |
//! | `verdicts` | asks the word segments |
//! | `shortlist` | finds the few messages that can match without walking the folder |
//! | `candidate` | decides whether one message matches, from its summary if that is enough |
//! | `term_set` | looks for many terms in one pass over a message |

mod candidate;
mod plan;
mod shortlist;
mod term_set;
mod verdicts;

use std::ops::ControlFlow;
use std::time::Duration;

use dag_api::mailbox::v1 as api;
use dag_types::MailboxId;
use mailbox::query::{self, Folder, Message, MessageFilter};
use storage::state::StateError;

use crate::store::index::CopyIndex;
use crate::store::machine::{ReadFault, View};
use candidate::Candidate;
pub use plan::Plan;
use verdicts::Verdicts;

/// The time for asking the index, and again for examining messages. Both are well within an attempt.
const STEP_TIME: Duration = Duration::from_millis(200);
/// Matches of a page.
const MATCHES_MAX: usize = 100_000;
/// Rows of messages that are read at a time.
const BATCH_ROWS: usize = 1_024;

/// A folder in one view, and what helps to search it.
pub struct Search<'s> {
    /// The rows and bodies.
    pub view: View<'s>,
    /// The owner of the folder.
    pub mailbox: MailboxId,
    /// The folder, as the view has it.
    pub folder: &'s Folder,
    /// Makes the search faster, and never changes its result.
    pub index: Option<&'s CopyIndex>,
    /// Fails once the caller has given up.
    pub check: &'s dyn Fn() -> Result<(), StateError>,
}

impl Search<'_> {
    /// The matches after a UID, as far as a page reaches. `elapsed` gives the time since the call began.
    pub fn page(
        &self,
        plan: &Plan,
        after_uid: u32,
        elapsed: &dyn Fn() -> Duration,
    ) -> Result<api::QueryMessagesResponse, ReadFault> {
        let has_time = || elapsed() < STEP_TIME;
        let index = self.index.filter(|_| !plan.terms.is_empty());
        let segments =
            index.map(|index| index.segments(self.view, self.mailbox, 0..=u64::MAX)).transpose()?;
        let verdicts = Verdicts::ask(segments.unwrap_or_default(), plan, &has_time);
        // Later pages walk the folder, so that no page repeats the reads of the first one.
        let shortlist = match after_uid {
            0 if !verdicts.is_empty() => shortlist::uids(self, plan, &verdicts, &has_time)?,
            _ => None,
        };
        let end = elapsed() + STEP_TIME;
        let mut summaries = None;
        let (mut page, mut uids) = (api::QueryMessagesResponse::default(), Vec::new());
        let mut examine = |messages: &[Message]| -> Result<ControlFlow<u32>, ReadFault> {
            for message in messages {
                let mut candidate = Candidate::new(self, plan, &verdicts, &mut summaries, message);
                let known = candidate.meets(&plan.root, false)?;
                match known.map_or_else(|| candidate.meets(&plan.root, true), |it| Ok(Some(it)))? {
                    Some(true) => {
                        uids.push(message.uid);
                        page.size_bytes += message.size;
                        page.highest_modseq = page.highest_modseq.max(message.modseq);
                    }
                    Some(false) => {}
                    None => page.damaged_uids.push(message.uid),
                }
                page.messages_read += u32::from(candidate.was_read());
                if uids.len() >= MATCHES_MAX || (known.is_none() && elapsed() >= end) {
                    return Ok(ControlFlow::Break(message.uid));
                }
            }
            Ok(match messages {
                [.., last] if elapsed() >= end => ControlFlow::Break(last.uid),
                _ => ControlFlow::Continue(()),
            })
        };
        let stop = match shortlist {
            Some(shortlist) => {
                examine(&query::get_messages(&self.view, self.mailbox, self.folder.id, shortlist)?)?
            }
            None => self.walk(plan, after_uid, examine)?,
        };
        Ok(api::QueryMessagesResponse {
            count: uids.len() as u32,
            uids: Some(uids.into_iter().collect()),
            next_after_uid: stop.break_value().unwrap_or(0),
            ..page
        })
    }

    fn walk(
        &self,
        plan: &Plan,
        after_uid: u32,
        mut examine: impl FnMut(&[Message]) -> Result<ControlFlow<u32>, ReadFault>,
    ) -> Result<ControlFlow<u32>, ReadFault> {
        let uids = plan.root.bounds().into_iter().collect();
        let (filter, mut after) = (MessageFilter { uids, ..Default::default() }, Some(after_uid));
        while after.is_some() {
            let Self { view, mailbox, folder, .. } = self;
            let batch =
                query::list_messages(view, *mailbox, folder.id, &filter, after, BATCH_ROWS)?;
            if let stop @ ControlFlow::Break(_) = examine(&batch.items)? {
                return Ok(stop);
            }
            after = batch.next;
        }
        Ok(ControlFlow::Continue(()))
    }
}
