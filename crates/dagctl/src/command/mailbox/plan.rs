//! `--plan` for the commands that change mailboxes: a dry run of the requests that the command would send.

use dag_admin::connect::{connect, rejected_plan};
use dag_admin::plan::Plan;
use dag_api::mailbox::v1::plan_mailbox_change_request::Request;
use dag_client::{Client, Error, Reason};

use crate::admin::Admin;
use crate::change::show_plan;
use crate::failure::Result;
use crate::output::Form;

/// How often a dry run without a definite result is repeated.
const REPEATS: usize = 3;

/// Runs the checks of a change to one mailbox. Returns whether the requested state is already in effect.
pub async fn dry_run(client: &Client, mailbox: &str, request: Request) -> Result<bool> {
    let mut planned = client.plan_mailbox_change(mailbox, request.clone()).await;
    // After a lost attempt, the client library doubts a rejection. A dry run can simply be repeated.
    for _ in 0..REPEATS {
        if !matches!(&planned, Err(Error::Failed(it)) if it.reason == Reason::OutcomeUnknown) {
            break;
        }
        planned = client.plan_mailbox_change(mailbox, request.clone()).await;
    }
    Ok(planned.map_err(rejected_plan(mailbox))?.was_so)
}

/// Plans a change for each mailbox, and stops at the first that would be rejected, as the command does.
pub async fn judge(changes: Vec<(&str, Request)>, verb: &str, admin: &Admin) -> Result<Plan> {
    let client = connect(admin).await?;
    let all = changes.iter().map(|(mailbox, _)| *mailbox).collect::<Vec<_>>().join(", ");
    let mut all_were_so = true;
    for (mailbox, request) in changes {
        match dry_run(&client, mailbox, request).await {
            Ok(was_so) => all_were_so &= was_so,
            Err(failure) => return Plan::new(mailbox, verb).judged(Err(failure)),
        }
    }
    Plan::new(all, verb).judged(Ok(all_were_so))
}

/// Shows the plan of a change to one mailbox.
pub async fn show(
    (mailbox, request): (&str, Request),
    verb: &str,
    admin: &Admin,
    form: Form,
) -> Result {
    show_plan(&judge(vec![(mailbox, request)], verb, admin).await?, form)
}
