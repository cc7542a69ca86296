//! `dagctl forward`: addresses whose mail goes to other addresses, and catch-alls.

use dag_admin::accounts::{Accounts, Mode, key};
use dag_admin::addresses::{alias_warning, folding_warning};
use dag_api::Reason;
use dag_client::v1::{
    Expectation, Forward, ForwardChange, ListForwardsRequest, ResolveAddressResponse,
};
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, show_plan};
use crate::command::mailbox::entries;
use crate::failure::Result;
use crate::items::{Outcome, name};
use crate::output::{Form, table, warn};

/// The targets of a forward that are checked for typing errors.
const TARGETS_CHECKED: usize = 20;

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
    let warnings = warnings(&accounts, &address, &targets, admin).await?;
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

/// What a forward would do that its author may not expect.
async fn warnings(
    accounts: &Accounts,
    source: &str,
    targets: &[String],
    admin: &Admin,
) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if targets.is_empty() {
        return Ok(warnings);
    }
    warnings.extend(folding_warning(source));
    let others = targets.iter().filter(|target| key(target) != key(source));
    if others.clone().count() == targets.len()
        && let Some(found) = resolve_if_known(accounts, source).await?
        && let Some(mailbox) = found.mailbox.filter(|_| key(&found.mailbox_address) == key(source))
    {
        warnings.push(format!(
            "the mailbox {source} no longer receives this mail; to keep a copy, add {source} to the \
             targets"
        ));
        let entries = entries("", admin).await?.into_iter();
        let aliases =
            entries.filter(|it| it.mailbox_id == mailbox.mailbox_id && !it.alias_of.is_empty());
        let addresses: Vec<_> =
            [source.to_owned()].into_iter().chain(aliases.map(|it| it.address)).collect();
        let mut forwards = vec![Forward { source: source.to_owned(), targets: targets.to_vec() }];
        forwards.extend(accounts.forwards(ListForwardsRequest::default()).await?);
        warnings.extend(alias_warning(&forwards, &addresses));
    }
    for target in others.filter(|it| !it.starts_with('@')).take(TARGETS_CHECKED) {
        let found = resolve_if_known(accounts, target).await?;
        if found.is_none_or(|found| found.domain_hosted && found.targets.is_empty()) {
            warnings.push(format!("{target} has no mailbox or forward, so it receives nothing"));
        }
    }
    Ok(warnings)
}

/// An unknown address that is deferred must not keep an operator from adding its forward.
async fn resolve_if_known(
    accounts: &Accounts,
    address: &str,
) -> Result<Option<ResolveAddressResponse>> {
    match accounts.resolve(address).await {
        Err(failure) if failure.is(Reason::MailboxRestoring) => Ok(None),
        found => found.map(Some),
    }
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
