//! `dagctl user export`: the accounts with their hashes, in a form that Dovecot, the gateway and `user sync` read.

use dag_admin::accounts::Accounts;
use dag_client::v1::{Account, ExportAccountsRequest};
use serde::Serialize;

use crate::admin::Admin;
use crate::failure::Result;
use crate::items::first_few;
use crate::output::{Form, print, warn};

#[derive(Serialize)]
struct Exported<'a> {
    address: &'a str,
    other_addresses: &'a [String],
    mailbox_id: &'a str,
    /// Null if the account has no password.
    password_hash: Option<&'a str>,
    disabled: bool,
    services: &'a [String],
    networks: &'a [String],
    groups: &'a [String],
    app_passwords: Vec<ExportedAppPassword<'a>>,
}

#[derive(Serialize)]
struct ExportedAppPassword<'a> {
    name: &'a str,
    hash: &'a str,
}

impl<'a> Exported<'a> {
    fn of(account: &'a Account) -> Self {
        let app_passwords = account.app_passwords.iter();
        Self {
            address: &account.address,
            other_addresses: &account.other_addresses,
            mailbox_id: &account.mailbox_id,
            password_hash: Some(account.password_hash.as_str()).filter(|it| !it.is_empty()),
            disabled: account.disabled,
            services: &account.services,
            networks: &account.networks,
            groups: &account.groups,
            app_passwords: app_passwords
                .map(|it| ExportedAppPassword { name: &it.name, hash: &it.hash })
                .collect(),
        }
    }
}

pub async fn run(domain: Option<String>, admin: &Admin, form: Form) -> Result {
    let request =
        ExportAccountsRequest { domain: domain.unwrap_or_default(), ..Default::default() };
    let mut accounts = Accounts::connect(admin).await?.export(request).await?;
    accounts.retain(|account| !account.mailbox_deleted);
    if form == Form::Json {
        return form
            .print(&accounts.iter().map(Exported::of).collect::<Vec<_>>(), |_| String::new());
    }
    let lines: Vec<String> = accounts.iter().filter_map(line).collect();
    if !lines.is_empty() {
        print(&lines.join("\n"))?;
    }
    let losses: [(&str, fn(&Account) -> bool); 3] = [
        ("accounts without a password that a passwd file can hold", |it| line(it).is_none()),
        ("the service restrictions of", |it| !it.services.is_empty()),
        ("the app passwords of", |it| !it.app_passwords.is_empty()),
    ];
    for (what, is_affected) in losses {
        let affected = accounts.iter().filter(|it| is_affected(it)).map(|it| it.address.clone());
        let affected = first_few(affected.collect()).join(", ");
        if !affected.is_empty() {
            warn(&format!("warning: only -o json includes {what}: {affected}"));
        }
    }
    Ok(())
}

fn line(account: &Account) -> Option<String> {
    let Account { address, password_hash, .. } = account;
    if password_hash.is_empty() || password_hash.contains(':') || address.starts_with('#') {
        return None;
    }
    let mut extras = Vec::new();
    if account.disabled {
        extras.push("nologin".to_owned());
    }
    if !account.networks.is_empty() {
        extras.push(format!("allow_nets={}", account.networks.join(",")));
    }
    if !account.groups.is_empty() {
        extras.push(format!("userdb_acl_groups={}", account.groups.join(",")));
    }
    Some(format!("{address}:{password_hash}::::::{}", extras.join(" ")))
}
