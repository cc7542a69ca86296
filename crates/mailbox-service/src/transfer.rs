//! Copy and move: all or none, in one entry.

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::request::text::need_folder_id;
use mailbox::command::{CopyMessages, MoveMessages, Transfer, id_bytes};
use mailbox::{Operation, Outcome};
use tokio::time::Instant;

use super::flags::need_uids;
use super::list::{ranges, uid_set};
use super::{Carried, MailboxServer, Place, locate, unexpected};

impl MailboxServer {
    pub(super) async fn copy(
        &self,
        request: api::CopyMessagesRequest,
        deadline: Instant,
    ) -> Result<api::CopyMessagesResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let copy: CopyMessages = self.way(place, &request, deadline).await?.into();
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, copy, deadline);
        let Carried { outcome, token, replayed } =
            carried.await.map_err(|it| self.blame_target(place, &request, it))?;
        let Outcome::Transferred(done) = outcome else { return Err(unexpected(place.database)) };
        let token = Some(token.into());
        let news = self.news(request.mailbox.as_ref(), token.as_ref(), deadline).await;
        Ok(api::CopyMessagesResponse {
            uid_validity: done.uid_validity,
            source: Some(uid_set(&done.source)),
            target: Some(uid_set(&done.target)),
            modseq: done.modseq,
            token,
            news,
            replayed,
        })
    }

    pub(super) async fn transfer(
        &self,
        request: api::MoveMessagesRequest,
        deadline: Instant,
    ) -> Result<api::MoveMessagesResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let request = api::CopyMessagesRequest {
            mailbox: request.mailbox,
            folder_id: request.folder_id,
            expected_uid_validity: request.expected_uid_validity,
            uids: request.uids,
            to_mailbox_id: request.to_mailbox_id,
            to_folder_id: request.to_folder_id,
            to_expected_uid_validity: request.to_expected_uid_validity,
            request_id: request.request_id,
        };
        let transfer: MoveMessages = self.way(place, &request, deadline).await?.into();
        let operation = Operation::from(transfer);
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, operation, deadline);
        let Carried { outcome, token, replayed } =
            carried.await.map_err(|it| self.blame_target(place, &request, it))?;
        let Outcome::Transferred(done) = outcome else { return Err(unexpected(place.database)) };
        let token = Some(token.into());
        let news = self.news(request.mailbox.as_ref(), token.as_ref(), deadline).await;
        Ok(api::MoveMessagesResponse {
            uid_validity: done.uid_validity,
            source: Some(uid_set(&done.source)),
            target: Some(uid_set(&done.target)),
            modseq: done.modseq,
            source_modseq: done.source_modseq,
            token,
            news,
            replayed,
        })
    }

    /// A caller would locate the source again for ever if it is the target that this database lacks.
    fn blame_target(
        &self,
        place: Place,
        request: &api::CopyMessagesRequest,
        problem: Problem,
    ) -> Problem {
        let is_here = |id| match locate::known_here(&self.node, id) {
            Ok(database) => Some(database == place.database),
            Err(problem) => (problem.reason == Reason::MailboxMoved).then_some(false),
        };
        let lacks_target = problem.reason == Reason::MailboxMoved
            && request.to_mailbox_id.parse().is_ok_and(|id| is_here(id) == Some(false))
            && is_here(place.mailbox) == Some(true);
        if !lacks_target {
            return problem;
        }
        BadMessage { field: "to_mailbox_id", wanted: "a mailbox in the same database" }.into()
    }

    async fn way(
        &self,
        place: Place,
        request: &api::CopyMessagesRequest,
        deadline: Instant,
    ) -> Result<Transfer, Problem> {
        let to_mailbox = match request.to_mailbox_id.as_str() {
            "" => bytes::Bytes::new(),
            id => id_bytes(dag_api::convert::mailbox_id(id)?),
        };
        let to_folder = match to_mailbox.is_empty() {
            true => {
                self.target_folder(request.mailbox.as_ref(), &request.to_folder_id, deadline)
                    .await?
            }
            false => need_folder_id(&request.to_folder_id)?,
        };
        Ok(Transfer {
            mailbox_id: id_bytes(place.mailbox),
            folder: need_folder_id(&request.folder_id)?,
            expected_uid_validity: request.expected_uid_validity,
            uids: ranges(&need_uids(request.uids.as_ref())?),
            to_mailbox_id: to_mailbox,
            to_folder,
            to_expected_uid_validity: request.to_expected_uid_validity,
        })
    }
}
