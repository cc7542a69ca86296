//! Keywords in the spelling that their user chose.

use crate::mailbox::v1::{MessageMeta, SyncFolderResponse};

impl MessageMeta {
    /// The keywords in their first spelling; in lower case where the node does not know it.
    pub fn keywords_as_spelled(&self) -> &[String] {
        if self.spelled_keywords.is_empty() { &self.keywords } else { &self.spelled_keywords }
    }
}

impl SyncFolderResponse {
    /// The keywords in their first spelling; in lower case where the node does not know it.
    pub fn keywords_as_spelled(&self) -> &[String] {
        if self.spelled_keywords.is_empty() { &self.keywords } else { &self.spelled_keywords }
    }
}
