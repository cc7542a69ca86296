//! A command on its way into an entry. It is encoded there, so that a mail's body is copied once.

use bytes::Bytes;

type Encode = Box<dyn FnOnce(&mut Vec<u8>) + Send + Sync>;

/// What is proposed to a group.
pub struct Command {
    pub(crate) bytes: usize,
    /// Appends just so many bytes.
    pub(crate) encode: Encode,
    pub(crate) needs: Needs,
}

/// What the response to a command waits for, beyond its commit and its database's pairing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Needs {
    /// It adds mail, which one disk may acknowledge only with an operator's consent.
    pub two_disks: bool,
    /// It cannot be merged, so it waits for the other site even if its database runs alone.
    pub two_sites: bool,
}

impl Command {
    /// A command that the machine reads as this message.
    pub fn of(message: impl prost::Message + 'static) -> Self {
        Self::new(message.encoded_len(), Box::new(move |out| message.encode_raw(out)))
    }

    pub fn needing(self, needs: Needs) -> Self {
        Self { needs, ..self }
    }

    fn new(bytes: usize, encode: Encode) -> Self {
        Self { bytes, encode, needs: Needs::default() }
    }
}

impl From<Bytes> for Command {
    fn from(encoded: Bytes) -> Self {
        Self::new(encoded.len(), Box::new(move |out| out.extend_from_slice(&encoded)))
    }
}

impl From<Vec<u8>> for Command {
    fn from(encoded: Vec<u8>) -> Self {
        Bytes::from(encoded).into()
    }
}
