//! Long operations, and following them to their end.
//!
//! The control group carries them out, so closing the terminal harms nothing: whoever follows only
//! looks, at any node that answers, and a new control leader goes on where the last one died.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dag_api::admin::v1::start_operation_request::What;
use dag_api::admin::v1::{ListOperationsRequest, Operation, OperationStep, StartOperationRequest};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::recorded;
use crate::time::time;

/// How long one attempt to begin or end an operation may take.
pub const ATTEMPT: Duration = Duration::from_secs(6);
/// Between two looks.
const LOOK: Duration = Duration::from_millis(100);
/// How often the other nodes are asked too, and how long they may take.
const ASK_OTHERS_EVERY: Duration = Duration::from_secs(3);
const ASK_OTHERS_LIMIT: Duration = Duration::from_secs(1);
/// Of many databases that were refused for one reason a few tell it.
const REASONS: usize = 7;

/// Receives what is learned while operations are followed. The same news may arrive many times.
pub trait Observer {
    /// The present state of an operation or one of its parts. `alone`: it is the only one that is followed.
    fn see(&mut self, operation: &Operation, alone: bool);
    /// A remark about the waiting itself.
    fn note(&mut self, text: String);
}

/// An operation as it is shown.
#[derive(Debug, Serialize)]
pub struct OperationLine {
    pub operation: u64,
    /// The operation that it is a part of.
    pub parent: Option<u64>,
    pub kind: String,
    pub object: String,
    pub state: String,
    pub plan: String,
    pub who: String,
    pub reason: String,
    pub began: Option<String>,
    pub ended: Option<String>,
    pub took_ms: Option<u64>,
    pub outcome: String,
    pub steps: Vec<StepLine>,
}

/// One of its steps.
#[derive(Debug, Serialize)]
pub struct StepLine {
    pub step: u32,
    pub control_term: u64,
    pub node_id: u64,
    pub what: String,
    pub began: Option<String>,
    pub ended: Option<String>,
    pub succeeded: bool,
    pub outcome: String,
}

impl OperationLine {
    /// As a node tells it.
    pub fn of(known: &Operation) -> Self {
        let step = |step: &OperationStep| StepLine {
            step: step.step,
            control_term: step.control_term,
            node_id: step.node_id,
            what: step.what.clone(),
            began: time(step.begin_ms),
            ended: time(step.end_ms),
            succeeded: step.succeeded,
            outcome: step.outcome.clone(),
        };
        Self {
            operation: known.operation,
            parent: (known.parent > 0).then_some(known.parent),
            kind: known.kind.clone(),
            object: known.object.clone(),
            state: known.state.clone(),
            plan: known.plan.clone(),
            who: known.who.clone(),
            reason: known.reason.clone(),
            began: time(known.begin_ms),
            ended: time(known.end_ms),
            took_ms: (known.end_ms > 0).then(|| known.end_ms.saturating_sub(known.begin_ms)),
            outcome: known.outcome.clone(),
            steps: known.steps.iter().map(step).collect(),
        }
    }

    /// The exit code of an operation that is over.
    pub fn judge(&self) -> Result {
        if self.state == "Done" {
            return Ok(());
        }
        let object =
            if self.object == active_manager::site::SITES { "the DAG" } else { &self.object };
        let what = format!("Operation {} on {object}: {}.", self.operation, self.state);
        let mut failure = Failure::new(Exit::Refused, what);
        let reasons = recorded::reasons(&self.outcome);
        for why in reasons.iter().take(REASONS) {
            failure = failure.why_recorded(why);
        }
        if reasons.len() > REASONS {
            let more = reasons.len() - REASONS;
            failure = failure.why(format!("and {more} more: dagctl ops show {}", self.operation));
        }
        Err(failure)
    }
}

/// An activation keeps reforming a database until it serves, so a reform that ends early is not its result.
pub fn is_failed_attempt(known: &Operation) -> bool {
    known.parent != 0 && known.kind == "ReformDatabase" && known.state == "Failed"
}

/// Running operations, and the last that are over.
pub async fn list(admin: &Admin) -> Result<Vec<Operation>> {
    let request = ListOperationsRequest {};
    let answer = admin.ask("Cannot read the operations.", &request, Client::list_operations);
    Ok(answer.await?.operations)
}

/// Returns the operations as listed by a node that has seen all of `wanted` end, if there is one. The node that is
/// being followed never sees their end if it is cut off, or if the operation removes it from the DAG.
/// In the second case, the others also reject that server's own operator.
async fn ended_elsewhere(wanted: &BTreeSet<u64>, admin: &Admin) -> Result<Option<Vec<Operation>>> {
    let request = ListOperationsRequest {};
    let (listings, refusals) =
        admin.gather(ASK_OTHERS_LIMIT, &request, Client::list_operations).await;
    let ended = listings.into_iter().map(|(_, listing)| listing.operations).find(|known| {
        wanted.iter().all(|number| known.iter().any(|it| it.operation == *number && it.end_ms > 0))
    });
    let mut failures = refusals.iter().map(|(_, status)| Failure::of_status("", status));
    match failures.find(|it| it.is(dag_api::Reason::RoleMissing)) {
        Some(failure) if ended.is_none() => Err(failure),
        _ => Ok(ended),
    }
}

