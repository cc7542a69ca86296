//! A command on its way into an entry. It is encoded there, so that a mail's body is copied once.

use bytes::Bytes;

type Encode = Box<dyn FnOnce(&mut Vec<u8>) + Send + Sync>;

/// What is proposed to a group.
pub struct Command {
    pub(crate) bytes: usize,
    /// Appends just so many bytes.
    pub(crate) encode: Encode,
}

impl Command {
    /// A command that the machine reads as this message.
    pub fn of(message: impl prost::Message + 'static) -> Self {
        Self { bytes: message.encoded_len(), encode: Box::new(move |out| message.encode_raw(out)) }
    }
}

impl From<Bytes> for Command {
    fn from(encoded: Bytes) -> Self {
        Self { bytes: encoded.len(), encode: Box::new(move |out| out.extend_from_slice(&encoded)) }
    }
}

impl From<Vec<u8>> for Command {
    fn from(encoded: Vec<u8>) -> Self {
        Bytes::from(encoded).into()
    }
}
