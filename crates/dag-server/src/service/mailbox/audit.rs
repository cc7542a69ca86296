//! Which calls of front ends' methods the audit keeps: whatever operators and support do to somebody's mail. Those of
//! mail programs are too many, and the trace has what matters of them.

use std::sync::Arc;

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_node::access::audit_outbox::BegunChange;
use dag_node::access::{Admitted, Caller};
use dag_node::node::Node;
use dag_types::{MailboxId, Role};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{MailboxServer, respond};

pub(super) const READ: &str = "read mail";
pub(super) const CHANGE: &str = "change mail";

/// A call about somebody's mail.
pub(super) struct MailCall<'a> {
    pub deadline: Instant,
    node: &'a Arc<Node>,
    action: &'static str,
    /// Who makes it, and to what; none: the audit does not keep it.
    audited: Option<(Caller, Vec<String>)>,
}

/// A request that names mailboxes.
pub(super) trait AboutMail {
    /// What the audit calls them.
    fn objects(&self) -> Vec<String>;
}

impl MailboxServer {
    /// Begins a call that the audit keeps if a person makes it.
    pub(super) fn mail_call<T: AboutMail>(
        &self,
        request: &Request<T>,
        action: &'static str,
    ) -> MailCall<'_> {
        let audited = person(request).map(|caller| (caller, request.get_ref().objects()));
        MailCall { deadline: self.deadline(request), node: &self.node, action, audited }
    }

    /// The same for one that no mail program makes, so that it is kept where roles are not enforced too.
    pub(super) fn support_call<T: AboutMail>(
        &self,
        request: &Request<T>,
        action: &'static str,
    ) -> MailCall<'_> {
        let audited = Some((Caller::of(request), request.get_ref().objects()));
        MailCall { audited, ..self.mail_call(request, action) }
    }
}

impl MailboxServer {
    /// Records a change of a mailbox as a whole before it is executed. A dry run gets no row.
    pub(super) async fn audit_change(
        &self,
        caller: &Caller,
        action: &str,
        mailbox: MailboxId,
        change: String,
    ) -> BegunChange {
        match self.anywhere.dry_run() {
            Some(_) => BegunChange::unrecorded(&self.node),
            None => self.node.audit_change(caller, action, object(mailbox), change).await,
        }
    }
}

impl MailCall<'_> {
    /// Answers, once what succeeded is on record.
    pub(super) async fn end<T>(&self, result: Result<T, Problem>) -> Result<Response<T>, Status> {
        if let Some((caller, objects)) = self.audited.as_ref().filter(|_| result.is_ok()) {
            Box::pin(self.node.audit_done(caller, self.action, objects)).await;
        }
        respond(result)
    }
}

/// The caller, if it calls as somebody who looks after mail.
pub(super) fn person<T>(request: &Request<T>) -> Option<Caller> {
    let role = Admitted::role_of(request)?;
    matches!(role, Role::Operator | Role::Support | Role::Provisioner).then(|| Caller::of(request))
}

/// A mailbox as the audit calls it.
pub(super) fn object(mailbox: MailboxId) -> String {
    format!("mailbox {mailbox}")
}

/// Of those texts that are ids of mailboxes: nothing else that a caller says gets into the control log.
fn objects<'a>(ids: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    ids.into_iter().filter_map(|id| dag_api::convert::mailbox_id(id).ok()).map(object).collect()
}

macro_rules! about_one_mailbox {
    ($($request:ident)*) => {$(
        impl AboutMail for api::$request {
            fn objects(&self) -> Vec<String> {
                objects(self.mailbox.iter().map(|mailbox| &mailbox.mailbox_id))
            }
        }
    )*};
}

about_one_mailbox! {
    AppendBatchRequest AppendHeader CopyMessagesRequest CreateFolderRequest DeleteFolderRequest
    ExpungeMessagesRequest FetchMessageRequest FetchMessagesRequest GetChangesRequest GetFolderChangesRequest
    GetFolderRightsRequest ListFoldersRequest ListMessagesRequest ListRecoverableItemsRequest
    ListSubscriptionsRequest LocateFolderRequest MoveMessagesRequest QueryMessagesRequest RenameInboxRequest
    RestoreRecoverableItemsRequest SearchMessagesRequest SetFolderRightsRequest SetSubscriptionRequest
    StoreFlagsRequest SyncFolderRequest UpdateFolderRequest
}

impl AboutMail for api::DeliverHeader {
    fn objects(&self) -> Vec<String> {
        objects(self.recipients.iter().map(|recipient| &recipient.mailbox_id))
    }
}

impl AboutMail for api::DeliverMessageRequest {
    fn objects(&self) -> Vec<String> {
        self.header.iter().flat_map(AboutMail::objects).collect()
    }
}

impl AboutMail for api::AppendMessageRequest {
    fn objects(&self) -> Vec<String> {
        self.header.iter().flat_map(AboutMail::objects).collect()
    }
}

impl AboutMail for api::WatchMailboxesRequest {
    fn objects(&self) -> Vec<String> {
        objects(self.mailboxes.iter().flat_map(|it| &it.mailbox).map(|it| &it.mailbox_id))
    }
}

impl AboutMail for api::SearchMessageTraceRequest {
    fn objects(&self) -> Vec<String> {
        let mailbox = objects([&self.mailbox_id]).pop();
        vec![mailbox.unwrap_or_else(|| format!("database {}", self.database_id))]
    }
}
