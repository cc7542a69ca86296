//! How a copy stands for election: what its owner allows, and what calls it although it does not strive
//! for leadership by itself.
//!
//! A copy that must not be active refuses its vote to every shorter log. Where an entry is held by it and
//! by a lost node alone, nobody else can be elected before it has given that entry to the others: so it
//! is called to lead by its own refusal, for a while.
//!
//! Copies that strive for leadership campaign in turn, see [`CampaignOrder`]. openraft would let each of them
//! wait for a time by chance, and leave to it which site serves.
//!
//! Times are those of the node's [`AwakeClock`](crate::clock::AwakeClock), except where they are called real.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_types::{CampaignOrder, Candidacy, NodeId, ReplicaId, Standby};
use tokio::time::Instant;

use crate::timeouts::{SharedTimeouts, TURNS};

/// For so many of the longest election timeouts a refusal calls a copy to lead.
const CALLED: u32 = 5;
/// After so many of them without a leader a copy campaigns that does so only in need.
const NEED: u32 = 8;
/// Copies of one turn are told apart by their ids.
const STAGGERS: u64 = 7;
/// For so many of them a copy that gave way does not campaign: the others had two turns by then.
const ASIDE: u32 = 3;
/// After a crash, a denied copy first asks again this soon: the other voters are about to notice the crash too.
const FIRST_RETRY: Duration = Duration::from_millis(10);
/// How often the pause doubles while no voter responds.
const DOUBLINGS_MAX: u32 = 2;

/// What has happened since a leader was last heard.
#[derive(Debug, Default)]
struct Vacancy {
    /// When it last asked whether it would get votes.
    inquired: Option<Instant>,
    /// How often it has done so since a voter last responded.
    unanswered: u32,
    /// A voter has denied its last request.
    denied: bool,
    /// When it last asked for the votes themselves.
    stood: Option<Instant>,
    /// The voters that have not answered that request yet, and when each call ends at the latest.
    awaited: BTreeMap<NodeId, Instant>,
    /// When it let another candidate go first. It does so only once, because that one may be unable to win.
    deferred: Option<Instant>,
    /// The node that it last gave its vote to, and when.
    voted: Option<(NodeId, Instant)>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Standing {
    candidacy: Candidacy,
    timeouts: SharedTimeouts,
    /// Since when that is allowed.
    since: Instant,
    /// Who campaigns before whom.
    order: CampaignOrder,
    /// How many others campaign before it.
    turn: u32,
    /// When it last refused a vote because its own log is greater.
    refused: Option<Instant>,
    /// When it last heard a leader, or was started.
    heard: Instant,
    /// The leader that it heard last since it was started.
    leader: Option<NodeId>,
    /// When it last asked for votes, or whether it would get them.
    asked: Option<Instant>,
    vacancy: Vacancy,
    /// When it learned that the leader's process has ended.
    crashed: Option<Instant>,
    /// When it last denied its vote because it has a leader.
    challenged: Option<Instant>,
    /// The real time at which it last heard a leader.
    contact: Option<Instant>,
    /// So much later it asks again. Copies that always ask at the same time would split the votes for ever.
    stagger: Duration,
    /// The real time at which the active copy was heard last.
    heard_active: Option<Instant>,
    /// Which leader last handed its place to it, and when.
    handed: Option<(NodeId, Instant)>,
    /// When it last gave way to the others.
    gave_way: Option<Instant>,
}

impl Standing {
    /// Nothing was refused or heard before `now`.
    pub fn new(candidacy: Candidacy, timeouts: impl Into<SharedTimeouts>, now: Instant) -> Self {
        Self {
            candidacy,
            timeouts: timeouts.into(),
            since: now,
            order: CampaignOrder::default(),
            turn: 0,
            refused: None,
            heard: now,
            leader: None,
            asked: None,
            vacancy: Vacancy::default(),
            crashed: None,
            challenged: None,
            contact: None,
            stagger: Duration::ZERO,
            heard_active: None,
            handed: None,
            gave_way: None,
        }
    }

    pub fn candidacy(&self) -> Candidacy {
        self.candidacy
    }

    /// Returns whether that is a change.
    pub fn set(&mut self, candidacy: Candidacy, now: Instant) -> bool {
        let changes = candidacy != self.candidacy;
        if changes {
            (self.candidacy, self.since) = (candidacy, now);
        }
        changes
    }

    pub fn set_order(&mut self, order: CampaignOrder) {
        self.order = order;
    }

    pub fn order(&self) -> &CampaignOrder {
        &self.order
    }

