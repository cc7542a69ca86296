//! What the life of the files needs to know about the content of summaries.

use bytes::Bytes;
use mail_index::summary::Codec;

/// Changes with the parser and with Unicode. Increase the addend whenever `summary::summarize` changes its result.
pub const RULE: u32 = mail_mime::search::RULE.wrapping_mul(257).wrapping_add(2);

/// The same compression as that of bodies.
pub const CODEC: Codec = Codec {
    compress: |plain| compression::compress(plain).map(Vec::from),
    expand: |stored, length| {
        compression::expand_all(&Bytes::from(stored), length).ok().map(Vec::from)
    },
};