/// Begins an operation on many databases and follows it to its end; it goes on by itself from there. Gives
/// the operation with its parts: none where nothing had to be done.
pub async fn run_on_many(
    what: What,
    reason: &str,
    doing: &str,
    admin: &Admin,
    observer: &mut impl Observer,
) -> Result<Vec<OperationLine>> {
    let request = StartOperationRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: reason.to_owned(),
        what: Some(what),
    };
    let begun = admin.change(doing, ATTEMPT, &request, Client::start_operation).await?;
    match begun.operation {
        0 => Ok(Vec::new()),
        operation => follow(operation, Some(admin.patience()), admin, observer).await,
    }
}

/// Waits for the end of an operation. Gives it and its parts.
pub async fn follow(
    operation: u64,
    within: Option<Duration>,
    admin: &Admin,
    observer: &mut impl Observer,
) -> Result<Vec<OperationLine>> {
    match follow_all(&BTreeSet::from([operation]), within, admin, observer).await {
        (_, Some(late)) => Err(late),
        (lines, None) if lines.is_empty() => {
            let what = format!(
                "Operation {operation} has finished, and its record is no longer available."
            );
            Err(Failure::new(Exit::Unknown, what).next("dagctl status"))
        }
        (lines, None) => Ok(lines),
    }
}

/// Waits for the end of operations and tells the observer how they go on; no answer for a while is no end. Gives them with
/// their parts, and a failure where the time is over first: they go on by themselves.
///
/// Under a deadline per step, `within` is the time without progress. Without `within`, only the silence of all
/// nodes ends the waiting.
pub async fn follow_all(
    wanted: &BTreeSet<u64>,
    within: Option<Duration>,
    admin: &Admin,
    observer: &mut impl Observer,
) -> (Vec<OperationLine>, Option<Failure>) {
    let mut begun = Instant::now();
    let (mut advance, mut heard) = (Advance::default(), begun);
    // Of those that are over the nodes keep only the last hundred.
    let mut lines = BTreeMap::new();
    let mut asked_others = begun;
    let late = loop {
        let mut listed = list(admin).await;
        if listed.is_ok() && asked_others.elapsed() >= ASK_OTHERS_EVERY {
            listed = ended_elsewhere(wanted, admin).await.transpose().unwrap_or(listed);
            asked_others = Instant::now();
        }
        let (known, why) = match listed {
            Ok(known) => (known, Vec::new()),
            Err(failure) if failure.is(dag_api::Reason::RoleMissing) => {
                let what = "The operation continues, but this caller may no longer follow it.";
                break Some(Failure { exit: Exit::Unknown, what: what.into(), ..failure });
            }
            Err(failure) => (Vec::new(), failure.why),
        };
        for known in &known {
            if wanted.contains(&known.operation) || wanted.contains(&known.parent) {
                observer.see(known, wanted.len() == 1 && known.parent == 0);
                lines.insert(known.operation, OperationLine::of(known));
                if advance.note(known) && admin.deadline().is_per_step() {
                    begun = Instant::now();
                }
            }
        }
        if !why.is_empty() {
            observer.note(
                "no node is responding; the operation continues in the background; retrying".into(),
            );
        } else if !wanted.iter().any(|operation| runs(&known, *operation)) {
            break None;
        }
        if why.is_empty() {
            heard = Instant::now();
        }
        let is_unheard = heard.elapsed() >= admin.deadline().span();
        if within.map_or(is_unheard, |within| begun.elapsed() >= within) {
            observer.note("timed out waiting; the operation continues in the background".into());
            let first = wanted.first().copied().unwrap_or_default();
            let late =
                Failure::new(Exit::Unknown, format!("Operation {first} has not finished yet."));
            break Some(Failure { why, ..late.next(format!("dagctl ops wait {first}")) });
        }
        tokio::time::sleep(LOOK).await;
    };
    (lines.into_values().collect(), late)
}

/// How far operations have got. A step that fails again and again is no progress, and a seed makes progress
/// while data arrives.
#[derive(Default)]
struct Advance {
    /// The most steps that each operation had completed, counting its end as one.
    steps: BTreeMap<u64, usize>,
    /// The most bytes of each operation's seed, in each phase.
    bytes: BTreeMap<(u64, i32), u64>,
    /// The last rate of each seed. Its bytes grow only in large steps, but the rate changes whenever data arrives.
    rates: BTreeMap<u64, u64>,
}

