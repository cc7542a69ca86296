//! Grants and blocks are changed: checked against who calls the nodes, written into the control log, and answered
//! once the nodes enforce them.

use std::collections::BTreeSet;
use std::time::Duration;

use active_manager::access::checks::{self, SKIPPABLE};
use active_manager::access::{Name, Nameless, Policy, Requirement, no_name};
use active_manager::check::Check;
use active_manager::control::access::{
    self, AccessChange, AccessEntry, AccessPlan, ChangeAccess, GrantRecord,
};
use active_manager::control::{ControlState, Order, Rejection};
use active_manager::names::nearest;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::access::caller::one_line;
use dag_node::cluster::peer_calls::HEARING;
use dag_node::request::status::{self, WHOAMI};
use dag_node::store::machine::View;
use dag_types::{NodeId, Role, Roles};
use futures::future::join_all;
use tokio::time::Instant;

use super::orders::{peer_error, refuse, show_checks, timed};
use super::{CONTROL, Caller, Leader, Look};

/// How long the nodes may take to enforce a change before they are named as behind.
const ENFORCED_WITHIN: Duration = Duration::from_secs(2);
/// Between two questions whether they do.
const LOOK: Duration = Duration::from_millis(20);
/// How long the control leader may take for another node.
const FORWARD: Duration = Duration::from_secs(10);

