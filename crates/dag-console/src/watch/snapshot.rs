//! The DAG as all pages show it at one moment.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use dag_admin::admin::{Unanswered, standing};
use dag_admin::verdict::{Asker, State, Verdict};
use dag_admin::view::status::knows_databases;
use dag_api::admin::v1::{CopyStatus, Database, GetStatusResponse};
use units::HostPort;

use super::poll::{Answer, Contact};

/// Answers whose ages differ by less than this are equally good. It keeps the choice from wavering.
const EQUAL_MS: u64 = 2_000;
/// A state that no node has confirmed for this long is not current, whatever else went wrong.
const STALE: Duration = Duration::from_secs(10);
/// After another copy has become active, nodes mix reports from before and after for up to a second, and find risks
/// that do not exist. The verdict stays `Well` for at most this long, provided that everything is served.
const HANDOVER: Duration = Duration::from_secs(2);

/// The wall clock as Unix time.
pub fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// See the module.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// Changes when anything does, apart from ages, queues and progress. Never 0.
    pub turn: u64,
    /// It is `Unknown` unless the snapshot [is live](Self::is_live).
    pub verdict: Arc<Verdict>,
    /// The verdict on the last known state, while there is no current one.
    pub last_verdict: Option<Arc<Verdict>>,
    /// When the verdict took its state, if this console saw that happen.
    pub since: Option<Instant>,
    /// The nodes that respond and know the DAG.
    pub responders: Vec<String>,
    /// The nodes that give this console no status.
    pub unanswered: Vec<Unanswered>,
    /// The latest status of every node that responds, the best first.
    pub responses: Vec<Arc<GetStatusResponse>>,
    /// When a node last confirmed [`Self::best`], as Unix time. 0 if none has.
    pub heard_ms: u64,
    /// The latest lineage of this DAG that the console has seen.
    pub newest_epoch: u64,
    /// Whose answer is shown.
    pub(super) source: Option<HostPort>,
    best: Option<Arc<GetStatusResponse>>,
    /// The ages of the confirmation and of the figures in `best` at `taken`.
    ages: (Duration, Duration),
    taken: Instant,
    /// The unanswered nodes that the verdict counts.
    missed: Vec<Unanswered>,
    /// Since when the verdict has been kept because of a [handover](HANDOVER).
    handover: Option<Instant>,
}

impl Snapshot {
    /// Before any node has responded. `saved` is the last known state and its Unix time.
    pub(super) fn at_start(saved: Option<(GetStatusResponse, u64)>) -> Self {
        let heard_ms = saved.as_ref().map_or(0, |(_, heard_ms)| *heard_ms);
        let age = Duration::from_millis(now_ms().saturating_sub(heard_ms));
        let best = saved.map(|(status, _)| status);
        Self {
            turn: 1,
            verdict: judge(&[], &[]),
            last_verdict: best.as_ref().map(|it| judge(&[it], &[])),
            since: None,
            responders: Vec::new(),
            unanswered: Vec::new(),
            responses: Vec::new(),
            heard_ms,
            newest_epoch: best.as_ref().map_or(0, epoch),
            source: None,
            best: best.map(Arc::new),
            ages: (age, age),
            taken: Instant::now(),
            missed: Vec::new(),
            handover: None,
        }
    }

    /// The status of the node that knows best, or the last one that any node gave. None if none ever has.
    pub fn best(&self) -> Option<&GetStatusResponse> {
        self.best.as_deref()
    }

    /// Whether [`Self::best`] is current, and not only the last known state.
    pub fn is_live(&self) -> bool {
        self.source.is_some() && self.age() < STALE
    }

    /// The time since a node last confirmed [`Self::best`].
    pub fn age(&self) -> Duration {
        self.ages.0 + self.taken.elapsed()
    }

    /// What to add to the ages in [`Self::best`].
    pub fn lag_ms(&self) -> u64 {
        (self.ages.1 + self.taken.elapsed()).as_millis() as u64
    }

    /// One status for each lineage that responds, the best first. More than one means that they conflict.
    pub fn lineages(&self) -> Vec<&GetStatusResponse> {
        let mut sides: Vec<&GetStatusResponse> = Vec::new();
        for status in self.responses.iter().filter(|it| knows_databases(it)) {
            if sides.iter().all(|it| it.dag_id == status.dag_id && it.lineage != status.lineage) {
                sides.push(status);
            }
        }
        sides
    }

    /// Whether the nodes that respond are behind a site activation that this console has seen.
    pub fn is_outdated(&self) -> bool {
        self.best().is_some_and(|best| epoch(best) < self.newest_epoch)
    }

