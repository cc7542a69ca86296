//! Accounts, domains and forwards. The directory's active node is asked, and each call is retried across failovers.

use std::time::Duration;

use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::locate_mailbox_request::Mailbox as Subject;
use dag_types::{DatabaseId, probe};

use crate::ask::{Attempt, Question};
use crate::client::Client;
use crate::error::{Error, Stop};
use crate::forward::{Erased, ErasedAnswer, erase, restore};
use crate::nodes::Whom;

/// The most items that one request may have.
pub const ITEMS_MAX: usize = dag_api::limits::PAGE_MAX as usize;

const DIRECTORY: Whom = Whom::Active(DatabaseId::DIRECTORY);
/// The extra time of an attempt that reads or writes many records.
const BULK: Duration = Duration::from_secs(8);
/// The longest time for which a node holds a `WatchLogins` call.
const WATCH: Duration = Duration::from_secs(1);

macro_rules! calls {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $response:ident, $prepare:expr;)*) => {
        impl Client {$(
            $(#[$doc])*
            pub async fn $method(&self, request: api::$request) -> Result<api::$response, Error> {
                let call = |attempt: Attempt| {
                    let message = attempt.request(request.clone());
                    let mut service = attempt.accounts();
                    erase(async move {
                        let answer = service.$method(message).await?.into_inner();
                        let token = answer.token.clone();
                        Ok((answer, token))
                    })
                };
                let prepare: fn(&api::$request, &mut Question) = $prepare;
                self.ask_without_mailbox(&|question| prepare(&request, question), &call).await.map(restore)
            }
        )*}
    };
}

calls! {
    /// Creates, changes or removes up to [`ITEMS_MAX`] accounts. Each has its own result, and an item with a retryable
    /// failure can be sent again.
    set_accounts(SetAccountsRequest) -> SetAccountsResponse, |request, question| batch(question, request.dry_run);
    /// Lists one page of accounts without their hashes.
    list_accounts(ListAccountsRequest) -> ListAccountsResponse, |_, question| question.extra = BULK;
    /// Lists one page of accounts with their hashes.
    export_accounts(ExportAccountsRequest) -> ExportAccountsResponse, |_, question| question.extra = BULK;
    /// Adds or removes hosted domains.
    set_domains(SetDomainsRequest) -> SetDomainsResponse,
        |request, question| batch(question, request.dry_run);
    /// Lists one page of hosted domains.
    list_hosted_domains(ListHostedDomainsRequest) -> ListHostedDomainsResponse, |_, _| ();
    /// Sets or removes forwards.
    set_forwards(SetForwardsRequest) -> SetForwardsResponse,
        |request, question| batch(question, request.dry_run);
    /// Lists one page of forwards.
    list_forwards(ListForwardsRequest) -> ListForwardsResponse, |_, question| question.extra = BULK;
    /// Saves or removes one of the operator's Sieve scripts.
    set_operator_script(SetOperatorScriptRequest) -> SetOperatorScriptResponse,
        |request, question| batch(question, request.dry_run);
    /// Lists the operator's Sieve scripts, or returns one.
    list_operator_scripts(ListOperatorScriptsRequest) -> ListOperatorScriptsResponse, |_, _| ();
    /// Sets or removes a sending limit.
    set_sending_limit(SetSendingLimitRequest) -> SetSendingLimitResponse,
        |request, question| batch(question, request.dry_run);
    /// Lists the sending limits, and who has exceeded one.
    list_sending_limits(ListSendingLimitsRequest) -> ListSendingLimitsResponse, |_, question| question.extra = BULK;
    /// Counts the recipients of a message, unless they exceed a limit. A retry may count them again.
    admit_sending(AdmitSendingRequest) -> AdmitSendingResponse, |_, _| ();
    /// Adds, activates or removes a DKIM key.
    change_dkim_key(ChangeDkimKeyRequest) -> ChangeDkimKeyResponse,
        |request, question| batch(question, request.dry_run);
    /// Lists one page of public DKIM keys.
    list_dkim_keys(ListDkimKeysRequest) -> ListDkimKeysResponse, |_, _| ();
    /// Returns the private key that signs a domain's mail.
    get_signing_key(GetSigningKeyRequest) -> GetSigningKeyResponse, |_, _| ();
    /// Reads accounts for logins. An error never means that a user does not exist. The response may have fewer logins
    /// than the request has users, but it has at least one.
    get_logins(GetLoginsRequest) -> GetLoginsResponse, |request, question| {
        if request.stale {
            question.whom = Whom::Anyone;
        }
    };
    /// Replaces a password whose old value the caller has verified.
    change_password(ChangePasswordRequest) -> ChangePasswordResponse,
        |_, question| question.is_change = true;
    /// Waits up to a second for accounts to change. Call it in a loop with the position of the last response.
    watch_logins(WatchLoginsRequest) -> WatchLoginsResponse, |_, question| question.extra = WATCH;
    /// Finds the domain, mailbox, forwards and owners of an address. An error never means that they do not exist.
    resolve_address(ResolveAddressRequest) -> ResolveAddressResponse, |_, _| ();
}

fn batch(question: &mut Question, is_dry_run: bool) {
    question.is_change = !is_dry_run;
    question.extra = BULK;
}

impl Client {
    /// Asks the directory's active node, unless `prepare` names another.
    pub(crate) async fn ask_without_mailbox(
        &self,
        prepare: &(dyn Fn(&mut Question) + Sync),
        call: &(dyn Fn(Attempt) -> ErasedAnswer + Sync),
    ) -> Result<Erased, Error> {
        // Any node locates this mailbox, and so tells its chain of lineages after a site was activated.
        let subject = Subject::MailboxId(probe::mailbox(DatabaseId::DIRECTORY).to_string());
        let mut trial = self.unqueued_trial();
        let mut question = self.question(DIRECTORY, subject.clone());
        prepare(&mut question);
        let is_change = question.is_change;
        match self.shared.ask(question, &mut trial, call).await {
            Ok(answer) => Ok(answer),
            Err(Stop::Failed(error)) if is_change => {
                Err(self.shared.conclude(&trial, subject, error).await)
            }
            Err(Stop::Failed(error)) => Err(error),
            Err(Stop::Relocate(problem)) => Err(trial.gave_up(problem)),
        }
    }
}
