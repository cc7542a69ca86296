//! What the protocols need to deliver a message.

pub mod id;
