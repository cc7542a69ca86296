//! The `[postfix]` section.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::ensure;
use serde::Deserialize;

use super::Networks;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Postfix {
    pub directory: Option<PathBuf>,
    pub auth: Option<SocketAddr>,
    pub lookup: Option<SocketAddr>,
    pub policy: Option<SocketAddr>,
    pub from: Networks,
    pub domains: Vec<String>,
    pub alert_domains: Vec<String>,
    pub connections: usize,
}

impl Default for Postfix {
    fn default() -> Self {
        Self {
            directory: None,
            auth: None,
            lookup: None,
            policy: None,
            from: Networks::default(),
            domains: Vec::new(),
            alert_domains: Vec::new(),
            connections: 2_000,
        }
    }
}

impl Postfix {
    pub fn check(&self) -> anyhow::Result<()> {
        for (key, address) in
            [("auth", self.auth), ("lookup", self.lookup), ("policy", self.policy)]
        {
            ensure!(
                address.is_none() || !self.from.is_empty(),
                "postfix.{key} has no authentication; list the addresses of your Postfix servers in \
                 postfix.from"
            );
        }
        let is_foreign = |it: char| "@,*".contains(it) || it.is_whitespace() || it.is_control();
        for domain in &self.domains {
            ensure!(
                !domain.is_empty() && !domain.contains(is_foreign),
                "postfix.domains: {domain:?} is not a domain such as example.org"
            );
        }
        ensure!(
            (1..=1_000_000).contains(&self.connections),
            "postfix.connections must be between 1 and 1000000"
        );
        Ok(())
    }
}
