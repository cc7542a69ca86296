//! Messages over a pipe between two local programs, each preceded by its length.

use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use prost::Message;

use crate::limits::{MESSAGE_BYTES_MAX, WIRE_BYTES_MAX};

/// Writes a message. The caller flushes.
pub fn write(to: &mut impl Write, message: &impl Message) -> io::Result<()> {
    let bytes = message.encode_to_vec();
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    to.write_all(&length.to_be_bytes())?;
    to.write_all(&bytes)
}

/// Reads a message. A closed pipe is an error of kind `UnexpectedEof`.
pub fn read<M: Message + Default>(from: &mut impl Read) -> io::Result<M> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MESSAGE_BYTES_MAX as usize + WIRE_BYTES_MAX {
        return Err(io::Error::new(ErrorKind::InvalidData, format!("a frame of {length} bytes")));
    }
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes)?;
    M::decode(Bytes::from(bytes)).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}
