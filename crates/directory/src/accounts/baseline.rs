//! What the source of `dagctl user sync` said about an account at the last sync.
//!
//! It is stored as the account's `source_hash`. The state machine treats that as opaque text, so this format needs no
//! DAG version. Earlier releases read every block other than `1` as [`Block::None`], and therefore do not lift it.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

const TAG: &str = "sync1";

/// Whether the source denies logins, because the user's row is inactive or missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Block {
    /// It allows them.
    None = 0,
    /// It denies them, and the sync has disabled the account.
    BySync = 1,
    /// It denies them, and an operator has disabled the account as well.
    ByOperator = 2,
}

/// The values of one account in the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Baseline {
    /// Whether it denies logins.
    pub block: Block,
    /// The digest of the services.
    pub services: String,
    /// The digest of the networks.
    pub networks: String,
    /// The digest of the source's hash, or the hash that was made of its clear text.
    pub password: String,
}

impl Baseline {
    /// Returns `None` for an account that no sync has listed.
    pub fn parse(source_hash: &str) -> Option<Self> {
        let words: Vec<&str> = source_hash.split(' ').collect();
        let [TAG, block, services, networks, password] = words[..] else { return None };
        let block = match block {
            "0" => Block::None,
            "1" => Block::BySync,
            _ => Block::ByOperator,
        };
        Some(Self {
            block,
            services: services.into(),
            networks: networks.into(),
            password: password.into(),
        })
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { block, services, networks, password } = self;
        write!(f, "{TAG} {} {services} {networks} {password}", *block as u8)
    }
}

/// The new `source_hash` of an account that an operator disables, if a sync would otherwise lift that block.
pub fn with_operators_block(source_hash: &str) -> Option<String> {
    let baseline = Baseline::parse(source_hash).filter(|it| it.block == Block::BySync)?;
    Some(Baseline { block: Block::ByOperator, ..baseline }.to_string())
}
