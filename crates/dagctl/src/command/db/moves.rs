//! `dagctl db move` and `db rebalance`: where databases are active, and how that is changed.

use std::time::{Duration, Instant};

use dag_admin::plan::expect_leader;
use dag_api::admin::v1::start_operation_request::What;
use dag_api::admin::v1::{
    CopyStatus, EvacuateNode, GetStatusResponse, MoveDatabaseRequest, MoveDatabaseResponse,
    MoveToSite, PlanBalanceRequest, Rebalance,
};
use dag_types::DatabaseId;
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, plan_result, plan_results, typed_command};
use crate::checks::{CheckLine, check, show_checks};
use crate::command::ops::show_all;
use crate::failure::Result;
use crate::names::Names;
use crate::operation::run_on_many;
use crate::output::{Form, span, table};

/// How long one attempt to move a database may take: its target may have to catch up first.
const MOVE: Duration = Duration::from_secs(20);
/// Between two looks at a copy that catches up.
const LOOK: Duration = Duration::from_millis(200);

/// A database that is to be moved, and how.
#[derive(Debug, Clone, clap::Args)]
pub struct MoveArgs {
    /// Database to move
    #[arg(required_unless_present_any = ["from_node", "all"], conflicts_with = "from_node")]
    database: Option<String>,
    /// Activate the copy on this node [default: the best copy]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Activate the best copy in this site, after giving that site's copies the majority of the
    /// votes
    #[arg(long, value_name = "SITE", conflicts_with = "to")]
    to_site: Option<String>,
    /// With --to-site, move every database that is active in another site
    #[arg(long, requires = "to_site", conflicts_with_all = ["database", "apply"])]
    all: bool,
    /// Move every database that is active on this node
    #[arg(long, value_name = "NODE", conflicts_with_all = ["to", "to_site", "apply"])]
    from_node: Option<String>,
    /// Execute the plan that --plan printed with this token. Rejected if the state has changed
    /// since then
    #[arg(long, value_name = "TOKEN", conflicts_with = "plan")]
    apply: Option<String>,
    /// Proceed even if this check fails. Can be repeated. Checks that can be skipped: node-policy,
    /// database-policy, site-policy, activation-suspended, copy-queue, replay-queue,
    /// preferred-active, move-block-time, redundancy
    #[arg(long, value_name = "CHECK")]
    skip: Vec<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

/// What became of one database.
#[derive(Debug, Default, Serialize)]
pub(crate) struct MoveLine {
    database: String,
    from: Option<String>,
    to: Option<String>,
    moved: bool,
    took_ms: Option<u64>,
    operation: Option<u64>,
    token: Option<String>,
    steps: Vec<String>,
    checks: Vec<CheckLine>,
    copies: Vec<String>,
}

/// Moves one database, all of a node, or all to a site.
pub async fn run(args: MoveArgs, admin: &Admin, form: Form) -> Result {
    let status = admin.get_status().await?;
    let names = Names::of(&status);
    let order = MoveDatabaseRequest {
        to_node: args.to.as_ref().map_or(Ok(0), |node| names.number(node))?,
        to_site: args.to_site.unwrap_or_default(),
        plan_only: args.how.plan,
        token: args.apply.unwrap_or_default(),
        skip: args.skip,
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: args.how.reason,
        ..MoveDatabaseRequest::default()
    };
    let Some(database) = args.database else {
        tell_unmounted(&status, form);
        let from = args.from_node.map(|node| names.number(&node)).transpose()?;
        return all(from, order, &status, admin, form).await;
    };
    if order.plan_only {
        expect_leader(&format!("{database} would not be moved."), admin).await?;
    }
    let order = MoveDatabaseRequest { database_name: database, ..order };
    if let Some(name) = already_there(&order, admin).await? {
        let active = names.name(order.to_node);
        let at = Some(active.clone());
        let there =
            MoveLine { database: name.clone(), from: at.clone(), to: at, ..MoveLine::default() };
        return form.print(&there, |_| format!("{name} is already active on {active}"));
    }
    let line = line(&move_when_ready(&order, admin, form).await?, &names);
    form.print(&line, show)?;
    if !order.plan_only {
        return Ok(());
    }
    // A plan names the node, also where a site was asked for.
    let (to, token) = (line.to.unwrap_or_default(), line.token.unwrap_or_default());
    let skips: String = order.skip.iter().map(|check| format!(" --skip {check}")).collect();
    let apply = format!("dagctl db move {} --to {to}{skips} --apply {token}", line.database);
    Err(plan_result(&line.checks, &line.database, "be moved", &apply))
}

/// The database's name if it is active on the requested node. The control leader is asked, because a status can be a
/// second old.
async fn already_there(order: &MoveDatabaseRequest, admin: &Admin) -> Result<Option<String>> {
    if order.to_node == 0 || !order.token.is_empty() {
        return Ok(None);
    }
    let plan = ask(&MoveDatabaseRequest { plan_only: true, ..order.clone() }, admin).await?;
    let is_active = plan.checks.iter().any(|it| it.name == "not-active-already" && !it.passed);
    Ok((is_active || plan.from_node == order.to_node).then_some(plan.database_name))
}

/// The databases that are active nowhere, by name.
fn unmounted(status: &GetStatusResponse) -> impl Iterator<Item = String> {
    let idle = status.databases.iter().filter(|database| database.active_node == 0);
    idle.map(|database| database.name.clone())
}

fn tell_unmounted(status: &GetStatusResponse, form: Form) {
    if let Some(names) = unmounted(status).reduce(|all, name| format!("{all}, {name}")) {
        form.say(format!("Not mounted on any node, and therefore not moved: {names}"));
    }
}

/// Moves everything that is active on a node, or in another site than the wanted one.
async fn all(
    from: Option<u64>,
    order: MoveDatabaseRequest,
    status: &GetStatusResponse,
    admin: &Admin,
    form: Form,
) -> Result {
    if order.plan_only {
        expect_leader("No database would be moved.", admin).await?;
        let lines = plan_all(from, &order, status, admin).await?;
        return show_plans(&lines, form);
    }
    let MoveDatabaseRequest { to_site: site, skip, reason, .. } = order;
    let (what, doing) = match from {
        Some(node_id) => {
            let node = Names::of(status).name(node_id);
            let wish = EvacuateNode { node_id, draining: false, skip };
            (What::Evacuate(wish), format!("Cannot move all databases off {node}."))
        }
        None => {
            let doing = format!("Cannot move all databases to {site}.");
            (What::ToSite(MoveToSite { site, skip }), doing)
        }
    };
    many((what, &reason, &doing), admin, form).await
}

/// Begins an operation on many databases, and follows it to its end.
async fn many((what, reason, doing): (What, &str, &str), admin: &Admin, form: Form) -> Result {
    let (_, lines) = run_on_many(what, reason, doing, admin, form).await?;
    form.print(&lines, |lines| match lines.as_slice() {
        [] => "nothing to move".into(),
        lines => show_all(lines),
    })?;
    lines.first().map_or(Ok(()), |whole| whole.judge())
}

/// Plans the move of each database that is active on this node, or anywhere. What is at home already is
/// left out.
pub(crate) async fn plan_all(
    from: Option<u64>,
    order: &MoveDatabaseRequest,
    status: &GetStatusResponse,
    admin: &Admin,
) -> Result<Vec<MoveLine>> {
    let names = Names::of(status);
    let is_meant = |node| from.is_none_or(|from| from == node);
    let mounted = status.copies.iter().filter(|copy| {
        copy.status() == CopyStatus::Mounted
            && copy.database_id != DatabaseId::CONTROL.0
            && is_meant(copy.node_id)
    });
    let mut lines = Vec::new();
    for copy in mounted {
        let database_name = copy.database_name.clone();
        let order = MoveDatabaseRequest { plan_only: true, database_name, ..order.clone() };
        let mut line = line(&ask(&order, admin).await?, &names);
        line.from = Some(names.name(copy.node_id));
        if !line.checks.iter().any(|it| it.name == "not-in-site-already" && !it.passed) {
            lines.push(line);
        }
    }
    Ok(lines)
}

/// Shows plans for several databases, and gives their exit code.
pub(crate) fn show_plans(lines: &[MoveLine], form: Form) -> Result {
    form.print(&lines, |lines| {
        let rows = lines.iter().map(|line| {
            let failing = line.checks.iter().find(|check| !check.passed && !check.skipped);
            let why = failing.map(|check| format!("{}: {}", check.name, check.value));
            [Some(line.database.clone()), line.from.clone(), line.to.clone(), why]
        });
        moves_table(rows.collect(), "nothing to move")
    })?;
    plan_results(lines.iter().map(|line| line.checks.as_slice()), "be moved", &typed_command())
}

async fn ask(order: &MoveDatabaseRequest, admin: &Admin) -> Result<MoveDatabaseResponse> {
    let doing = format!("Cannot move {}.", order.database_name);
    admin.change(&doing, MOVE, order, Client::move_database).await
}

/// Moves or plans the move of a database. A copy that is behind for a moment, as after a start of its node, is
/// waited for.
async fn move_when_ready(
    order: &MoveDatabaseRequest,
    admin: &Admin,
    form: Form,
) -> Result<MoveDatabaseResponse> {
    let end = Instant::now() + admin.patience();
    let mut told = false;
    loop {
        let answer = ask(order, admin).await;
        let check = match &answer {
            Ok(plan) => plan.checks.iter().find(|it| !it.passed && !it.skipped).map(|it| &it.name),
            Err(refused) => refused.check.as_ref(),
        };
        let Some(check) = check.filter(|_| Instant::now() + LOOK < end) else { return answer };
        let status = admin.get_status().await?;
        let Some(node) = copy_catching_up(order, Some(check), &status) else { return answer };
        if !std::mem::replace(&mut told, true) {
            let node = Names::of(&status).name(node);
            form.say(format!("waiting for the copy on {node} to catch up"));
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// The node whose copy will do as soon as it has caught up, where that is what refused the move.
fn copy_catching_up(
    order: &MoveDatabaseRequest,
    check: Option<&str>,
    status: &GetStatusResponse,
) -> Option<u64> {
    let mut copies = status.copies.iter().filter(|copy| {
        copy.database_name.eq_ignore_ascii_case(&order.database_name)
            && (order.to_node == 0 || order.to_node == copy.node_id)
    });
    let starts = |node| status.gates.iter().any(|gate| gate.node_id == node && gate.starting);
    let found = match check? {
        "copy-status" | "best-copy" => {
            copies.find(|copy| copy.status() == CopyStatus::Resynchronizing)
        }
        "gate-open" => copies.find(|copy| starts(copy.node_id)),
        _ => None,
    };
    found.map(|copy| copy.node_id)
}

fn line(answer: &MoveDatabaseResponse, names: &Names) -> MoveLine {
    let node = |id: u64| (id > 0).then(|| names.name(id));
    MoveLine {
        database: answer.database_name.clone(),
        from: node(answer.from_node),
        to: node(answer.to_node),
        moved: answer.moved,
        took_ms: answer.moved.then_some(answer.took_ms),
        operation: (answer.operation > 0).then_some(answer.operation),
        token: (!answer.token.is_empty()).then(|| answer.token.clone()),
        steps: answer.steps.clone(),
        checks: answer.checks.iter().map(check).collect(),
        copies: answer
            .verdicts
            .iter()
            .map(|verdict| format!("{}: {}", names.name(verdict.node_id), verdict.words))
            .collect(),
    }
}

fn show(line: &MoveLine) -> String {
    let dash = || "-".to_owned();
    let (from, to) = (line.from.clone().unwrap_or_else(dash), line.to.clone().unwrap_or_else(dash));
    if line.moved {
        let took = span(line.took_ms.unwrap_or(0));
        return format!("{}: moved from {from} to {to} in {took}", line.database);
    }
    let mut text = format!("{}: from {from} to {to}\n", line.database);
    for step in &line.steps {
        text.push_str(&format!("  {step}\n"));
    }
    text.push_str(&show_checks(&line.checks));
    for copy in &line.copies {
        text.push_str(&format!("\n{copy}"));
    }
    text
}

/// A move that balancing would make, or a database that stays.
#[derive(Debug, Serialize)]
struct BalanceLine {
    database: String,
    from: Option<String>,
    to: Option<String>,
    stays_because: Option<String>,
}

/// Moves databases back to their preferred copies.
pub async fn rebalance(how: &ChangeArgs, admin: &Admin, form: Form) -> Result {
    if how.plan {
        expect_leader("No database would be moved.", admin).await?;
        let moves = plan_balance(admin, form).await?;
        return plan_results((0..moves).map(|_| &[][..]), "be moved", &typed_command());
    }
    tell_unmounted(&admin.get_status().await?, form);
    let doing = "Cannot move databases to their preferred copies.";
    many((What::Rebalance(Rebalance {}), &how.reason, doing), admin, form).await
}

/// Shows what balancing would do. Gives how many databases it would move.
pub async fn plan_balance(admin: &Admin, form: Form) -> Result<usize> {
    let status = admin.get_status().await?;
    let names = Names::of(&status);
    let plan = admin
        .ask("Cannot plan the rebalance.", &PlanBalanceRequest {}, Client::plan_balance)
        .await?;
    let moves = plan.moves.iter().map(|planned| BalanceLine {
        database: planned.database_name.clone(),
        from: Some(names.name(planned.from_node)),
        to: Some(names.name(planned.to_node)),
        stays_because: None,
    });
    let stays = plan.stays.iter().map(|stays| BalanceLine {
        database: stays.database_name.clone(),
        from: None,
        to: None,
        stays_because: Some(stays.why.clone()),
    });
    let mut lines: Vec<BalanceLine> = moves.chain(stays).collect();
    for database in unmounted(&status) {
        if lines.iter().all(|line| line.database != database) {
            let stays_because = Some("it is not mounted on any node".into());
            lines.push(BalanceLine { database, from: None, to: None, stays_because });
        }
    }
    form.print(&lines, |lines| {
        let row = |line: &BalanceLine| {
            let BalanceLine { database, from, to, stays_because } = line;
            [Some(database.clone()), from.clone(), to.clone(), stays_because.clone()]
        };
        moves_table(lines.iter().map(row).collect(), "every database is where it should be")
    })?;
    Ok(plan.moves.len())
}

fn moves_table(rows: Vec<[Option<String>; 4]>, none: &str) -> String {
    if rows.is_empty() {
        return none.to_owned();
    }
    let rows = rows.into_iter().map(|row| row.map(|cell| cell.unwrap_or_else(|| "-".into())));
    table(["DATABASE", "FROM", "TO", "STAYS BECAUSE"], rows)
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{DatabaseCopy, GateStatus};

    use super::*;

    #[test]
    fn only_a_copy_that_catches_up_or_whose_node_starts_is_waited_for() {
        let copy = |node_id, status: CopyStatus| DatabaseCopy {
            database_name: "DB1".into(),
            node_id,
            status: status.into(),
            ..DatabaseCopy::default()
        };
        let status = GetStatusResponse {
            copies: vec![copy(1, CopyStatus::Resynchronizing), copy(2, CopyStatus::Failed)],
            gates: vec![GateStatus { node_id: 2, starting: true, ..GateStatus::default() }],
            ..GetStatusResponse::default()
        };
        let waits = |to_node, check| {
            let database_name = "db1".into();
            let order = MoveDatabaseRequest { database_name, to_node, ..Default::default() };
            copy_catching_up(&order, Some(check), &status)
        };
        assert_eq!(waits(1, "copy-status"), Some(1));
        assert_eq!(waits(0, "best-copy"), Some(1));
        assert_eq!(waits(2, "gate-open"), Some(2));
        assert_eq!(waits(2, "copy-status"), None, "it failed");
        assert_eq!(waits(1, "node-policy"), None, "a person blocked it");
    }
}
