//! `dagctl user app-password`: generated passwords that can be revoked one at a time.

use dag_admin::accounts::{Accounts, Mode};
use dag_client::v1::{AccountChange, AppPassword, ItemResult};
use serde::Serialize;

use super::show::AppPasswordLine;
use super::{existing, password};
use crate::admin::Admin;
use crate::change::ChangeArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::items::{Outcome, name};
use crate::output::Form;
use crate::suggestion::quoted;

/// What can be done with app passwords.
#[derive(Debug, clap::Subcommand)]
pub enum AppPasswordCommand {
    /// Generate an app password and print it once
    Add(AppPasswordArgs),
    /// List the names of an account's app passwords
    List {
        /// Address or mailbox ID of the account
        #[arg(value_parser = name)]
        address: String,
    },
    /// Revoke an app password, and end the sessions that used it
    Remove(AppPasswordArgs),
}

/// One app password.
#[derive(Debug, clap::Args)]
pub struct AppPasswordArgs {
    /// Address or mailbox ID of the account
    #[arg(value_parser = name)]
    address: String,
    /// Name of the app password, for example phone
    name: String,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Serialize)]
struct Generated<'a> {
    address: &'a str,
    name: &'a str,
    password: String,
}

pub async fn run(command: AppPasswordCommand, admin: &Admin, form: Form) -> Result {
    match command {
        AppPasswordCommand::Add(args) => add(&args, admin, form).await,
        AppPasswordCommand::Remove(args) => remove(&args, admin, form).await,
        AppPasswordCommand::List { address } => {
            let account = Accounts::connect(admin).await?.get(&address).await?;
            let lines: Vec<_> =
                account.app_passwords.into_iter().map(AppPasswordLine::of).collect();
            form.print(&lines, |lines| AppPasswordLine::table(lines))
        }
    }
}

impl AppPasswordArgs {
    fn name(&self) -> &str {
        self.name.trim()
    }

    fn title(&self) -> [String; 1] {
        [format!("The app password \"{}\" of {}", self.name(), self.address)]
    }

    /// Makes a change if the app password exists, or if it does not. A node would replace or ignore it silently.
    async fn send(
        &self,
        change: AccountChange,
        must_exist: bool,
        admin: &Admin,
    ) -> Result<Vec<ItemResult>> {
        let accounts = Accounts::connect(&admin.clone().because(self.how.reason.clone())).await?;
        let account = accounts.get(&self.address).await?;
        let mode = Mode { dry_run: self.how.plan, add_domains: false };
        let changes = vec![existing(&account.mailbox_id, change)];
        if account.app_passwords.iter().any(|it| it.name == self.name()) != must_exist {
            if must_exist {
                // A lost site may have it, and the merge then needs to know of the later revocation.
                accounts.set(changes, mode).await?;
            }
            let state = if must_exist { "does not exist" } else { "exists already" };
            let failure = Failure::new(Exit::Refused, format!("{} {state}.", self.title()[0]))
                .next(format!("dagctl user app-password list {}", quoted(&self.address)));
            return Err(Failure { reason: Some("CHECK_FAILED"), ..failure });
        }
        Ok(accounts.set(changes, mode).await?.results)
    }
}

async fn add(args: &AppPasswordArgs, admin: &Admin, form: Form) -> Result {
    let (password, hash) = credentials::generate_app_password();
    let new = AppPassword { name: args.name().to_owned(), hash, create_time: None };
    let change = AccountChange { add_app_passwords: vec![new], ..Default::default() };
    let results = args.send(change, false, admin).await?;
    let names = args.title();
    let outcome = Outcome { names: &names, results: &results, participle: "added" };
    if args.how.plan {
        return outcome.show(true, form);
    }
    outcome.expect_success()?;
    form.print(&Generated { address: &args.address, name: args.name(), password }, |it| {
        format!("{} was added.\n{}", names[0], password::shown(Some(&it.password)))
    })
}

async fn remove(args: &AppPasswordArgs, admin: &Admin, form: Form) -> Result {
    let remove_app_passwords = vec![args.name().to_owned()];
    let change = AccountChange { remove_app_passwords, ..Default::default() };
    let results = args.send(change, true, admin).await?;
    Outcome { names: &args.title(), results: &results, participle: "removed" }
        .show(args.how.plan, form)
}
