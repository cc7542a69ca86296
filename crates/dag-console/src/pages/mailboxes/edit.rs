//! Changes to a user, an alias, a forward or a quota. The nodes plan and audit them as they do for `dagctl`.
//!
//! A form that replaces a value carries what its author has seen, and is refused if that has changed meanwhile. The
//! forms for aliases add or remove a single item, so they replace nothing.

use axum::http::StatusCode;
use dag_admin::accounts::{Accounts, Mode, key, rejection};
use dag_admin::addresses::{AddressSet, arrivals};
use dag_admin::admin::Admin;
use dag_admin::connect::{cannot, connect, rejected_plan};
use dag_api::mailbox::v1::plan_mailbox_change_request::Request;
use dag_api::mailbox::v1::{
    AccountChange, ChangeMailboxAddressesRequest, Effect, Expectation, Forward, ForwardChange,
    ItemResult, ListForwardsRequest, Mailbox, MailboxSettings, UpdateMailboxRequest,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use units::show::{bytes, listed};

use super::directory::Listing;
use super::term::Term;
use super::{TIMEOUT, show_result};
use crate::changes::proposal::{Consent, Proposal};
use crate::console::Visit;
use crate::web::{Outcome, Refusal, printable};

pub const ROUTE: &str = "/mailboxes/change";
const REJECTED: &str = "Nothing was changed.";
/// A hash takes 19 MB.
static HASHING: Semaphore = Semaphore::const_new(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Add,
    Password,
    Disable,
    Enable,
    Remove,
    Quota,
    AddAlias,
    RemoveAlias,
    Forward,
}

/// It has no `Debug`, because `value` may be a password.
#[derive(Deserialize)]
struct Edit {
    action: Action,
    address: String,
    #[serde(default)]
    value: String,
    /// Replaces the password between the plan and its execution.
    #[serde(default)]
    hash: String,
    /// The version of the account or the settings, or a fingerprint of the forward.
    #[serde(default)]
    seen: u64,
}

/// A form on the page of an address.
pub struct Form {
    pub action: String,
    pub seen: u64,
    /// The label, the type and the content of its field.
    pub field: Option<(&'static str, &'static str, String)>,
    pub button: &'static str,
}

impl Action {
    fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }
}

/// The changes that apply to an address in its present state.
pub fn forms(address: &str, listing: &Listing, mailbox: Option<&Mailbox>) -> Vec<Form> {
    let mut forms = Vec::new();
    let mut offer = |action: Action, seen, field, button| {
        forms.push(Form { action: action.name(), seen, field, button });
    };
    let password = || Some(("New password", "password", String::new()));
    match listing.entry.as_ref().map(|it| it.account.as_ref()) {
        None => {}
        Some(None) => offer(Action::Add, 0, password(), "Add the user…"),
        Some(Some(account)) => {
            offer(Action::Password, account.version, password(), "Set the password…");
            match account.disabled {
                true => offer(Action::Enable, account.version, None, "Enable logins…"),
                false => offer(Action::Disable, account.version, None, "Disable logins…"),
            }
            offer(Action::Remove, account.version, None, "Remove the account…");
        }
    }
    if let Some(mailbox) = mailbox {
        let field = |label| Some((label, "text", String::new()));
        let quota = field("Storage quota, such as 5GiB, or 0 for none");
        offer(Action::Quota, mailbox.settings_modseq, quota, "Set the quota…");
        offer(Action::AddAlias, 0, field("New alias"), "Add the alias…");
        if mailbox.addresses.len() > 1 {
            offer(Action::RemoveAlias, 0, field("Alias to remove"), "Remove the alias…");
        }
    }
    if listing.entry.is_some() {
        let targets = targets_of(address, &listing.forwards);
        let field = (
            "Forward to (separated by commas; empty for none)",
            "text",
            printable(targets.join(", ")),
        );
        offer(Action::Forward, fingerprint(targets), Some(field), "Set the forward…");
    }
    forms
}

