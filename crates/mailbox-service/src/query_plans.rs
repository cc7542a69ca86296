//! Keeps the plans of the last long queries, so that their pages and retries do not compile them again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_node::mailboxes::search::Plan;
use prost::Message as _;

const LONG_BYTES: usize = 4 << 10;
const PLANS_MAX: usize = 4;

static PLANS: Mutex<VecDeque<(blake3::Hash, Arc<Plan>)>> = Mutex::new(VecDeque::new());

/// The plan of a query. This can take long, so it belongs on a thread of a pool.
pub(super) fn compile(query: api::Query) -> Result<Arc<Plan>, Problem> {
    if query.encoded_len() < LONG_BYTES {
        return Ok(Arc::new(Plan::new(query)?));
    }
    let plans = || PLANS.lock().expect("no holder of this lock panics");
    let digest = blake3::hash(&query.encode_to_vec());
    if let Some((_, plan)) = plans().iter().find(|(known, _)| *known == digest) {
        return Ok(plan.clone());
    }
    let plan = Arc::new(Plan::new(query)?);
    let mut plans = plans();
    plans.push_front((digest, plan.clone()));
    plans.truncate(PLANS_MAX);
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_query_is_compiled_once() {
        let plan = |letter: &str| {
            let condition = Some(api::query::Condition::Text(letter.repeat(LONG_BYTES)));
            compile(api::Query { condition }).unwrap()
        };
        let first = plan("a");
        assert!(!Arc::ptr_eq(&first, &plan("b")) && Arc::ptr_eq(&first, &plan("a")));
    }
}
