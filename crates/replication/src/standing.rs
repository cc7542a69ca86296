//! How a copy stands for election: what its owner allows, and what calls it although it does not strive
//! for leadership by itself.
//!
//! A copy that must not be active refuses its vote to every shorter log. Where an entry is held by it and
//! by a lost node alone, nobody else can be elected before it has given that entry to the others: so it
//! is called to lead by its own refusal, for a while.
//!
//! Copies that strive for leadership campaign in turn, see [`CampaignOrder`]. openraft would let each of them
//! wait for a time by chance, and leave to it which site serves.

use std::time::Duration;

use dag_types::{CampaignOrder, Candidacy, NodeId, ReplicaId, Standby};
use tokio::time::Instant;

use crate::timeouts::{TURNS, Timeouts};

/// For so many of the longest election timeouts a refusal calls a copy to lead.
const CALLED: u32 = 5;
/// After so many of them without a leader a copy campaigns that does so only in need.
const NEED: u32 = 8;
/// Copies of one turn are told apart by their ids.
const STAGGERS: u64 = 7;
/// For so many of them a copy that gave way does not campaign: the others had two turns by then.
const ASIDE: u32 = 3;

/// See the module.
#[derive(Debug)]
pub(crate) struct Standing {
    candidacy: Candidacy,
    timeouts: Timeouts,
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
    /// When it last gave its vote to another copy.
    voted: Option<Instant>,
    /// So much later it asks again. Copies that always ask at the same time would split the votes for ever.
    stagger: Duration,
    /// When the active copy was heard last.
    heard_active: Option<Instant>,
    /// Which leader last handed its place to it, and when.
    handed: Option<(NodeId, Instant)>,
    /// When it last gave way to the others.
    gave_way: Option<Instant>,
}

impl Standing {
    /// Nothing was refused or heard before `now`.
    pub fn new(candidacy: Candidacy, timeouts: Timeouts, now: Instant) -> Self {
        Self {
            candidacy,
            timeouts,
            since: now,
            order: CampaignOrder::default(),
            turn: 0,
            refused: None,
            heard: now,
            leader: None,
            asked: None,
            voted: None,
            stagger: Duration::ZERO,
            heard_active: None,
            handed: None,
            gave_way: None,
        }
    }

    pub fn candidacy(&self) -> Candidacy {
        self.candidacy
    }

    pub fn set(&mut self, candidacy: Candidacy, now: Instant) {
        if candidacy != self.candidacy {
            (self.candidacy, self.since) = (candidacy, now);
        }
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
        let part = self.timeouts.turn() * (replica.0 % STAGGERS) as u32 / STAGGERS as u32;
        self.stagger = self.turn * self.timeouts.turn() + part;
    }

    /// Whether it asks for votes by itself where no leader is heard.
    pub fn campaigns(&self, now: Instant) -> bool {
        self.may_campaign(now) && self.turn_begins() <= now
    }

    /// When it asks for votes next; none: it may not. `elects`: it waits for votes that it asked for.
    pub fn next_campaign(&self, now: Instant, elects: bool) -> Option<Instant> {
        let pause = if elects { self.timeouts.election() } else { self.timeouts.inquiry() };
        let again = self.asked.map_or(now, |asked| asked + pause + self.stagger);
        self.may_campaign(now).then(|| self.turn_begins().max(again))
    }

    /// Whether a leader was heard so recently that no election is near.
    pub fn hears_leader(&self, now: Instant) -> bool {
        now - self.heard < self.timeouts.election()
    }

    pub fn asks(&mut self, now: Instant) {
        self.asked = Some(now);
    }

    /// Another copy may be about to win.
    pub fn voted(&mut self, now: Instant) {
        self.voted = Some(now);
    }

    pub fn heard_leader(&mut self, leader: NodeId, now: Instant) {
        (self.heard, self.leader) = (now, Some(leader));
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
    pub fn leader_silence(&self, now: Instant) -> Option<Duration> {
        self.leader.map(|_| now - self.heard)
    }

    pub fn heard_active(&mut self, now: Instant) {
        self.heard_active = Some(now);
    }

    /// How long the active copy was not heard.
    pub fn silence(&self, now: Instant) -> Option<Duration> {
        self.heard_active.map(|heard| now - heard)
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
    fn turn_begins(&self) -> Instant {
        let silent =
            if self.leader.is_some() { self.heard + self.timeouts.silence() } else { self.since };
        let voted = self.voted.map_or(self.since, |voted| voted + self.timeouts.election());
        // One from before the last leader was heard says nothing of this election.
        let refused = self.refused.is_some_and(|refused| refused > self.heard);
        let turn = if refused { 0 } else { self.turn };
        self.since.max(silent).max(voted) + turn * self.timeouts.turn()
    }

    fn election_max(&self) -> Duration {
        Duration::from_millis(self.timeouts.election_max)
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

    const LEADER: NodeId = NodeId(2);

    #[test]
    fn who_does_not_strive_is_called_by_a_refusal_or_by_need() {
        let begin = Instant::now();
        let timeouts = Timeouts::DEFAULT;
        let turns = |turns: u32| begin + turns * Duration::from_millis(timeouts.election_max);
        let campaigns = |candidacy, refused: Option<u32>, heard, now| {
            let mut standing = Standing::new(candidacy, timeouts, begin);
            standing.heard_leader(LEADER, turns(heard));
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
        assert!(standing.campaigns(begin), "after a start nobody is to be waited for");
        standing.heard_leader(LEADER, begin);
        let silent = begin + shape.silence();
        assert_eq!(standing.next_campaign(begin, false), Some(silent));
        standing.take_turn((NodeId(7), ReplicaId(13)), None, &voters);
        assert_eq!(standing.next_campaign(begin, false), Some(silent + 2 * shape.turn()));
        let later = begin + Duration::from_secs(60);
        standing.set(Candidacy::Never, later);
        standing.set(Candidacy::Freely, later);
        let turn = later + 2 * shape.turn();
        assert_eq!(standing.next_campaign(later, false), Some(turn), "a gate that opens");
        standing.asks(turn);
        let stagger = 2 * shape.turn() + shape.turn() * 6 / 7;
        assert_eq!(standing.next_campaign(turn, false), Some(turn + shape.inquiry() + stagger));
        assert_eq!(standing.next_campaign(turn, true), Some(turn + shape.election() + stagger));
        standing.refused_shorter(later);
        assert!(standing.campaigns(later), "nobody else can be elected");
        standing.heard_leader(LEADER, later);
        let next = later + shape.silence() + 2 * shape.turn();
        assert_eq!(standing.next_campaign(later, false), Some(next), "that election is over");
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