    /// Finds its turn after the loss of the active copy, or of the leader of a group that has none. Where
    /// nobody told the order, the voters campaign in that of their ids: a witness is born last.
    pub fn take_turn(
        &mut self,
        own: (NodeId, ReplicaId),
        active: Option<NodeId>,
        voters: &[NodeId],
    ) {
        let ((node, replica), lost) = (own, active.or(self.leader));
        let by_id = || {
            let voters = voters.iter().map(|node| Standby { node: *node, site: 0 });
            CampaignOrder::new(voters.collect()).turn(node, lost)
        };
        let turn = self.order.turn(node, lost).or_else(by_id).unwrap_or(0);
        // The only voter has nobody to wait for.
        self.turn = if voters == [node] { 0 } else { turn.min(TURNS - 1) };
        let part = self.timeouts.get().turn() * (replica.0 % STAGGERS) as u32 / STAGGERS as u32;
        self.stagger = self.turn * self.timeouts.get().turn() + part;
    }

    /// Whether it may campaign, and has not heard a leader for so long that its turn may be near.
    pub fn misses_leader(&self, now: Instant) -> bool {
        let is_led =
            self.living_leader().is_some() && now - self.heard < self.timeouts.get().election();
        !is_led && self.may_campaign(now)
    }

    /// When it asks for votes next, if it may. `last_vote` is when its node last voted in any group.
    pub fn next_campaign(&self, last_vote: Option<Instant>) -> Instant {
        let Vacancy { inquired, unanswered, denied, stood, .. } = self.vacancy;
        let inquiry = self.timeouts.get().inquiry();
        let again = inquired.map(|at| match self.crashed.map(|crashed| at - crashed) {
            Some(waited) if denied && waited < inquiry => at + waited.max(FIRST_RETRY),
            _ => {
                at + inquiry * (1 << unanswered.saturating_sub(1).min(DOUBLINGS_MAX)) + self.stagger
            }
        });
        let counted = stood.map(|at| at + self.timeouts.get().election() + self.stagger);
        [again, counted].into_iter().flatten().fold(self.turn_begins(last_vote), Instant::max)
    }

    /// It asks whether it would get votes.
    pub fn asks(&mut self, now: Instant) {
        (self.asked, self.vacancy.inquired, self.vacancy.denied) = (Some(now), Some(now), false);
        self.vacancy.unanswered = self.vacancy.unanswered.saturating_add(1);
    }

    /// It asks `voter` for the vote itself, in a call that lasts no longer than `limit`.
    pub fn stands(&mut self, voter: NodeId, limit: Duration, now: Instant) {
        (self.asked, self.vacancy.stood) = (Some(now), Some(now));
        self.vacancy.awaited.insert(voter, now + limit);
    }

    /// That call has ended.
    pub fn stops_awaiting(&mut self, voter: NodeId) {
        self.vacancy.awaited.remove(&voter);
    }

    /// A voter has responded.
    pub fn answered(&mut self, granted: bool) {
        self.vacancy.unanswered = 0;
        self.vacancy.denied |= !granted;
    }

    pub fn was_denied(&self) -> bool {
        self.vacancy.denied
    }

    /// Whether the pre-vote of `voter` should still start an election: there is no leader, and none is about to be
    /// elected. A pre-vote can overtake a vote that the voter is still storing, and a new term would void that vote.
    pub fn wants_election(&self, voter: NodeId, now: Instant) -> bool {
        let begun = self.vacancy.stood.max(self.vacancy.deferred);
        self.promised(now).is_none()
            && begun.is_none_or(|at| now - at >= self.timeouts.get().election())
            && self.vacancy.awaited.get(&voter).is_none_or(|end| now >= *end)
    }

    /// It granted a pre-vote. Of two copies that ask at the same time, only the one that `precedes` continues.
    pub fn defer(&mut self, precedes: bool, now: Instant) {
        let asks_too = self.vacancy.unanswered > 0;
        if precedes || !asks_too {
            self.vacancy.deferred.get_or_insert(now);
        }
    }

    /// The copy on `node` may be about to win.
    pub fn voted(&mut self, node: NodeId, now: Instant) {
        self.vacancy.voted = Some((node, now));
    }

    /// The node of the leader or candidate for whose sake it denies its vote to all others.
    pub fn promised(&self, now: Instant) -> Option<NodeId> {
        let (node, at) = self.vacancy.voted.or(self.living_leader().map(|it| (it, self.heard)))?;
        (now - at < self.election_max()).then_some(node)
    }

    pub fn challenge(&mut self, now: Instant) {
        self.challenged = Some(now);
    }

    /// Whether another copy is campaigning against the leader.
    pub fn is_challenged(&self, now: Instant) -> bool {
        self.challenged.is_some_and(|at| now - at < 2 * self.election_max())
    }

    pub fn heard_leader(&mut self, leader: NodeId, now: Instant, real: Instant) {
        // Entries that a process sent before it crashed can still arrive.
        if self.crashed.is_some() && self.leader == Some(leader) {
            return;
        }
        (self.heard, self.contact, self.leader) = (now, Some(real), Some(leader));
        (self.vacancy, self.crashed) = (Vacancy::default(), None);
    }

