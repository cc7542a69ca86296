//! Every method of the two services, and how it is served. A new method does not compile until it is listed here.

use dag_client::v1::account_service_server::AccountService;
use dag_client::v1::locate_mailbox_request::Mailbox as Subject;
use dag_client::v1::mailbox_service_server::MailboxService;
use dag_client::v1::plan_mailbox_change_request::Request as Change;
use dag_client::{MailboxName, Problem, Reason, Route, v1 as api};
use dag_types::DatabaseId;
use prost::Message as _;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::call::{Call, drop_token, mailbox_id, mailbox_of};
use super::{fetch, notify, outlet, session, status, store, watch};

pub struct Service;

macro_rules! serve {
    ($service:ident;
        $($way:ident $method:ident($request:ident) -> $response:ident;)*
        $(@ $produce:path => $streaming:ident($opening:ty) -> $stream:ident<$item:ident>;)*
    ) => {
        #[tonic::async_trait]
        impl $service for Service {
            $(async fn $method(&self, request: Request<api::$request>) -> Result<Response<api::$response>, Status> {
                let (call, request) = Call::of(request);
                $way!(call, $method, request).map(Response::new)
            })*
            $(type $stream = BoxStream<api::$item>;

            async fn $streaming(&self, request: Request<$opening>) -> Result<Response<Self::$stream>, Status> {
                Ok(outlet::respond(request, $produce))
            })*
        }
    };
}

/// Takes a route, with the request that a function writes for the database.
macro_rules! forward {
    ($call:ident, $method:ident, $route:expr, $request:expr) => {
        $call
            .client
            .forward($route, $request, |mut service, request| async move {
                let response = service.$method(request).await?.into_inner();
                let token = response.token.clone();
                Ok((response, token))
            })
            .await
            .map_err(status::of_error)
    };
}

/// Goes to the database of the request's `mailbox`.
macro_rules! to_mailbox {
    ($call:ident, $method:ident, $request:ident, $route:expr) => {{
        let route = mailbox_of($request.mailbox.as_ref()).map($route)?;
        forward!($call, $method, route, |database| {
            let mut request = $request.clone();
            request.mailbox.get_or_insert_default().database_id = database.0;
            request
        })
    }};
}

/// A read without options.
macro_rules! plain {
    ($call:ident, $method:ident, $request:ident) => {
        to_mailbox!($call, $method, $request, Route::Read)
    };
}

macro_rules! read {
    ($call:ident, $method:ident, $request:ident) => {{
        let mut request = $request;
        drop_token(&mut request.read);
        plain!($call, $method, request)
    }};
}

macro_rules! change {
    ($call:ident, $method:ident, $request:ident) => {
        to_mailbox!($call, $method, $request, |id| Route::Change(id, $request.encoded_len()))
    };
}

/// The client has a method of the same name.
macro_rules! direct {
    ($call:ident, $method:ident, $request:ident) => {
        $call.client.$method($request).await.map_err(status::of_error)
    };
}

/// The same, but the response has a result for each item.
macro_rules! items {
    ($call:ident, $method:ident, $request:ident) => {
        direct!($call, $method, $request).and_then(|it| check_items(&it.results).map(|()| it))
    };
}

/// This file has a function of the same name.
macro_rules! own {
    ($call:ident, $method:ident, $request:ident) => {
        $method(&$call, $request).await
    };
}