/// Shows the plan, or executes it.
pub async fn submit(visit: Visit) -> Outcome {
    let mut edit: Edit = visit.form()?;
    let reason = Consent::of(&visit)?;
    edit.address = single_address(&edit.address)?;
    let is_plan = reason.is_none();
    if matches!(edit.action, Action::Add | Action::Password) && (is_plan || edit.hash.is_empty()) {
        edit.hash = hash(std::mem::take(&mut edit.value)).await?;
    }
    let admin =
        visit.admin(TIMEOUT).because(reason.clone().unwrap_or_default()).changing_nothing(is_plan);
    let (headline, consequences) = match edit.action {
        Action::Quota => edit.quota(is_plan, &admin).await?,
        Action::AddAlias | Action::RemoveAlias => edit.alias(is_plan, &admin).await?,
        Action::Forward => edit.forward(is_plan, &admin).await?,
        _ => edit.account(is_plan, &admin).await?,
    };
    let Edit { action, address, value, hash, seen } = edit;
    if let Some(reason) = reason {
        return show_result(&visit, address, reason, headline);
    }
    let fields = vec![
        ("action", action.name()),
        ("address", address),
        ("value", value),
        ("hash", hash),
        ("seen", seen.to_string()),
    ];
    Proposal { headline, consequences, route: ROUTE, fields }.show(&visit, "Change a user")
}

/// What a change does in one sentence, and what else its author should know.
type Effects = Result<(String, Vec<String>), Refusal>;

impl Edit {
    async fn account(&self, dry_run: bool, admin: &Admin) -> Effects {
        let Self { action, address, .. } = self;
        let accounts = Accounts::connect(admin).await?;
        let mut change = AccountChange {
            user: address.clone(),
            expect: if *action == Action::Add { Expectation::New } else { Expectation::Existing }
                .into(),
            expected_version: self.seen,
            ..AccountChange::default()
        };
        let (headline, note) = match action {
            Action::Add | Action::Password => {
                change.password_hash = Some(self.hash.clone());
                let what = if *action == Action::Add { "an account" } else { "a new password" };
                (format!("{address} gets {what}."), "Give the user the password by a safe route.")
            }
            Action::Enable => {
                change.disabled = Some(false);
                (format!("{address} can log in again."), "The passwords stay as they were.")
            }
            Action::Disable => {
                change.disabled = Some(true);
                (format!("{address} can no longer log in."), "The mailbox still receives mail.")
            }
            _ => {
                change.remove = true;
                let note = "The mail is kept. Adding the user again needs a new password.";
                (format!("{address} loses its account."), note)
            }
        };
        let mode = Mode { dry_run, add_domains: false };
        let result = accounts.set(vec![change], mode).await?.results.remove(0);
        let mut notes = judge(&result)?;
        notes.push(note.to_owned());
        if dry_run && result.mailbox_created {
            notes.push("A new mailbox is created.".to_owned());
            notes.extend(arrivals(&accounts.forwards(Default::default()).await?, &[address]));
        }
        Ok((headline, notes))
    }

    async fn quota(&self, is_plan: bool, admin: &Admin) -> Effects {
        let address = self.address.as_str();
        let quota_bytes = units::size::bytes(self.value.trim())
            .map_err(|why| Refusal::invalid(REJECTED).why(why))?;
        let client = connect(admin).await?;
        let mailbox = client.mailbox(address).await.map_err(cannot("read the mailbox"))?;
        if mailbox.settings_modseq != self.seen {
            return Err(outdated());
        }
        let mut request = UpdateMailboxRequest {
            settings: Some(MailboxSettings { quota_bytes, ..Default::default() }),
            expected_settings_modseq: Some(self.seen),
            ..Default::default()
        };
        request.update_mask.get_or_insert_default().paths = vec!["quota_bytes".to_owned()];
        if is_plan {
            let planned = client.plan_mailbox_change(address, Request::Update(request)).await;
            planned.map_err(rejected_plan(address))?;
        } else {
            client.update_mailbox(address, request).await.map_err(cannot("change the quota"))?;
        }
        let limit = if quota_bytes == 0 {
            "no quota".into()
        } else {
            format!("a quota of {}", bytes(quota_bytes))
        };
        let is_full = (1..=mailbox.used_bytes).contains(&quota_bytes);
        let full = if is_full { ", so it will take no new mail" } else { "" };
        let note = format!("The mailbox holds {}{full}.", bytes(mailbox.used_bytes));
        Ok((format!("{address} gets {limit}."), vec![note]))
    }

