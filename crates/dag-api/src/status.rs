//! What a status response can be relied on for.

use crate::admin::v1::GetStatusResponse;

impl GetStatusResponse {
    /// The `message` of a member that has nothing to report about itself.
    pub const NO_NEWS: &str = "Member.";

    /// How the `message` of a member begins if another node rejects it.
    pub const REJECTED: &str = "This node's disk records it as a member, but it is not accepted";

    /// Whether another node rejects the responding one, for example because that was removed.
    pub fn is_rejected(&self) -> bool {
        self.message.starts_with(Self::REJECTED)
    }
}