    /// A heartbeat has arrived, which refutes a crash.
    pub fn leader_lives(&mut self) {
        self.crashed = None;
    }

    /// The process on `node` has ended. Returns whether this copy was waiting for it.
    pub fn lose(&mut self, node: NodeId, now: Instant) -> bool {
        let led = self.living_leader() == Some(node);
        if led {
            self.crashed = Some(now);
        }
        self.vacancy.voted.take_if(|(candidate, _)| *candidate == node).is_some() || led
    }

    /// Whether the process of the last leader that it followed has ended.
    pub fn saw_crash(&self) -> bool {
        self.crashed.is_some()
    }

    fn living_leader(&self) -> Option<NodeId> {
        self.leader.filter(|_| self.crashed.is_none())
    }

    pub fn refused_shorter(&mut self, now: Instant) {
        self.refused = Some(now);
    }

    /// How long it can lead at most: since it asked for votes, was handed the leader's place, or was allowed to.
    pub fn leads_for(&self, now: Instant) -> Duration {
        let handed = self.handed.map(|(_, at)| at);
        now - self.asked.max(handed).max(Some(self.since)).unwrap_or(now)
    }

    /// How long it has not heard a leader; none where it heard none since it was started.
    pub fn leader_silence(&self, real: Instant) -> Option<Duration> {
        self.contact.map(|contact| real - contact)
    }

    pub fn heard_active(&mut self, real: Instant) {
        self.heard_active = Some(real);
    }

    /// How long the active copy was not heard.
    pub fn silence(&self, real: Instant) -> Option<Duration> {
        self.heard_active.map(|heard| real - heard)
    }

    pub fn was_handed(&mut self, by: NodeId, now: Instant) {
        self.handed = Some((by, now));
    }

    /// The leader that chose it a moment ago; none where an election did.
    pub fn chosen_by(&self, now: Instant) -> Option<NodeId> {
        let (by, at) = self.handed?;
        (now - at < CALLED * self.election_max()).then_some(by)
    }

    pub fn give_way(&mut self, now: Instant) {
        self.gave_way = Some(now);
    }

    /// Whether it may ask for votes.
    pub fn may_campaign(&self, now: Instant) -> bool {
        if self.gave_way.is_some_and(|gave_way| now - gave_way < ASIDE * self.election_max()) {
            return false;
        }
        match self.candidacy {
            Candidacy::Never => false,
            Candidacy::ForOthers => self.is_called(now),
            Candidacy::InNeed => self.is_called(now) || self.is_needed(now),
            Candidacy::Freely => true,
        }
    }

    /// From when on it campaigns where no leader is heard. Whose log is greater than a candidate's goes at once:
    /// nobody else can be elected.
    fn turn_begins(&self, last_vote: Option<Instant>) -> Instant {
        let silence = self.timeouts.get().silence();
        let silent = self.crashed.or(self.leader.map(|_| self.heard + silence));
        let voted = self.vacancy.voted.map(|(_, at)| at + silence);
        let deferred = self.vacancy.deferred.map(|at| at + self.timeouts.get().election());
        let first = [silent, voted, deferred].into_iter().flatten().fold(self.since, Instant::max);
        // One from before the last leader was heard says nothing of this election.
        if self.turn == 0 || self.refused.is_some_and(|refused| refused > self.heard) {
            return first;
        }
        // The node whose turn is first may still be working through its other databases.
        let waited = last_vote.unwrap_or(first).clamp(first, first + CALLED * self.election_max());
        waited + self.turn * self.timeouts.get().turn()
    }

    fn election_max(&self) -> Duration {
        Duration::from_millis(self.timeouts.get().election_max)
    }

    fn is_called(&self, now: Instant) -> bool {
        self.refused.is_some_and(|refused| now - refused < CALLED * self.election_max())
    }

