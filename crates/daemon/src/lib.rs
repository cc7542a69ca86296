//! What `holdfastd` and `holdfast-front` need to run as systemd services. Elsewhere, it has no effect.
#![forbid(unsafe_code)]

pub mod inventory;
mod journal;
mod notify;
mod user;

pub use journal::{JournalLines, error_prefix, logs_to_journal};
pub use notify::{feed_watchdog, ready, stopping};
pub use user::become_user;
