//! What a witness stores in place of an entry's [envelope](crate::envelope).
//!
//! ```text
//! stub:   0x80
//! sealed: 0x81 | nonce 12 bytes | ChaCha20-Poly1305 of the envelope, with term and index as associated data
//! ```
//! No envelope has these types, so a copy that met one would fail.

/// The payload of an entry whose body the servers have.
pub const STUB: &[u8] = &[0x80];
/// The first byte of a sealed payload.
pub const SEALED: u8 = 0x81;

/// Whether a payload is sealed.
pub fn is_sealed(payload: &[u8]) -> bool {
    payload.first() == Some(&SEALED)
}
