//! `dagctl domain`: the domains for which mail is received.

use dag_client::v1::DomainChange;
use serde::Serialize;

use crate::accounts::{Accounts, Outcome, name};
use crate::admin::Admin;
use crate::change::ChangeArgs;
use crate::failure::Result;
use crate::output::{Form, table};

/// What can be done with domains.
#[derive(Debug, clap::Subcommand)]
pub enum DomainCommand {
    /// Host domains, so that Postfix receives their mail and rejects their unknown addresses
    Add(DomainArgs),
    /// List the hosted domains
    List,
    /// Stop hosting domains that no account or forward uses. No mail is deleted
    Remove(DomainArgs),
}

/// Which domains change.
#[derive(Debug, clap::Args)]
pub struct DomainArgs {
    /// Domain names, for example example.org
    #[arg(required = true, value_parser = name)]
    domains: Vec<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Serialize)]
struct DomainLine {
    domain: String,
}

/// Executes a command.
pub async fn run(command: DomainCommand, admin: &Admin, form: Form) -> Result {
    let (args, remove) = match command {
        DomainCommand::Add(args) => (args, false),
        DomainCommand::Remove(args) => (args, true),
        DomainCommand::List => return list(admin, form).await,
    };
    let accounts = Accounts::connect(&admin.clone().because(args.how.reason)).await?;
    let changes = args.domains.iter().map(|name| DomainChange { name: name.clone(), remove });
    let results = accounts.set_domains(changes.collect(), args.how.plan).await?;
    let participle = if remove { "removed" } else { "added" };
    Outcome { names: &args.domains, results: &results, participle }.show(args.how.plan, form)
}

async fn list(admin: &Admin, form: Form) -> Result {
    let domains = Accounts::connect(admin).await?.domains().await?;
    let lines: Vec<DomainLine> = domains.into_iter().map(|domain| DomainLine { domain }).collect();
    form.print(&lines, |lines| table(["DOMAIN"], lines.iter().map(|it| [it.domain.clone()])))
}
