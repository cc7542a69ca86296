//! Plans: what a change would do, as judged by the nodes that would execute it.

use std::time::Duration;

use dag_api::admin::v1::proposed_change::Request;
use dag_api::admin::v1::{
    CopyStatus, GetStatusResponse, NodeIdentity, PlanChangesRequest, PlannedChange, ProposedChange,
};
use dag_types::DatabaseId;
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::check::{CheckLine, refused};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;

/// How long the control leader may take for one dry run.
const ATTEMPT: Duration = Duration::from_secs(10);

/// What every plan says that can take mailboxes back to an earlier state.
pub const RIGHTS_RETURN: &str =
    "Folder rights that were withdrawn in the missing period can apply again.";
/// The same for a snapshot, whose rights are limited by those that the directory has recorded.
pub const RECENT_RIGHTS_RETURN: &str =
    "Folder rights that were withdrawn in the last 20 seconds before the outage can apply again.";
/// What a plan says that can take the directory back.
pub const ACCOUNTS_RETURN: &str = "Recent changes of accounts may be undone until they are \
    recovered: an old password or a disabled account can then log in again.";

/// The plan of a change.
#[derive(Debug, Default, Serialize)]
pub struct Plan {
    /// What is changed, such as `DB1`.
    pub object: String,
    /// What would happen to it, such as `be removed`, and any details.
    pub would: String,
    /// The checks that were reported, including the one that a node rejected.
    pub checks: Vec<CheckLine>,
    /// The requested state is already in effect.
    pub was_so: bool,
    /// Risks that do not prevent the change.
    pub warnings: Vec<String>,
    /// What the nodes would do, in order. Most changes have no steps to show.
    pub steps: Vec<String>,
    /// With it, `--apply` executes this plan and no other. Only drains and seeds have one.
    pub token: Option<String>,
    /// The error that the real call would get.
    #[serde(skip)]
    rejection: Option<Failure>,
    /// `would` without its details, which do not apply to a change that is rejected.
    #[serde(skip)]
    verb: String,
}

impl Plan {
    /// Whether the nodes would accept the change.
    pub fn is_accepted(&self) -> bool {
        self.rejection.is_none()
    }

    /// A plan that no node has judged yet.
    pub fn new(object: impl Into<String>, would: impl Into<String>) -> Self {
        let verb = would.into();
        Self { object: object.into(), would: verb.clone(), verb, ..Self::default() }
    }

    /// Adds checks that the dry run does not make.
    pub fn checked(self, checks: Vec<CheckLine>) -> Self {
        Self { checks, ..self }
    }

    /// Adds details to what would happen, such as `all its mail`.
    pub fn with(self, details: &str) -> Self {
        Self { would: format!("{}, with {details}", self.verb), ..self }
    }

    /// Adds the result of a dry run: whether the requested state is already in effect, or the error. Fails if
    /// no node could judge the change.
    pub fn judged(mut self, dry_run: Result<bool>) -> Result<Self> {
        match dry_run {
            Ok(was_so) => self.was_so = was_so,
            Err(failure) if is_unanswered(&failure) => {
                let what = format!("Cannot check whether {} would {}.", self.object, self.would);
                return Err(Failure { what, gave_up: true, ..failure });
            }
            Err(failure) => {
                let name = failure.check.as_deref().unwrap_or("dry-run");
                let found = failure.why.join("; ");
                self.checks.push(CheckLine::new(name, found, "the nodes' consent", false));
                self.rejection = Some(failure);
            }
        }
        Ok(self)
    }

    /// Has the control leader judge these requests, each after those before it.
    pub async fn ask_leader(self, requests: Vec<Request>, admin: &Admin) -> Result<Self> {
        let planned = dry_run(requests, admin).await;
        self.judged(planned.map(|all| !all.is_empty() && all.iter().all(|change| change.was_so)))
    }

