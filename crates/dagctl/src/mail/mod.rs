//! Mails from files and other servers into mailboxes, and back.

pub mod deliver;
pub mod export;
pub mod headline;
pub mod import;
pub mod places;
pub mod progress;
pub mod stopped_node;
pub mod sync;
