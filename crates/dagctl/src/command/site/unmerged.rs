//! `dagctl site unmerged` and `dagctl site release`: what a merge has left to the operator.

use std::time::Duration;

use dag_admin::active::ActiveCopies;
use dag_admin::connect::connect;
use dag_admin::manifest::Manifest;
use dag_admin::text;
use dag_admin::view::sites::{KeptLine, kept_copies};
use dag_admin::view::unmerged::{self, Present, UnmergedLine, needs_access, needs_manifest};
use dag_api::admin::v1::{
    ListAccessRequest, ListUnmergedChangesRequest, ReleaseOldCopiesRequest, UnmergedChange,
};
use dag_types::{DatabaseId, MailboxId};
use directory::report::ChangeKind;
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, show_plan_for, typed_command};
use crate::failure::Result;
use crate::output::Form;

const ATTEMPT: Duration = Duration::from_secs(10);

/// Whether the release is carried out.
#[derive(Debug, clap::Args)]
pub struct ReleaseArgs {
    /// Perform the release
    #[arg(long, conflicts_with = "plan")]
    apply: bool,
    /// Also release old copies with mail on litigation hold
    #[arg(long)]
    despite_hold: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct Released {
    released_copies: Vec<KeptLine>,
    dismissed_changes: u64,
}

/// Lists every change that a merge has not applied, and that has not been made since.
pub async fn list(admin: &Admin, form: Form) -> Result {
    let (status, changes) = (admin.get_status().await?, changes(admin).await?);
    form.print(&lines(&changes, admin, form).await?, |lines| show(lines))?;
    for kept in kept_copies(&status) {
        form.say(format!("An old copy is kept: {}.", kept.words()));
    }
    if status.merges.iter().any(|it| !it.released && (it.has_report || !it.kept_copies.is_empty()))
    {
        form.say("\nTo dismiss what is left: dagctl site release");
    }
    Ok(())
}

async fn changes(admin: &Admin) -> Result<Vec<UnmergedChange>> {
    let nodes = ActiveCopies::new(admin, &admin.get_status().await?)?;
    let (what, directory) = ("Cannot list the unmerged changes.", DatabaseId::DIRECTORY.0);
    let (mut request, mut changes) = (ListUnmergedChangesRequest::default(), Vec::new());
    loop {
        let page =
            nodes.call(what, directory, ATTEMPT, &request, Client::list_unmerged_changes).await?;
        changes.extend(page.changes);
        if page.next_page_token.is_empty() {
            return Ok(changes);
        }
        request.page_token = page.next_page_token;
    }
}

/// Compares the changes with the present state. After a mailbox that cannot be read, the others are not read either,
/// because each would wait as long.
async fn lines(changes: &[UnmergedChange], admin: &Admin, form: Form) -> Result<Vec<UnmergedLine>> {
    let mut client =
        if changes.iter().any(needs_manifest) { Some(connect(admin).await?) } else { None };
    let mut lines = Vec::new();
    for changes in changes.chunk_by(|one, next| one.mailbox_id == next.mailbox_id) {
        let mut present = Present::default();
        if changes.iter().any(needs_access) {
            let request = ListAccessRequest {};
            present.access =
                admin.ask("Cannot list access.", &request, Client::list_access).await?;
        }
        if let (Some(reader), Ok(id)) = (&client, changes[0].mailbox_id.parse::<MailboxId>())
            && changes.iter().any(needs_manifest)
        {
            present.mailbox = Manifest::read(reader, id).await.ok();
            if present.mailbox.is_none() {
                form.say(format!(
                    "Mailbox {id} cannot be read. From there on, the list has no folder names, \
                     and can have changes that have been made."
                ));
                client = None;
            }
        }
        lines.extend(unmerged::lines(changes, &present));
    }
    Ok(lines)
}

fn show(lines: &[UnmergedLine]) -> String {
    if lines.is_empty() {
        return "No change of a lost site is left to apply.".into();
    }
    let mut page = vec!["These changes of a lost site were not merged:".to_owned()];
    for of_mailbox in lines.chunk_by(|one, next| one.mailbox_id == next.mailbox_id) {
        page.push(String::new());
        page.push(match (&of_mailbox[0].address, &of_mailbox[0].mailbox_id) {
            (Some(address), _) => text::line(address),
            (None, Some(id)) => format!("mailbox {id} (purged)"),
            (None, None) => "The DAG".into(),
        });
        for line in of_mailbox {
            page.push(text::line(&format!("  {}: {}", line.kind, line.description)));
            let remedy = line.instruction.iter().chain(&line.command);
            page.extend(remedy.map(|it| text::line(&format!("    {it}"))));
        }
    }
    page.join("\n")
}

/// Releases the old copies that were kept and dismisses the list, or says what that would do.
pub async fn release(args: ReleaseArgs, admin: &Admin, form: Form) -> Result {
    let released_copies = kept_copies(&admin.get_status().await?);
    let request = ReleaseOldCopiesRequest {
        plan_only: !args.apply,
        reason: args.how.reason,
        despite_hold: args.despite_hold,
    };
    let what = "The old copies were not released.";
    let is_held = |it: &UnmergedChange| it.kind == ChangeKind::PurgedHold.code() && it.number > 0;
    let held = changes(admin).await?.into_iter().filter(is_held);
    let held: Vec<String> = held
        .map(|it| {
            format!(
                "only an old copy has the mailbox {}, which is on litigation hold",
                it.mailbox_id
            )
        })
        .collect();
    let answer = admin.change(what, ATTEMPT, &request, Client::release_old_copies).await;
    if !args.apply {
        let mut plan = Plan::new("The list of unmerged changes", "be dismissed");
        let warning =
            |kept: &KeptLine| format!("this old copy goes to the trash: {}", kept.words());
        plan.warnings = released_copies.iter().map(warning).chain(held).collect();
        return show_plan_for(
            &plan.judged(answer.map(|_| false))?,
            &format!("{} --apply", typed_command()),
            form,
        );
    }
    form.print(
        &Released { released_copies, dismissed_changes: answer?.dismissed_changes },
        |released| {
            let copies = released
                .released_copies
                .iter()
                .map(|it| format!("\nReleased the old copy of {}.", it.words()));
            format!("The list of unmerged changes is empty now.{}", copies.collect::<String>())
        },
    )
}
