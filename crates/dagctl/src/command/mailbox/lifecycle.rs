//! `dagctl mailbox delete`, `undelete`, `purge`, `add-address`, `remove-address` and `move`.

use std::time::{Duration, Instant};

use dag_admin::connect::{cannot, connect};
use dag_admin::plan::unmounted_warning;
use dag_admin::words::quoted;
use dag_api::Reason;
use dag_api::mailbox::v1::plan_mailbox_change_request::Request;
use dag_client::Client;
use dag_client::v1::{
    ChangeMailboxAddressesRequest, DeleteMailboxRequest, MoveMailboxRequest, MoveMailboxResponse,
    PurgeMailboxRequest, UndeleteMailboxRequest,
};
use dag_types::DatabaseId;
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{show_plan, show_plan_for, typed_command};
use crate::command::mailbox::forwards::{self, Departure};
use crate::command::mailbox::{database_id, database_name, plan};
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::time::time;
use crate::waiting::wait_until_over;

const MOVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Where a mailbox goes.
#[derive(Debug, clap::Args)]
pub struct MoveArgs {
    /// Address or ID of the mailbox
    mailbox: String,
    /// Destination database
    #[arg(long, value_name = "DATABASE", required_unless_present = "cancel")]
    to: Option<String>,
    /// Cancel a move in progress. The mailbox stays in its database, and the partial copy is
    /// removed
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
    /// Return immediately and let the move continue in the background
    #[arg(long)]
    no_wait: bool,
    /// Show what would be done without changing anything
    #[arg(long)]
    plan: bool,
}

#[derive(Debug, Serialize)]
struct Deleted {
    mailbox: String,
    mailbox_id: String,
    undelete_until: Option<String>,
}

