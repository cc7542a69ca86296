//! Logs when another node becomes unreachable, and when it returns.
//!
//! An outage takes one warning and one closing line. A link that flaps takes one warning for all of
//! its short outages, and a summary once it is stable.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_types::NodeId;
use tokio::time::Instant;

use crate::cluster::reports::STALE;
use crate::cluster::{ClusterNode, Member};

/// Rounds of calls that a peer must miss, so that a pause of this node is not blamed on its peers.
const MISSED_ROUNDS: u32 = 3;
/// How long a peer may take to respond for the first time: machines do not boot at the same moment.
const STARTUP_GRACE: Duration = Duration::from_secs(60);
/// Outages in close succession that are logged one by one.
const LOGGED_OUTAGES: u32 = 3;
/// How long a peer must stay reachable until its outages are counted from zero again.
const STABLE: Duration = Duration::from_secs(300);
/// An outage of this length is logged even while the link flaps.
const LONG_OUTAGE: Duration = Duration::from_secs(60);

/// The reachability of the other nodes, as far as the log has reported it.
#[derive(Debug, Default)]
pub struct OutageLog {
    peers: BTreeMap<NodeId, Reachability>,
}

impl OutageLog {
    /// Logs what has changed. Call it after each round of calls to the other nodes.
    pub fn update(&mut self, node: &ClusterNode, member: &Member) {
        if node.stopping.is_cancelled() {
            return;
        }
        let (members, now) = (member.peers.members(), Instant::now());
        self.peers.retain(|known, _| members.iter().any(|(id, _)| id == known));
        for (id, peer) in members.into_iter().filter(|(id, _)| *id != node.id()) {
            let heard = node.reports.of(id).map(|report| report.at);
            let known = self.peers.entry(id).or_insert_with(|| Reachability::new(now));
            if let Some(change) = known.observe(heard, now) {
                change.log(id, &peer.name);
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Lost { silent: Duration },
    Returned { outage: Duration },
    Flapping { outages: u32 },
    Stable { outages: u32 },
}

impl Change {
    fn log(self, peer: NodeId, peer_name: &str) {
        match self {
            Self::Lost { silent } => tracing::warn!(
                %peer, peer_name, silent_s = silent.as_secs(),
                "a peer is unreachable; `dagctl status` shows what this affects"
            ),
            Self::Returned { outage } => tracing::info!(
                %peer, peer_name, outage_s = outage.as_secs(),
                "a peer is reachable again"
            ),
            Self::Flapping { outages } => tracing::warn!(
                %peer, peer_name, outages,
                "a peer keeps becoming unreachable; check the node and the network. Its short \
                 outages are not logged until it is stable"
            ),
            Self::Stable { outages } => {
                tracing::info!(%peer, peer_name, outages, "a peer is stable again");
            }
        }
    }
}

/// What is known about one peer.
#[derive(Debug)]
struct Reachability {
    /// When this node began to call it.
    watched_since: Instant,
    /// Its last response.
    heard: Option<Instant>,
    missed_rounds: u32,
    state: LinkState,
    /// Outages since it was last stable.
    outages: u32,
}

#[derive(Debug, Clone, Copy)]
enum LinkState {
    Up { since: Instant },
    Down { logged: bool },
}

impl Reachability {
    fn new(now: Instant) -> Self {
        let state = LinkState::Up { since: now };
        Self { watched_since: now, heard: None, missed_rounds: 0, state, outages: 0 }
    }

    /// Takes the time of the peer's last response after a round of calls.
    fn observe(&mut self, heard: Option<Instant>, now: Instant) -> Option<Change> {
        let silent = now.duration_since(self.heard.unwrap_or(self.watched_since));
        if heard > self.heard {
            (self.heard, self.missed_rounds) = (heard, 0);
            self.responded(silent, now)
        } else {
            self.missed_rounds = self.missed_rounds.saturating_add(1);
            self.missed(silent)
        }
    }

    fn responded(&mut self, silent: Duration, now: Instant) -> Option<Change> {
        match self.state {
            LinkState::Down { logged } => {
                self.state = LinkState::Up { since: now };
                logged.then_some(Change::Returned { outage: silent })
            }
            LinkState::Up { since } if now.duration_since(since) >= STABLE => {
                let outages = std::mem::take(&mut self.outages);
                (outages > LOGGED_OUTAGES).then_some(Change::Stable { outages })
            }
            LinkState::Up { .. } => None,
        }
    }

    fn missed(&mut self, silent: Duration) -> Option<Change> {
        let patience = if self.heard.is_some() { STALE } else { STARTUP_GRACE };
        match self.state {
            LinkState::Up { .. } if silent >= patience && self.missed_rounds >= MISSED_ROUNDS => {
                self.outages += 1;
                let logged = self.outages <= LOGGED_OUTAGES;
                self.state = LinkState::Down { logged };
                if logged {
                    return Some(Change::Lost { silent });
                }
                let outages = self.outages;
                (outages == LOGGED_OUTAGES + 1).then_some(Change::Flapping { outages })
            }
            LinkState::Down { logged: false } if silent >= LONG_OUTAGE => {
                self.state = LinkState::Down { logged: true };
                Some(Change::Lost { silent })
            }
            LinkState::Up { .. } | LinkState::Down { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A peer that is called once a second.
    struct Peer {
        known: Reachability,
        now: Instant,
        heard: Option<Instant>,
    }

    impl Peer {
        fn new() -> Self {
            let now = Instant::now();
            Self { known: Reachability::new(now), now, heard: None }
        }

        fn run(&mut self, responds: bool, rounds: u64) -> Vec<Change> {
            let round = |_| {
                self.now += seconds(1);
                self.heard = responds.then_some(self.now).or(self.heard);
                self.known.observe(self.heard, self.now)
            };
            (0..rounds).filter_map(round).collect()
        }

        fn up(&mut self, rounds: u64) -> Vec<Change> {
            self.run(true, rounds)
        }

        fn down(&mut self, rounds: u64) -> Vec<Change> {
            self.run(false, rounds)
        }
    }

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn an_outage_is_logged_once_and_its_end_with_the_duration() {
        let mut peer = Peer::new();
        assert_eq!(peer.up(10), []);
        assert_eq!(peer.down(3600), [Change::Lost { silent: STALE }]);
        assert_eq!(peer.up(3600), [Change::Returned { outage: seconds(3601) }]);
    }

    #[test]
    fn a_peer_that_starts_later_is_no_outage_unless_it_stays_away() {
        let mut late = Peer::new();
        assert_eq!([late.down(59), late.up(10)].concat(), []);
        let mut absent = Peer::new();
        assert_eq!(absent.down(600), [Change::Lost { silent: STARTUP_GRACE }]);
        assert_eq!(absent.up(1), [Change::Returned { outage: seconds(601) }]);
    }

    #[test]
    fn a_pause_of_this_node_and_a_few_lost_calls_are_no_outage() {
        let mut peer = Peer::new();
        peer.up(1);
        peer.now += seconds(600);
        assert_eq!([peer.down(2), peer.up(1), peer.down(3), peer.up(1)].concat(), []);
    }

    #[test]
    fn a_flapping_link_takes_a_few_lines_and_hides_no_long_outage() {
        let mut peer = Peer::new();
        peer.up(1);
        let lines: Vec<_> = (0..500).flat_map(|_| [peer.down(6), peer.up(6)].concat()).collect();
        let outage = [Change::Lost { silent: STALE }, Change::Returned { outage: seconds(7) }];
        assert_eq!(lines, [outage.repeat(3), vec![Change::Flapping { outages: 4 }]].concat());
        assert_eq!(peer.down(900), [Change::Lost { silent: LONG_OUTAGE }]);
        let end = [Change::Returned { outage: seconds(901) }, Change::Stable { outages: 501 }];
        assert_eq!(peer.up(900), end);
        assert_eq!(peer.down(6), [Change::Lost { silent: STALE }]);
    }
}
