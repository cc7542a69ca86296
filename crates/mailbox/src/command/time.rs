//! Correcting a database whose time is in the future.

use prost::Message;

/// Takes the database's time back to the command's stamp, and dates again what would otherwise wait for the future.
/// It is repeated until its answer has no `more`.
#[derive(Clone, PartialEq, Message)]
pub struct CorrectTime {
    /// The wrong time. The database's time goes back only if it is still this one, so a command that was delayed
    /// changes nothing. 0 only continues a correction.
    #[prost(uint64, tag = "1")]
    pub future_ms: u64,
}
