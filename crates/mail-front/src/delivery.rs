//! Delivery of one message to mailboxes, for any protocol: who receives it, in which folder, and how a retry is
//! recognised.
//!
//! | module | job |
//! | --- | --- |
//! | [`recipient`] | from an address to a mailbox |
//! | [`message`] | the content as it arrives, behind the gateway's trace fields |
//! | [`filing`] | the folder of each recipient, and one request for each group of them |
//! | [`id`], [`copies`] | the id of a delivery; whether an earlier copy under that id counts |
//! | [`error`] | refusals, deferrals and unknown outcomes |

mod copies;
mod error;
mod filing;
mod id;
mod message;
mod recipient;

pub use copies::append;
pub use error::{Error, Refusal, Result};
pub use filing::{deliver, is_spam};
pub use message::{Envelope, Message};
pub use recipient::Recipient;