serve! {
    MailboxService;
    own locate_mailbox(LocateMailboxRequest) -> LocateMailboxResponse;
    own create_mailbox(CreateMailboxRequest) -> CreateMailboxResponse;
    read get_mailbox(GetMailboxRequest) -> GetMailboxResponse;
    direct delete_mailbox(DeleteMailboxRequest) -> DeleteMailboxResponse;
    direct undelete_mailbox(UndeleteMailboxRequest) -> UndeleteMailboxResponse;
    direct purge_mailbox(PurgeMailboxRequest) -> PurgeMailboxResponse;
    direct change_mailbox_addresses(ChangeMailboxAddressesRequest) -> ChangeMailboxAddressesResponse;
    direct move_mailbox(MoveMailboxRequest) -> MoveMailboxResponse;
    change update_mailbox(UpdateMailboxRequest) -> UpdateMailboxResponse;
    own plan_mailbox_change(PlanMailboxChangeRequest) -> PlanMailboxChangeResponse;
    read get_quota(GetQuotaRequest) -> GetQuotaResponse;
    read list_folders(ListFoldersRequest) -> ListFoldersResponse;
    change create_folder(CreateFolderRequest) -> CreateFolderResponse;
    change update_folder(UpdateFolderRequest) -> UpdateFolderResponse;
    change delete_folder(DeleteFolderRequest) -> DeleteFolderResponse;
    change rename_inbox(RenameInboxRequest) -> RenameInboxResponse;
    read read_manifest(ReadManifestRequest) -> ReadManifestResponse;
    read list_subscriptions(ListSubscriptionsRequest) -> ListSubscriptionsResponse;
    change set_subscription(SetSubscriptionRequest) -> SetSubscriptionResponse;
    read list_scripts(ListScriptsRequest) -> ListScriptsResponse;
    change change_script(ChangeScriptRequest) -> ChangeScriptResponse;
    plain test_script(TestScriptRequest) -> TestScriptResponse;
    change settle_outgoing(SettleOutgoingRequest) -> SettleOutgoingResponse;
    read get_folder_rights(GetFolderRightsRequest) -> GetFolderRightsResponse;
    change set_folder_rights(SetFolderRightsRequest) -> SetFolderRightsResponse;
    plain locate_folder(LocateFolderRequest) -> LocateFolderResponse;
    own deliver_message(DeliverMessageRequest) -> DeliverMessageResponse;
    own append_message(AppendMessageRequest) -> AppendMessageResponse;
    change append_batch(AppendBatchRequest) -> AppendBatchResponse;
    read list_messages(ListMessagesRequest) -> ListMessagesResponse;
    read search_messages(SearchMessagesRequest) -> SearchMessagesResponse;
    read sync_folder(SyncFolderRequest) -> SyncFolderResponse;
    read fetch_messages(FetchMessagesRequest) -> FetchMessagesResponse;
    read query_messages(QueryMessagesRequest) -> QueryMessagesResponse;
    read scan_messages(ScanMessagesRequest) -> ScanMessagesResponse;
    read sort_messages(SortMessagesRequest) -> SortMessagesResponse;
    read thread_messages(ThreadMessagesRequest) -> ThreadMessagesResponse;
    change store_flags(StoreFlagsRequest) -> StoreFlagsResponse;
    change expunge_messages(ExpungeMessagesRequest) -> ExpungeMessagesResponse;
    change copy_messages(CopyMessagesRequest) -> CopyMessagesResponse;
    change move_messages(MoveMessagesRequest) -> MoveMessagesResponse;
    read get_changes(GetChangesRequest) -> GetChangesResponse;
    read get_folder_changes(GetFolderChangesRequest) -> GetFolderChangesResponse;
    read list_recoverable_items(ListRecoverableItemsRequest) -> ListRecoverableItemsResponse;
    change restore_recoverable_items(RestoreRecoverableItemsRequest) -> RestoreRecoverableItemsResponse;
    plain plan_item_restore(PlanItemRestoreRequest) -> PlanItemRestoreResponse;
    change purge_recoverable_items(PurgeRecoverableItemsRequest) -> PurgeRecoverableItemsResponse;
    own search_message_trace(SearchMessageTraceRequest) -> SearchMessageTraceResponse;
    @ session::deliveries => deliver_messages(Streaming<api::DeliverMessagesRequest>)
        -> DeliverMessagesStream<DeliverMessagesResponse>;
    @ session::appends => append_messages(Streaming<api::AppendMessagesRequest>)
        -> AppendMessagesStream<AppendMessagesResponse>;
    @ fetch::fetch => fetch_message(api::FetchMessageRequest) -> FetchMessageStream<FetchMessageResponse>;
    @ watch::watch => watch_mailboxes(api::WatchMailboxesRequest) -> WatchMailboxesStream<WatchMailboxesResponse>;
    @ notify::notify => notify_mailboxes(Streaming<api::NotifyMailboxesRequest>)
        -> NotifyMailboxesStream<NotifyMailboxesResponse>;
}

serve! {
    AccountService;
    items set_accounts(SetAccountsRequest) -> SetAccountsResponse;
    direct list_accounts(ListAccountsRequest) -> ListAccountsResponse;
    direct export_accounts(ExportAccountsRequest) -> ExportAccountsResponse;
    items set_domains(SetDomainsRequest) -> SetDomainsResponse;
    direct list_hosted_domains(ListHostedDomainsRequest) -> ListHostedDomainsResponse;
    items set_forwards(SetForwardsRequest) -> SetForwardsResponse;
    direct list_forwards(ListForwardsRequest) -> ListForwardsResponse;
    direct set_operator_script(SetOperatorScriptRequest) -> SetOperatorScriptResponse;
    direct list_operator_scripts(ListOperatorScriptsRequest) -> ListOperatorScriptsResponse;
    direct set_sending_limit(SetSendingLimitRequest) -> SetSendingLimitResponse;
    direct list_sending_limits(ListSendingLimitsRequest) -> ListSendingLimitsResponse;
    direct admit_sending(AdmitSendingRequest) -> AdmitSendingResponse;
    direct change_dkim_key(ChangeDkimKeyRequest) -> ChangeDkimKeyResponse;
    direct list_dkim_keys(ListDkimKeysRequest) -> ListDkimKeysResponse;
    own get_signing_key(GetSigningKeyRequest) -> GetSigningKeyResponse;
    own get_logins(GetLoginsRequest) -> GetLoginsResponse;
    direct change_password(ChangePasswordRequest) -> ChangePasswordResponse;
    direct watch_logins(WatchLoginsRequest) -> WatchLoginsResponse;
    direct resolve_address(ResolveAddressRequest) -> ResolveAddressResponse;
}

