//! HTTP: who makes a request, and what a page's handler returns.

mod link;
pub mod mark;
pub mod person;
mod refusal;
mod reply;
#[cfg(test)]
mod safety_test;
mod text;

pub use link::{link, link_with, segment, set_root};
pub use person::api_method;
pub use refusal::Refusal;
pub use reply::{Prepared, Reply};
pub use text::{Markup, UserText, printable};

/// What a handler returns.
pub type Outcome = Result<Reply, Refusal>;
