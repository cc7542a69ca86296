//! Which certificates are renewed without an operator.
//!
//! A renewal signs the same key and the same names again, so nothing secret travels and no role changes. It happens
//! only for the latest key of a name that may still call the cluster. A machine that was blocked, removed or replaced
//! therefore keeps what it has until that expires.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::layout::server_of;

/// The signer's clock may differ from the cluster's by this many seconds.
pub const CLOCK_TOLERANCE: u64 = 300;
const DAY: u64 = 86_400;

/// A certificate that one of the cluster's CAs has signed, and that a machine uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Held {
    /// As grants have it.
    pub name: String,
    /// Its addresses and host names.
    pub hosts: Vec<String>,
    /// It can identify a caller. Otherwise it only serves, and its name means nothing to the cluster.
    pub is_client: bool,
    /// Orders the keys of its name. In milliseconds, it is not later than its issue.
    pub issue: u64,
    /// When it expires.
    pub expiry: u64,
    /// How long it was issued for.
    pub lifetime: u64,
}

impl Held {
    /// Whether the last third of its lifetime has begun.
    pub fn is_due(&self, now: u64) -> bool {
        self.expiry <= now + self.lifetime / 3
    }
}

/// From when an expiry is a finding: once a renewal is well overdue, and at most `days` before.
pub fn warning_time(expiry: u64, lifetime: u64, days: u64) -> u64 {
    expiry.saturating_sub((lifetime / 6).min(days * DAY))
}

/// Why a certificate is not renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// See the message.
    #[error("it has expired, so the machine needs a new invitation")]
    Expired,
    /// See the message.
    #[error("a later certificate has been issued for its name")]
    Superseded,
    /// See the message.
    #[error(
        "it was issued by a machine whose clock was ahead, so the machine needs a new invitation"
    )]
    FromFuture,
    /// See the message.
    #[error("its name is blocked")]
    Blocked,
    /// See the message.
    #[error("its node is not a member at that address, or its name has no role")]
    Removed,
    /// See the message.
    #[error("the CA expires first")]
    AuthorityEnds,
}

/// What the signer knows of the cluster.
#[derive(Debug, Clone, Default)]
pub struct Knowledge {
    /// The time.
    pub now: u64,
    /// When the first of the CAs expires.
    pub authority_end: u64,
    /// The host of each node, by its name.
    pub nodes: BTreeMap<String, String>,
    /// The names that have a role.
    pub granted: BTreeSet<String>,
    /// The names that are blocked.
    pub blocked: BTreeSet<String>,
    /// The greatest [`Held::issue`] that was ever seen for each name.
    pub latest: BTreeMap<String, u64>,
}

impl Knowledge {
    /// Records an issue. One from the future would supersede every correct one, and is ignored.
    pub fn note(&mut self, name: &str, issue: u64) {
        if !self.is_future(issue) {
            let known = self.latest.entry(name.into()).or_default();
            *known = issue.max(*known);
        }
    }

    /// The new expiry of a certificate. `all` are those of its machine, which were noted before.
    pub fn judge(&self, held: &Held, all: &[Held]) -> Result<u64, Obstacle> {
        if held.expiry <= self.now {
            return Err(Obstacle::Expired);
        }
        if held.is_client {
            self.check(held)?;
        } else {
            let callers = all.iter().filter(|it| it.is_client).map(|it| self.check(it));
            callers.min_by_key(Result::is_err).unwrap_or(Err(Obstacle::Removed))?;
        }
        let expiry = self.authority_end.min(self.now + held.lifetime);
        if expiry > held.expiry { Ok(expiry) } else { Err(Obstacle::AuthorityEnds) }
    }

    fn check(&self, held: &Held) -> Result<(), Obstacle> {
        let name = &held.name;
        let belongs = match self.nodes.get(name) {
            Some(host) => held.hosts.contains(host),
            None => {
                self.granted.contains(name)
                    && server_of(name).is_none_or(|server| self.nodes.contains_key(server))
            }
        };
        match self.latest.get(name) {
            _ if self.blocked.contains(name) => Err(Obstacle::Blocked),
            _ if !belongs => Err(Obstacle::Removed),
            _ if self.is_future(held.issue) => Err(Obstacle::FromFuture),
            Some(latest) if *latest == held.issue => Ok(()),
            _ => Err(Obstacle::Superseded),
        }
    }

    fn is_future(&self, issue: u64) -> bool {
        issue / 1_000 > self.now + CLOCK_TOLERANCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_unexpired_certificate_of_a_current_name_is_renewed() {
        let held = |name: &str, host: &str, issue| Held {
            name: name.into(),
            hosts: [host.into()].into(),
            is_client: !name.is_empty(),
            issue,
            expiry: 1_100,
            lifetime: 300,
        };
        let mut known = Knowledge {
            now: 1_000,
            authority_end: 9_000,
            nodes: [("n1".into(), "192.0.2.1".into())].into(),
            granted: ["root-n1", "clients/gateway-n2", "vault", "thief", "fast"]
                .map(String::from)
                .into(),
            blocked: ["thief".into()].into(),
            latest: BTreeMap::new(),
        };
        let cases = [
            (held("n1", "192.0.2.1", 7), Ok(1_300)),
            (held("n1", "192.0.2.1", 6), Err(Obstacle::Superseded)),
            (held("n1", "192.0.2.9", 7), Err(Obstacle::Removed)),
            (held("root-n1", "", 7), Ok(1_300)),
            (held("clients/gateway-n2", "", 7), Err(Obstacle::Removed)),
            (held("revoked", "", 7), Err(Obstacle::Removed)),
            (held("thief", "", 7), Err(Obstacle::Blocked)),
            (Held { expiry: 1_000, ..held("vault", "", 7) }, Err(Obstacle::Expired)),
            (held("fast", "", 2_000_000), Err(Obstacle::FromFuture)),
            (held("fast", "", 7), Ok(1_300)),
        ];
        cases.iter().for_each(|(it, _)| known.note(&it.name, it.issue));
        let server = held("", "mail.example.org", 1);
        for (caller, expected) in &cases {
            assert_eq!(known.judge(caller, &[]), *expected, "{caller:?}");
            if caller.expiry > known.now {
                assert_eq!(known.judge(&server, core::slice::from_ref(caller)), *expected);
            }
        }
        known.authority_end = 1_100;
        assert_eq!(known.judge(&cases[0].0, &[]), Err(Obstacle::AuthorityEnds));
    }
}