async fn get_signing_key(
    _: &Call,
    _: api::GetSigningKeyRequest,
) -> Result<api::GetSigningKeyResponse, Status> {
    let text =
        "private keys do not leave the gateway; submit the message to Postfix to have it signed";
    Err(dag_api::Problem::new(dag_api::Reason::RoleMissing, text).into())
}

async fn locate_mailbox(
    call: &Call,
    request: api::LocateMailboxRequest,
) -> Result<api::LocateMailboxResponse, Status> {
    let name: MailboxName = match request.mailbox {
        Some(Subject::Address(address)) => address.into(),
        Some(Subject::MailboxId(id)) => mailbox_id(&id)?.into(),
        None => return Err(status::invalid("mailbox", "present")),
    };
    call.client.locate_mailbox(name, request.authoritative).await.map_err(status::of_error)
}

async fn create_mailbox(
    call: &Call,
    request: api::CreateMailboxRequest,
) -> Result<api::CreateMailboxResponse, Status> {
    forward!(call, create_mailbox, Route::Directory((&request.address).into()), |_| request.clone())
}

async fn plan_mailbox_change(
    call: &Call,
    request: api::PlanMailboxChangeRequest,
) -> Result<api::PlanMailboxChangeResponse, Status> {
    let change = request.request.ok_or_else(|| status::invalid("request", "present"))?;
    let name = match &change {
        Change::Create(it) => it.address.clone(),
        Change::Delete(it) => it.mailbox.clone(),
        Change::Undelete(it) => it.mailbox.clone(),
        Change::Purge(it) => it.mailbox.clone(),
        Change::ChangeAddresses(it) => it.mailbox.clone(),
        Change::Move(it) => it.mailbox.clone(),
        Change::Update(it) => mailbox_of(it.mailbox.as_ref())?.to_string(),
    };
    call.client.plan_mailbox_change(&name, change).await.map_err(status::of_error)
}

async fn deliver_message(
    call: &Call,
    request: api::DeliverMessageRequest,
) -> Result<api::DeliverMessageResponse, Status> {
    let header = request.header.ok_or_else(|| status::invalid("header", "present"))?;
    let delivered = Some(store::deliver(call, header, request.content).await?);
    Ok(api::DeliverMessageResponse { delivered })
}

async fn append_message(
    call: &Call,
    request: api::AppendMessageRequest,
) -> Result<api::AppendMessageResponse, Status> {
    let header = request.header.ok_or_else(|| status::invalid("header", "present"))?;
    let appended = Some(store::append(call, header, request.content).await?);
    Ok(api::AppendMessageResponse { appended })
}

/// The trace belongs to a database, so the request must name one.
async fn search_message_trace(
    call: &Call,
    request: api::SearchMessageTraceRequest,
) -> Result<api::SearchMessageTraceResponse, Status> {
    let database = DatabaseId(request.database_id);
    if database < DatabaseId::FIRST_MAILBOX_DATABASE {
        return Err(status::invalid("database_id", "the id of a mailbox database"));
    }
    call.client.trace(database, request).await.map_err(status::of_error)
}

/// A stale read reports every missing user as unknown, which a repetition would not change.
async fn get_logins(
    call: &Call,
    request: api::GetLoginsRequest,
) -> Result<api::GetLoginsResponse, Status> {
    let is_stale = request.stale;
    let response = direct!(call, get_logins, request)?;
    let is_known =
        |it: &api::Login| matches!(it.state(), api::LoginState::Found | api::LoginState::NotFound);
    if !is_stale && !response.logins.iter().all(is_known) {
        let text = "the directory may be missing this user, for example during a restore";
        return Err(status::unavailable(Problem::new(Reason::MailboxRestoring, text)));
    }
    Ok(response)
}

/// One temporary failure fails the call. Each item describes a desired state, so all can be repeated.
fn check_items(results: &[api::ItemResult]) -> Result<(), Status> {
    let mut errors = results.iter().filter_map(|it| it.failure.as_ref()).map(status::from_failure);
    errors.find(status::is_temporary).map_or(Ok(()), |error| Err(status::unavailable(error)))
}
