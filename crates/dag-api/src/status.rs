//! What a status response can be relied on for.

use crate::admin::v1::{GetStatusResponse, NodeStatus};

impl GetStatusResponse {
    /// The `message` of a member that has nothing to report about itself.
    pub const NO_NEWS: &str = "Member.";

    /// How the `message` of a member begins if another node rejects it.
    pub const REJECTED: &str = "This node's disk records it as a member, but it is not accepted";

    /// Whether another node rejects the responding one, for example because that was removed.
    pub fn is_rejected(&self) -> bool {
        self.message.starts_with(Self::REJECTED)
    }

    /// The name of the responding node.
    pub fn responder(&self) -> &str {
        self.answered_by.as_ref().map_or("", |node| &node.name)
    }

    /// Whether it reports a finding with this health code.
    pub fn has_warning(&self, code: &str) -> bool {
        self.warnings.iter().any(|warning| warning.code == code)
    }
}

impl NodeStatus {
    /// The node's number.
    pub fn id(&self) -> u64 {
        self.node.as_ref().map_or(0, |node| node.node_id)
    }

    /// The node's name.
    pub fn name(&self) -> &str {
        self.node.as_ref().map_or("", |node| &node.name)
    }

    /// The name of the node's site.
    pub fn site(&self) -> &str {
        self.node.as_ref().map_or("", |node| &node.site)
    }
}
