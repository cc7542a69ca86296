//! `dagctl db move` and `db rebalance`: where databases are active, and how that is changed.

use dag_admin::change::switchover::{MoveLine, move_when_ready, plan, plan_all};
use dag_admin::operation::run_on_many;
use dag_admin::plan::expect_leader;
use dag_api::admin::v1::start_operation_request::What;
use dag_api::admin::v1::{
    EvacuateNode, GetStatusResponse, MoveDatabaseRequest, MoveToSite, PlanBalanceRequest, Rebalance,
};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, page, plan_result, plan_results, typed_command};
use crate::command::ops::show_all;
use crate::failure::Result;
use crate::names::Names;
use crate::operation::Progress;
use crate::output::{Form, span, table};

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
    /// Proceed even if this check fails. Can be repeated. Checks that can be skipped: copy-queue,
    /// replay-queue, preferred-active, move-block-time, redundancy
    #[arg(long, value_name = "CHECK")]
    skip: Vec<String>,
    #[command(flatten)]
    how: ChangeArgs,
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
    let order = MoveDatabaseRequest { database_name: database, ..order };
    // The control leader is asked, because a status can be a second old.
    if order.to_node != 0 && order.token.is_empty() {
        let planned = plan(&order, &names, admin).await?;
        if planned.is_there() {
            let active = names.name(order.to_node);
            let text = format!("{} is already active on {active}", planned.database);
            let at = Some(active);
            let there = MoveLine { from: at.clone(), to: at, ..MoveLine::default() };
            return form.print(&MoveLine { database: planned.database, ..there }, |_| text);
        }
    }
    let line = MoveLine::of(&move_when_ready(&order, admin, |text| form.say(text)).await?, &names);
    form.print(&line, show)?;
    if !order.plan_only {
        return Ok(());
    }
    Err(plan_result(&line.checks, &line.database, "be moved", &line.command(&order.skip)))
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
        return show_plans(&lines, &typed_command(), form);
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
    let lines = run_on_many(what, reason, doing, admin, &mut Progress::new(form)).await?;
    form.print(&lines, |lines| match lines.as_slice() {
        [] => "nothing to move".into(),
        lines => show_all(lines),
    })?;
    lines.first().map_or(Ok(()), |whole| whole.judge())
}

/// Shows plans for several databases, and gives their exit code. `apply` is the command that executes them.
pub(crate) fn show_plans(lines: &[MoveLine], apply: &str, form: Form) -> Result {
    form.print(&lines, |lines| {
        let rows = lines.iter().map(|line| {
            let why = line.obstacle().map(|check| format!("{}: {}", check.name, check.value));
            [Some(line.database.clone()), line.from.clone(), line.to.clone(), why]
        });
        moves_table(rows.collect(), "nothing to move")
    })?;
    plan_results(lines.iter().map(|line| line.checks.as_slice()), "be moved", apply)
}

fn show(line: &MoveLine) -> String {
    let [from, to] = [&line.from, &line.to].map(|node| node.as_deref().unwrap_or("-"));
    if line.moved {
        let took = span(line.took_ms.unwrap_or(0));
        return format!("{}: moved from {from} to {to} in {took}", line.database);
    }
    let headline = format!("{}: from {from} to {to}", line.database);
    let copies: String = line.copies.iter().map(|copy| format!("\n{copy}")).collect();
    page(&headline, &line.steps, &line.checks) + &copies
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
