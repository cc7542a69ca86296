//! `dagctl user send-as`: lets users send with the addresses of another mailbox.

use dag_admin::accounts::{Accounts, Mode, key};
use dag_client::v1::ForwardChange;
use directory::accounts::routing::grants_of;
use serde::Serialize;

use crate::admin::Admin;
use crate::change::ChangeArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::items::{Outcome, name};
use crate::output::{Form, table};
use crate::suggestion::quoted;

/// What can be done with send-as grants.
#[derive(Debug, clap::Subcommand)]
pub enum SendAsCommand {
    /// Allow a user to send with all addresses of another mailbox
    Add(GrantArgs),
    /// List the grants
    List,
    /// Withdraw a grant
    Remove(GrantArgs),
}

/// One grant.
#[derive(Debug, clap::Args)]
pub struct GrantArgs {
    /// Address or mailbox ID of the account that sends
    #[arg(value_parser = name)]
    user: String,
    /// An address of the mailbox that appears as the sender
    #[arg(value_parser = name)]
    address: String,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Serialize)]
struct GrantLine {
    address: String,
    users: Vec<String>,
}

pub async fn run(command: SendAsCommand, admin: &Admin, form: Form) -> Result {
    match command {
        SendAsCommand::Add(args) => change(args, true, admin, form).await,
        SendAsCommand::Remove(args) => change(args, false, admin, form).await,
        SendAsCommand::List => {
            let grants = Accounts::connect(admin).await?.grants().await?.into_iter();
            let lines = grants.map(|it| GrantLine { address: it.source, users: it.targets });
            form.print(&Vec::from_iter(lines), |lines| {
                table(
                    ["ADDRESS", "USERS"],
                    lines.iter().map(|it| [it.address.clone(), it.users.join(", ")]),
                )
            })
        }
    }
}

async fn change(args: GrantArgs, is_granted: bool, admin: &Admin, form: Form) -> Result {
    let what = "Cannot change the grant.";
    let accounts = Accounts::connect(&admin.clone().because(args.how.reason)).await?;
    let found = accounts.resolve(&args.address).await?;
    let primary = found.mailbox_address;
    if primary.is_empty() || primary.contains('+') {
        let failure = Failure::new(Exit::Failed, what).why(format!(
            "{} has no mailbox, or the mailbox's primary address contains a plus sign; the users \
             that a forward lists may send with its address without a grant",
            args.address
        ));
        return Err(failure.next(format!("dagctl mailbox create {}", quoted(&args.address))));
    }
    let grant = accounts.grants().await?.into_iter().find(|it| key(&it.source) == key(&primary));
    let mut targets = grant.map(|it| it.targets).unwrap_or_default();
    // A grant outlasts `user remove`, and can still be withdrawn.
    let user = match targets.iter().find(|it| key(it) == key(&args.user)) {
        Some(listed) => listed.clone(),
        None => accounts.get(&args.user).await?.address,
    };
    if !is_granted {
        targets.retain(|it| key(it) != key(&user));
    } else if targets.iter().all(|it| key(it) != key(&user)) {
        targets.push(user.clone());
    }
    let change = ForwardChange { source: grants_of(&primary), targets, ..Default::default() };
    let mode = Mode { dry_run: args.how.plan, add_domains: false };
    let results = accounts.set_forwards(vec![change], mode).await?;
    let names = [format!("The right of {user} to send as {primary}")];
    let participle = if is_granted { "granted" } else { "withdrawn" };
    Outcome { names: &names, results: &results, participle }.show(args.how.plan, form)
}
