//! Reading the files that people save. Errors do not include the path, so the caller adds it.
#![forbid(unsafe_code)]

mod read;

pub use read::{parse_toml, read_text, read_toml};
