//! `dagctl forward`: addresses whose mail goes to other addresses, and catch-alls.

use dag_admin::accounts::{Accounts, Mode};
use dag_client::v1::{Expectation, Forward, ForwardChange, ListForwardsRequest};
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, show_plan};
use crate::command::mailbox::entries;
use crate::failure::Result;
use crate::items::{Outcome, name};
use crate::output::{Form, table, warn};

/// What can be done with forwards.
#[derive(Debug, clap::Subcommand)]
pub enum ForwardCommand {
    /// Create a forward or a catch-all. Fails if the address has another forward already
    ///
    /// If the address has a mailbox, list the address among the targets to keep a copy there. A
    /// catch-all applies only to addresses that have neither a mailbox nor a forward.
    Add(ForwardArgs),
    /// Create a forward or a catch-all, or replace its targets
    Set(ForwardArgs),
    /// List forwards and catch-alls
    List {
        /// List only the forwards of this domain
        #[arg(long, value_parser = name)]
        domain: Option<String>,
    },
    /// Show where the mail for an address goes after all forwards and catch-alls
    Resolve {
        /// Email address
        #[arg(value_parser = name)]
        address: String,
    },
    /// Remove a forward or a catch-all
    Remove {
        /// Address whose mail is forwarded, or @DOMAIN for the catch-all
        #[arg(value_parser = name)]
        address: String,
        #[command(flatten)]
        how: ChangeArgs,
    },
}

/// A forward as it should be.
#[derive(Debug, clap::Args)]
pub struct ForwardArgs {
    /// Address whose mail is forwarded, or @DOMAIN for a catch-all
    #[arg(value_parser = name)]
    address: String,
    /// Addresses that receive the mail, in any domain. One @DOMAIN turns a catch-all into an alias
    /// domain, which keeps the local part
    #[arg(required = true, value_delimiter = ',')]
    targets: Vec<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// A forward as it is shown.
#[derive(Serialize)]
pub struct ForwardLine {
    source: String,
    targets: Vec<String>,
}

impl ForwardLine {
    pub fn of(Forward { source, targets }: Forward) -> Self {
        Self { source, targets }
    }

    /// `head` is the title of the sources.
    pub fn table(head: &str, lines: &[Self]) -> String {
        let rows = lines.iter().map(|line| [line.source.clone(), line.targets.join(", ")]);
        table([head, "TARGETS"], rows)
    }
}

#[derive(Serialize)]
struct Resolution {
    address: String,
    domain_hosted: bool,
    forwarded: bool,
    /// Empty if mail for the address is rejected.
    targets: Vec<String>,
}

/// Executes a command.
pub async fn run(command: ForwardCommand, admin: &Admin, form: Form) -> Result {
    match command {
        ForwardCommand::Add(args) => set(args, Expectation::New, admin, form).await,
        ForwardCommand::Set(args) => set(args, Expectation::Unspecified, admin, form).await,
        ForwardCommand::List { domain } => list(domain, admin, form).await,
        ForwardCommand::Resolve { address } => resolve(address, admin, form).await,
        ForwardCommand::Remove { address, how } => {
            let args = ForwardArgs { address, targets: Vec::new(), how };
            set(args, Expectation::Existing, admin, form).await
        }
    }
}

async fn set(args: ForwardArgs, expect: Expectation, admin: &Admin, form: Form) -> Result {
    let ForwardArgs { address, targets: typed, how } = args;
    // `a, b` has an empty target. If all are empty, they stay, and the node rejects them.
    let targets: Vec<String> = typed.iter().filter_map(|it| name(it).ok()).collect();
    let targets = if targets.is_empty() { typed } else { targets };
    let accounts = Accounts::connect(&admin.clone().because(how.reason)).await?;
    let aliases = async |mailbox: &str| {
        let entries = entries("", admin).await?.into_iter();
        let aliases = entries.filter(|it| it.mailbox_id == mailbox && !it.alias_of.is_empty());
        Ok(aliases.map(|it| it.address).collect())
    };
    let warnings = accounts.forward_warnings(&address, &targets, aliases).await?;
    let participle = if targets.is_empty() { "removed" } else { "set" };
    let names = [format!("The forward of {address}")];
    let change = ForwardChange { source: address, targets, expect: expect.into() };
    let mode = Mode { dry_run: how.plan, add_domains: false };
    let results = accounts.set_forwards(vec![change], mode).await?;
    let outcome = Outcome { names: &names, results: &results, participle };
    if how.plan {
        let mut plan = outcome.plan()?;
        plan.warnings = warnings;
        return show_plan(&plan, form);
    }
    outcome.show(false, form)?;
    warnings.iter().for_each(|warning| warn(&format!("warning: {warning}")));
    Ok(())
}

async fn list(domain: Option<String>, admin: &Admin, form: Form) -> Result {
    let request = ListForwardsRequest { domain: domain.unwrap_or_default(), ..Default::default() };
    let forwards = Accounts::connect(admin).await?.forwards(request).await?;
    let lines: Vec<_> = forwards.into_iter().map(ForwardLine::of).collect();
    form.print(&lines, |lines| ForwardLine::table("ADDRESS", lines))
}

async fn resolve(address: String, admin: &Admin, form: Form) -> Result {
    let found = Accounts::connect(admin).await?.resolve(&address).await?;
    let resolution = Resolution {
        address,
        domain_hosted: found.domain_hosted,
        forwarded: found.forwarded,
        targets: found.targets,
    };
    form.print(&resolution, |Resolution { address, domain_hosted, forwarded, targets }| {
        if !domain_hosted {
            format!("{address} is not in a hosted domain.")
        } else if targets.is_empty() {
            format!("Mail for {address} is rejected: it reaches no mailbox or external address.")
        } else if *forwarded {
            format!("Mail for {address} goes to {}.", targets.join(", "))
        } else {
            format!("Mail for {address} goes to its mailbox.")
        }
    })
}