    /// The snapshot that follows this one.
    pub(super) fn next(&self, contacts: &[Contact], now: Instant) -> Self {
        let mut answers: Vec<(&Contact, &Answer)> =
            contacts.iter().filter_map(|it| Some((it, it.answer.as_ref()?))).collect();
        if let Some(best) = self.choose(&answers, now) {
            answers[..=best].rotate_right(1);
        }
        let responses: Vec<_> = answers.iter().map(|(_, it)| it.status.clone()).collect();
        let silent = |it: &Contact| {
            Some(Unanswered { node: it.node.name.clone(), why: it.failure.clone()? })
        };
        let missed: Vec<_> =
            contacts.iter().filter(|it| it.is_expected).filter_map(silent).collect();
        let is_same = missed == self.missed
            && self.handover.is_none()
            && responses.iter().map(Arc::as_ptr).eq(self.responses.iter().map(Arc::as_ptr));
        let verdict = match is_same {
            true => self.verdict.clone(),
            false => judge(&Vec::from_iter(responses.iter().map(|it| &**it)), &missed),
        };
        let is_doubtful = (self.verdict.state, verdict.state) == (State::Well, State::AtRisk)
            && missed.is_empty()
            && responses[0].nodes.iter().all(|node| node.reachable);
        let begins = || self.best().filter(|it| is_handover(it, &responses[0])).map(|_| now);
        let handover = is_doubtful.then(|| self.handover.or_else(begins)).flatten();
        let handover = handover.filter(|since| now - *since < HANDOVER);
        let mut next = Self {
            verdict: if handover.is_some() { self.verdict.clone() } else { verdict },
            handover,
            responders: responders(&responses),
            unanswered: contacts.iter().filter_map(silent).collect(),
            responses,
            missed,
            source: None,
            ..self.clone()
        };
        let mut hasher = DefaultHasher::new();
        match answers.first().filter(|(_, it)| knows_databases(&it.status)) {
            Some((contact, answer)) => {
                next.adopt(contact, answer, now);
                (answer.digest, answer.status.warnings.len()).hash(&mut hasher);
            }
            None if self.source.is_some() => next.last_verdict = Some(self.verdict.clone()),
            None => {}
        }
        if next.verdict.state != self.verdict.state {
            // What was found when contact began may have been so for long.
            next.since = self.source.is_some().then_some(now);
        }
        (next.verdict.state as u8, &next.responders, next.unanswered.len()).hash(&mut hasher);
        next.turn = hasher.finish().max(2);
        next
    }

    fn adopt(&mut self, contact: &Contact, answer: &Answer, now: Instant) {
        let is_same_dag = self.best().is_some_and(|best| best.dag_id == answer.status.dag_id);
        let seen = if is_same_dag { self.newest_epoch } else { 0 };
        self.newest_epoch = seen.max(epoch(&answer.status));
        (self.source, self.best) = (Some(contact.node.admin.clone()), Some(answer.status.clone()));
        (self.ages, self.taken) = ((now - answer.confirmed, now - answer.fetched), now);
        self.heard_ms = now_ms().saturating_sub(self.ages.0.as_millis() as u64);
        self.last_verdict = None;
    }

    /// The best answer by `standing`. Of those that are about as young, the control leader's counts, because it
    /// knows first, and then the one that is shown already.
    fn choose(&self, answers: &[(&Contact, &Answer)], now: Instant) -> Option<usize> {
        let class = |answer: &Answer| {
            let (is_member, has_started, epoch, _) = standing(&answer.status);
            let is_ours = self.best().is_some_and(|best| best.dag_id == answer.status.dag_id);
            (knows_databases(&answer.status), is_ours, is_member, has_started, epoch)
        };
        let age = |answer: &Answer| {
            answer.leader_age_ms.saturating_add((now - answer.confirmed).as_millis() as u64)
        };
        let top = answers.iter().map(|(_, it)| class(it)).max()?;
        let equals = answers.iter().enumerate().filter(|(_, (_, it))| class(it) == top);
        let youngest = equals.clone().map(|(_, (_, it))| age(it)).min()?;
        let good = equals.filter(|(_, (_, it))| age(it) - youngest < EQUAL_MS);
        let rank = |(_, (contact, answer)): &(usize, &(&Contact, &Answer))| {
            let leader = answer.status.control.as_ref().map(|control| control.leader_node);
            let leads = leader.is_some() && leader == contact.node.id;
            // The witness holds no copies, and knows the least about them.
            let counts = answer.status.databases.iter().any(|it| it.mailboxes > 0);
            (counts, leads, self.source.as_ref() == Some(&contact.node.admin))
        };
        good.rev().max_by_key(rank).map(|(at, _)| at)
    }
}

/// Whether another copy of a database has become active between two responses, or is about to.
fn is_handover(before: &GetStatusResponse, now: &GetStatusResponse) -> bool {
    let has_moved = |(a, b): (&Database, &Database)| {
        a.database_id == b.database_id && a.active_node != b.active_node
    };
    before.databases.iter().zip(&now.databases).any(has_moved)
        || now.copies.iter().any(|copy| copy.status() == CopyStatus::Mounting)
}

fn epoch(status: &GetStatusResponse) -> u64 {
    status.lineage.as_ref().map_or(0, |lineage| lineage.epoch)
}

fn responders(responses: &[Arc<GetStatusResponse>]) -> Vec<String> {
    let knowing = responses.iter().filter(|it| knows_databases(it));
    let ours = knowing.filter(|it| it.dag_id == responses[0].dag_id);
    let mut names: Vec<_> = ours.flat_map(|it| &it.answered_by).map(|it| it.name.clone()).collect();
    names.sort();
    names.dedup();
    names
}

/// The verdict of `dagctl status`, in which the console takes the place of the command.
fn judge(responses: &[&GetStatusResponse], unanswered: &[Unanswered]) -> Arc<Verdict> {
    let console = Asker {
        name: "this console",
        nodes: "the addresses",
        naming: "when you start the console",
        place: "this console",
        elsewhere: "open the console of another site, or run `dagctl status` on a node",
    };
    Arc::new(Verdict::for_asker(responses, unanswered, &console))
}

#[cfg(test)]
#[path = "snapshot_test.rs"]
mod tests;
