//! Faults against real clusters: real processes, real sockets on loopback, real disks.
//!
//! The tests stand in `tests/it`; here is what they share. Each test makes a cluster of its own in
//! a temporary folder, and nothing of it is left afterwards. Under nextest each has its own process,
//! and `.config/nextest.toml` says which run side by side. Without nextest, use `--test-threads=1`.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`trial`] | a cluster with a history: phases, faults, and the verdict at the end |
//! | [`work`] | clients that append, change flags, read and expunge, and write down what they saw |
//! | [`setup`] | a healthy cluster with a database and a mailbox |
//! | [`ask`] | what `dagctl` says of the cluster |
//! | [`ops`] | begins, lists and awaits long operations |
//! | [`node`] | restarts, adds, empties and copies nodes |
//! | [`wait`] | waits for a condition, with a deadline |
//! | [`mail`] | delivers, lists and expunges messages through the API |
//! | [`api_socket`] | a gateway with `listen.api`, and its callers |
//! | [`backup_agent`] | a backup repository, and the agent that fills it |
//! | [`chromium`] | a real browser in front of the console |
//! | [`console`] | `holdfast-console`, and a client that speaks HTTP to it |
//! | [`correspondent`] | delivers over LMTP and checks over IMAP that nothing acknowledged is missing |
//! | [`damage`] | flips bits and cuts files of a node, or of chosen messages |
//! | [`dovecot`] | another mail server, whose mail comes here |
//! | [`front`], [`gateway`] | `holdfast-front` before a cluster, and clients of its protocols; its process |
//! | [`imap_proxy`], [`scripted_imap`] | an IMAP server that misbehaves as a test says |
//! | [`operator`] | does what `dagctl status` advises, and knows nothing else |
//! | [`postfix`] | a private Postfix in front of gateways |
//! | [`power`] | machines that lose their power, and everything that was not flushed |
//! | [`prometheus`] | what watches a cluster by the rules that we ship |
//! | [`s3_server`], [`s3_proxy`] | SeaweedFS and Garage, as targets of a backup; their throttling and outages |
//! | [`secured`] | a cluster with TLS, and callers with names |
//! | [`sickness`] | slow disks, and links that drop large packets |
//! | [`slow_link`] | a node whose link to the others is throttled and counted |
//! | [`states`] | a DAG that is healthy, frozen, starting, without a majority, or has an empty node |
//! | [`volume`] | disks of copies that can be filled |

pub mod api_socket;
pub mod ask;
pub mod backup_agent;
pub mod chromium;
pub mod console;
pub mod correspondent;
pub mod cuts;
pub mod damage;
pub mod dovecot;
pub mod front;
pub mod gateway;
pub mod imap_proxy;
pub mod mail;
pub mod node;
pub mod operator;
pub mod ops;
pub mod postfix;
pub mod power;
pub mod prometheus;
pub mod public;
pub mod relay;
pub mod s3_proxy;
pub mod s3_server;
pub mod scripted_imap;
pub mod secured;
pub mod setup;
pub mod sickness;
pub mod sites;
pub mod slow_link;
pub mod states;
pub mod trial;
pub mod volume;
pub mod wait;
pub mod work;

/// The mailbox of most tests. Its user, like bob and cat, can log in at a test's gateway.
pub const ANN: &str = "ann@example.org";
/// A second mailbox.
pub const BOB: &str = "bob@example.org";
/// A third mailbox.
pub const CAT: &str = "cat@example.org";

/// A number from the environment, for runs that are longer than those of every day.
pub fn number(variable: &str, default: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable}={text} is no number")),
        Err(_) => default,
    }
}

/// Whether an election, a lost attempt or an incident without an injected fault fails a test. This holds for
/// optimised programs, and for the much slower development build with `HOLDFAST_STRICT=1`.
pub fn is_strict() -> anyhow::Result<bool> {
    let node = testkit::scratch::bins()?.join("holdfastd");
    let version = std::process::Command::new(node).arg("--version").output()?.stdout;
    let is_optimised = !String::from_utf8_lossy(&version).contains("(development)");
    Ok(is_optimised || number("HOLDFAST_STRICT", 0) > 0)
}
