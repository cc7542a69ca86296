//! What a node's own settings tell it: who it is, where it listens, what it may use.
//!
//! [`units`] parses sizes and durations. The file itself is read by `holdfastd`.

mod drift;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dag_types::NodeId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
pub use units::{Size, Span};

pub use self::drift::DriftSettings;

/// What a node is told.
#[derive(Debug, Clone)]
pub struct NodeSettings {
    /// Its number in the DAG.
    pub node: NodeId,
    /// Its name, as people write it.
    pub name: String,
    /// Where it listens.
    pub listen: Listen,
    /// What it may use.
    pub budget: Budget,
    /// How it reads its copies through.
    pub scrub: Scrubbing,
    /// How soon removed mail leaves its files.
    pub erasure: Erasure,
    /// What it keeps to answer searches and listings.
    pub index: Indexing,
    /// How it looks for differences between machines.
    pub drift: DriftSettings,
    /// Whether it compresses the messages of the databases that are active here.
    pub compression: bool,
    /// The folder of executables that the DAG's hooks may name.
    pub hooks: Option<PathBuf>,
    /// The longest time that one attempt of a request may take.
    pub attempt: Duration,
    /// A call that takes longer gets a line in the log; zero: none does.
    pub slow_call: Duration,
    /// What the program was built from.
    pub commit: &'static str,
}

/// Where a node listens. Each address is the one that the others use, so its port is never 0.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// For the other nodes of the DAG.
    #[serde(deserialize_with = "address")]
    pub peers: SocketAddr,
    /// For mail front ends.
    #[serde(deserialize_with = "address")]
    pub clients: SocketAddr,
    /// For operators.
    #[serde(deserialize_with = "address")]
    pub admin: SocketAddr,
    /// For Prometheus and load balancers, by HTTP. Left out: nothing listens.
    #[serde(default, deserialize_with = "some_address")]
    pub web: Option<SocketAddr>,
}

/// What a node may use.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Budget {
    /// State that is written and not yet flushed, of all copies together. At least 8 MiB. One copy
    /// is flushed at a quarter of it: less makes more and smaller files, and each costs its reads.
    pub memory: Size,
    /// The cache of blocks read from disk, shared by all copies. At least 8 MiB.
    pub cache: Size,
    /// Bytes of requests that are being worked on. At least the largest message.
    pub in_flight: Size,
    /// The same for one database; at most `in_flight`.
    pub in_flight_per_database: Size,
    /// Requests that are being worked on. At least 1.
    pub requests: u32,
    /// Writes are refused while the volume has less than this left.
    pub disk_reserve: Size,
    /// Below so much free space on their volume snapshots go, the oldest unprotected one first, and
    /// none are taken. Never less than `disk_reserve`.
    pub snapshot_floor: Size,
    /// The largest message that is accepted. 1 KiB to 64 MiB.
    pub message: Size,
    /// The log that one database keeps for a copy that is away. Left out: half of the copy's size, at least 1 GiB.
    pub log: Option<Size>,
}

/// How soon removed mail leaves a node's files.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Erasure {
    /// From the removal of a message until no file holds it, apart from snapshots. At least 10 s.
    pub deadline: Span,
}

impl Default for Erasure {
    fn default() -> Self {
        Self { deadline: Span(Duration::from_secs(30 * 24 * 3_600)) }
    }
}

/// What a node keeps to answer searches and listings without reading messages.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Indexing {
    /// Whether it keeps the word index. Without it, searches for text read the messages.
    pub words: bool,
    /// A mailbox gets new files when this many emails lack them. Only the simulation changes it.
    #[serde(skip)]
    pub segment_emails: u64,
}

impl Default for Indexing {
    fn default() -> Self {
        Self { words: true, segment_emails: 64 }
    }
}

/// How a node reads its copies through, so that what rotted is found before it is needed.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Scrubbing {
    /// Bytes per second, of all copies together; 0 switches it off.
    pub rate: Size,
    /// From the end of a copy's pass to the beginning of its next one. At least 1 s.
    pub every: Span,
    /// Between two comparisons of the copies of a database that is active here. At least 1 s.
    pub compare: Span,
}

