//! HTTP: what a page's handler receives and returns, and the safeguards around every request.
//!
//! ```text
//!  listener ──► front: Host, forged forms, headers ──► dispatch: body, sign-in, roles ──► handler
//! ```

mod dispatch;
mod errands;
mod front;
mod link;
pub mod listener;
pub mod peer;
mod refusal;
mod reply;
mod route;
#[cfg(test)]
mod safety_test;
mod stall;
mod text;
mod visit;

pub use errands::Errands;
pub use front::safeguard;
pub use link::{link, link_with, segment, set_root};
pub use refusal::Refusal;
pub use reply::{Prepared, Reply};
pub use route::{Route, api_method};
pub use stall::StallLimit;
pub use text::{Markup, UserText, printable};
pub use visit::{Call, Visit};

/// What a handler returns.
pub type Outcome = Result<Reply, Refusal>;