    /// The plan's exit code. `apply` is the command that executes the plan. An accepted command gets
    /// [`Exit::WouldChange`] even if its state is already in effect, because scripts take that code as the approval.
    pub fn outcome(&self, apply: &str) -> Result {
        if let Some(rejection) = &self.rejection {
            let what = format!("{} would not {}.", self.object, self.verb);
            return Err(Failure { what, ..rejection.clone() });
        }
        if self.was_so {
            let what = format!("{}: no change needed; the command would be accepted.", self.object);
            return Err(Failure::new(Exit::WouldChange, what).next(apply));
        }
        Err(warned(plan_result(&self.checks, &self.object, &self.would, apply), &self.warnings))
    }
}

/// Runs changes on the control leader without executing them. Fails as the first rejected one would.
pub async fn dry_run(requests: Vec<Request>, admin: &Admin) -> Result<Vec<PlannedChange>> {
    let changes = requests.into_iter().map(|request| ProposedChange { request: Some(request) });
    let request = PlanChangesRequest { changes: changes.collect() };
    let planned = admin.change("Cannot make a plan.", ATTEMPT, &request, Client::plan_changes);
    Ok(planned.await?.changes)
}

/// Fails as `what` if the control group cannot execute any change.
pub async fn expect_leader(what: &str, admin: &Admin) -> Result {
    dry_run(Vec::new(), admin).await.map(drop).map_err(|failure| Failure {
        what: what.into(),
        gave_up: is_unanswered(&failure),
        ..failure
    })
}

/// Whether no node has judged a dry run.
pub fn is_unanswered(failure: &Failure) -> bool {
    failure.gave_up || matches!(failure.exit, Exit::Unknown | Exit::Unreachable)
}

/// The exit code of a plan: a check fails, or something would change.
pub fn plan_result(checks: &[CheckLine], object: &str, verb: &str, apply: &str) -> Failure {
    refused(checks, format!("{object} would not {verb}.")).unwrap_or_else(|| {
        let open = checks.iter().filter(|check| check.not_checked);
        let why: Vec<String> =
            open.map(|check| format!("not checked: {}: {}", check.limit, check.value)).collect();
        let unless = if why.is_empty() { "" } else { ", unless a check fails that was not made" };
        let what = format!("{object} would {verb}{unless}.");
        Failure { why, ..Failure::new(Exit::WouldChange, what).next(apply) }
    })
}

/// The exit code of a plan for many databases, each with its own checks.
pub fn plan_results<'a>(
    databases: impl Iterator<Item = &'a [CheckLine]>,
    verb: &str,
    apply: &str,
) -> Result {
    let none = format!("No database would {verb}.");
    let judged: Vec<Option<Failure>> = databases.map(|it| refused(it, none.clone())).collect();
    let possible = judged.iter().filter(|refused| refused.is_none()).count();
    let also = match judged.len() - possible {
        0 => String::new(),
        refused => format!(", {refused} would not"),
    };
    match judged.into_iter().flatten().next() {
        Some(refused) if possible == 0 => Err(refused),
        None if possible == 0 => Ok(()),
        _ => {
            let databases = if possible == 1 { "database" } else { "databases" };
            let what = format!("{possible} {databases} would {verb}{also}.");
            Err(Failure::new(Exit::WouldChange, what).next(apply))
        }
    }
}

/// Adds warnings to the result of a plan.
pub fn warned(mut result: Failure, warnings: &[String]) -> Failure {
    result.why.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
    result
}

/// The warning for a change that is accepted now, but may have to wait for these nodes.
pub fn unreachable_warning(
    status: &GetStatusResponse,
    is_needed: impl Fn(&NodeIdentity) -> bool,
) -> Option<String> {
    let silent = status.nodes.iter().filter(|node| !node.reachable);
    let silent = silent.filter_map(|node| node.node.as_ref()).filter(|node| is_needed(node));
    let names = silent.map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ");
    (!names.is_empty())
        .then(|| format!("the change may not finish while these nodes are unreachable: {names}"))
}

/// The warning for a change that is accepted now, but has to wait until these databases serve.
pub fn unmounted_warning(status: &GetStatusResponse, databases: &[DatabaseId]) -> Option<String> {
    let idle = status.databases.iter().filter(|database| database.active_node == 0);
    let idle = idle.filter(|database| databases.contains(&DatabaseId(database.database_id)));
    let names = idle.map(|database| database.name.as_str()).collect::<Vec<_>>().join(", ");
    (!names.is_empty())
        .then(|| format!("the change does not finish until these databases are mounted: {names}"))
}

