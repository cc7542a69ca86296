//! Flags, keywords, and removal.

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::request::text::need_folder_id;
use dag_types::probe;
use mailbox::Outcome;
use mailbox::command::{Expunge, FlagAction, StoreFlags, id_bytes};
use tokio::time::Instant;

use super::list::{ranges, uid_set};
use super::meta::{flags_of, visible};
use super::news::HERE;
use super::{Carried, MailboxServer, unexpected, unless_rejected};

impl MailboxServer {
    pub(super) async fn flags(
        &self,
        request: api::StoreFlagsRequest,
        deadline: Instant,
    ) -> Result<api::StoreFlagsResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let action = action(request.operation())?;
        let store = StoreFlags {
            mailbox_id: id_bytes(place.mailbox),
            folder: need_folder_id(&request.folder_id)?,
            expected_uid_validity: request.expected_uid_validity,
            uids: ranges(&need_uids(request.uids.as_ref())?),
            action: action.into(),
            system_flags: request.system_flags,
            keywords: request.keywords,
            unchanged_since: request.unchanged_since,
            pop3_ids: request.pop3_ids.into_iter().map(|it| (it.uid, it.id)).collect(),
        };
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, store, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::FlagsStored(stored) = outcome else {
            return Err(unexpected(place.database));
        };
        let mut messages = Vec::new();
        if request.with_flags {
            let uids =
                uid_set(&[&stored.changed[..], &stored.unchanged, &stored.modified].concat());
            let (folder, actor) =
                (need_folder_id(&request.folder_id)?, super::actor(request.mailbox.as_ref()));
            // This copy has applied the change.
            let read = self.read(place, Some(&HERE), deadline, move |view| {
                // A move may have sealed the mailbox since. Its rows are then those that the new database begins
                // with. Once they are gone, the caller repeats the request there.
                if !mailbox::query::has_all_rows(&view, place.mailbox)? {
                    return Err(super::moved(place).into());
                }
                match unless_rejected(visible(view, place, folder, &actor, 0))? {
                    Some(_) => Ok(flags_of(view, place, folder, uids.iter())?),
                    None => Ok(Vec::new()),
                }
            });
            // No refusal may follow a change.
            messages = read
                .await
                .map_err(|problem| Problem::new(Reason::OutcomeUnknown, problem.message))?
                .value;
        }
        let token = Some(token.into());
        let news = self.news(request.mailbox.as_ref(), token.as_ref(), deadline).await;
        Ok(api::StoreFlagsResponse {
            messages,
            changed: Some(uid_set(&stored.changed)),
            unchanged: Some(uid_set(&stored.unchanged)),
            modified: Some(uid_set(&stored.modified)),
            modseq: stored.modseq,
            token,
            news,
            replayed,
        })
    }

    pub(super) async fn expunge(
        &self,
        request: api::ExpungeMessagesRequest,
        deadline: Instant,
    ) -> Result<api::ExpungeMessagesResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let expunge = Expunge {
            mailbox_id: id_bytes(place.mailbox),
            folder: need_folder_id(&request.folder_id)?,
            expected_uid_validity: request.expected_uid_validity,
            uids: ranges(&need_uids(request.uids.as_ref())?),
            only_deleted: request.only_deleted,
            beyond_recovery: request.beyond_recovery,
        };
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, expunge, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::Expunged(expunged) = outcome else {
            return Err(unexpected(place.database));
        };
        if !replayed && !probe::is_mailbox(&place.mailbox.0) {
            let messages = expunged.vanished.iter().map(|it| u64::from(it.last - it.first) + 1);
            self.node.calls.expunged(place.database, messages.sum());
        }
        let token = Some(token.into());
        let news = self.news(request.mailbox.as_ref(), token.as_ref(), deadline).await;
        Ok(api::ExpungeMessagesResponse {
            vanished: Some(uid_set(&expunged.vanished)),
            modseq: expunged.modseq,
            token,
            news,
            replayed,
        })
    }
}

fn action(operation: api::FlagOperation) -> Result<FlagAction, BadMessage> {
    match operation {
        api::FlagOperation::Add => Ok(FlagAction::Add),
        api::FlagOperation::Remove => Ok(FlagAction::Remove),
        api::FlagOperation::Replace => Ok(FlagAction::Replace),
        api::FlagOperation::Unspecified => {
            Err(BadMessage { field: "operation", wanted: "add, remove or replace" })
        }
    }
}

/// A change without a set is no change of everything.
pub(super) fn need_uids(uids: Option<&api::UidSet>) -> Result<api::UidSet, BadMessage> {
    let uids = uids.filter(|uids| !uids.ranges.is_empty());
    let uids = uids.ok_or(BadMessage { field: "uids", wanted: "at least one range" })?;
    uids.validate()?;
    Ok(uids.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_names_its_messages_and_what_to_do() {
        assert!(action(api::FlagOperation::Unspecified).is_err());
        assert!(need_uids(None).is_err());
        assert!(need_uids(Some(&api::UidSet::default())).is_err());
        assert!(need_uids(Some(&api::UidSet::range(0, 3))).is_err());
        assert!(need_uids(Some(&api::UidSet::range(1, 3))).is_ok());
    }
}