impl Default for Scrubbing {
    fn default() -> Self {
        Self {
            rate: Size::mib(8),
            every: Span(Duration::from_secs(7 * 24 * 3_600)),
            compare: Span(Duration::from_secs(30 * 60)),
        }
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            memory: Size::mib(256),
            cache: Size::mib(64),
            in_flight: Size::mib(256),
            in_flight_per_database: Size::mib(128),
            requests: 4096,
            disk_reserve: Size::mib(256),
            snapshot_floor: Size::mib(1024),
            message: Size::mib(64),
            log: None,
        }
    }
}

fn address<'de, D: Deserializer<'de>>(from: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(from)?;
    text.parse().map_err(|_| {
        let what = match text.parse::<std::net::IpAddr>() {
            Ok(_) => "has no port",
            Err(_) => "is not an IP address with a port",
        };
        D::Error::custom(format!(
            "{text:?} {what}; use the form 192.0.2.1:7401 or [2001:db8::1]:7401"
        ))
    })
}

fn some_address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    address(from).map(Some)
}

/// Notes a problem where something is not fine.
pub type Check<'a> = dyn FnMut(bool, &dyn Fn() -> String) + 'a;

impl Listen {
    /// What is wrong with the values.
    pub fn check(&self, anywhere: bool, check: &mut Check<'_>) {
        let all = [("peers", self.peers), ("clients", self.clients), ("admin", self.admin)];
        for (name, address) in all {
            check(address.port() != 0, &|| {
                format!("listen.{name}: a fixed port is required so that others can connect")
            });
            // Without TLS anybody on the way could read mail and speak as a node.
            check(anywhere || address.ip().is_loopback(), &|| {
                format!(
                    "listen.{name}: {address} is not loopback and TLS is not configured; \
                     configure [tls] (see docs/tls.md), bind to 127.0.0.1, or set insecure = true"
                )
            });
        }
        let all: Vec<_> = all.into_iter().chain(self.web.map(|web| ("web", web))).collect();
        for (i, (name, address)) in all.iter().enumerate() {
            for (other, same) in &all[i + 1..] {
                check(address != same, &|| {
                    format!("listen.{other}: {address} is already used by listen.{name}")
                });
            }
        }
    }
}

impl Listen {
    /// Names of databases and nodes, and how much mail there is, are nobody else's business either.
    pub fn check_web(&self, anywhere: bool, check: &mut Check<'_>) {
        let Some(address) = self.web else { return };
        check(address.port() != 0, &|| {
            "listen.web: a fixed port is required so that clients can connect".into()
        });
        check(anywhere || address.ip().is_loopback(), &|| {
            format!(
                "listen.web: {address} is not loopback and has no certificate; set the \
                 certificate and key in [web] (see docs/monitoring.md), bind to 127.0.0.1, or \
                 set insecure = true"
            )
        });
    }
}

impl Budget {
    /// What is wrong with the values.
    pub fn check(&self, check: &mut Check<'_>) {
        check(self.memory >= Size::mib(8), &|| {
            format!("budget.memory: {} is below the minimum of 8MiB", self.memory)
        });
        check(self.cache >= Size::mib(8), &|| {
            format!("budget.cache: {} is below the minimum of 8MiB", self.cache)
        });
        check(self.requests > 0, &|| {
            "budget.requests: 0 would reject every request; use at least 1".into()
        });
        check((Size(1 << 10)..=Size::mib(64)).contains(&self.message), &|| {
            format!("budget.message: {} is outside the range 1KiB to 64MiB", self.message)
        });
        check(self.in_flight_per_database <= self.in_flight, &|| {
            "budget.in_flight_per_database: must not exceed budget.in_flight".into()
        });
        check(self.message <= self.in_flight_per_database, &|| {
            "budget.in_flight_per_database: the largest message (budget.message) would never fit"
                .into()
        });
    }
}
