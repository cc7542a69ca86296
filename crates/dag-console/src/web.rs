//! HTTP: what a page's handler receives and returns.

mod link;
pub mod peer;
pub mod person;
mod refusal;
mod reply;
mod route;
#[cfg(test)]
mod safety_test;
mod text;
mod visit;

pub use link::{link, link_with, segment, set_root};
pub use refusal::Refusal;
pub use reply::{Prepared, Reply};
pub use route::{Handler, Route, Target, api_method};
pub use text::{Markup, UserText, printable};
pub use visit::{Call, Visit};

/// What a handler returns.
pub type Outcome = Result<Reply, Refusal>;
