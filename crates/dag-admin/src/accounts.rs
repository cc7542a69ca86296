//! Calls for accounts, domains and forwards: whole lists, and changes with a result for each item.

use dag_api::{Problem, Reason};
use dag_client::v1::{
    Account, AccountChange, DomainChange, ExportAccountsRequest, Forward, ForwardChange,
    ItemResult, ListAccountsRequest, ListForwardsRequest, ListHostedDomainsRequest,
    ResolveAddressRequest, ResolveAddressResponse, SetAccountsRequest, SetAccountsResponse,
    SetDomainsRequest, SetForwardsRequest,
};
use dag_client::{Client, Error};
use directory::accounts::routing::SEND_AS;
use unicode_normalization::UnicodeNormalization as _;

use crate::addresses::{alias_warning, folding_warning};
use crate::admin::Admin;
use crate::connect::{cannot, connect};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::pages::all_pages;

/// The targets of a forward that are checked for typing errors.
const TARGETS_CHECKED: usize = 20;

/// The directory's accounts, domains and forwards.
pub struct Accounts {
    client: Client,
}

/// How a request is executed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Mode {
    /// The nodes only report what they would do.
    pub dry_run: bool,
    /// The domains of new addresses become hosted domains.
    pub add_domains: bool,
}

impl Accounts {
    /// Connects to the nodes as a mail front end does.
    pub async fn connect(admin: &Admin) -> Result<Self> {
        Ok(Self { client: connect(admin).await? })
    }

    /// The accounts that the request selects, by address, without their hashes.
    pub async fn list(&self, request: ListAccountsRequest) -> Result<Vec<Account>> {
        account_pages(async |page_token| {
            let request = ListAccountsRequest { page_token, ..request.clone() };
            self.client.list_accounts(request).await.map(|it| (it.accounts, it.next_page_token))
        })
        .await
    }

    /// The same with their hashes.
    pub async fn export(&self, request: ExportAccountsRequest) -> Result<Vec<Account>> {
        account_pages(async |page_token| {
            let request = ExportAccountsRequest { page_token, ..request.clone() };
            self.client.export_accounts(request).await.map(|it| (it.accounts, it.next_page_token))
        })
        .await
    }

    /// The account with this address or mailbox id.
    pub async fn get(&self, user: &str) -> Result<Account> {
        let request = ListAccountsRequest { user: user.to_owned(), ..Default::default() };
        self.list(request).await?.pop().ok_or_else(|| {
            let what = format!("There is no account {user}.");
            let failure = Failure::new(Exit::Failed, what).next("dagctl user list");
            Failure { reason: Some("ACCOUNT_NOT_FOUND"), ..failure }
        })
    }

    /// Sends one request. The response has a result for each change.
    pub async fn set(
        &self,
        changes: Vec<AccountChange>,
        mode: Mode,
    ) -> Result<SetAccountsResponse> {
        let count = changes.len();
        let request =
            SetAccountsRequest { changes, add_domains: mode.add_domains, dry_run: mode.dry_run };
        let response = self.client.set_accounts(request).await;
        let response = response.map_err(cannot("change the accounts"))?;
        expect_results(&response.results, count)?;
        Ok(response)
    }

    /// Returns the hosted domains, sorted by name.
    pub async fn domains(&self) -> Result<Vec<String>> {
        Ok(self.domains_with_synced().await?.0)
    }