impl Advance {
    /// Whether the operation has made progress since it was last noted.
    fn note(&mut self, known: &Operation) -> bool {
        let done = known.steps.iter().filter(|step| step.succeeded).count();
        let stepped = raise(&mut self.steps, known.operation, done + usize::from(known.end_ms > 0));
        let Some(seed) = &known.seed else { return stepped };
        let rate = seed.bytes_per_second;
        let flows = rate > 0 && self.rates.insert(known.operation, rate) != Some(rate);
        raise(&mut self.bytes, (known.operation, seed.phase), seed.bytes) || flows || stepped
    }
}

/// Records the highest value of a key, and says whether this is a new one.
fn raise<K: Ord, V: Ord>(highest: &mut BTreeMap<K, V>, key: K, value: V) -> bool {
    let is_higher = highest.get(&key).is_none_or(|old| value > *old);
    if is_higher {
        highest.insert(key, value);
    }
    is_higher
}

/// The operations, as a node knows them that has heard of `operation`, if any has. The node that is asked first may
/// not have applied the beginning of a new one yet.
pub async fn list_including(operation: u64, admin: &Admin) -> Result<Vec<Operation>> {
    let all = async {
        let all = admin.ask_all(ATTEMPT, &ListOperationsRequest {}, Client::list_operations).await;
        all.into_iter().map(|listing| listing.operations).collect()
    };
    Ok(including(operation, list(admin).await?, all).await)
}

/// `first` if it reaches up to `operation`, and otherwise the list that reaches furthest. Only then is `all` awaited.
async fn including(
    operation: u64,
    first: Vec<Operation>,
    all: impl Future<Output = Vec<Vec<Operation>>>,
) -> Vec<Operation> {
    let newest = |known: &Vec<Operation>| known.iter().map(|known| known.operation).max();
    if newest(&first) >= Some(operation) {
        return first;
    }
    all.await.into_iter().chain([first]).max_by_key(newest).unwrap_or_default()
}

/// Whether an operation is not over. One that is not listed is forgotten, unless the node that
/// answered does not know of it yet: numbers only grow.
fn runs(known: &[Operation], operation: u64) -> bool {
    match known.iter().find(|known| known.operation == operation) {
        Some(known) => known.end_ms == 0,
        None => known.iter().all(|known| known.operation < operation),
    }
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::SeedProgress;

    use super::*;

    #[test]
    fn only_what_was_never_reached_before_is_progress() {
        let at = |steps: &[bool], bytes| Operation {
            steps: steps
                .iter()
                .map(|&succeeded| OperationStep { succeeded, ..Default::default() })
                .collect(),
            seed: Some(SeedProgress { bytes, ..SeedProgress::default() }),
            ..Operation::default()
        };
        let mut advance = Advance::default();
        assert!(advance.note(&at(&[], 5)) && advance.note(&at(&[], 9)));
        assert!(!advance.note(&at(&[false, false], 9)), "failed steps");
        assert!(!advance.note(&at(&[], 0)) && !advance.note(&at(&[], 7)), "the seed started over");
        assert!(advance.note(&at(&[false, true], 7)));
        let mut flowing = at(&[], 7);
        flowing.seed.as_mut().unwrap().bytes_per_second = 100;
        assert!(advance.note(&flowing) && !advance.note(&flowing), "the same rate is an old one");
    }

    #[test]
    fn the_other_nodes_are_asked_only_about_an_operation_that_the_first_has_not_heard_of() {
        use futures::FutureExt as _;
        use std::future::{pending, ready};
        let up_to = |newest: u64| -> Vec<Operation> {
            (3..=newest).map(|operation| Operation { operation, ..Operation::default() }).collect()
        };
        for known in [2, 4, 5] {
            assert_eq!(including(known, up_to(5), pending()).now_or_never(), Some(up_to(5)));
        }
        let found = |first, all| including(6, first, ready(all)).now_or_never().unwrap();
        assert_eq!(found(up_to(5), vec![up_to(5), up_to(6), up_to(4)]), up_to(6));
        assert_eq!(found(Vec::new(), vec![up_to(7)]), up_to(7));
        assert_eq!(found(up_to(5), vec![up_to(4)]), up_to(5), "the first node has fallen silent");
        assert_eq!(found(up_to(5), Vec::new()), up_to(5));
    }

    #[test]
    fn an_operation_that_is_forgotten_is_over_and_one_that_is_not_known_yet_is_not() {
        let known = |operation, end_ms| Operation { operation, end_ms, ..Operation::default() };
        let listed = [known(5, 70), known(6, 0)];
        assert!(!runs(&listed, 4), "forgotten");
        assert!(!runs(&listed, 5) && runs(&listed, 6));
        assert!(runs(&listed, 7) && runs(&[], 1), "not known yet");
    }
}
