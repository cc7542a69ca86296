//! The rest of the API: requests as they stand in `dag_client::v1`, sent to where the mailbox is.
//!
//! Each call fills in where the mailbox is (whoever the request's own reference names as actor
//! stays), and gives a change without a request id one of its own, so that all its attempts are one.

use dag_api::mailbox::v1::{
    AppendBatchRequest, AppendBatchResponse, ChangeScriptRequest, ChangeScriptResponse,
    CopyMessagesRequest, CopyMessagesResponse, CreateFolderRequest, CreateFolderResponse,
    DeleteFolderRequest, DeleteFolderResponse, FetchMessagesRequest, FetchMessagesResponse,
    GetChangesRequest, GetChangesResponse, GetFolderChangesRequest, GetFolderChangesResponse,
    GetFolderRightsRequest, GetFolderRightsResponse, GetMailboxRequest, GetMailboxResponse,
    GetQuotaRequest, GetQuotaResponse, ListFoldersRequest, ListFoldersResponse,
    ListMessagesRequest, ListMessagesResponse, ListRecoverableItemsRequest,
    ListRecoverableItemsResponse, ListScriptsRequest, ListScriptsResponse,
    ListSubscriptionsRequest, ListSubscriptionsResponse, LocateFolderRequest, LocateFolderResponse,
    MoveMessagesRequest, MoveMessagesResponse, PlanItemRestoreRequest, PlanItemRestoreResponse,
    PurgeRecoverableItemsRequest, PurgeRecoverableItemsResponse, QueryMessagesRequest,
    QueryMessagesResponse, ReadManifestRequest, ReadManifestResponse, RenameInboxRequest,
    RenameInboxResponse, RestoreRecoverableItemsRequest, RestoreRecoverableItemsResponse,
    ScanMessagesRequest, ScanMessagesResponse, SearchMessageTraceRequest,
    SearchMessageTraceResponse, SearchMessagesRequest, SearchMessagesResponse,
    SetFolderRightsRequest, SetFolderRightsResponse, SetSubscriptionRequest,
    SetSubscriptionResponse, SettleOutgoingRequest, SettleOutgoingResponse, SortMessagesRequest,
    SortMessagesResponse, StoreFlagsRequest, StoreFlagsResponse, SyncFolderRequest,
    SyncFolderResponse, TestScriptRequest, TestScriptResponse, ThreadMessagesRequest,
    ThreadMessagesResponse, UpdateFolderRequest, UpdateFolderResponse, UpdateMailboxRequest,
    UpdateMailboxResponse,
};

use dag_api::mailbox::v1::locate_mailbox_request::Mailbox as Subject;
use dag_types::DatabaseId;

use crate::ask::{Attempt, send};
use crate::client::Client;
use crate::error::{Error, Stop};
use crate::nodes::Whom;
use crate::places::{MailboxName, Place};
use crate::scope::is_from_passive_copy;

macro_rules! ask {
    ($client:expr, $ask:ident, $name:expr, $method:ident, $request:expr $(, $bytes:expr)?) => {{
        let call = |attempt: Attempt, place: Place| {
            let mut message = $request.clone();
            message.mailbox = $client.reference($request.mailbox.as_ref(), place);
            send!(attempt, $method, message)
        };
        $client.$ask(&$name.into(), $($bytes,)? call).await
    }};
}

