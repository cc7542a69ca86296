//! `dagctl recover`: brings every database back into service, each from the source that loses least. The nodes do all
//! of it except the restore of a backup, whose key they do not have.

use backup_restore::database::restore;
use backup_restore::report::Report;
use dag_admin::change::Approval;
use dag_admin::change::activation::{Activated, DatabaseLine, Goal, plan, start};
use dag_admin::databases::{await_mounted, create, creation};

use super::site::{PATIENCE, change_of, show_plan, with_next_command};
use crate::admin::Admin;
use crate::change::{ChangeArgs, typed_command};
use crate::checks::CheckLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::operation::follow;
use crate::output::Form;
use crate::repository::{PointArgs, RepositoryArgs, SettingsArgs};
use crate::restore::outcome::conclude;
use crate::restore::{JobArgs, progress};

/// What is lost, and which loss of mail is accepted.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// Site that continues. Required only after a split brain [default: chosen automatically]
    #[arg(long, value_name = "SITE")]
    site: Option<String>,
    /// Confirm that these unreachable sites or nodes are powered off or have lost their data.
    /// Required only if the plan asks for it
    #[arg(long, value_name = "SITE|NODE", value_delimiter = ',')]
    lost: Vec<String>,
    /// Execute the plan that --plan printed with this token, and accept the possible data loss that
    /// it reported
    #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
    apply: Option<String>,
    #[command(flatten)]
    backup: SettingsArgs,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Which command was typed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// `dagctl recover`, which shows the plan instead of rejecting a loss that has no token.
    AnySite,
    /// `dagctl dag recover`.
    PrimarySite,
}

/// Plans the recovery, or carries it out.
pub async fn run(args: RecoverArgs, scope: Scope, admin: &Admin, form: Form) -> Result {
    let RecoverArgs { site, lost, apply, backup, how } = args;
    let admin = &admin.at_least(admin.timeout().unwrap_or(PATIENCE)).because(how.reason.clone());
    backup.backup_settings.as_ref().map(|_| backup.read()).transpose()?;
    let status = admin.get_status().await?;
    let Some(primary) = status.sites.iter().find(|site| site.primary) else {
        return Err(Failure::new(Exit::Failed, "Cannot recover the DAG.")
            .why("no reachable node has the data of a DAG")
            .next("dagctl recover --nodes HOST:PORT --plan    (a node that still has its data)"));
    };
    let site = site.or_else(|| (scope == Scope::PrimarySite).then(|| primary.name.clone()));
    let asked = Goal { site: site.as_deref().unwrap_or_default(), lost: &lost, is_recovery: true };
    let reword = |failure| with_next_command(failure, apply.as_deref());
    let planned = plan(asked, admin.patience(), admin, |text| form.say(text));
    let planned = planned.await.map_err(reword)?;
    if planned.site.is_empty() {
        return Err(Failure::new(Exit::Refused, "Cannot recover the DAG.")
            .why("the nodes run an earlier release")
            .next("upgrade them, or use the `dagctl` of their release"));
    }
    let goal = Goal { site: &planned.site, ..asked };
    let mut change = change_of(goal, &planned, &status);
    let is_risky = change.object.may_lack_mail() || change.checks.iter().any(CheckLine::fails);
    let needs_operator = scope == Scope::AnySite && apply.is_none() && is_risky;
    if !planned.was_so && planned.operation == 0 && (how.plan || needs_operator) {
        return show_plan(change, "be recovered", admin, form).await;
    }
    let mut operation = planned.operation;
    // The nodes reject the token of another plan, unless it is that of the last recovery.
    if apply.is_some() || (operation == 0 && !planned.was_so) {
        let approval = Approval::new(apply.clone(), how.reason);
        operation = start(goal, approval, admin).await.map_err(reword)?.operation;
    }
    let mut outcome = Ok(());
    if operation != 0 {
        change.steps.iter().for_each(|step| form.say(format!("The recovery will {step}.")));
        let whole = follow(operation, Some(admin.patience()), admin, form).await?.swap_remove(0);
        outcome = whole.judge().map_err(|failure| failure.next("dagctl recover --plan"));
        change.operation = Some(whole);
    }
    let has_failed = outcome.is_err();
    // An operation that was running already has left the rest of its plan to this one.
    let goal = Goal { lost: &[], ..goal };
    if planned.operation != 0 && outcome.is_ok() {
        let rest = plan(goal, admin.patience(), admin, drop).await?;
        change.object = Activated { was_so: false, ..Activated::of(goal, &rest, &status) };
    }
    for line in change.object.databases.iter().filter(|it| it.needs_backup()) {
        outcome = match apply {
            Some(_) => restore_backup(line, &backup, admin, form).await.and(outcome),
            None => {
                Err(Failure::new(Exit::Refused, format!("{} is not recovered.", line.database))
                    .next("dagctl recover --plan"))
            }
        };
    }
    if has_failed && form == Form::Json {
        form.print(&change, |_| String::new())?;
    }
    outcome.and_then(|()| change.done(form))
}

/// Restores the mailboxes of a database into a new one on the reachable servers.
async fn restore_backup(
    line: &DatabaseLine,
    file: &SettingsArgs,
    admin: &Admin,
    form: Form,
) -> Result {
    let lost = &line.database;
    let (mut report, progress) = (Report::default(), progress::shown(form));
    let repository = RepositoryArgs { file: file.clone(), trust_until: None };
    let request = JobArgs::default().request(&PointArgs { repository, at: None }, true, &progress);
    let request = request.map_err(|it| {
        let advice =
            format!("repeat this on a machine that has the backup's key: {}", typed_command());
        Failure { what: format!("Cannot restore {lost} from the backup here."), ..it.next(advice) }
    })?;
    let (status, target) = (admin.get_status().await?, format!("{lost:.55}-restored"));
    if status.databases.iter().all(|it| it.name != target) {
        let servers = status.nodes.iter().filter(|it| !it.witness);
        let is_any_away = servers.clone().any(|it| !it.reachable);
        let usable = servers.filter(|it| is_any_away && it.reachable).flat_map(|it| &it.node);
        let mut new = creation(&target, &Vec::from_iter(usable.map(|it| it.node_id)), None, admin);
        new.skip.push(active_manager::both_sites::BOTH_SITES.into());
        create(new, admin).await?;
    }
    await_mounted(&[&target], admin).await?;
    let restored = restore(&request, lost, &target, admin, &mut report).await.map(drop);
    let is_whole = report.applied && report.failed.is_empty() && report.damaged_messages.is_empty();
    // The JSON of a success is that of the recovery alone.
    if form == Form::Json && is_whole && restored.is_ok() {
        return Ok(());
    }
    conclude(&report, restored, form)
}
