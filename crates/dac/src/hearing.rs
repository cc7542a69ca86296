//! A control leader that reaches everybody and that nobody reaches gives its office up.
//!
//! Messages about gates travel over each node's own streams. A node that others cannot open a
//! connection to still sends: its entries are answered over its own streams, so it stays leader,
//! and its own grant confirms it. But it hears no renewal, and every gate except its own would
//! close at the end of its lease, for as long as the network stays so.
//!
//! So silence is counted in rounds of its own questions, because a node that was frozen has asked
//! nothing meanwhile, and after half a lease it gives way. The other half is enough for an election
//! ([`LeaseTimes::problems`]), so that no other gate closes. It stays in office where that would help
//! nobody: those that answer what it sends could not elect a leader without it, or none of them may
//! serve. Nodes that are down do not answer, so a leader whose peers are lost stays.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{Millis, NodeId, Registry};

use crate::times::LeaseTimes;

/// Another voter of the control group, as its leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voter {
    /// Its node.
    pub node: NodeId,
    /// How long ago it last answered what this leader sent; none: it never did.
    pub answered: Option<Millis>,
}

/// Why a control leader gives way to another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreached {
    /// For how long no other node said anything by itself.
    pub silent: Millis,
    /// Who answered what this node sent meanwhile.
    pub answering: Vec<NodeId>,
}

impl Unreached {
    /// For people: what is wrong, and what helps.
    pub fn words(&self) -> String {
        let answering: Vec<String> = self.answering.iter().map(|node| format!("{node}")).collect();
        format!(
            "the other nodes seem unable to connect to this one: while it was the control \
             leader, they sent no requests for {}, although {} responded to its own; it stepped \
             down. Check the network and this node's peer address",
            self.silent,
            answering.join(", ")
        )
    }
}

/// What a control leader hears of others without having sent anything on the same stream.
#[derive(Debug, Default)]
pub struct Hearing {
    /// Rounds of questions since the last message of another node.
    rounds: u64,
    gave_way: Option<Unreached>,
}

impl Hearing {
    /// Another node sent a message by itself.
    pub fn heard(&mut self) {
        *self = Self::default();
    }

    /// A term of office begins, with nothing asked yet.
    pub fn take_office(&mut self) {
        self.rounds = 0;
    }

    /// Why this node gave its last office up; none once another node was heard.
    pub fn gave_way(&self) -> Option<&Unreached> {
        self.gave_way.as_ref()
    }

    /// The leader asks its next round of questions. Some: it has to give way.
    pub fn ask(
        &mut self,
        times: &LeaseTimes,
        others: &[Voter],
        registry: &Registry,
    ) -> Option<Unreached> {
        let silent = Millis(self.rounds * times.renewal.0);
        self.rounds += 1;
        if 2 * silent.0 < times.lease.0 {
            return None;
        }
        let lately = |voter: &&Voter| {
            voter.answered.is_some_and(|answered| answered < times.control_election_max)
        };
        let answering: Vec<NodeId> = others.iter().filter(lately).map(|voter| voter.node).collect();
        let may_serve = |node: &NodeId| {
            let site = registry.node(*node).and_then(|known| registry.site(&known.site));
            site.is_some_and(|site| site.started)
        };
        // All voters are these and this node.
        let elect = 2 * answering.len() > others.len() + 1;
        if !elect || !answering.iter().any(may_serve) {
            return None;
        }
        self.rounds = 0;
        self.gave_way = Some(Unreached { silent, answering });
        self.gave_way.clone()
    }
}

#[cfg(test)]
#[path = "hearing_test.rs"]
mod tests;
