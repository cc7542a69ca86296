//! `dagctl user show` and `dagctl user list`.

use std::time::Duration;

use dag_admin::accounts::Accounts;
use dag_admin::addresses::{AddressSet, alias_warning, diversions};
use dag_admin::connect::connect;
use dag_admin::served::{Entry, Service, State};
use dag_api::admin::v1::GetStatusResponse;
use dag_client::v1::{Account, AppPassword, ListAccountsRequest, ListForwardsRequest};
use dag_types::DatabaseId;
use serde::Serialize;
use tokio::time::timeout;

use crate::admin::Admin;
use crate::command::forward::ForwardLine;
use crate::command::mailbox::{forwards, name_in};
use crate::failure::Result;
use crate::output::{Form, table};
use crate::time::time;

/// An account is shown even if its database does not respond.
const MAILBOX_LIMIT: Duration = Duration::from_secs(3);

/// An account without its hashes.
#[derive(Serialize)]
struct AccountLine {
    address: String,
    /// Further addresses of the mailbox, which are login names too.
    other_addresses: Vec<String>,
    mailbox_id: String,
    database: String,
    disabled: bool,
    mailbox_deleted: bool,
    has_password: bool,
    /// Empty allows all.
    services: Vec<String>,
    /// Empty allows all.
    networks: Vec<String>,
    groups: Vec<String>,
    app_passwords: Vec<AppPasswordLine>,
    changed: Option<String>,
}

#[derive(Serialize)]
pub struct AppPasswordLine {
    name: String,
    created: Option<String>,
}

impl AppPasswordLine {
    pub fn of(password: AppPassword) -> Self {
        let created = password.create_time.and_then(|it| at(it.seconds));
        Self { name: password.name, created }
    }

    pub fn table(lines: &[Self]) -> String {
        let row = |line: &Self| [line.name.clone(), line.created.clone().unwrap_or_default()];
        table(["APP PASSWORD", "CREATED"], lines.iter().map(row))
    }
}

fn at(seconds: i64) -> Option<String> {
    time(u64::try_from(seconds).ok()?.saturating_mul(1_000))
}

impl AccountLine {
    fn of(account: Account, status: &GetStatusResponse) -> Self {
        Self {
            address: account.address,
            other_addresses: account.other_addresses,
            mailbox_id: account.mailbox_id,
            database: name_in(status, DatabaseId(account.database_id)),
            disabled: account.disabled,
            mailbox_deleted: account.mailbox_deleted,
            has_password: account.has_password,
            services: account.services,
            networks: account.networks,
            groups: account.groups,
            app_passwords: account.app_passwords.into_iter().map(AppPasswordLine::of).collect(),
            changed: account.change_time.and_then(|it| at(it.seconds)),
        }
    }

    fn state(&self) -> &'static str {
        if self.mailbox_deleted {
            "mailbox deleted"
        } else if self.disabled {
            "disabled"
        } else if self.has_password {
            "enabled"
        } else {
            "no password"
        }
    }

    fn page(&self) -> String {
        let names = std::iter::once(&self.address).chain(&self.other_addresses);
        let mut page = format!(
            "Login names:  {}\nState:        {}\nServices:     {}\nNetworks:     {}\n\
             Mailbox:      {} in {}\nLast change:  {}\n",
            names.cloned().collect::<Vec<_>>().join(", "),
            self.state(),
            allowed(&self.services),
            allowed(&self.networks),
            self.mailbox_id,
            self.database,
            self.changed.as_deref().unwrap_or("unknown"),
        );
        if !self.groups.is_empty() {
            page += &format!("Groups:       {}\n", self.groups.join(","));
        }
        if !self.app_passwords.is_empty() {
            page += &format!("\n{}", AppPasswordLine::table(&self.app_passwords));
        }
        page
    }

    fn row(&self) -> [String; 6] {
        [
            self.address.clone(),
            self.state().to_owned(),
            self.database.clone(),
            allowed(&self.services),
            allowed(&self.networks),
            self.app_passwords.len().to_string(),
        ]
    }
}

fn allowed(list: &[String]) -> String {
    if list.is_empty() { "all".to_owned() } else { list.join(",") }
}

/// An account with the forwards that name its addresses.
#[derive(Serialize)]
struct AccountPage {
    #[serde(flatten)]
    account: AccountLine,
    forwards: Vec<ForwardLine>,
    /// The other mailboxes with whose addresses the user may send.
    sends_as: Vec<String>,
    service: Service,
}

impl AccountPage {
    fn page(&self) -> String {
        let mut page = format!("Service:      {}\n{}", self.service.words(), self.account.page());
        if !self.sends_as.is_empty() {
            page = format!("{}\n\nMay send as {}.\n", page.trim_end(), self.sends_as.join(", "));
        }
        if self.forwards.is_empty() {
            return page;
        }
        format!("{}\n\n{}", page.trim_end(), ForwardLine::table("FORWARD", &self.forwards))
    }
}

pub async fn one(address: &str, admin: &Admin, form: Form) -> Result {
    let accounts = Accounts::connect(admin).await?;
    let (account, status) = tokio::join!(accounts.get(address), admin.get_status());
    let (account, status) = (account?, status?);
    let database = account.database_id;
    let mut mailbox = None;
    if !account.mailbox_deleted && Service::of_database(&status, database).state == State::Served {
        let client = connect(admin).await?;
        mailbox = timeout(MAILBOX_LIMIT, client.mailbox(&*account.address))
            .await
            .ok()
            .and_then(|it| it.ok());
    }
    let entry = Entry::read(&account.address, admin).await.ok();
    let service = Service::of_address(&status, Some(database), entry.as_ref(), mailbox.as_ref());
    let account = AccountLine::of(account, &status);
    let all = accounts.forwards(ListForwardsRequest::default()).await?;
    let names = [std::slice::from_ref(&account.address), &account.other_addresses].concat();
    let own = AddressSet::of(&names);
    let mut warnings = diversions(&all, &AddressSet::of([&account.address]));
    warnings.extend(alias_warning(&all, &names));
    let forwards = all.into_iter().filter(|it| own.is_named_by(it)).map(ForwardLine::of).collect();
    let grants = accounts.grants().await?.into_iter();
    let grants = grants.filter(|it| it.targets.iter().any(|user| own.has(user)));
    let sends_as = grants.map(|it| it.source).collect();
    form.print(&AccountPage { account, forwards, sends_as, service }, AccountPage::page)?;
    forwards::show(warnings);
    Ok(())
}

pub async fn list(domain: Option<String>, admin: &Admin, form: Form) -> Result {
    let request = ListAccountsRequest { domain: domain.unwrap_or_default(), ..Default::default() };
    let accounts = Accounts::connect(admin).await?;
    let (listed, status) = tokio::join!(accounts.list(request), admin.get_status());
    let listed = listed?;
    let status = status?;
    let lines: Vec<_> = listed.into_iter().map(|it| AccountLine::of(it, &status)).collect();
    let heads = ["ADDRESS", "STATE", "DATABASE", "SERVICES", "NETWORKS", "APP PASSWORDS"];
    form.print(&lines, |lines| table(heads, lines.iter().map(AccountLine::row)))
}