impl Leader {
    /// Changes access, or says whether and how it would.
    pub async fn change_access(
        &self,
        request: api::ChangeAccessRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::ChangeAccessResponse, Problem> {
        let caller = caller.because(&one_line(&request.reason));
        let order = read_order(&request, &caller)?;
        let leader = self.node.control_leader().ok().flatten();
        if let Some(leader) = leader.filter(|_| caller.by_settings && !caller.is_forwarded) {
            return self.forward_access(leader, request, &caller).await;
        }
        let state = self.confirm(deadline).await.map_err(without_majority)?.state;
        let view = self.node.group(CONTROL)?.view();
        let plan = access::plan(&View(&*view), &caller.who, &order)
            .map_err(|fault| Problem::new(Reason::RecordCorrupt, fault.to_string()))?
            .map_err(|failed| status::control(&Rejection::Check(failed)))?;
        let mut checks = self.check_callers(&state, &order, &plan).await;
        for check in checks.iter_mut().filter(|check| !check.passed && check.skippable) {
            check.skipped = request.skip.iter().any(|name| name == check.name);
        }
        let changed = plan.changed.iter().map(|(before, after)| api::ChangedGrant {
            before: Some(show(before)),
            after: Some(show(after)),
        });
        let mut response = api::ChangeAccessResponse {
            changed: changed.collect(),
            checks: show_checks(&checks),
            nodes_behind: Vec::new(),
        };
        if !request.plan_only {
            refuse(&checks, "access")?;
            self.change(Order::ChangeAccess(order), &caller).await?;
            response.nodes_behind = self.await_enforced().await?;
        }
        Ok(response)
    }

    async fn check_callers(
        &self,
        state: &ControlState,
        order: &ChangeAccess,
        plan: &AccessPlan,
    ) -> Vec<Check> {
        let mut grants = (*self.node.access.policy().grants).clone();
        let is_first = plan.after.is_enforced() && !state.access.is_enforced();
        let is_delegate = |record: &GrantRecord| Roles(record.roles).contains(Role::Delegate);
        let changed = plan.changed.iter();
        let delegates =
            changed.filter(|(before, after)| is_delegate(after) && !is_delegate(before));
        let delegates: Vec<&str> = delegates.map(|(_, after)| &*after.name).collect();
        let are_granted = order.entries.iter().all(|entry| grants.contains_key(&*entry.name));
        // A block of a granted name must not wait for a silent node.
        if !is_first && are_granted && delegates.is_empty() {
            return Vec::new();
        }
        let (callers, silent) = self.node.caller_reports().await;
        let known =
            grants.keys().map(Name::as_str).chain(callers.iter().map(|caller| &*caller.name));
        let mut found = vec![checks::name_known(order, &known.collect::<BTreeSet<_>>())];
        if !delegates.is_empty() {
            let nodes: Vec<&str> = state.nodes.iter().map(|node| &*node.name).collect();
            found.push(checks::not_a_node(&delegates, &nodes, &callers));
        }
        if is_first {
            let after: Vec<GrantRecord> =
                plan.changed.iter().map(|(_, after)| after.clone()).collect();
            grants.extend(Policy::table(&after).iter().map(|(name, grant)| (name.clone(), *grant)));
            found.extend(checks::first_grants(&grants, &callers, &silent));
        }
        found
    }

    /// Gives the names of the nodes that have not said in time that they enforce the last change.
    async fn await_enforced(&self) -> Result<Vec<String>, Problem> {
        let end = Instant::now() + ENFORCED_WITHIN;
        let state = ControlState::read(&View(&*self.node.group(CONTROL)?.view())).ok().flatten();
        let Some(state) = state else { return Ok(Vec::new()) };
        let revision = state.access.revision;
        let asking = state.nodes.iter().map(|node| self.await_revision(node.id(), revision, end));
        let answers = state.nodes.iter().zip(join_all(asking.collect::<Vec<_>>()).await);
        Ok(answers.filter(|(_, enforces)| !enforces).map(|(node, _)| node.name.clone()).collect())
    }

    async fn await_revision(&self, node: NodeId, revision: u64, end: Instant) -> bool {
        while Instant::now() < end {
            let enforced = match node == self.node.id() {
                true => Some(self.node.access.revision()),
                false => {
                    let word =
                        self.node.ask(node, api::ListCopiesRequest::default(), HEARING).await;
                    word.and_then(|word| word.answer.facts).map(|facts| facts.access_revision)
                }
            };
            match enforced {
                Some(enforced) if enforced >= revision => return true,
                None if self.node.reports.of(node).is_none_or(|report| !report.is_fresh()) => {
                    return false;
                }
                _ => tokio::time::sleep(LOOK).await,
            }
        }
        false
    }

    /// The control leader would not let in whom only this node's settings name.
    async fn forward_access(
        &self,
        leader: NodeId,
        request: api::ChangeAccessRequest,
        caller: &Caller,
    ) -> Result<api::ChangeAccessResponse, Problem> {
        let (caller, request) = (Some(caller.forwarded()), Some(request));
        let request = timed(api::ForwardAccessChangeRequest { caller, request }, FORWARD);
        let answer = self.node.admin_client(leader)?.forward_access_change(request).await;
        let answer = answer.map_err(|refused| {
            let mut problem = peer_error(leader, &refused);
            // The caller is to ask here again, where it is let in.
            (problem.facts.active_node, problem.facts.active_endpoint) = (None, None);
            problem
        })?;
        Ok(answer.into_inner().response.unwrap_or_default())
    }

    /// The caller for whom another node asks. That node may not have had the grants yet, so they are asked again.
    pub fn forwarded_caller(
        &self,
        caller: Option<api::ForwardedCaller>,
        method: Requirement,
    ) -> Result<Caller, Problem> {
        let api::ForwardedCaller { name, address, by_settings, delegate } =
            caller.unwrap_or_default();
        let delegate = Some(delegate).filter(|name| !name.is_empty());
        let enforced = self.node.enforces_roles();
        let policy = Policy { enforced, ..Policy::clone(&self.node.access.policy()) };
        let admitted = match by_settings {
            true => Ok(enforced.then_some(Role::Operator)),
            false => policy.admit_forwarded(&name, delegate.as_deref(), method),
        };
        let caller = match delegate {
            Some(delegate) => Caller::delegated(&name, delegate, ""),
            None => Caller::named(name, ""),
        };
        let Ok(role) = admitted else {
            let needed = method.roles.iter().map(Role::name).collect::<Vec<_>>().join(" or ");
            let who = caller.who;
            let text =
                format!("{who} from {address} does not have the role {needed}; see `{WHOAMI}`");
            return Err(Problem::new(Reason::RoleMissing, text)
                .current(who)
                .check(needed)
                .next(WHOAMI));
        };
        Ok(Caller { from: address, role, by_settings, is_forwarded: true, ..caller })
    }
}

/// Writes into the control log where an operator said that nodes are, so that nodes which join later know it too.
pub(super) fn look(look: &Look<'_>) {
    for order in look.leader.node.store.addresses.given() {
        if look.state.node(NodeId(order.node)).is_some_and(|node| order.moved(node).is_some()) {
            let about = format!("addresses of node {}", order.node);
            look.order(
                about,
                Order::SetAddresses(order),
                "an operator reconnected the nodes".into(),
            );
        }
    }
}

/// A grant as the API shows it.
pub fn show(record: &GrantRecord) -> api::Grant {
    let roles = Roles(record.roles).iter().map(|role| role.name().to_owned()).collect();
    api::Grant { name: record.name.clone(), roles, blocked: record.blocked }
}

/// Gives a missing majority one reason, whether this node still takes itself for the leader or knows none.
fn without_majority(problem: Problem) -> Problem {
    let is_leaderless =
        problem.reason == Reason::NotActiveCopy && problem.facts.active_node.is_none();
    if !is_leaderless && problem.reason != Reason::DeadlineExceeded {
        return problem;
    }
    let text = "a majority of the control group is unreachable; the grants are unchanged";
    Problem::new(Reason::NoQuorum, text).database(CONTROL).next("dagctl status")
}

fn read_order(
    request: &api::ChangeAccessRequest,
    caller: &Caller,
) -> Result<ChangeAccess, Problem> {
    if Name::parse(&caller.who).is_err() {
        let advice = match caller.who == no_name(Nameless::NoTls) {
            true => {
                "names come from certificates, so configure TLS on the nodes first (docs/tls.md)"
            }
            false => "use a certificate with one common name",
        };
        let text = format!(
            "{} from {} does not have the role operator: {advice}; see `{WHOAMI}`",
            caller.who, caller.from
        );
        return Err(Problem::new(Reason::NameInvalid, text)
            .current(&caller.who)
            .check("operator")
            .next(WHOAMI));
    }
    if let Some(unknown) = request.skip.iter().find(|name| !SKIPPABLE.contains(&name.as_str())) {
        let text = format!(
            "`{}` cannot be skipped; these can: {}",
            one_line(unknown),
            SKIPPABLE.join(", ")
        );
        return Err(Problem::new(Reason::InvalidRequest, text).check("skip"));
    }
    let change = match request.change() {
        api::AccessChange::Unspecified => AccessChange::Unspecified,
        api::AccessChange::Grant => AccessChange::Grant,
        api::AccessChange::Revoke => AccessChange::Revoke,
        api::AccessChange::Block => AccessChange::Block,
        api::AccessChange::Unblock => AccessChange::Unblock,
    };
    let entries = request.grants.iter().map(read_entry).collect::<Result<_, _>>()?;
    Ok(ChangeAccess { change: change.into(), entries, by_settings: caller.by_settings })
}

fn read_entry(grant: &api::Grant) -> Result<AccessEntry, Problem> {
    let name = Name::parse(&grant.name).map_err(|why| {
        let text = format!(
            "`{:.80}` is not a valid name: {why}; `{WHOAMI}` shows the name in a certificate",
            one_line(&grant.name)
        );
        Problem::new(Reason::NameInvalid, text).next(WHOAMI)
    })?;
    let mut roles = Roles::NONE;
    for typed in &grant.roles {
        let role = Role::named(typed).filter(|role| Roles::GRANTABLE.contains(*role));
        roles = roles.union(role.ok_or_else(|| unknown_role(typed))?.into());
    }
    Ok(AccessEntry { name: name.to_string(), roles: roles.0 })
}

fn unknown_role(typed: &str) -> Problem {
    let typed = format!("{:.80}", one_line(typed));
    let hint = match nearest(&typed, Roles::GRANTABLE.iter().map(Role::name)).first() {
        _ if Role::named(&typed) == Some(Role::Node) => {
            "a node gets this role from the addresses in its certificate; ".into()
        }
        Some(near) => format!("perhaps {near}; "),
        None => String::new(),
    };
    let text =
        format!("there is no role `{typed}` to grant; {hint}the roles are {}", Roles::GRANTABLE);
    Problem::new(Reason::RoleUnknown, text).next(WHOAMI)
}
