//! What a status says about processes that run from a copy of a node's data directory.

use dag_api::admin::v1 as api;

use super::show::warning;
use crate::addresses::DUPLICATE_NODE;
use crate::node::{Member, Node};

impl Node {
    /// An error on a duplicate itself, and a warning on each node that rejects one.
    pub(super) fn duplicate_warnings(&self, member: &Member) -> Vec<api::Warning> {
        let own = self
            .duplicate_message()
            .map(|text| warning(DUPLICATE_NODE, api::Severity::Error, &text, self.id().0, 0));
        let duplicates = self.store.addresses.claims.duplicates();
        let others = duplicates.into_iter().filter_map(|(node, address)| {
            let known = member.peers.member(node)?;
            let address = if address.is_empty() { "another address" } else { address.as_str() };
            let text = format!(
                "{} is at {}, and a second process at {address} runs from a copy of its data \
                 directory and is being rejected; stop that process",
                known.name, known.peer_address
            );
            Some(warning(DUPLICATE_NODE, api::Severity::Warning, &text, node.0, 0))
        });
        own.into_iter().chain(others).collect()
    }
}
