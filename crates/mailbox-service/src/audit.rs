//! Which calls of front ends' methods the audit keeps: whatever operators and support do to somebody's mail. Those of
//! mail programs are too many, and the trace has what matters of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_node::cluster::access::audit_outbox::BegunChange;
use dag_node::cluster::access::{Admitted, Caller};
use dag_node::node::Node;
use dag_types::{DatabaseId, MailboxId, Role};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{MailboxServer, Place, respond};
use crate::queue::Ticket;

pub(super) const READ: &str = "read mail";
pub(super) const CHANGE: &str = "change mail";
/// A look at a mailbox's place, settings, quota or folders, which shows no message.
const VIEW: &str = "view mailbox";
const TRACE: &str = "trace mail";
/// A page of the trace that concerns more mailboxes is recorded as a look at their database.
const TRACED_MAILBOXES_MAX: usize = 10;

/// A call about somebody's mail.
pub(super) struct MailCall<'a> {
    pub deadline: Instant,
    node: &'a Arc<Node>,
    action: &'static str,
    /// Who makes it, and to what; none: the audit does not keep it.
    audited: Option<(Caller, Vec<String>)>,
    _ticket: Ticket,
}

/// A request that names mailboxes.
pub(super) trait AboutMail: Sync {
    /// The database and the ID of each, as the caller states them.
    fn mailboxes(&self) -> impl Iterator<Item = (u64, &String)>;

    /// What the audit calls them.
    fn objects(&self) -> Vec<String> {
        objects(self.mailboxes().map(|(_, id)| id))
    }

    /// The mailbox whose turn the request takes, which is the first one.
    fn turn(&self) -> Place {
        let first = self.mailboxes().next();
        first.map_or(Place::whole(DatabaseId(0)), |(database, id)| Place::claimed(database, id))
    }
}

impl MailboxServer {
    /// Begins a call when it is its turn. The audit keeps it if a person makes it.
    pub(super) async fn mail_call<T: AboutMail + prost::Message>(
        &self,
        request: &Request<T>,
        action: &'static str,
    ) -> Result<MailCall<'_>, Problem> {
        let (deadline, message) = (self.deadline(request), request.get_ref());
        let _ticket = self.enter(message.turn(), message.encoded_len(), deadline).await?;
        self.check_known(message, deadline).await?;
        let audited = person(request).map(|caller| (caller, request.get_ref().objects()));
        Ok(MailCall { deadline, node: &self.node, action, audited, _ticket })
    }

    /// Answers a call that shows a mailbox but none of its messages. If `viewer` is set, the answer is withheld
    /// unless the look is on record.
    pub(super) async fn answer_view<T>(
        &self,
        viewer: Option<Caller>,
        mailbox: Option<&api::MailboxRef>,
        result: Result<T, Problem>,
    ) -> Result<Response<T>, Status> {
        let Some(caller) = viewer.filter(|_| result.is_ok()) else { return respond(result) };
        let objects = objects(mailbox.map(|mailbox| &mailbox.mailbox_id));
        respond(Box::pin(self.node.audit_look(&caller, VIEW, &objects)).await.and(result))
    }

    /// Searches the trace. No mail program does that, so it is recorded even if roles are not enforced.
    pub(super) async fn audited_trace(
        &self,
        request: Request<api::SearchMessageTraceRequest>,
    ) -> Result<api::SearchMessageTraceResponse, Problem> {
        let (deadline, caller) = (self.deadline(&request), Caller::of(&request));
        let request = request.into_inner();
        let (database, named) = (request.database_id, objects([&request.mailbox_id]));
        let page = self.trace(request, deadline).await?;
        let objects = if !named.is_empty() {
            named
        } else if page.counts.is_empty() {
            traced(database, &page.events)
        } else {
            vec![format!("database {database}")]
        };
        Box::pin(self.node.audit_look(&caller, TRACE, &objects)).await?;
        Ok(page)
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
    matches!(role, Role::Operator | Role::Support | Role::Provisioner | Role::Recoverer)
        .then(|| Caller::of(request))
}

/// The caller, if it is support staff or calls through a delegate. Such a call is a look in itself, whereas an
/// operator's commands locate mailboxes and list folders on their way to something that is recorded anyway.
pub(super) fn support<T>(request: &Request<T>) -> Option<Caller> {
    let Admitted { role, person, .. } = request.extensions().get()?;
    (matches!(role, Some(Role::Support | Role::Recoverer)) || person.is_some())
        .then(|| Caller::of(request))
}

/// What a page of the trace has shown. All databases without a match are one object, so that a search of hundreds of
/// them does not push older events out of the audit log.
fn traced(database: u64, events: &[api::TraceEvent]) -> Vec<String> {
    let ids = events.iter().flat_map(|event| [&event.mailbox_id, &event.to_mailbox_id]);
    let mailboxes = objects(ids.collect::<BTreeSet<_>>());
    match mailboxes.len() {
        _ if events.is_empty() => vec!["databases without a match".to_owned()],
        1..=TRACED_MAILBOXES_MAX => mailboxes,
        _ => vec![format!("database {database}")],
    }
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
            fn mailboxes(&self) -> impl Iterator<Item = (u64, &String)> {
                self.mailbox.iter().map(|it| (it.database_id, &it.mailbox_id))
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
    ScanMessagesRequest SortMessagesRequest StoreFlagsRequest SyncFolderRequest ThreadMessagesRequest
    UpdateFolderRequest GetMailboxRequest GetQuotaRequest ReadManifestRequest
    UpdateMailboxRequest PlanItemRestoreRequest PurgeRecoverableItemsRequest
    ChangeScriptRequest ListScriptsRequest SettleOutgoingRequest TestScriptRequest
}

impl AboutMail for api::DeliverHeader {
    fn mailboxes(&self) -> impl Iterator<Item = (u64, &String)> {
        self.recipients.iter().map(|it| (self.database_id, &it.mailbox_id))
    }
}

impl AboutMail for api::DeliverMessageRequest {
    fn mailboxes(&self) -> impl Iterator<Item = (u64, &String)> {
        self.header.iter().flat_map(AboutMail::mailboxes)
    }
}

impl AboutMail for api::AppendMessageRequest {
    fn mailboxes(&self) -> impl Iterator<Item = (u64, &String)> {
        self.header.iter().flat_map(AboutMail::mailboxes)
    }
}

impl AboutMail for api::WatchMailboxesRequest {
    fn mailboxes(&self) -> impl Iterator<Item = (u64, &String)> {
        self.mailboxes.iter().flat_map(|it| &it.mailbox).map(|it| (it.database_id, &it.mailbox_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_of_the_trace_is_recorded_by_what_it_showed() {
        let event = |number: u8| api::TraceEvent {
            mailbox_id: MailboxId([number; 16]).to_string(),
            ..api::TraceEvent::default()
        };
        assert_eq!(traced(16, &[]), traced(17, &[]));
        assert_eq!(traced(16, &[event(1), event(1)]), [object(MailboxId([1; 16]))]);
        assert_eq!(traced(16, &(1..=11).map(event).collect::<Vec<_>>()), ["database 16"]);
        assert_eq!(traced(16, &[api::TraceEvent::default()]), ["database 16"]);
    }
}