#[derive(Debug, Serialize)]
struct Addresses {
    mailbox_id: String,
    addresses: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Moved {
    mailbox: String,
    mailbox_id: String,
    database: String,
    moving_to: Option<String>,
    messages: u64,
    copied_messages: u64,
    trouble: Option<String>,
}

/// Deletes mailboxes, one after the other.
pub async fn delete(mailboxes: &[String], is_plan: bool, admin: &Admin, form: Form) -> Result {
    let request = |mailbox: &String| DeleteMailboxRequest { mailbox: mailbox.clone() };
    if is_plan {
        let changes = mailboxes.iter().map(|it| (it.as_str(), Request::Delete(request(it))));
        return show_plan(&plan::judge(changes.collect(), "be deleted", admin).await?, form);
    }
    let client = connect(admin).await?;
    let mut lines = Vec::new();
    for mailbox in mailboxes {
        let deleted = client.delete_mailbox(request(mailbox)).await;
        let deleted = deleted.map_err(cannot(format!("delete mailbox {mailbox}")))?;
        lines.push(Deleted {
            mailbox: mailbox.clone(),
            mailbox_id: deleted.mailbox_id,
            undelete_until: deleted
                .purge_time
                .and_then(|at| time(at.seconds.max(0) as u64 * 1_000)),
        });
    }
    form.print(&lines, |lines| {
        let line = |line: &Deleted| {
            let until = line.undelete_until.as_deref().unwrap_or("its retention period expires");
            format!("{} was deleted; it can be undeleted until {until}", line.mailbox)
        };
        lines.iter().map(line).collect::<Vec<_>>().join("\n")
    })?;
    form.say(format!("\nTo undo: dagctl mailbox undelete {}", mailboxes[0]));
    Ok(())
}

/// Brings a mailbox back.
pub async fn undelete(mailbox: String, is_plan: bool, admin: &Admin, form: Form) -> Result {
    let request = UndeleteMailboxRequest { mailbox: mailbox.clone() };
    if is_plan {
        return plan::show((&mailbox, Request::Undelete(request)), "be undeleted", admin, form)
            .await;
    }
    let client = connect(admin).await?;
    let back = client.undelete_mailbox(request).await;
    let back = back.map_err(cannot(format!("undelete mailbox {mailbox}")))?;
    let line = Deleted { mailbox, mailbox_id: back.mailbox_id, undelete_until: None };
    form.print(&line, |line| format!("{} was undeleted", line.mailbox))
}

/// Removes a deleted mailbox for good, or says what that would do.
pub async fn purge(mailbox: String, apply: bool, admin: &Admin, form: Form) -> Result {
    let request = PurgeMailboxRequest { mailbox: mailbox.clone() };
    let advised = |failure: Failure| match failure.check.as_deref() {
        _ if failure.reason == Some(Reason::HoldActive.as_str()) => {
            let mailbox = quoted(&mailbox);
            failure.next(format!(
                "dagctl mailbox undelete {mailbox} && dagctl mailbox set-quota {mailbox} --hold \
                 false && dagctl mailbox delete {mailbox}    (only if the hold may be lifted)"
            ))
        }
        Some("versions") | None => failure,
        Some(_) => failure.next(format!("dagctl mailbox delete {mailbox}")),
    };
    if !apply {
        let purge = vec![(&*mailbox, Request::Purge(request))];
        let mut plan =
            plan::judge(purge, "be permanently deleted", admin).await?.with("all its mail");
        if plan.is_accepted() {
            plan.warnings.extend(Departure::plan(&[], Some(&mailbox), admin).await);
        }
        return show_plan_for(&plan, &format!("{} --apply", typed_command()), form)
            .map_err(advised);
    }
    let what = format!("purge mailbox {mailbox}");
    let departure = Departure::before(&what, &[], Some(&mailbox), admin).await?;
    let purged = connect(admin).await?.purge_mailbox(request).await;
    let purged = purged.map_err(cannot(what)).map_err(advised)?;
    let line = Deleted { mailbox, mailbox_id: purged.mailbox_id, undelete_until: None };
    form.print(&line, |line| {
        format!("{} was permanently deleted; its addresses can be reused", line.mailbox)
    })?;
    Departure::report(departure, admin).await;
    form.say(
        "\nIts content stays in the nodes' files until their erasure deadline at the latest (30 \
         days by default), and in existing snapshots.\nTo erase it now: dagctl db erase",
    );
    Ok(())
}

/// Gives a mailbox addresses and takes some from it.
pub async fn change_addresses(
    request: ChangeMailboxAddressesRequest,
    is_plan: bool,
    admin: &Admin,
    form: Form,
) -> Result {
    let ChangeMailboxAddressesRequest { mailbox, add, remove } = request.clone();
    if is_plan {
        let verb = match add.is_empty() {
            true => format!("no longer receive mail for {}", remove.join(", ")),
            false => format!("receive mail for {}", add.join(", ")),
        };
        let change = vec![(&*mailbox, Request::ChangeAddresses(request))];
        let mut plan = plan::judge(change, &verb, admin).await?;
        if plan.is_accepted() {
            plan.warnings.extend(match add.is_empty() {
                true => Departure::plan(&remove, None, admin).await,
                false => forwards::of_new(&add, &[], false, admin).await,
            });
        }
        return show_plan(&plan, form);
    }
    let what = format!("change the addresses of {mailbox}");
    let departure = match remove.is_empty() {
        true => None,
        false => Departure::before(&what, &remove, None, admin).await?,
    };
    let changed = connect(admin).await?.change_mailbox_addresses(request).await;
    let changed = changed.map_err(cannot(what))?;
    let shown = Addresses { mailbox_id: changed.mailbox_id, addresses: changed.addresses };
    form.print(&shown, |shown| {
        format!("This mailbox receives mail for {}", shown.addresses.join(", "))
    })?;
    Departure::report(departure, admin).await;
    if !add.is_empty() {
        forwards::show(forwards::of_new(&add, &shown.addresses, false, admin).await);
        if let Some(parked) = shown.addresses.iter().find(|it| directory::address::is_parked(it)) {
            forwards::show(vec![format!(
                "its forwards and its places in lists apply once it is no longer parked: dagctl \
                 mailbox remove-address {} {parked}",
                shown.mailbox_id
            )]);
        }
    }
    Ok(())
}

/// Moves a mailbox, and waits for the end.
pub async fn relocate(args: MoveArgs, admin: &Admin, form: Form) -> Result {
    let target = match &args.to {
        Some(name) => database_id(name, admin).await?,
        None => DatabaseId(0),
    };
    if args.plan {
        let (mailbox, database_id) = (args.mailbox.clone(), target.0);
        let request = Request::Move(MoveMailboxRequest { mailbox, database_id, only_look: false });
        let verb = if args.cancel { "stay in its database" } else { "be moved" };
        let mut plan = plan::judge(vec![(&args.mailbox, request)], verb, admin).await?;
        if !args.cancel && plan.is_accepted() {
            let source = connect(admin).await?.locate(args.mailbox.as_str()).await;
            let source = source.map_err(cannot(format!("find mailbox {}", args.mailbox)))?;
            let status = admin.get_status().await?;
            plan.warnings.extend(unmounted_warning(&status, &[source.database, target]));
        }
        return show_plan(&plan, form);
    }
    let client = connect(admin).await?;
    let look = async || ask(&client, &args.mailbox, target, true).await;
    // A move that has ended for the user rejects the next one until its old rows are removed.
    let end = Instant::now() + admin.patience();
    let state = loop {
        match ask(&client, &args.mailbox, target, false).await {
            Err(it)
                if it.check.as_deref() == Some("not-moving")
                    && Instant::now() < end
                    && look().await?.moving_to_database_id == 0 =>
            {
                form.say("waiting until the previous move has removed its old rows");
                tokio::time::sleep(MOVE_RETRY_INTERVAL).await;
            }
            begun => break begun?,
        }
    };
    let left = |state: &MoveMailboxResponse| {
        (state.moving_to_database_id != 0 && !args.no_wait).then(|| progress(state))
    };
    let state = wait_until_over(state, left, look, admin, form).await?;
    let name = |id: u64| async move { database_name(DatabaseId(id), admin).await };
    let moving_to = match state.moving_to_database_id {
        0 => None,
        id => Some(name(id).await?),
    };
    let moved = Moved {
        mailbox: args.mailbox,
        mailbox_id: state.mailbox_id,
        database: name(state.database_id).await?,
        moving_to,
        messages: state.messages,
        copied_messages: state.copied_messages,
        trouble: Some(state.trouble).filter(|trouble| !trouble.is_empty()),
    };
    form.print(&moved, |moved| match &moved.moving_to {
        Some(to) => format!("{} moves from {} to {to}", moved.mailbox, moved.database),
        None => format!("{} is in {}", moved.mailbox, moved.database),
    })
}

fn progress(state: &MoveMailboxResponse) -> String {
    match state.trouble.as_str() {
        "" => format!("{} of {} messages copied", state.copied_messages, state.messages),
        trouble => format!("retrying: {trouble}"),
    }
}

async fn ask(
    client: &Client,
    mailbox: &str,
    to: DatabaseId,
    only_look: bool,
) -> Result<MoveMailboxResponse> {
    let request = MoveMailboxRequest { mailbox: mailbox.to_owned(), database_id: to.0, only_look };
    let state = client.move_mailbox(request).await;
    state.map_err(cannot(format!("move mailbox {mailbox}")))
}
