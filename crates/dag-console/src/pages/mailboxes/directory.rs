//! What the directory knows about an address or a domain: who can log in, and where mail goes.

use dag_admin::accounts::Accounts;
use dag_admin::addresses::AddressSet;
use dag_admin::admin::Admin;
use dag_admin::failure::Result;
use dag_admin::served::{Entry, Service};
use dag_api::admin::v1::GetStatusResponse;
use dag_api::mailbox::v1::{Account, Forward, ListAccountsRequest, ListForwardsRequest};

use super::term::Term;
use crate::layout::{Icon, Mark, service_mark};
use crate::web::{UserText, printable};
use crate::words;

/// The most users and forwards on a page.
const LISTED: usize = 200;

#[derive(Debug, Default)]
pub struct Listing {
    /// None unless the term may be an address.
    pub entry: Option<Entry>,
    /// Those that name the address, or all of the domain.
    pub forwards: Vec<Forward>,
    /// None unless the term is a hosted domain.
    pub users: Option<Vec<Account>>,
}

/// A table of users or forwards.
pub struct Table {
    pub id: &'static str,
    pub title: &'static str,
    pub column: &'static str,
    pub rows: Vec<Row>,
    pub left_out: usize,
}

pub struct Row {
    /// Searches for it.
    pub address: String,
    pub state: Option<Mark>,
    pub text: UserText,
}

impl Listing {
    pub async fn read(term: &Term, admin: &Admin) -> Result<Self> {
        let Some(domain) = term.domain() else { return Ok(Self::default()) };
        let accounts = Accounts::connect(admin).await?;
        if !accounts.resolve(domain).await?.domain_hosted && !term.may_be_address() {
            return Ok(Self::default());
        }
        let request = ListForwardsRequest { domain: domain.to_owned(), ..Default::default() };
        let mut forwards = accounts.forwards(request).await?;
        if !term.may_be_address() {
            let request = ListAccountsRequest { domain: domain.to_owned(), ..Default::default() };
            return Ok(Self { entry: None, forwards, users: Some(accounts.list(request).await?) });
        }
        let entry = Entry::read(term.as_str(), admin).await?;
        let is_caught = entry.resolution.forwarded && entry.resolution.mailbox.is_none();
        let own = AddressSet::of([term.as_str()]);
        let has_own = forwards.iter().any(|it| own.has(&it.source));
        forwards.retain(|it| {
            own.is_named_by(it) || (is_caught && !has_own && it.source.starts_with('@'))
        });
        Ok(Self { entry: Some(entry), forwards, users: None })
    }

    /// Whether the term is a hosted domain, or an address in one.
    pub fn is_hosted(&self) -> bool {
        self.users.is_some() || self.entry.as_ref().is_some_and(|it| it.resolution.domain_hosted)
    }

    pub fn tables(&self, status: &GetStatusResponse) -> Vec<Table> {
        let user = |account: &Account| {
            let service = Service::of_account(status, account, &self.forwards);
            let aliases = Some(words::listed(&account.other_addresses)).filter(|it| !it.is_empty());
            let text =
                service.reasons.iter().cloned().chain(aliases.map(|it| format!("Also {it}.")));
            Row {
                address: printable(&account.address),
                state: Some(service_mark(&service)),
                text: UserText::new(Vec::from_iter(text).join(" ")),
            }
        };
        let forward = |it: &Forward| Row {
            address: printable(&it.source),
            state: it.source.starts_with('@').then(|| Icon::INFO.with("Catch-all")),
            text: UserText::new(units::show::listed(&it.targets, 20)),
        };
        let users = self
            .users
            .iter()
            .map(|all| Table::new(["users", "Users", "Service, apart from quotas"], all, user));
        let forwards = Table::new(["forwards", "Forwards", "Goes to"], &self.forwards, forward);
        users.chain([forwards]).filter(|it| !it.rows.is_empty()).collect()
    }
}

impl Table {
    fn new<T>([id, title, column]: [&'static str; 3], all: &[T], row: impl Fn(&T) -> Row) -> Self {
        let rows = all.iter().take(LISTED).map(row).collect();
        Self { id, title, column, rows, left_out: all.len().saturating_sub(LISTED) }
    }
}
