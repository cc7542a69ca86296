//! `dagctl domain`: the domains for which mail is received.

mod keys;

use dag_admin::accounts::{Accounts, key};
use dag_client::v1::DomainChange;
use enrolment::layout::Terms;
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, show_plan};
use crate::command::mailbox::entries;
use crate::enrol::installation::TERMS;
use crate::enrol::place;
use crate::enrol::services::Service;
use crate::enrol::settings::SettingsFile;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::items::{Outcome, name};
use crate::output::{Form, table, warn};
use crate::target::TargetArgs;

/// What can be done with domains.
#[derive(Debug, clap::Subcommand)]
pub enum DomainCommand {
    /// Host domains, so that Postfix receives their mail and rejects their unknown addresses
    Add(DomainArgs),
    /// List the hosted domains
    List,
    /// Stop hosting domains that no account or forward uses. No mail is deleted, but their DKIM keys are
    Remove(DomainArgs),
    /// Create, import and rotate the DKIM keys that sign a domain's mail
    #[command(subcommand)]
    Key(keys::KeyCommand),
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
pub async fn run(command: DomainCommand, target: &TargetArgs, admin: &Admin, form: Form) -> Result {
    let (args, remove) = match command {
        DomainCommand::Add(args) => (args, false),
        DomainCommand::Remove(args) => (args, true),
        DomainCommand::Key(command) => return keys::run(command, admin, form).await,
        DomainCommand::List => return list(admin, form).await,
    };
    if remove {
        expect_unconfigured(&args.domains, target)?;
    }
    let accounts = Accounts::connect(&admin.clone().because(args.how.reason)).await?;
    let warnings = if remove { stranded(&args.domains, admin).await? } else { Vec::new() };
    let changes =
        args.domains.iter().map(|name| DomainChange { name: name.clone(), remove, synced: false });
    let results = accounts.set_domains(changes.collect(), args.how.plan).await?;
    let participle = if remove { "removed" } else { "added" };
    let outcome = Outcome { names: &args.domains, results: &results, participle };
    if args.how.plan {
        let mut plan = outcome.plan()?;
        plan.warnings = warnings.into_iter().flatten().collect();
        return show_plan(&plan, form);
    }
    let removed = warnings.iter().zip(&results).filter(|(_, result)| result.failure.is_none());
    let warnings = removed.filter_map(|(warning, _)| warning.as_ref());
    warnings.for_each(|warning| warn(&format!("warning: {warning}")));
    outcome.show(false, form)
}

/// A gateway hosts the domains of its own configuration whatever the directory says.
fn expect_unconfigured(domains: &[String], target: &TargetArgs) -> Result {
    let Some(profile) = target.profile()? else { return Ok(()) };
    let file = Service::Gateway.settings(&profile.place);
    let Some(settings) = SettingsFile::read(&file)? else {
        let terms: Terms = place::load(&profile.place.profile().join(TERMS))?.unwrap_or_default();
        if let Some(first) = domains.iter().find(|it| key(it) == key(&terms.layout.domain)) {
            warn(&format!(
                "warning: `init` wrote {first} into `auth.domain`; it stays hosted until you change that key on every server"
            ));
        }
        return Ok(());
    };
    for setting in ["auth.domain", "postfix.domains", "lmtp.create_mailboxes_in"] {
        let mut values = settings.text(setting).into_iter().chain(settings.texts(setting));
        if let Some(domain) = values.find(|value| domains.iter().any(|it| key(it) == key(value))) {
            let failure = Failure::new(Exit::Refused, format!("{domain} was not removed."))
                .why(format!("`{setting}` in {} would keep it hosted", file.display()))
                .next("change that key on every server, and restart holdfast-front");
            return Err(Failure {
                reason: Some("CHECK_FAILED"),
                check: Some("domain-in-use".into()),
                ..failure
            });
        }
    }
    Ok(())
}

/// For each domain, a warning if mailboxes have addresses in it. Those without an account do not prevent its removal.
async fn stranded(domains: &[String], admin: &Admin) -> Result<Vec<Option<String>>> {
    let entries = entries("", admin).await?;
    let live = entries.iter().filter(|it| it.deleted_until_ms == 0 && !it.reserved_only);
    let addresses: Vec<String> = live.map(|entry| key(&entry.address)).collect();
    let warning = |domain: &String| {
        let ending = format!("@{}", key(domain.trim_end_matches('.')));
        let count = addresses.iter().filter(|address| address.ends_with(&ending)).count();
        (count > 0).then(|| {
            format!("Postfix no longer delivers to the mailboxes in {domain} (addresses: {count})")
        })
    };
    Ok(domains.iter().map(warning).collect())
}

async fn list(admin: &Admin, form: Form) -> Result {
    let domains = Accounts::connect(admin).await?.domains().await?;
    let lines: Vec<DomainLine> = domains.into_iter().map(|domain| DomainLine { domain }).collect();
    form.print(&lines, |lines| table(["DOMAIN"], lines.iter().map(|it| [it.domain.clone()])))
}