    fn is_needed(&self, now: Instant) -> bool {
        now - self.heard >= NEED * self.election_max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeouts::Timeouts;

    const LEADER: NodeId = NodeId(2);

    #[test]
    fn who_does_not_strive_is_called_by_a_refusal_or_by_need() {
        let begin = Instant::now();
        let timeouts = Timeouts::DEFAULT;
        let turns = |turns: u32| begin + turns * Duration::from_millis(timeouts.election_max);
        let campaigns = |candidacy, refused: Option<u32>, heard, now| {
            let mut standing = Standing::new(candidacy, timeouts, begin);
            standing.heard_leader(LEADER, turns(heard), begin);
            if let Some(refused) = refused {
                standing.refused_shorter(turns(refused));
            }
            standing.may_campaign(turns(now))
        };
        use Candidacy::{ForOthers, Freely, InNeed, Never};
        for (candidacy, refused, needed) in [
            (Never, false, false),
            (ForOthers, true, false),
            (InNeed, true, true),
            (Freely, true, true),
        ] {
            assert_eq!(campaigns(candidacy, Some(10), 10, 11), refused, "{candidacy:?}");
            assert_eq!(campaigns(candidacy, None, 2, 2 + NEED), needed, "{candidacy:?}");
            let idle = candidacy == Freely;
            assert_eq!(campaigns(candidacy, Some(1), 6, 6), idle, "{candidacy:?}, long ago");
            assert_eq!(campaigns(candidacy, None, 2, 1 + NEED), idle, "{candidacy:?}, too soon");
        }
    }

    #[test]
    fn a_copy_waits_for_its_turn_after_the_last_word_of_a_leader() {
        let (begin, shape) = (Instant::now(), Timeouts::DEFAULT);
        let voters = [1, 2, 3, 7].map(NodeId);
        let mut standing = Standing::new(Candidacy::Freely, shape, begin);
        assert_eq!(standing.next_campaign(None), begin, "after a start nobody is to be waited for");
        standing.heard_leader(LEADER, begin, begin);
        let silent = begin + shape.silence();
        assert_eq!(standing.next_campaign(None), silent);
        standing.take_turn((NodeId(7), ReplicaId(13)), None, &voters);
        assert_eq!(standing.next_campaign(None), silent + 2 * shape.turn());
        let later = begin + Duration::from_secs(60);
        standing.set(Candidacy::Never, later);
        standing.set(Candidacy::Freely, later);
        let turn = later + 2 * shape.turn();
        assert_eq!(standing.next_campaign(None), turn, "a gate that opens");
        standing.asks(turn);
        let stagger = 2 * shape.turn() + shape.turn() * 6 / 7;
        assert_eq!(standing.next_campaign(None), turn + shape.inquiry() + stagger);
        standing.stands(NodeId(1), Duration::ZERO, turn);
        assert_eq!(standing.next_campaign(None), turn + shape.election() + stagger);
        standing.refused_shorter(later);
        assert_eq!(standing.turn_begins(None), later, "nobody else can be elected");
        standing.heard_leader(LEADER, later, begin);
        let next = later + shape.silence() + 2 * shape.turn();
        assert_eq!(standing.next_campaign(None), next, "that election is over");
    }

    #[test]
    fn a_crash_ends_the_promise_until_a_heartbeat_refutes_it() {
        let (now, shape) = (Instant::now(), Timeouts::DEFAULT);
        let mut standing = Standing::new(Candidacy::Freely, shape, now);
        standing.heard_leader(LEADER, now, now);
        assert!(!standing.lose(NodeId(9), now) && !standing.wants_election(NodeId(3), now));
        assert!(standing.lose(LEADER, now));
        standing.heard_leader(LEADER, now, now);
        assert_eq!((standing.promised(now), standing.next_campaign(None)), (None, now));
        standing.asks(now);
        standing.answered(false);
        assert_eq!(standing.next_campaign(None), now + FIRST_RETRY);
        standing.leader_lives();
        assert_eq!(standing.promised(now), Some(LEADER));
        assert_eq!(standing.next_campaign(None), now + shape.silence());
    }

    #[test]
    fn unanswered_campaigns_wait_twice_as_long_each_time() {
        let now = Instant::now();
        let mut standing = Standing::new(Candidacy::Freely, Timeouts::DEFAULT, now);
        let pauses = [(); 4].map(|()| {
            standing.asks(now);
            (standing.next_campaign(None) - now).as_millis()
        });
        assert_eq!(pauses, [300, 600, 1200, 1200]);
    }

    #[test]
    fn without_an_order_the_voters_go_by_their_ids_and_the_lost_leader_last() {
        let begin = Instant::now();
        let voters = [1, 2, 3].map(NodeId);
        let turn = |node, lost| {
            let mut standing = Standing::new(Candidacy::Freely, Timeouts::DEFAULT, begin);
            standing.leader = lost;
            standing.take_turn((NodeId(node), ReplicaId(node)), None, &voters);
            standing.turn
        };
        assert_eq!([1, 2, 3].map(|node| turn(node, None)), [0, 1, 2]);
        assert_eq!([1, 2, 3].map(|node| turn(node, Some(NodeId(1)))), [2, 0, 1]);
    }

    #[test]
    fn whoever_gave_way_lets_the_others_go_first_and_campaigns_again() {
        let begin = Instant::now();
        let mut standing = Standing::new(Candidacy::Freely, Timeouts::DEFAULT, begin);
        standing.give_way(begin);
        let aside = ASIDE * Duration::from_millis(Timeouts::DEFAULT.election_max);
        assert!(!standing.may_campaign(begin + aside - Duration::from_millis(1)));
        assert!(standing.may_campaign(begin + aside));
    }
}
