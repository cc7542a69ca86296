//! What a leader knows from the responses to its heartbeats.
//!
//! A response counts however late it is. It shows that the follower is alive when it *arrives*, and it proves
//! leadership for the time at which its heartbeat was *sent*. Heartbeats are numbered, and a read barrier is confirmed
//! once a quorum has accepted any heartbeat that was numbered after it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dag_api::peer::v1::append_result::Result as AppendResult;
use dag_types::DatabaseId;
use dag_types::heartbeat::is_quorum;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::timeouts::SharedTimeouts;

/// Unanswered heartbeats for reads, to one voter. Further reads are confirmed by the periodic heartbeats.
const READ_WINDOW: u64 = 128;

/// Why a heartbeat is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Beat,
    Read,
}

/// The followers of one copy, in the last term in which it led. Clones share their state.
#[derive(Clone)]
pub(crate) struct Followers(Arc<Mutex<Leadership>>);

/// One term of office.
#[derive(Default)]
pub(crate) struct Leadership {
    own: u64,
    /// What [`Self::patience`] follows from.
    pace: (SharedTimeouts, DatabaseId),
    term: u64,
    followers: BTreeMap<u64, Follower>,
    /// The number of the last heartbeat.
    sequence: u64,
    barriers: VecDeque<Barrier>,
    /// For how many beats it has lacked a majority while it may be preventing an election.
    obstructing: u64,
    /// A majority of the voters is silent.
    pub lacks_majority: bool,
    /// A follower has a later vote or another log, which openraft has to see for itself.
    pub is_disputed: bool,
    /// A transfer has begun. Heartbeats would keep the others from electing a leader if it fails.
    pub hands_over: bool,
    /// The voters that confirmed the last read, if they were prompt.
    pub prompt: Option<Vec<u64>>,
}

#[derive(Default)]
struct Follower {
    /// By [`Purpose`].
    unanswered: [u64; 2],
    /// The leader's beats since its last response arrived.
    missed: u64,
    /// The number and the sending time of the newest heartbeat that it accepted.
    accepted: Option<(u64, Instant)>,
    /// The last index that it had acknowledged at the previous beat.
    matched: Option<u64>,
}

struct Barrier {
    after: u64,
    voter_sets: Vec<BTreeSet<u64>>,
    confirmed: oneshot::Sender<Vec<u64>>,
}

/// A heartbeat that awaits its response. Dropping it takes the lock of its [`Followers`].
pub(crate) struct Ticket {
    followers: Followers,
    term: u64,
    replica: u64,
    purpose: Purpose,
    number: u64,
    pub sent: Instant,
    /// Takes effect when the ticket is dropped. It stays empty if the stream ends.
    response: Option<AppendResult>,
}

impl Followers {
    pub fn new(own: u64, pace: (SharedTimeouts, DatabaseId)) -> Self {
        Self(Arc::new(Mutex::new(Leadership { own, pace, ..Leadership::default() })))
    }

    /// The leadership of `term`, which begins with the first call. None if a later one has begun.
    pub fn in_term(&self, term: u64) -> Option<MutexGuard<'_, Leadership>> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.term < term {
            let (own, pace) = (known.own, known.pace.clone());
            *known = Leadership { own, pace, term, ..Leadership::default() };
        }
        (known.term == term).then_some(known)
    }

    /// Numbers a heartbeat, unless the follower has too many to answer. A leader that gets no responses therefore
    /// falls silent, and followers that still hear it can elect another.
    pub fn ticket(&self, term: u64, replica: u64, purpose: Purpose) -> Option<Ticket> {
        let leadership = &mut *self.in_term(term).filter(|it| !it.hands_over)?;
        let window = match purpose {
            Purpose::Beat => leadership.patience(),
            Purpose::Read => READ_WINDOW,
        };
        let follower = leadership.followers.entry(replica).or_default();
        let unanswered = &mut follower.unanswered[purpose as usize];
        if *unanswered >= window {
            return None;
        }
        *unanswered += 1;
        leadership.sequence += 1;
        let (followers, number, sent) = (self.clone(), leadership.sequence, Instant::now());
        Some(Ticket { followers, term, replica, purpose, number, sent, response: None })
    }

    /// Fails the reads that wait, unless the copy leads in a term after `term`.
    pub fn fail_reads(&self, term: u64) {
        if let Some(mut leadership) = self.in_term(term) {
            leadership.barriers.clear();
        }
    }
}

impl Ticket {
    pub fn answer(mut self, response: Option<AppendResult>) {
        self.response = response;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let Some(mut leadership) = self.followers.in_term(self.term) else { return };
        let Some(follower) = leadership.followers.get_mut(&self.replica) else { return };
        follower.unanswered[self.purpose as usize] -= 1;
        match self.response {
            Some(AppendResult::Matched(_)) => {
                follower.missed = 0;
                follower.accepted = follower.accepted.max(Some((self.number, self.sent)));
                leadership.release_barriers();
            }
            Some(AppendResult::Conflict(_)) => {
                follower.missed = 0;
                leadership.is_disputed = true;
            }
            Some(AppendResult::HigherVote(_)) => leadership.is_disputed = true,
            Some(AppendResult::Refused(_)) | None => {}
        }
    }
}

