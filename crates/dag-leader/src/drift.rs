//! Accepts a difference, revokes an acceptance, or forgets a gateway.

use active_manager::control::drift::{Acceptance, ForgottenGateway, Revocation};
use active_manager::control::{FailedCheck, Order, Rejection};
use active_manager::lint::drift::{Difference, Standing};
use active_manager::names::nearest;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::change_drift_request::Change;
use dag_api::{BadMessage, Problem};
use dag_node::cluster::access::caller::one_line;
use dag_node::request::status;
use tokio::time::Instant;

use super::{Caller, Leader};

impl Leader {
    /// What would be rejected is not proposed, so a plan fails as the change would.
    pub async fn change_drift(
        &self,
        request: api::ChangeDriftRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::ChangeDriftResponse, Problem> {
        let change = request.change.ok_or(BadMessage { field: "change", wanted: "present" })?;
        let decided = self.confirm(deadline).await?.state.drift;
        let survey = self.node.compare_machines(true).await?;
        let (differences, now_ms) = (&survey.differences, survey.now_ms);
        let (order, acceptance) = match change {
            Change::Accept(accept) => {
                let new = acceptance(differences, &accept, &caller)?;
                if let Some(failed) = decided.refusal(&new, now_ms) {
                    return Err(refused(failed));
                }
                let is_new = decided.acceptance(&new.id) != Some(&new);
                (is_new.then(|| Order::AcceptDifference(new.clone())), Some(new))
            }
            Change::Revoke(id) => {
                let old = decided.acceptance(&id).cloned();
                (old.is_some().then_some(Order::RevokeAcceptance(Revocation { id })), old)
            }
            Change::ForgetGateway(name) => {
                let forgotten = self.node.with_ledger(move |_, ledger| {
                    let taken_ms = ledger.gateways().find(|it| it.gateway == name)?.taken_ms;
                    Some(ForgottenGateway { name, until_ms: taken_ms.max(now_ms) })
                });
                (forgotten.await?.map(Order::ForgetGateway), None)
            }
        };
        let was_so = match order {
            Some(order) if !request.plan_only => self.change(order, &caller).await?,
            order => order.is_none(),
        };
        let acceptance = acceptance.map(|it| shown_acceptance(&it, differences, now_ms));
        Ok(api::ChangeDriftResponse { was_so, acceptance })
    }
}

/// An acceptance for viewers, who never get its fingerprint.
pub fn shown_acceptance(
    acceptance: &Acceptance,
    differences: &[Difference],
    now_ms: u64,
) -> api::AcceptedDifference {
    let Acceptance { id, code, description, until_ms, who, reason, .. } = acceptance.clone();
    let matches = differences.iter().any(|it| it.is_meant_by(acceptance));
    let expired = until_ms <= now_ms;
    api::AcceptedDifference { id, code, description, until_ms, who, reason, expired, matches }
}

fn acceptance(
    differences: &[Difference],
    accept: &api::AcceptDifference,
    caller: &Caller,
) -> Result<Acceptance, Problem> {
    let acceptable = || differences.iter().filter(|it| it.standing != Standing::Informational);
    let Some(difference) = acceptable().find(|it| it.id == accept.id) else {
        let id = one_line(&accept.id);
        let found = match nearest(&id, acceptable().map(|it| it.id.as_str())).first() {
            Some(near) => format!("none has this id (perhaps {near})"),
            None => "none has this id".to_owned(),
        };
        let subject = format!("difference {id}");
        let failed = FailedCheck::new("difference-exists", subject, found, "a current difference");
        let advice = "run `dagctl lint drift` for the current ids; an id changes with the values";
        return Err(refused(failed.advice(advice)));
    };
    let finding = &difference.finding;
    Ok(Acceptance {
        id: difference.id.clone(),
        fingerprint: difference.fingerprint.clone(),
        code: finding.code.name().into(),
        description: one_line(&format!("{}: {}", finding.subject, finding.found)),
        until_ms: accept.until_ms,
        who: caller.who.clone(),
        reason: one_line(&caller.reason),
    })
}

fn refused(failed: FailedCheck) -> Problem {
    status::control(&Rejection::Check(failed))
}
