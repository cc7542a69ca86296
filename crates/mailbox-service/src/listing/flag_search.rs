//! Answers a search for system flags, such as SEARCH UNSEEN, from the remembered rows of a folder.

use std::time::Duration;

use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::query::Condition;
use dag_node::store::machine::ReadFault;
use tokio::time::Instant;

use super::rows::FolderRows;
use super::selection::Selection;
use crate::folder_cache::FolderState;

/// Well within an attempt.
const PAGE_TIME: Duration = Duration::from_millis(200);
const MATCHES_MAX: usize = 100_000;

/// The flags that a message must have, and those that it must not have.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct FlagSearch {
    with: u32,
    without: u32,
}

impl FlagSearch {
    /// None if the query has any other condition.
    pub fn of(query: &api::Query) -> Option<Self> {
        let single = |query: &api::Query| match query.condition {
            Some(Condition::Flags(flag)) if flag.is_power_of_two() => Some(flag),
            _ => None,
        };
        let none = Self::default();
        match query.condition.as_ref()? {
            Condition::AllOf(list) => list.queries.iter().try_fold(none, |all, query| {
                let Self { with, without } = Self::of(query)?;
                Some(Self { with: all.with | with, without: all.without | without })
            }),
            Condition::NoneOf(list) => list.queries.iter().try_fold(none, |all, query| {
                Some(Self { without: all.without | single(query)?, ..all })
            }),
            _ => Some(Self { with: single(query)?, ..none }),
        }
    }

    pub(crate) fn page(
        self,
        state: &FolderState<'_>,
        mut after: u32,
    ) -> Result<api::QueryMessagesResponse, ReadFault> {
        let (mut rows, all) = (FolderRows::open(state)?, Selection::new(None));
        let (mut page, mut uids) = (api::QueryMessagesResponse::default(), Vec::new());
        let end = Instant::now() + PAGE_TIME;
        loop {
            let batch;
            (batch, after) = rows.batch(&all, after)?;
            for row in batch {
                if row.system_flags & self.with == self.with && row.system_flags & self.without == 0
                {
                    uids.push(row.uid);
                    page.size_bytes += row.size;
                    page.highest_modseq = page.highest_modseq.max(row.modseq);
                }
                if uids.len() == MATCHES_MAX {
                    after = row.uid;
                    break;
                }
            }
            if after == 0 || uids.len() == MATCHES_MAX || Instant::now() >= end {
                let (count, uids) = (uids.len() as u32, Some(uids.into_iter().collect()));
                return Ok(api::QueryMessagesResponse {
                    count,
                    uids,
                    next_after_uid: after,
                    ..page
                });
            }
        }
    }
}
