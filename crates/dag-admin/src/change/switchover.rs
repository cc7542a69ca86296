//! A switchover: another copy of a database becomes the active one.

use std::time::{Duration, Instant};

use dag_api::admin::v1::{
    CopyStatus, GetStatusResponse, MoveDatabaseRequest, MoveDatabaseResponse, PlanMoveRequest,
};
use dag_types::DatabaseId;
use serde::Serialize;

use super::{command, skips};
use crate::admin::{Admin, Client};
use crate::check::{CheckLine, check};
use crate::failure::Result;
use crate::names::Names;

/// How long one attempt to move a database may take: its target may have to catch up first.
const MOVE: Duration = Duration::from_secs(20);
/// Between two looks at a copy that catches up.
const LOOK: Duration = Duration::from_millis(200);
/// The check that fails if the target is the active copy.
const ALREADY_ACTIVE: &str = "not-active-already";

/// The plan or the result for one database.
#[derive(Debug, Default, Serialize)]
pub struct MoveLine {
    pub database: String,
    pub from: Option<String>,
    pub to: Option<String>,
    pub moved: bool,
    pub took_ms: Option<u64>,
    pub operation: Option<u64>,
    pub token: Option<String>,
    pub steps: Vec<String>,
    pub checks: Vec<CheckLine>,
    /// An assessment of every copy, if no target was specified.
    pub copies: Vec<String>,
}

impl MoveLine {
    /// As a node tells it.
    pub fn of(answer: &MoveDatabaseResponse, names: &Names) -> Self {
        let node = |id: u64| (id > 0).then(|| names.name(id));
        Self {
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

    /// The first check that rejects the move.
    pub fn obstacle(&self) -> Option<&CheckLine> {
        self.checks.iter().find(|check| check.fails())
    }

    /// Whether the requested copy is the active one.
    pub fn is_there(&self) -> bool {
        self.checks.iter().any(|it| it.name == ALREADY_ACTIVE && !it.passed)
            || (self.to.is_some() && self.from == self.to)
    }

    /// The command that executes this plan. It names the node, also if the best copy or a site was requested.
    pub fn command(&self, skip: &[String]) -> String {
        let to = ("to", self.to.as_deref().unwrap_or_default());
        let apply = ("apply", self.token.as_deref().unwrap_or_default());
        command(&["db", "move", &self.database], [to].into_iter().chain(skips(skip)).chain([apply]))
    }
}

/// Plans the move as things stand.
pub async fn plan(order: &MoveDatabaseRequest, names: &Names, admin: &Admin) -> Result<MoveLine> {
    Ok(MoveLine::of(&ask_plan(order, admin).await?, names))
}

/// Moves the database, and returns when it is active on the target.
pub async fn execute(order: &MoveDatabaseRequest, admin: &Admin) -> Result<MoveDatabaseResponse> {
    let doing = format!("Cannot move {}.", order.database_name);
    admin.change(&doing, MOVE, order, Client::move_database).await
}

async fn ask_plan(order: &MoveDatabaseRequest, admin: &Admin) -> Result<MoveDatabaseResponse> {
    let doing = format!("Cannot move {}.", order.database_name);
    let order = MoveDatabaseRequest { plan_only: true, request_id: String::new(), ..order.clone() };
    let request = PlanMoveRequest { request: Some(order) };
    let admin = admin.clone().changing_nothing(true);
    Ok(admin.change(&doing, MOVE, &request, Client::plan_move).await?.plan.unwrap_or_default())
}

/// Plans the move of each database that is active on this node, or anywhere. What is at home already is
/// left out.
pub async fn plan_all(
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
        let order = MoveDatabaseRequest { database_name, ..order.clone() };
        let mut line = plan(&order, &names, admin).await?;
        line.from = Some(names.name(copy.node_id));
        if !line.checks.iter().any(|it| it.name == "not-in-site-already" && !it.passed) {
            lines.push(line);
        }
    }
    Ok(lines)
}

/// Moves or plans the move of a database. A copy that is behind for a moment, as after a start of its node, is
/// waited for.
pub async fn move_when_ready(
    order: &MoveDatabaseRequest,
    admin: &Admin,
    say: impl Fn(String),
) -> Result<MoveDatabaseResponse> {
    let end = Instant::now() + admin.patience();
    let mut told = false;
    loop {
        let answer = match order.plan_only {
            true => ask_plan(order, admin).await,
            false => execute(order, admin).await,
        };
        let check = match &answer {
            Ok(plan) => plan.checks.iter().find(|it| !it.passed && !it.skipped).map(|it| &it.name),
            Err(refused) => refused.check.as_ref(),
        };
        let Some(check) = check.filter(|_| Instant::now() + LOOK < end) else { return answer };
        let status = admin.get_status().await?;
        let Some(node) = copy_catching_up(order, Some(check), &status) else { return answer };
        if !std::mem::replace(&mut told, true) {
            let node = Names::of(&status).name(node);
            say(format!("waiting for the copy on {node} to catch up"));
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
