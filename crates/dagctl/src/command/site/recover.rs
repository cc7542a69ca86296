//! `dagctl dag recover`: resumes service on the nodes that are left. It is an activation of the primary site, for
//! operators who have lost nodes and not a site.

use dag_admin::change::Approval;
use dag_admin::change::activation::{Activated, plan, start};
use dag_api::admin::v1::{ActivateSiteResponse, SiteFate};
use serde::Serialize;

use super::{PATIENCE, end};
use crate::admin::Admin;
use crate::change::{Change, ChangeArgs, Object, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::Form;

const WHAT: &str = "Cannot recover the DAG.";

/// Which nodes are lost, and which loss of mail is accepted.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// Confirm that these nodes are powered off or have lost their data. Name every unreachable
    /// node, including the witness
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    lost: Vec<String>,
    /// Execute the plan that --plan printed with this token, and accept the possible data loss that
    /// it reported
    #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
    apply: Option<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// The plan or the result. Its JSON is that of `site activate`.
#[derive(Debug, Serialize)]
struct Recovery {
    #[serde(flatten)]
    activation: Activated,
}

impl Object for Recovery {
    fn name(&self) -> &str {
        "The DAG"
    }

    fn mark_changed(&mut self) {
        self.activation.mark_changed();
    }

    fn headline(&self) -> String {
        let Activated { was_so, active, .. } = self.activation;
        match (was_so, active) {
            (true, _) => "The DAG has quorum and needs no recovery; nothing was changed.".into(),
            (false, true) => "The DAG has resumed service. Replace any lost nodes soon to restore \
                              redundancy; `dagctl status` shows how."
                .into(),
            (false, false) => self.activation.headline(),
        }
    }
}

/// Plans the recovery, or carries it out.
pub async fn run(args: RecoverArgs, admin: &Admin, form: Form) -> Result {
    let RecoverArgs { lost, apply, how } = args;
    let admin = &admin.at_least(admin.timeout().unwrap_or(PATIENCE));
    let status = admin.get_status().await?;
    let Some(site) = status.sites.iter().find(|site| site.primary) else {
        return Err(Failure::new(Exit::Failed, WHAT)
            .why("no reachable node has the data of a DAG")
            .next(
                "dagctl dag recover --nodes HOST:PORT --plan    (a node that still has its data)",
            ));
    };
    let (site, names) = (site.name.clone(), Names::of(&status));
    let reword = |failure| reworded(failure, &lost);
    let planned = plan((&site, &lost), admin.patience(), admin, |text| form.say(text)).await;
    let mut answer = planned.map_err(reword)?;
    // With a control majority and no site to give up, an activation would only move databases between sites.
    answer.was_so = answer.operation == 0 && answer.former_node == 0 && answer.lost.is_empty();
    if answer.was_so {
        expect_all_serving(&answer)?;
    }
    let is_needed = !how.plan && !answer.was_so && answer.operation == 0;
    // The nodes reject the token of another plan, unless it is that of the last recovery.
    if is_needed || apply.as_ref().is_some_and(|token| *token != answer.token) {
        let approval = Approval::new(apply, how.reason);
        let started = start((&site, &lost), approval, admin).await.map_err(reword)?;
        if is_needed || started.operation != 0 {
            answer = started;
        }
    }
    let recovery =
        Recovery { activation: Activated::of(site.clone(), &answer, &names).compared(&status) };
    if answer.was_so {
        return Change::new(recovery, Vec::new(), &[]).done(form);
    }
    if answer.operation != 0 {
        answer.steps.iter().for_each(|step| form.say(format!("The recovery will {step}.")));
    }
    let shortfall = recovery.activation.shortfall();
    let mut change = Change::new(recovery, answer.steps, &answer.checks);
    change.apply = format!("{} --apply {}", typed_command(), answer.token);
    change.look = "dagctl status".into();
    end(change, answer.operation, (&site, "be recovered"), &shortfall, admin, form).await
}

/// Where the control group has quorum, single databases are recovered with `db reform`.
fn expect_all_serving(plan: &ActivateSiteResponse) -> Result {
    let serves = [SiteFate::Serves, SiteFate::Moves];
    let idle = plan.databases.iter().filter(|it| !serves.contains(&it.fate()));
    let idle: Vec<&str> = idle.map(|it| it.name.as_str()).collect();
    if idle.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Exit::Refused, WHAT)
        .why(format!(
            "control-majority-lost: the control group has quorum, so these databases are recovered \
             individually: {}",
            idle.join(", ")
        ))
        .next("dagctl db reform --all --plan"))
}

/// The nodes answer in terms of `site activate`.
fn reworded(failure: Failure, lost: &[String]) -> Failure {
    let next = match failure.check.as_deref() {
        Some("plan-token" | "loss-acknowledged") if lost.is_empty() => {
            Some("dagctl dag recover --plan".into())
        }
        Some("plan-token" | "loss-acknowledged") => {
            Some(format!("dagctl dag recover --lost {} --plan", lost.join(",")))
        }
        Some("lost-is-silent") => Some("dagctl status".into()),
        _ => failure.next,
    };
    Failure { what: WHAT.into(), next, ..failure }
}