    /// The same, and those of them that only a sync has added.
    pub async fn domains_with_synced(&self) -> Result<(Vec<String>, Vec<String>)> {
        let mut request = ListHostedDomainsRequest::default();
        let (mut domains, mut synced) = (Vec::new(), Vec::new());
        loop {
            let page = self.client.list_hosted_domains(request.clone()).await;
            let page = page.map_err(cannot("list the domains"))?;
            domains.extend(page.domains);
            synced.extend(page.synced_domains);
            if page.next_page_token.is_empty() {
                domains.sort();
                synced.sort();
                return Ok((domains, synced));
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Adds or removes hosted domains. Each change has a result.
    pub async fn set_domains(
        &self,
        changes: Vec<DomainChange>,
        dry_run: bool,
    ) -> Result<Vec<ItemResult>> {
        let count = changes.len();
        let response = self.client.set_domains(SetDomainsRequest { changes, dry_run }).await;
        let results = response.map_err(cannot("change the domains"))?.results;
        expect_results(&results, count).map(|()| results)
    }

    /// Returns the forwards that the request selects, sorted by domain and local part.
    pub async fn forwards(&self, request: ListForwardsRequest) -> Result<Vec<Forward>> {
        let mut forwards = self.forward_rows(request).await?;
        forwards.retain(|it| granted(&it.source).is_none());
        Ok(forwards)
    }

    /// Returns the send-as grants, each with a mailbox's primary address and the users who may send as it.
    pub async fn grants(&self) -> Result<Vec<Forward>> {
        let rows = self.forward_rows(ListForwardsRequest::default()).await?.into_iter();
        Ok(rows.filter_map(|it| Some(Forward { source: granted(&it.source)?, ..it })).collect())
    }

    async fn forward_rows(&self, request: ListForwardsRequest) -> Result<Vec<Forward>> {
        let page = async |page_token| {
            let request = ListForwardsRequest { page_token, ..request.clone() };
            self.client.list_forwards(request).await.map(|it| (it.forwards, it.next_page_token))
        };
        let mut forwards = all_pages(page).await.map_err(cannot("list the forwards"))?;
        forwards
            .sort_by_cached_key(|it| it.source.rsplit('@').map(str::to_owned).collect::<Vec<_>>());
        Ok(forwards)
    }

    /// Sets or removes forwards. Each change has a result.
    pub async fn set_forwards(
        &self,
        changes: Vec<ForwardChange>,
        mode: Mode,
    ) -> Result<Vec<ItemResult>> {
        let count = changes.len();
        let request =
            SetForwardsRequest { changes, add_domains: mode.add_domains, dry_run: mode.dry_run };
        let response = self.client.set_forwards(request).await;
        let results = response.map_err(cannot("change the forwards"))?.results;
        expect_results(&results, count).map(|()| results)
    }

    /// What a forward would do that its author may not expect. `aliases` finds those of a mailbox by its ID.
    pub async fn forward_warnings(
        &self,
        source: &str,
        targets: &[String],
        aliases: impl AsyncFnOnce(&str) -> Result<Vec<String>>,
    ) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        if targets.is_empty() {
            return Ok(warnings);
        }
        warnings.extend(folding_warning(source));
        let others = targets.iter().filter(|target| key(target) != key(source));
        if others.clone().count() == targets.len()
            && let Some(found) = self.resolve_if_known(source).await?
            && let Some(mailbox) =
                found.mailbox.filter(|_| key(&found.mailbox_address) == key(source))
        {
            warnings.push(format!(
                "the mailbox {source} no longer receives this mail; to keep a copy, add {source} to the \
                 targets"
            ));
            let addresses = [vec![source.to_owned()], aliases(&mailbox.mailbox_id).await?].concat();
            let mut forwards =
                vec![Forward { source: source.to_owned(), targets: targets.to_vec() }];
            forwards.extend(self.forwards(ListForwardsRequest::default()).await?);
            warnings.extend(alias_warning(&forwards, &addresses));
        }
        for target in others.filter(|it| !it.starts_with('@')).take(TARGETS_CHECKED) {
            let found = self.resolve_if_known(target).await?;
            if found.is_none_or(|found| found.domain_hosted && found.targets.is_empty()) {
                warnings
                    .push(format!("{target} has no mailbox or forward, so it receives nothing"));
            }
        }
        Ok(warnings)
    }

    /// An unknown address that is deferred must not keep an operator from adding its forward.
    async fn resolve_if_known(&self, address: &str) -> Result<Option<ResolveAddressResponse>> {
        match self.resolve(address).await {
            Err(failure) if failure.is(Reason::MailboxRestoring) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Saves or removes one of the operator's scripts. Returns false if it was in that state already.
    pub async fn set_operator_script(
        &self,
        request: dag_client::v1::SetOperatorScriptRequest,
    ) -> Result<bool> {
        let response = self.client.set_operator_script(request).await;
        Ok(response.map_err(cannot("change the operator's script"))?.changed)
    }

    /// Where the mail for an address goes.
    pub async fn resolve(&self, address: &str) -> Result<ResolveAddressResponse> {
        let request = ResolveAddressRequest { address: address.to_owned(), delimiters: "+".into() };
        self.client.resolve_address(request).await.map_err(cannot("resolve the address"))
    }
}

/// The address whose send-as grants the row with this source lists, unless the row is a forward.
pub fn granted(source: &str) -> Option<String> {
    let (local, domain) = source.rsplit_once('@')?;
    Some(format!("{}@{domain}", local.strip_suffix(SEND_AS)?))
}

/// The accounts of all pages, by address.
async fn account_pages(
    page: impl AsyncFn(String) -> Result<(Vec<Account>, String), Error>,
) -> Result<Vec<Account>> {
    let mut accounts = all_pages(page).await.map_err(cannot("read the accounts"))?;
    accounts.sort_by(|one, other| one.address.cmp(&other.address));
    Ok(accounts)
}

fn expect_results(results: &[ItemResult], count: usize) -> Result {
    if results.len() == count {
        return Ok(());
    }
    let why = format!("the node returned {} results for {count} changes", results.len());
    Err(Failure::new(Exit::Unknown, "Cannot tell what was changed.").why(why))
}

/// Why an item failed, if it did. `what` is the first line of the error.
pub fn rejection(result: &ItemResult, what: impl Into<String>) -> Option<Failure> {
    Some(match Problem::from_failure(result.failure.as_ref()?) {
        Ok(problem) => Failure::of_problem(what, &problem),
        Err(status) => Failure::of_status(what, &status),
    })
}

/// Whether an item that failed may succeed if it is sent again.
pub fn is_retryable(result: &ItemResult) -> bool {
    let problem = result.failure.as_ref().and_then(|it| Problem::from_failure(it).ok());
    problem.is_some_and(|it| it.is_retryable())
}

/// In lower case and with composed accents, as the nodes fold a local part.
pub fn folded(text: &str) -> String {
    text.nfc().flat_map(char::to_lowercase).nfc().collect()
}

/// The form that all spellings of an address or a domain share.
pub fn key(address: &str) -> String {
    if address.is_ascii() {
        return address.to_ascii_lowercase();
    }
    let address = folded(address);
    let (local, domain) = address.split_at(address.rfind('@').map_or(0, |at| at + 1));
    idna::domain_to_ascii(domain).map_or(address.clone(), |domain| format!("{local}{domain}"))
}
