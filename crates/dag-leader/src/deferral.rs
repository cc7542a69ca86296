//! An operator's decision about unknown addresses. The rules are those of [`active_manager::control::deferral`].

use active_manager::control::Order;
use active_manager::control::deferral::{DeferAddresses, Deferral};
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem};
use tokio::time::Instant;

use super::{Caller, Leader};

/// Far longer than any mail server retries.
const LONGEST_MS: u64 = 30 * 24 * 3_600_000;

impl Leader {
    /// Shows or sets until when unknown addresses are deferred.
    pub async fn defer_addresses(
        &self,
        request: api::DeferAddressesRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::DeferAddressesResponse, Problem> {
        if request.for_ms > Some(LONGEST_MS) {
            return Err(BadMessage { field: "for_ms", wanted: "at most 30 days" }.into());
        }
        let mut state = self.confirm(deadline).await?.state;
        let now_ms = self.node.wall().0;
        let can_end = state.deferral(now_ms).is_some_and(|it| !it.is_restore());
        let wanted = request.for_ms.filter(|ms| *ms != 0 || can_end);
        if let Some(for_ms) = wanted
            && !request.plan_only
        {
            let until_ms = if for_ms == 0 { 0 } else { now_ms + for_ms };
            self.change(Order::DeferAddresses(DeferAddresses { until_ms }), &caller).await?;
            state = self.confirm(deadline).await?.state;
        }
        let deferral = state.deferral(now_ms);
        Ok(api::DeferAddressesResponse {
            until_ms: deferral.and_then(Deferral::until_ms).unwrap_or(0),
            ends_with_merge: matches!(deferral, Some(Deferral::Unmerged(_))),
            restoring: state.dag.restoring,
            was_so: wanted.is_none(),
        })
    }
}