    async fn alias(&self, is_plan: bool, admin: &Admin) -> Effects {
        let address = self.address.as_str();
        let alias = single_address(&self.value)?;
        let (accounts, client) = (Accounts::connect(admin).await?, connect(admin).await?);
        let mut request =
            ChangeMailboxAddressesRequest { mailbox: address.into(), ..Default::default() };
        let (headline, notes) = if self.action == Action::AddAlias {
            let mut notes = arrivals(&accounts.forwards(Default::default()).await?, &[&alias]);
            if !accounts.resolve(&alias).await?.domain_hosted {
                notes.push("Its domain is not hosted, so Postfix rejects its mail.".to_owned());
            }
            request.add = vec![alias.clone()];
            (format!("{address} gets the alias {alias}."), notes)
        } else if key(&alias) == key(address) {
            let next = "Search for an address that the mailbox keeps, and remove this one there.";
            return Err(Refusal::invalid(REJECTED)
                .why("This is the address of the page.")
                .next(next));
        } else {
            let own = client.mailbox(address).await.map_err(cannot("read the mailbox"))?.addresses;
            if !AddressSet::of(&own).has(&alias) {
                return Err(
                    Refusal::invalid(REJECTED).why(format!("{alias} is no alias of {address}."))
                );
            }
            request.remove = vec![alias.clone()];
            let note =
                "Its mail no longer reaches this mailbox. Forwards that name it are changed too.";
            (format!("{address} loses the alias {alias}."), vec![note.to_owned()])
        };
        if is_plan {
            let planned =
                client.plan_mailbox_change(address, Request::ChangeAddresses(request)).await;
            planned.map_err(rejected_plan(address))?;
        } else {
            client.change_mailbox_addresses(request).await.map_err(cannot("change the aliases"))?;
        }
        Ok((headline, notes))
    }

    async fn forward(&self, dry_run: bool, admin: &Admin) -> Effects {
        let source = self.address.clone();
        let typed =
            self.value.split([',', ';']).filter(|it| !it.trim().is_empty()).map(Term::parse);
        let targets: Result<Vec<String>, _> =
            typed.map(|it| it.map(|it| it.as_str().to_owned())).collect();
        let targets = targets.map_err(|why| Refusal::invalid(REJECTED).why(why))?;
        let accounts = Accounts::connect(admin).await?;
        let present = accounts
            .forwards(ListForwardsRequest { source: source.clone(), ..Default::default() })
            .await?;
        if fingerprint(targets_of(&source, &present)) != self.seen {
            return Err(outdated());
        }
        let addresses = async |_: &str| {
            let account = accounts.get(&source).await.ok();
            Ok(account.map(|it| it.other_addresses).unwrap_or_default())
        };
        let warnings = accounts.forward_warnings(&source, &targets, addresses).await?;
        let headline = match targets.is_empty() {
            true => format!("The mail for {source} is not forwarded."),
            false => format!("The mail for {source} goes to {}.", listed(&targets, 20)),
        };
        let expect = if present.is_empty() { Expectation::New } else { Expectation::Existing };
        let change = ForwardChange { source, targets, expect: expect.into() };
        let results =
            accounts.set_forwards(vec![change], Mode { dry_run, add_domains: false }).await?;
        Ok((headline, [judge(&results[0])?, warnings].concat()))
    }
}

fn single_address(typed: &str) -> Result<String, Refusal> {
    let term = Term::parse(typed).map_err(|why| Refusal::invalid(REJECTED).why(why))?;
    if !term.may_be_address() || term.as_str().starts_with("*@") {
        return Err(
            Refusal::invalid(REJECTED).why("Enter one address. A catch-all needs `dagctl`.")
        );
    }
    Ok(term.as_str().to_owned())
}

/// Fails if the item did, and notes if it changes nothing.
fn judge(result: &ItemResult) -> Result<Vec<String>, Refusal> {
    match rejection(result, REJECTED) {
        Some(failure) if failure.check.as_deref() == Some("version") => Err(outdated()),
        Some(failure) => Err(failure.into()),
        None if result.effect() == Effect::Unchanged => Ok(vec!["This is already so.".to_owned()]),
        None => Ok(Vec::new()),
    }
}

fn outdated() -> Refusal {
    Refusal::new(StatusCode::CONFLICT, "changed-meanwhile", REJECTED)
        .why("This user was changed after the form was shown, possibly by the same form.")
        .next("Search for the address again, and check whether the change is still needed.")
}

fn targets_of<'a>(source: &str, forwards: &'a [Forward]) -> &'a [String] {
    forwards.iter().find(|it| key(&it.source) == key(source)).map_or(&[], |it| &it.targets)
}

fn fingerprint(targets: &[String]) -> u64 {
    let hash = blake3::hash(targets.join("\0").as_bytes());
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

async fn hash(password: String) -> Result<String, Refusal> {
    let _turn = HASHING.acquire().await;
    let hashed = spawn_blocking(move || ::credentials::hash(password.as_bytes())).await;
    hashed.map_err(Refusal::internal)?.map_err(|why| Refusal::invalid(REJECTED).why(why))
}
