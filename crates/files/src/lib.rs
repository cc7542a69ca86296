//! Reading the files that people save, and replacing files durably. Errors do not include the path, so the caller
//! adds it. A node's storage uses `storage::disk` instead, which the simulation can replace.
#![forbid(unsafe_code)]

mod read;
mod write;

pub use read::{
    MISPLACED_KEY, has_private_key, if_exists, parse_toml, read_text, read_toml, secret_file_name,
};
pub use write::{Access, create, replace, replace_with, sync_parent};