macro_rules! reads {
    ($($(#[$doc:meta])* $name:ident => $method:ident($request:ty) -> $response:ty;)*) => {
        impl Client {$(
            $(#[$doc])*
            pub async fn $name(
                &self,
                name: impl Into<MailboxName>,
                request: $request,
            ) -> Result<$response, Error> {
                let scoped = &self.scoped_call(request.read.is_none());
                let call = |attempt: Attempt, place: Place| {
                    let mut message = request.clone();
                    message.mailbox = self.reference(request.mailbox.as_ref(), place);
                    let follow_up = scoped.options(place.database).map(|options| {
                        let mut message = message.clone();
                        message.read = Some(options);
                        message
                    });
                    async move {
                        let mut service = attempt.service.clone();
                        if let Some(follow_up) = follow_up {
                            let answer = service.$method(attempt.request(follow_up)).await?;
                            let answer = answer.into_inner();
                            if !is_from_passive_copy(answer.staleness.as_ref()) {
                                let token = answer.token.clone();
                                return Ok((answer, token));
                            }
                        }
                        scoped.count_barrier();
                        let answer = service.$method(attempt.request(message)).await?.into_inner();
                        let token = answer.token.clone();
                        Ok((answer, token))
                    }
                };
                let answer: $response = self.ask_mailbox(&name.into(), call).await?;
                scoped.finish(answer.token.as_ref());
                Ok(answer)
            }
        )*}
    };
}

macro_rules! changes {
    ($($(#[$doc:meta])* $name:ident => $method:ident($request:ty) -> $response:ty
        $(, unless $dry_run:ident)?;)*) => {
        impl Client {$(
            $(#[$doc])*
            pub async fn $name(
                &self,
                name: impl Into<MailboxName>,
                mut request: $request,
            ) -> Result<$response, Error> {
                let given = Some(request.request_id.as_str()).filter(|id| !id.is_empty());
                request.request_id = self.change_id(given);
                // A lost attempt of a dry run leaves no doubt about its outcome.
                $(if request.$dry_run {
                    return ask!(self, ask_mailbox, name, $method, request);
                })?
                ask!(self, change_mailbox, name, $method, request)
            }
        )*}
    };
}

reads! {
    /// The Sieve scripts, or one of them with its text.
    list_scripts => list_scripts(ListScriptsRequest) -> ListScriptsResponse;
    /// The mailbox as a whole, with the consistency that the request asks for.
    get_mailbox => get_mailbox(GetMailboxRequest) -> GetMailboxResponse;
    /// What is used and what may be.
    quota => get_quota(GetQuotaRequest) -> GetQuotaResponse;
    /// A page of folders.
    list_folders => list_folders(ListFoldersRequest) -> ListFoldersResponse;
    /// Subscribed names that are no folders.
    subscriptions => list_subscriptions(ListSubscriptionsRequest) -> ListSubscriptionsResponse;
    /// A page of what an export saves besides the messages.
    read_manifest => read_manifest(ReadManifestRequest) -> ReadManifestResponse;
    /// Who may do what with a folder.
    folder_rights => get_folder_rights(GetFolderRightsRequest) -> GetFolderRightsResponse;
    /// A page of messages.
    list_messages => list_messages(ListMessagesRequest) -> ListMessagesResponse;
    /// A page of messages that match.
    search => search_messages(SearchMessagesRequest) -> SearchMessagesResponse;
    /// All UIDs of a folder, or what changed in it.
    sync_folder => sync_folder(SyncFolderRequest) -> SyncFolderResponse;
    /// A page of messages with header fields and sections.
    fetch_messages => fetch_messages(FetchMessagesRequest) -> FetchMessagesResponse;
    /// A page of UIDs whose messages meet a condition.
    query => query_messages(QueryMessagesRequest) -> QueryMessagesResponse;
    /// A page of flags, dates, sizes and header fields, in columns.
    scan_messages => scan_messages(ScanMessagesRequest) -> ScanMessagesResponse;
    /// The UIDs of messages in the order of some keys.
    sort_messages => sort_messages(SortMessagesRequest) -> SortMessagesResponse;
    /// The UIDs of messages as threads.
    thread_messages => thread_messages(ThreadMessagesRequest) -> ThreadMessagesResponse;
    /// A page of what is different since a MODSEQ.
    changes => get_changes(GetChangesRequest) -> GetChangesResponse;
    /// A page of folders that are different since a MODSEQ.
    folder_changes => get_folder_changes(GetFolderChangesRequest) -> GetFolderChangesResponse;
    /// A page of what was expunged and can be restored.
    recoverable_items =>
        list_recoverable_items(ListRecoverableItemsRequest) -> ListRecoverableItemsResponse;
}

changes! {
    /// Changes settings: quota, retention, hold, owner.
    update_mailbox => update_mailbox(UpdateMailboxRequest) -> UpdateMailboxResponse;
    /// Makes a folder; [`Client::create_folder`] with all its fields.
    make_folder => create_folder(CreateFolderRequest) -> CreateFolderResponse;
    /// Renames or moves a folder, changes its special use or subscription.
    update_folder => update_folder(UpdateFolderRequest) -> UpdateFolderResponse;
    /// Deletes a folder with its messages.
    delete_folder => delete_folder(DeleteFolderRequest) -> DeleteFolderResponse;
    /// Moves the INBOX's messages to a new folder.
    rename_inbox => rename_inbox(RenameInboxRequest) -> RenameInboxResponse;
    /// Subscribes a name, or gives it up.
    set_subscription => set_subscription(SetSubscriptionRequest) -> SetSubscriptionResponse;
    /// Saves, activates, renames or removes a Sieve script.
    change_script => change_script(ChangeScriptRequest) -> ChangeScriptResponse, unless dry_run;
    /// Removes from the outbox what has been sent, or never can be.
    settle_outgoing => settle_outgoing(SettleOutgoingRequest) -> SettleOutgoingResponse;
    /// Gives or takes rights on a folder.
    set_folder_rights => set_folder_rights(SetFolderRightsRequest) -> SetFolderRightsResponse,
        unless dry_run;
    /// Changes flags; [`Client::store_flags`] with all its fields.
    change_flags => store_flags(StoreFlagsRequest) -> StoreFlagsResponse;
    /// Like [`Client::fetch_messages`], and sets the Seen flag on the messages of the page.
    fetch_and_mark => fetch_messages(FetchMessagesRequest) -> FetchMessagesResponse;
    /// Copies messages, all or none.
    copy => copy_messages(CopyMessagesRequest) -> CopyMessagesResponse;
    /// Moves messages, all or none.
    move_messages => move_messages(MoveMessagesRequest) -> MoveMessagesResponse;
    /// Brings expunged messages back, all or none.
    restore_items => restore_recoverable_items(RestoreRecoverableItemsRequest)
        -> RestoreRecoverableItemsResponse;
    /// Removes expunged messages for good.
    purge_items =>
        purge_recoverable_items(PurgeRecoverableItemsRequest) -> PurgeRecoverableItemsResponse;
}

impl Client {
    /// The folder that a delivery is to be filed in.
    pub async fn locate_folder(
        &self,
        name: impl Into<MailboxName>,
        request: LocateFolderRequest,
    ) -> Result<LocateFolderResponse, Error> {
        ask!(self, ask_mailbox, name, locate_folder, request)
    }

    /// Fails as [`Client::restore_items`] would, and changes nothing.
    pub async fn plan_restore(
        &self,
        name: impl Into<MailboxName>,
        request: PlanItemRestoreRequest,
    ) -> Result<PlanItemRestoreResponse, Error> {
        ask!(self, ask_mailbox, name, plan_item_restore, request)
    }

    /// Checks a Sieve script, or shows what a delivery would do with a message.
    pub async fn test_script(
        &self,
        name: impl Into<MailboxName>,
        request: TestScriptRequest,
    ) -> Result<TestScriptResponse, Error> {
        ask!(self, ask_mailbox, name, test_script, request)
    }

    /// Puts several messages into a folder, all or none.
    pub async fn append_batch(
        &self,
        name: impl Into<MailboxName>,
        mut request: AppendBatchRequest,
    ) -> Result<AppendBatchResponse, Error> {
        let given = Some(request.request_id.as_str()).filter(|id| !id.is_empty());
        request.request_id = self.change_id(given);
        let bytes = request.messages.iter().map(|message| message.content.len()).sum();
        ask!(self, upload, name, append_batch, request, bytes)
    }

    /// A page of what became of messages of one database.
    pub async fn trace(
        &self,
        database: DatabaseId,
        mut request: SearchMessageTraceRequest,
    ) -> Result<SearchMessageTraceResponse, Error> {
        request.database_id = database.0;
        let subject = Subject::MailboxId(request.mailbox_id.clone());
        let mut trial = self.unqueued_trial();
        let question = self.question(Whom::Active(database), subject);
        let call = |attempt: Attempt| send!(attempt, search_message_trace, request.clone());
        match self.shared.ask(question, &mut trial, call).await {
            Ok(answer) => Ok(answer),
            Err(Stop::Failed(error)) => Err(error),
            Err(Stop::Relocate(problem)) => Err(problem.into()),
        }
    }
}