impl Leadership {
    /// After so many beats without a response, a follower is silent.
    fn patience(&self) -> u64 {
        self.pace.0.get().patience(self.pace.1)
    }

    /// Counts one beat. `matched` is the last index that each member has acknowledged, and `is_challenged` says that
    /// another copy has asked for votes recently.
    pub fn beat(
        &mut self,
        matched: impl Iterator<Item = (u64, Option<u64>)>,
        voter_sets: &[BTreeSet<u64>],
        is_challenged: bool,
    ) {
        for (replica, matched) in matched.filter(|(replica, _)| *replica != self.own) {
            let follower = self.followers.entry(replica).or_default();
            follower.missed = if follower.matched == matched { follower.missed + 1 } else { 1 };
            follower.matched = matched;
        }
        let patience = self.patience();
        let responds =
            |voter: u64| self.followers.get(&voter).is_some_and(|it| it.missed <= patience);
        self.lacks_majority = !is_quorum(voter_sets, |it| it == self.own || responds(it));
        let obstructs = self.lacks_majority
            && (is_challenged || voter_sets.iter().flatten().any(|it| responds(*it)));
        self.obstructing = if obstructs { self.obstructing + 1 } else { 0 };
        self.barriers.retain(|it| !self.lacks_majority && !it.confirmed.is_closed());
    }

    /// Whether it must step down: it commits nothing, while it and the minority that hears it deny their votes. A leader
    /// that is merely cut off stays, so that no election is needed when the network returns.
    pub fn obstructs(&self) -> bool {
        self.obstructing > 2 * self.patience()
    }

    /// When the newest heartbeat that a follower accepted was sent.
    pub fn proven_at(&self, replica: u64) -> Option<Instant> {
        self.followers.get(&replica)?.accepted.map(|(_, sent)| sent)
    }

    /// Resolves to the confirming followers once a quorum has accepted a heartbeat that is sent after this call.
    pub fn barrier(&mut self, voter_sets: Vec<BTreeSet<u64>>) -> oneshot::Receiver<Vec<u64>> {
        let (confirmed, waiting) = oneshot::channel();
        self.barriers.push_back(Barrier { after: self.sequence, voter_sets, confirmed });
        self.release_barriers();
        waiting
    }

    fn release_barriers(&mut self) {
        while let Some(Barrier { after, voter_sets, .. }) = self.barriers.front() {
            let is_later = |it: &Follower| it.accepted.is_some_and(|(number, _)| number > *after);
            let confirming = self.followers.iter().filter(|(_, follower)| is_later(follower));
            let confirming: Vec<u64> = confirming.map(|(replica, _)| *replica).collect();
            if !is_quorum(voter_sets, |it| it == self.own || confirming.contains(&it)) {
                return;
            }
            let _ = self.barriers.pop_front().expect("it is the front").confirmed.send(confirming);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn accept(ticket: Ticket) {
        ticket.answer(Some(AppendResult::Matched(Default::default())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_response_proves_leadership_for_the_time_of_its_sending_only() {
        let (followers, sent) =
            (Followers::new(1, (SharedTimeouts::default(), DatabaseId::CONTROL)), Instant::now());
        let of_old_term = followers.ticket(4, 2, Purpose::Beat).unwrap();
        let earlier = followers.ticket(5, 2, Purpose::Beat).unwrap();
        let mut read = followers.in_term(5).unwrap().barrier(vec![[1, 2, 3].into()]);
        let [later, learner] = [2, 9].map(|to| followers.ticket(5, to, Purpose::Read).unwrap());
        tokio::time::advance(Duration::from_secs(1)).await;
        [of_old_term, earlier, learner].into_iter().for_each(accept);
        assert!(read.try_recv().is_err());
        accept(later);
        assert!(read.try_recv().is_ok());
        assert_eq!(followers.in_term(5).unwrap().proven_at(2), Some(sent));
    }

    #[test]
    fn a_leader_without_a_majority_steps_down_only_if_it_is_in_the_way() {
        let after_ten_seconds = |responding: &[u64], is_challenged| {
            let followers = Followers::new(1, (SharedTimeouts::default(), DatabaseId::CONTROL));
            for _ in 0..67 {
                let (matched, voters) = ((1..=5).map(|it| (it, None)), [(1..=5).collect()]);
                followers.in_term(1).unwrap().beat(matched, &voters, is_challenged);
                for replica in responding {
                    accept(followers.ticket(1, *replica, Purpose::Beat).unwrap());
                }
            }
            let leadership = followers.in_term(1).unwrap();
            (leadership.lacks_majority, leadership.obstructs())
        };
        assert_eq!(after_ten_seconds(&[2, 3], true), (false, false));
        assert_eq!(after_ten_seconds(&[], false), (true, false));
        assert_eq!(after_ten_seconds(&[], true), (true, true));
        assert_eq!(after_ten_seconds(&[2], false), (true, true));
    }
}
