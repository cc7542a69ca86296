//! What a status says about processes that run from a copy of a node's data directory.

use active_manager::access::Refusal;
use dag_api::admin::v1 as api;
use dag_types::{NodeId, Role};

use crate::addresses::DUPLICATE_NODE;
use crate::cluster::Member;
use crate::node::Node;
use crate::node::status::warning;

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
        own.into_iter().chain(others).chain(self.rejected_clones(member)).collect()
    }

    /// Where roles are enforced, a clone is rejected for its certificate before it can say which node it is. It
    /// differs from a node that has moved in that no member is missing.
    fn rejected_clones(&self, member: &Member) -> Vec<api::Warning> {
        let responds = |node: NodeId| {
            node == self.id() || self.reports.of(node).is_some_and(|it| it.is_fresh())
        };
        let policy = self.access.policy();
        let rejected = self.access.seen.rejected_askers().into_iter().filter_map(|caller| {
            let (name, address) = (caller.shown(), caller.address);
            let (node, text) = match policy.admit(&caller, Role::Node.into()).err()? {
                Refusal::NodeElsewhere(node) if responds(node) => {
                    let known = member.peers.member(node)?;
                    let text = format!(
                        "{} is at {}, and a second process at {address} presents its certificate \
                         and is being rejected; stop that process",
                        known.name, known.peer_address
                    );
                    (node.0, text)
                }
                Refusal::NotMember if member.peers.members().iter().all(|it| responds(it.0)) => {
                    let text = format!(
                        "every node responds at its own address, and another process at {address} \
                         with the certificate {name} acts as a node and is being rejected; it is \
                         a clone or a removed node, so stop it"
                    );
                    (0, text)
                }
                _ => return None,
            };
            Some(warning(DUPLICATE_NODE, api::Severity::Warning, &text, node, 0))
        });
        rejected.collect()
    }
}
