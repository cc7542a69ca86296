//! `holdfast.mailbox.v1.AccountService`: accounts, domains and forwards in the directory.
//!
//! | module | what it does |
//! | --- | --- |
//! | `input` | checks and folds the items of a request |
//! | `batch` | evaluates a batch, and proposes the items that change something |
//! | `change` | the changes, and the creation of an account's mailbox |
//! | `read` | lists, logins and lookups |
//! | `scripts` | the operator's Sieve scripts |
//! | `limits`, `usage` | sending limits; the recipients of the last hour |
//! | `dkim` | the domains' keys |
//!
//! The witness holds the audit log, so its rows have mailbox ids, field names and counts, and nothing else. Nothing
//! here writes an address, a domain or a hash to the node's log.

mod batch;
mod change;
mod dkim;
pub(super) mod input;
mod limits;
mod read;
mod scripts;
pub(super) mod usage;

use std::time::Duration;

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::account_service_server::{AccountService, AccountServiceServer};
use dag_node::cluster::access::Caller;
use dag_node::request::deadline;
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, Role};
use storage::state::StateError;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::errors::ErrorCompletion;
use super::locate::directory_fault;
use super::{MailboxServer, Seen, respond};

const DIRECTORY: DatabaseId = DatabaseId::DIRECTORY;
/// The longest time for a call that has several steps. Each step is still limited like a whole ordinary call.
const STEPS: Duration = Duration::from_secs(9);

type Fault = dag_types::change::Fault<StateError>;

impl MailboxServer {
    /// The service for accounts, to add to a server.
    pub fn account_service(self) -> ErrorCompletion<AccountServiceServer<Self>> {
        let (node, limit) = (self.node.clone(), dag_api::limits::WIRE_BYTES_MAX);
        ErrorCompletion::new(AccountServiceServer::new(self).max_decoding_message_size(limit), node)
    }

    /// The deadline of one step of a call that ends at `end`.
    fn step_deadline(&self, end: Instant) -> Instant {
        end.min(Instant::now() + self.node.settings.attempt)
    }

    /// Reads the directory linearizably, so only its mounted active copy responds.
    async fn read_directory<T: Send + 'static>(
        &self,
        end: Instant,
        read: impl FnOnce(&View<'_>) -> Result<T, Fault> + Clone + Send + 'static,
    ) -> Result<Seen<T>, Problem> {
        let place = super::Place::whole(DIRECTORY);
        self.read(place, None, self.step_deadline(end), move |view| match read(&view) {
            Err(Fault::Store(error)) => Err(ReadFault::Store(error).into()),
            found => Ok(found.map_err(|fault| directory_fault(&fault))?),
        })
        .await
    }
}

/// The request's message, its caller, and the end of the call.
fn parts<T>(request: Request<T>) -> (T, Caller, Instant) {
    let caller = Caller::of(&request);
    let end = deadline::of_call(request.metadata(), STEPS);
    (request.into_inner(), caller, end)
}

/// A change of the directory in the name of the caller. An item that changes nothing writes no entry, but may repeat
/// one that the other site lacks.
macro_rules! change_directory {
    ($service:expr, $request:ident, $handler:ident) => {{
        let (request, caller, end) = parts($request);
        let response = $service.$handler(request, &caller, end).await;
        let paired = async |it| $service.node.pair_applied(DIRECTORY, end).await.map(|()| it);
        respond(async { paired(response?).await }.await)
    }};
}

/// A read of the directory that is not audited.
macro_rules! list_directory {
    ($service:expr, $request:ident, $handler:ident) => {{
        let (request, _, end) = parts($request);
        respond($service.$handler(request, end).await)
    }};
}

/// A lookup of a front end, which waits for its turn.
macro_rules! look_up {
    ($service:expr, $request:ident, $handler:ident) => {{
        let deadline = $service.deadline(&$request);
        let _ticket = $service.enter_lookup($request.get_ref(), deadline).await?;
        respond($service.$handler($request.into_inner(), deadline).await)
    }};
}

#[tonic::async_trait]
impl AccountService for MailboxServer {
    dag_api::handlers! { change_directory:
        set_accounts(SetAccountsRequest) -> SetAccountsResponse = change_accounts;
        set_domains(SetDomainsRequest) -> SetDomainsResponse = change_domains;
        set_forwards(SetForwardsRequest) -> SetForwardsResponse = change_forwards;
        set_operator_script(SetOperatorScriptRequest)
            -> SetOperatorScriptResponse = change_operator_script;
        set_sending_limit(SetSendingLimitRequest) -> SetSendingLimitResponse = change_limit;
        change_dkim_key(ChangeDkimKeyRequest) -> ChangeDkimKeyResponse = change_key;
        change_password(ChangePasswordRequest) -> ChangePasswordResponse = change_own_password;
    }

    dag_api::handlers! { list_directory:
        list_hosted_domains(ListHostedDomainsRequest) -> ListHostedDomainsResponse = domain_page;
        list_forwards(ListForwardsRequest) -> ListForwardsResponse = forward_page;
        list_operator_scripts(ListOperatorScriptsRequest)
            -> ListOperatorScriptsResponse = operator_scripts;
        list_sending_limits(ListSendingLimitsRequest) -> ListSendingLimitsResponse = limits;
        list_dkim_keys(ListDkimKeysRequest) -> ListDkimKeysResponse = key_page;
        watch_logins(WatchLoginsRequest) -> WatchLoginsResponse = changed_logins;
    }

    dag_api::handlers! { look_up:
        get_logins(GetLoginsRequest) -> GetLoginsResponse = logins;
        resolve_address(ResolveAddressRequest) -> ResolveAddressResponse = resolve;
        admit_sending(AdmitSendingRequest) -> AdmitSendingResponse = admit_recipients;
        get_signing_key(GetSigningKeyRequest) -> GetSigningKeyResponse = signing_key;
    }

    async fn list_accounts(
        &self,
        request: Request<api::ListAccountsRequest>,
    ) -> Result<Response<api::ListAccountsResponse>, Status> {
        let (request, caller, end) = parts(request);
        let page = self.account_page(request, read::Hashes::None, end).await?;
        if caller.role == Some(Role::Support) || caller.delegate.is_some() {
            self.node.audit_look(&caller, "view accounts", &[looked_at(&page)]).await?;
        }
        Ok(Response::new(page))
    }

    async fn export_accounts(
        &self,
        request: Request<api::ExportAccountsRequest>,
    ) -> Result<Response<api::ExportAccountsResponse>, Status> {
        let (request, caller, end) = parts(request);
        let api::ExportAccountsRequest { user, domain, page_size, page_token } = request;
        let request = api::ListAccountsRequest { user, domain, page_size, page_token };
        let page = self.account_page(request, read::Hashes::All, end).await?;
        self.node.audit_look(&caller, "read password hashes", &[looked_at(&page)]).await?;
        let api::ListAccountsResponse { accounts, next_page_token, token } = page;
        Ok(Response::new(api::ExportAccountsResponse { accounts, next_page_token, token }))
    }
}

/// What the audit log calls a page of accounts.
fn looked_at(page: &api::ListAccountsResponse) -> String {
    match &page.accounts[..] {
        [only] => format!("mailbox {}", only.mailbox_id),
        _ => "accounts".into(),
    }
}
