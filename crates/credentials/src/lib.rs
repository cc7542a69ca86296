//! Password hashes, and the lines of a Dovecot passwd file.
//!
//! No error text of this crate repeats a password or a hash.

#![forbid(unsafe_code)]

mod create;
mod crypt;
#[cfg(test)]
mod fuzz_test;
pub mod passwd;
mod password;
#[cfg(test)]
mod password_test;

pub use create::{
    app_password_matches, generate_app_password, generate_password, hash, hash_imported,
};
pub use passwd::{is_locked, is_name};
pub use password::{Password, ScramHash, ScramKeys, normalised};

/// The longest password that is accepted. The time of SHA-crypt grows with the square of the length.
pub const PASSWORD_BYTES_MAX: usize = 1_024;
