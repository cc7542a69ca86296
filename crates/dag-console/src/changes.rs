//! Switchover, drain, reseed and site activation. All four are planned, confirmed, applied and followed alike.
//!
//! ```text
//!  GET /plan/…  ──► the plan, with its token and a new request ID
//!  POST /plan/… ──► the operation's page
//!               ├─► the current plan and what changed, if the nodes reject this one
//!               └─► the request's page, if no response arrives
//! ```
//! The nodes enforce the token and execute a request ID once. The console enforces the confirmations.

mod confirmation;
mod page;
mod preview;
pub mod proposal;
pub mod undrain;
mod wish;

use std::time::Duration;

use axum::http::StatusCode;
use dag_admin::change::{Approval, is_stale};
use dag_admin::exit::Exit;
use dag_admin::failure::Failure;
use dag_api::admin::v1::GetStatusResponse;

use crate::console::Visit;
use crate::layout::errands;
use crate::links;
use crate::watch::Snapshot;
use crate::web::{Outcome, Refusal, Reply};
use confirmation::Confirmation;
use page::Occasion;
use preview::Preview;
use wish::Wish;

/// How long the nodes may take for a plan.
const PLANNING: Duration = Duration::from_secs(15);
/// How long they may take to accept a change. A switchover is complete by then.
const APPLYING: Duration = Duration::from_secs(30);
/// How long a node may take to look a request up.
const LOOKUP: Duration = Duration::from_secs(1);

/// Shows a plan.
pub async fn plan(visit: Visit) -> Outcome {
    let wish = Wish::read(&visit.path, visit.query()?)?;
    let title = page::title(&wish);
    let work = |visit: Visit| async move {
        page::show(&visit, &current_plan(&visit, &wish).await?, Occasion::Requested)
    };
    errands::serve(&visit, &title, "Asking the nodes for the plan, which changes nothing.", work)
        .await
}

/// Executes a plan that was confirmed.
pub async fn apply(visit: Visit) -> Outcome {
    let wish = Wish::read(&visit.path, visit.form()?)?;
    let typed: Confirmation = visit.form()?;
    let approval = typed.approval()?;
    // Only the plan tells whether a site's name is needed, and the form cannot be trusted with that.
    if !typed.faults(&wish, true).is_empty() {
        let preview = current_plan(&visit, &wish).await?;
        if preview.token.as_ref() != Some(&approval.token) {
            return match started(&visit, &approval).await {
                Some(operation) => follow(&visit, operation).await,
                None => outdated(&visit, &preview, &typed, Vec::new()),
            };
        }
        let faults = typed.faults(&wish, preview.may_lack_mail);
        if !faults.is_empty() {
            let page = page::show(&visit, &preview, Occasion::Unconfirmed(&typed, faults))?;
            return Ok(page.with_status(StatusCode::UNPROCESSABLE_ENTITY));
        }
    }
    let snapshot = visit.console.watch.current();
    let admin = visit.admin(APPLYING);
    match wish.start(approval.clone(), status(&snapshot)?, &admin).await {
        Ok(0) if let Wish::Drain { node, .. } = &wish => {
            undrain::show_node(&visit, node, true).await
        }
        // Nothing had to move, and the plan now says so.
        Ok(0) => Ok(Reply::redirect(&wish.path())),
        Ok(operation) => follow(&visit, operation).await,
        Err(failure) => after_failure(&visit, &wish, (&typed, &approval), failure).await,
    }
}

async fn after_failure(
    visit: &Visit,
    wish: &Wish,
    (typed, approval): (&Confirmation, &Approval),
    failure: Failure,
) -> Outcome {
    // The operation itself may have failed, or an earlier copy of this request may have started it.
    if let Some(operation) = started(visit, approval).await {
        return follow(visit, operation).await;
    }
    if failure.exit == Exit::Unknown {
        return Ok(Reply::redirect(&links::request(&approval.request_id)));
    }
    let is_checked = is_stale(&failure) || failure.exit == Exit::Refused;
    let refusal = Refusal::from(failure);
    if is_checked && let Ok(preview) = current_plan(visit, wish).await {
        return outdated(visit, &preview, typed, refusal.why);
    }
    Err(refusal)
}

/// Shows the current plan in place of one that was not executed.
fn outdated(visit: &Visit, preview: &Preview, typed: &Confirmation, why: Vec<String>) -> Outcome {
    let differences = visit.console.plans.differences(&typed.request, &preview.facts());
    let page = page::show(visit, preview, Occasion::Outdated { typed, why, differences })?;
    Ok(page.with_status(StatusCode::CONFLICT))
}

async fn current_plan(visit: &Visit, wish: &Wish) -> Result<Preview, Refusal> {
    let snapshot = visit.console.watch.current();
    let status = status(&snapshot)?;
    wish.check_names(status)?;
    Ok(Preview::of(wish, status, &visit.admin(PLANNING).changing_nothing(true)).await?)
}

async fn started(visit: &Visit, approval: &Approval) -> Option<u64> {
    crate::operations::started_by(&visit.console, &approval.request_id, LOOKUP).await
}

async fn follow(visit: &Visit, operation: u64) -> Outcome {
    visit.console.operations.catch_up(operation).await;
    Ok(Reply::redirect(&links::operation(operation)))
}

/// The current status. Without one, no node could plan or execute anything.
fn status(snapshot: &Snapshot) -> Result<&GetStatusResponse, Refusal> {
    snapshot.best().filter(|_| snapshot.is_live()).ok_or_else(|| {
        let what = "No change can be planned or executed now.";
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "no-node-responds", what)
            .why("No node reports the state of the DAG to this console.")
            .next("Try the console of another site, or start a node.")
    })
}
