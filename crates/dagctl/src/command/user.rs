//! `dagctl user`: the accounts with which people log in to their mailboxes.

mod app_password;
mod export;
mod password;
mod send_as;
mod show;
mod sync;

use dag_admin::accounts::{Accounts, Mode, key};
use dag_client::v1::{AccountChange, Expectation, ForwardChange, TextList};
use dag_types::DatabaseId;
use directory::address::Address;
use serde::Serialize;

use self::app_password::AppPasswordCommand;
use self::password::PasswordArgs;
use self::send_as::SendAsCommand;
use self::sync::SyncArgs;
use super::mailbox::{database_in, expect_database, forwards, name_in};
use crate::admin::Admin;
use crate::change::{ChangeArgs, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::items::{Outcome, name};
use crate::output::Form;
use crate::suggestion::quoted;

/// What can be done with accounts.
#[derive(Debug, clap::Subcommand)]
pub enum UserCommand {
    /// Create an account and its mailbox, or an account for an existing mailbox
    ///
    /// On a terminal, the command prompts for the password. Otherwise it reads the first line of
    /// standard input.
    #[command(alias = "create")]
    Add(AddArgs),
    /// Show an account's state, restrictions and app passwords
    Show {
        /// Address or mailbox ID of the account
        #[arg(value_parser = name)]
        address: String,
    },
    /// List the accounts
    List {
        /// List only the accounts whose primary address is in this domain
        #[arg(long, value_parser = name)]
        domain: Option<String>,
    },
    /// Set an account's password, and end the sessions that used the old one
    ///
    /// On a terminal, the command prompts for the password. Otherwise it reads the first line of
    /// standard input. App passwords stay valid.
    Passwd {
        /// Address or mailbox ID of the account
        #[arg(value_parser = name)]
        address: String,
        #[command(flatten)]
        password: PasswordArgs,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Set the services that an account may use, the networks that it may log in from, and its groups
    Set {
        /// Address or mailbox ID of the account
        #[arg(value_parser = name)]
        address: String,
        #[command(flatten)]
        restrictions: Restrictions,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Block logins and end open sessions. The mailboxes still receive mail
    Disable(ManyArgs),
    /// Allow disabled accounts to log in again
    Enable(ManyArgs),
    /// Remove accounts with their passwords. The mailboxes stay, and still receive mail
    ///
    /// To delete a mailbox as well, use `dagctl mailbox delete`.
    #[command(alias = "delete")]
    Remove(ManyArgs),
    /// Manage app passwords, which are additional passwords for single devices or programs
    #[command(subcommand)]
    AppPassword(AppPasswordCommand),
    /// Manage who may send with the addresses of another mailbox
    #[command(subcommand)]
    SendAs(SendAsCommand),
    /// Create, update and disable accounts to match a passwd file or the output of an SQL query
    ///
    /// A value is applied only if it has changed in the file since the last sync, so a password that
    /// a user has changed in webmail stays. No mail is ever deleted. If the command is interrupted,
    /// run it again.
    Sync(SyncArgs),
    /// Print the accounts with their password hashes, as a Dovecot passwd file
    Export {
        /// Export only the accounts whose primary address is in this domain
        #[arg(long, value_parser = name)]
        domain: Option<String>,
    },
}

/// A new account.
#[derive(Debug, clap::Args)]
pub struct AddArgs {
    /// Email address, which is also the login name
    #[arg(value_parser = name)]
    address: String,
    #[command(flatten)]
    password: PasswordArgs,
    #[command(flatten)]
    restrictions: Restrictions,
    /// Create the account disabled
    #[arg(long)]
    disabled: bool,
    /// Database for a new mailbox [default: the one with the fewest mailboxes]
    #[arg(long, value_name = "DATABASE")]
    db: Option<String>,
    /// Host the address's domain if it is not hosted yet. The first domain is added without this
    #[arg(long)]
    add_domain: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

/// What an account may use, and from where.
#[derive(Debug, clap::Args)]
pub struct Restrictions {
    /// Allowed services, for example imap,smtp, or all
    #[arg(long, value_name = "LIST", value_parser = list)]
    services: Option<TextList>,
    /// Networks from which logins are allowed, for example 192.0.2.0/24,2001:db8::/32, or all
    #[arg(long, value_name = "LIST", value_parser = list)]
    networks: Option<TextList>,
    /// Groups of its domain, for shared folders, for example staff,sales, or none
    #[arg(long, value_name = "LIST", value_parser = groups)]
    groups: Option<TextList>,
}

fn groups(text: &str) -> Result<TextList, String> {
    let items =
        Vec::from_iter(text.split([',', ' ']).filter(|it| !it.is_empty()).map(String::from));
    match &items[..] {
        [] => Err("the list is empty; write `none` to leave all groups".into()),
        [one] if one == "none" => Ok(TextList::default()),
        _ => Ok(TextList { items }),
    }
}

/// Accounts to which the same is done.
#[derive(Debug, clap::Args)]
pub struct ManyArgs {
    /// Addresses or mailbox IDs of the accounts
    #[arg(required = true, value_parser = name)]
    addresses: Vec<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// An empty list allows everything, so it must be requested by name.
fn list(text: &str) -> Result<TextList, String> {
    let items = text.split([',', ' ']).filter(|it| !it.is_empty()).map(str::to_lowercase);
    let items: Vec<String> = items.collect();
    match &items[..] {
        [] => Err("the list is empty; write `all` to remove the restriction".into()),
        [one] if one == "all" => Ok(TextList::default()),
        _ => Ok(TextList { items }),
    }
}

impl UserCommand {
    /// Reads the password if the command needs one. This comes before the deadline starts, because a person may type it.
    pub fn read_password(&mut self) -> Result {
        match self {
            Self::Add(AddArgs { address, password, how, .. }) => {
                check_login_name(address)?;
                password.read(address, how.plan)
            }
            Self::Passwd { address, password, how } => password.read(address, how.plan),
            _ => Ok(()),
        }
    }
}

fn check_login_name(address: &str) -> Result {
    Address::parse(address).map_err(|error| {
        Failure::new(Exit::Usage, format!("{address} is not an email address.")).why(error)
    })?;
    match address.strip_prefix('*').filter(|it| it.starts_with('@')) {
        Some(domain) => Err(Failure::new(Exit::Usage, "A catch-all cannot log in.")
            .next(format!("dagctl forward add {} ADDRESS", quoted(domain)))),
        None => Ok(()),
    }
}

/// The account that `dagctl init` adds to a new cluster.
pub struct FirstUser(AccountChange);

impl FirstUser {
    /// Reads the password as `user add` does.
    pub fn read(address: &str) -> Result<Self> {
        check_login_name(address)?;
        let mut password = PasswordArgs::default();
        password.read(address, false)?;
        let password_hash = Some(password.hash);
        Ok(Self(AccountChange { user: address.into(), password_hash, ..Default::default() }))
    }

    /// Adds the account, and makes it the domain's postmaster. If an interrupted run has added the account, the password
    /// that was entered last applies.
    pub async fn add(self, domain: &str, admin: &Admin) -> Result {
        let (user, source) = (self.0.user.clone(), format!("postmaster@{domain}"));
        let mode = Mode { dry_run: false, add_domains: false };
        let accounts = Accounts::connect(admin).await?;
        let mut names = vec![user.clone()];
        let mut results = accounts.set(vec![self.0], mode).await?.results;
        if results[0].failure.is_none() && key(&user) != key(&source) {
            names.push(format!("The forward of {source}"));
            let forward = ForwardChange { source, targets: vec![user], ..Default::default() };
            results.extend(accounts.set_forwards(vec![forward], mode).await?);
        }
        Outcome { names: &names, results: &results, participle: "added" }.expect_success()
    }
}

/// Executes a command, after [`UserCommand::read_password`].
pub async fn run(command: UserCommand, admin: &Admin, form: Form) -> Result {
    let disabled = |value| AccountChange { disabled: Some(value), ..Default::default() };
    match command {
        UserCommand::Add(args) => add(args, admin, form).await,
        UserCommand::Show { address } => show::one(&address, admin, form).await,
        UserCommand::List { domain } => show::list(domain, admin, form).await,
        UserCommand::Passwd { address, password, how } => {
            passwd(address, password, how, admin, form).await
        }
        UserCommand::Set {
            address,
            restrictions: Restrictions { services, networks, groups },
            how,
        } => {
            if services.is_none() && networks.is_none() && groups.is_none() {
                return Err(Failure::new(Exit::Usage, "No change was specified.")
                    .next(format!("dagctl user set {} --services imap", quoted(&address))));
            }
            let change = AccountChange { services, networks, groups, ..Default::default() };
            let args = ManyArgs { addresses: vec![address], how };
            change_all(args, change, "changed", admin, form).await
        }
        UserCommand::Disable(args) => {
            change_all(args, disabled(true), "disabled", admin, form).await
        }
        UserCommand::Enable(args) => {
            change_all(args, disabled(false), "enabled", admin, form).await
        }
        UserCommand::Remove(args) => {
            let change = AccountChange { remove: true, ..Default::default() };
            change_all(args, change, "removed", admin, form).await?;
            form.say("The mail is kept. `dagctl mailbox delete ADDRESS` deletes a mailbox.");
            Ok(())
        }
        UserCommand::AppPassword(command) => app_password::run(command, admin, form).await,
        UserCommand::SendAs(command) => send_as::run(command, admin, form).await,
        UserCommand::Sync(args) => sync::run(&args, admin, form).await,
        UserCommand::Export { domain } => export::run(domain, admin, form).await,
    }
}

/// A change that fails unless the account exists.
fn existing(user: &str, change: AccountChange) -> AccountChange {
    AccountChange { user: user.to_owned(), expect: Expectation::Existing.into(), ..change }
}

async fn change_all(
    ManyArgs { addresses, how }: ManyArgs,
    change: AccountChange,
    participle: &str,
    admin: &Admin,
    form: Form,
) -> Result {
    let accounts = Accounts::connect(&admin.clone().because(how.reason)).await?;
    let changes = addresses.iter().map(|user| existing(user, change.clone())).collect();
    let response = accounts.set(changes, Mode { dry_run: how.plan, add_domains: false }).await?;
    Outcome { names: &addresses, results: &response.results, participle }.show(how.plan, form)
}

#[derive(Serialize)]
struct Added {
    address: String,
    mailbox_id: String,
    database: String,
    /// False if the mailbox existed already.
    mailbox_created: bool,
    added_domains: Vec<String>,
    /// Null unless it was generated.
    password: Option<String>,
}

async fn add(args: AddArgs, admin: &Admin, form: Form) -> Result {
    let AddArgs { address, password, restrictions, how, .. } = args;
    let status = admin.get_status().await?;
    expect_database(&status)?;
    let database = args.db.as_deref().map(|name| database_in(&status, name)).transpose()?;
    let accounts = Accounts::connect(&admin.clone().because(how.reason)).await?;
    // A mistyped domain would make Postfix reject all mail to its real owner.
    let add_domains = args.add_domain || accounts.domains().await?.is_empty();
    let change = AccountChange {
        user: address.clone(),
        expect: Expectation::New.into(),
        password_hash: Some(password.hash),
        disabled: args.disabled.then_some(true),
        services: restrictions.services,
        networks: restrictions.networks,
        groups: restrictions.groups,
        database_id: database.map_or(0, |id| id.0),
        ..AccountChange::default()
    };
    let response = accounts.set(vec![change], Mode { dry_run: how.plan, add_domains }).await?;
    let names = [address.clone()];
    if response.results[0].failure.is_none() {
        forwards::show(forwards::of_new(&names, &[], true, admin).await);
    }
    let outcome = Outcome { names: &names, results: &response.results, participle: "added" };
    let judged = if how.plan { outcome.show(true, form) } else { outcome.expect_success() };
    judged.map_err(|failure| match failure.check.as_deref() {
        Some("exists") => failure.next(format!("dagctl user passwd {}", quoted(&address))),
        Some("domain-not-hosted") => failure.next(format!("{} --add-domain", typed_command())),
        _ => failure,
    })?;
    let result = &response.results[0];
    let added = Added {
        address,
        mailbox_id: result.mailbox_id.clone(),
        database: name_in(&status, DatabaseId(result.database_id)),
        mailbox_created: result.mailbox_created,
        added_domains: response.added_domains.clone(),
        password: password.generated,
    };
    form.print(&added, |added| {
        let which = if added.mailbox_created { "a new" } else { "its" };
        let mut page =
            format!("Added {} with {which} mailbox in {}.\n", added.address, added.database);
        for domain in &added.added_domains {
            page += &format!("The domain {domain} is now hosted.\n");
        }
        page + &password::shown(added.password.as_deref())
    })
}

#[derive(Serialize)]
struct NewPassword {
    address: String,
    /// Null unless it was generated.
    password: Option<String>,
}

async fn passwd(
    address: String,
    password: PasswordArgs,
    how: ChangeArgs,
    admin: &Admin,
    form: Form,
) -> Result {
    let accounts = Accounts::connect(&admin.clone().because(how.reason)).await?;
    let participle = if password.hash.is_empty() { "removed" } else { "changed" };
    let change = AccountChange { password_hash: Some(password.hash), ..Default::default() };
    let mode = Mode { dry_run: how.plan, add_domains: false };
    let response = accounts.set(vec![existing(&address, change)], mode).await?;
    let names = [format!("The password of {address}")];
    let outcome = Outcome { names: &names, results: &response.results, participle };
    if how.plan {
        return outcome.show(true, form);
    }
    outcome.expect_success()?;
    form.print(&NewPassword { address, password: password.generated }, |new| {
        format!("{} was {participle}.\n{}", names[0], password::shown(new.password.as_deref()))
    })
}
