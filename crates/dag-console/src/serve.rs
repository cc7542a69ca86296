//! The path from a connection to a handler, and the safeguards around every request.
//!
//! ```text
//!  listener ──► front: Host, forged forms, headers ──► dispatch: body, sign-in, roles ──► handler
//! ```

mod dispatch;
mod front;
pub mod listener;

pub use front::safeguard;