/// The warning for removing a database's copy from a node, if only one healthy copy remains afterwards.
pub fn last_copy_warning(status: &GetStatusResponse, database: &str, node: u64) -> Option<String> {
    let copies = status.copies.iter().filter(|it| it.database_name.eq_ignore_ascii_case(database));
    let (removed, others): (Vec<_>, Vec<_>) = copies.partition(|copy| copy.node_id == node);
    use CopyStatus::{Healthy, Mounted, Resynchronizing, SeedingSource};
    let healthy: Vec<_> = others
        .iter()
        .filter(|copy| matches!(copy.status(), Mounted | Healthy | Resynchronizing | SeedingSource))
        .collect();
    let ([last], [removed]) = (&healthy[..], &removed[..]) else { return None };
    let (database, names) = (&removed.database_name, Names::of(status));
    let kind = if others.len() == 1 { "copy" } else { "healthy copy" };
    Some(format!(
        "this leaves {database} with a single {kind}, on {}. If that node stops, {database} is \
         offline, and if its disk is lost, so is the mail. `dagctl copy add {database}@{}` adds \
         the copy again",
        names.name(last.node_id),
        names.name(node)
    ))
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::DatabaseCopy;
    use dag_api::{Problem, Reason};
    use tonic::Status;

    use super::*;

    fn judged(dry_run: Result<bool>) -> Result {
        Plan::new("DB1", "be created").judged(dry_run)?.outcome("again")
    }

    fn error(status: Status) -> Result<bool> {
        Err(Failure::of_status("no", &status))
    }

    #[test]
    fn the_dry_run_decides_the_exit_code() {
        assert_eq!(judged(Ok(false)).unwrap_err().exit, Exit::WouldChange);
        let in_effect = judged(Ok(true)).unwrap_err();
        assert_eq!((in_effect.exit, in_effect.next.as_deref()), (Exit::WouldChange, Some("again")));
        assert!(in_effect.what.contains("no change needed"), "{in_effect}");
        let exists = || error(Problem::new(Reason::DatabaseExists, "it exists").to_status());
        let rejected = judged(exists()).unwrap_err();
        assert_eq!(rejected.to_string(), "DB1 would not be created.\n  it exists");
        assert_eq!((rejected.exit, rejected.reason), (Exit::Failed, Some("DATABASE_EXISTS")));
        let check = Problem::new(Reason::CheckFailed, "it is active").check("not-active");
        assert_eq!(judged(error(check.to_status())).unwrap_err().exit, Exit::Refused);
    }

    #[test]
    fn a_node_without_the_dry_run_gives_no_approval() {
        let failure = judged(error(Status::unimplemented(""))).unwrap_err();
        assert_eq!(failure.exit, Exit::Failed);
        assert!(failure.why[0].contains("upgrade the node"), "{failure}");
    }

    #[test]
    fn a_dry_run_without_a_response_is_no_approval() {
        let failure = judged(error(Status::deadline_exceeded("late"))).unwrap_err();
        assert_eq!(failure.exit, Exit::Unknown);
        assert_eq!(failure.what, "Cannot check whether DB1 would be created.");
    }

    #[test]
    fn removing_the_last_healthy_copy_but_one_gets_a_warning() {
        use CopyStatus::{Failed, Healthy, Mounted};
        let warning = |states: &[CopyStatus]| {
            let copy = |(node_id, status): (u64, &CopyStatus)| DatabaseCopy {
                database_name: "DB1".into(),
                node_id,
                status: (*status).into(),
                ..DatabaseCopy::default()
            };
            let copies = (1..).zip(states).map(copy).collect();
            last_copy_warning(&GetStatusResponse { copies, ..Default::default() }, "db1", 2)
        };
        assert!(warning(&[Mounted, Healthy]).unwrap().contains("DB1 with a single copy"));
        assert!(warning(&[Mounted, Healthy, Failed]).unwrap().contains("a single healthy copy"));
        assert_eq!(warning(&[Mounted, Healthy, Healthy]), None);
        assert_eq!(warning(&[Mounted]), None, "there is no such copy");
    }
}
