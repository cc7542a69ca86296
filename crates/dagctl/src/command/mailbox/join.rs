//! `dagctl mailbox join`: adds the mail of one mailbox to another of the same person.

use std::time::Duration;

use dag_admin::active::ActiveCopies;
use dag_admin::{text, words};
use dag_api::admin::v1::{JoinMailboxesRequest, JoinMailboxesResponse};
use dag_types::DatabaseId;
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{Plan, show_plan, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::progress_line::ProgressLine;

/// How long a node may take for one part, which has all folders and at least one message.
const ATTEMPT: Duration = Duration::from_secs(120);

/// Which mailboxes are joined.
#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// Address or ID of the mailbox that is deleted
    mailbox: String,
    /// Address or ID of the mailbox that receives its mail
    #[arg(long, value_name = "MAILBOX")]
    into: String,
    /// Show what would be done without changing anything
    #[arg(long)]
    plan: bool,
}

#[derive(Debug, Default, Serialize)]
struct Joined {
    mailbox_id: String,
    into_mailbox_id: String,
    /// The messages that this run has added.
    stored: u64,
    /// Those that it could not add.
    missing: u64,
    warnings: Vec<String>,
}

/// Joins two mailboxes, or says what that would do.
pub async fn run(args: JoinArgs, admin: &Admin, form: Form) -> Result {
    let JoinArgs { mailbox, into, plan } = args;
    let nodes = ActiveCopies::new(admin, &admin.get_status().await?)?;
    let what = format!("Cannot join {mailbox} with {into}.");
    let call = async |request: &JoinMailboxesRequest| {
        nodes.call(&what, DatabaseId::DIRECTORY.0, ATTEMPT, request, Client::join_mailboxes).await
    };
    let (source, target) = (mailbox.clone(), into.clone());
    let request = JoinMailboxesRequest { source, target, cursor: 0, plan_only: true };
    let planned = call(&request).await;
    if plan {
        let mut plan = Plan::new(&mailbox, format!("be added to {into} and deleted"));
        if let Ok(planned) = &planned {
            plan = plan.with(&words::messages(planned.messages));
            plan.warnings = vec![format!("whoever can read {into} can then read this mail")];
            plan.warnings.extend(warnings(planned));
        }
        return show_plan(&plan.judged(planned.map(|_| false))?, form);
    }
    // An address could pass to another mailbox between two calls.
    let JoinMailboxesResponse { source_id: source, target_id: target, messages, .. } = planned?;
    let mut joined =
        Joined { mailbox_id: source.clone(), into_mailbox_id: target.clone(), ..Joined::default() };
    let (mut request, progress) = (
        JoinMailboxesRequest { source, target, plan_only: false, ..request },
        ProgressLine::new(form),
    );
    loop {
        let unfinished = |failure: Failure| {
            failure.why("the join may be unfinished; run it again").next(typed_command())
        };
        let part = call(&request).await.map_err(unfinished)?;
        (joined.stored, joined.missing) =
            (joined.stored + part.stored, joined.missing + part.missing);
        progress.show(&format!("added {} of {messages} messages", joined.stored));
        if part.finished {
            joined.warnings = warnings(&part);
            break;
        }
        request.cursor = part.cursor;
    }
    drop(progress);
    form.print(&joined, |joined| {
        let warnings = joined.warnings.iter().map(|it| format!("\nNote: {}.", text::line(it)));
        let added = words::messages(joined.stored);
        format!(
            "Added {added} to {into}. {mailbox} is deleted, and can be undeleted.{}",
            warnings.collect::<String>()
        )
    })?;
    if joined.missing == 0 {
        return Ok(());
    }
    let what = format!(
        "{} could not be added, and only {mailbox} has them.",
        words::messages(joined.missing)
    );
    Err(Failure::new(Exit::Failed, what)
        .next(format!("dagctl mailbox undelete {}", joined.mailbox_id)))
}

fn warnings(join: &JoinMailboxesResponse) -> Vec<String> {
    let addresses = join.source_addresses.iter().filter(|it| !directory::address::is_parked(it));
    let mut warnings: Vec<String> =
        addresses.map(|it| format!("{it} no longer receives mail")).collect();
    warnings.extend(join.on_hold.then(|| "the litigation hold applies to both mailboxes".into()));
    let scripts = format!("Sieve scripts that stay with the deleted mailbox: {}", join.scripts);
    warnings.extend((join.scripts > 0).then_some(scripts));
    let count = join.unmerged_properties;
    warnings
        .extend((count > 0).then(|| {
            format!("folders, rights or subscriptions that were not taken over: {count}")
        }));
    warnings
}
