//! `holdfast.mailbox.v1.AccountService`: accounts, domains and forwards in the directory.
//!
//! | module | what it does |
//! | --- | --- |
//! | `input` | checks and folds the items of a request |
//! | `batch` | evaluates a batch, and proposes the items that change something |
//! | `change` | the changes, and the creation of an account's mailbox |
//! | `read` | lists, logins and lookups |
//! | `scripts` | the operator's Sieve scripts |
//!
//! The witness holds the audit log, so its rows have mailbox ids, field names and counts, and nothing else. Nothing
//! here writes an address, a domain or a hash to the node's log.

mod batch;
mod change;
pub(super) mod input;
mod read;
mod scripts;

use std::time::Duration;

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::account_service_server::{AccountService, AccountServiceServer};
use dag_node::cluster::access::Caller;
use dag_node::request::deadline;
use dag_node::store::machine::View;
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
            Err(Fault::Store(error)) => Err(error.into()),
            found => Ok(found.map_err(|fault| directory_fault(&fault))),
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

/// A change of the directory in the name of the caller.
macro_rules! change_directory {
    ($service:expr, $request:ident, $handler:ident) => {{
        let (request, caller, end) = parts($request);
        respond($service.$handler(request, &caller, end).await)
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
        change_password(ChangePasswordRequest) -> ChangePasswordResponse = change_own_password;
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

    async fn list_hosted_domains(
        &self,
        request: Request<api::ListHostedDomainsRequest>,
    ) -> Result<Response<api::ListHostedDomainsResponse>, Status> {
        let (request, _, end) = parts(request);
        respond(self.domain_page(request, end).await)
    }

    async fn list_forwards(
        &self,
        request: Request<api::ListForwardsRequest>,
    ) -> Result<Response<api::ListForwardsResponse>, Status> {
        let (request, _, end) = parts(request);
        respond(self.forward_page(request, end).await)
    }

    async fn list_operator_scripts(
        &self,
        request: Request<api::ListOperatorScriptsRequest>,
    ) -> Result<Response<api::ListOperatorScriptsResponse>, Status> {
        let (request, _, end) = parts(request);
        respond(self.operator_scripts(request.name, end).await)
    }

    async fn get_logins(
        &self,
        request: Request<api::GetLoginsRequest>,
    ) -> Result<Response<api::GetLoginsResponse>, Status> {
        let deadline = self.deadline(&request);
        let _ticket = self.enter_lookup(request.get_ref(), deadline).await?;
        respond(self.logins(request.into_inner(), deadline).await)
    }

    async fn watch_logins(
        &self,
        request: Request<api::WatchLoginsRequest>,
    ) -> Result<Response<api::WatchLoginsResponse>, Status> {
        let (request, _, end) = parts(request);
        respond(self.changed_logins(&request.position, end).await)
    }

    async fn resolve_address(
        &self,
        request: Request<api::ResolveAddressRequest>,
    ) -> Result<Response<api::ResolveAddressResponse>, Status> {
        let deadline = self.deadline(&request);
        let _ticket = self.enter_lookup(request.get_ref(), deadline).await?;
        respond(self.resolve(request.into_inner(), deadline).await)
    }
}

/// What the audit log calls a page of accounts.
fn looked_at(page: &api::ListAccountsResponse) -> String {
    match &page.accounts[..] {
        [only] => format!("mailbox {}", only.mailbox_id),
        _ => "accounts".into(),
    }
}
