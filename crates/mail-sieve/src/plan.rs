//! What scripts have decided about a message.

use alloc::string::String;
use alloc::vec::Vec;

use crate::Owner;

/// The result of a run. It stores, redirects, rejects or discards the message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// In the order of their execution.
    pub steps: Vec<Step>,
    /// The edited headers that steps refer to. Each replaces the first `header_bytes` of the message.
    pub headers: Vec<Vec<u8>>,
    /// The length of the original header, without the empty line.
    pub header_bytes: usize,
    /// To be set together with the steps.
    pub marks: Vec<Mark>,
    /// The budget of work has run out, so a greater one may give another plan.
    pub is_exhausted: bool,
}

/// An action, and the command that asked for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// None for the implicit keep.
    pub script: Option<(Owner, String)>,
    /// Counted from 1.
    pub line: u32,
    /// What is done.
    pub action: Action,
}

/// One thing to do. A `header` is a position in [`Plan::headers`], and none is the original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Without a folder, into the one that the message would have reached without scripts. If two steps turn out to
    /// mean the same folder, the later one counts.
    Store {
        folder: Option<Folder>,
        flags: Vec<String>,
        header: Option<usize>,
    },
    /// The sender is the envelope's for the next hop.
    Redirect {
        sender: String,
        recipient: String,
        header: Option<usize>,
    },
    /// It is sent only if the mark is not set yet, which it then is.
    Reply {
        mail: Mail,
        mark: Option<Mark>,
    },
    Notify(Mail),
    /// With the reason for the sender.
    Reject(String),
    /// It has an effect only if no other step stores the message.
    Discard,
    /// A reply, a notification or a redirect is not sent, for this reason.
    Withheld(&'static str),
    /// The script has failed, for this reason.
    Failed(String),
}

/// The target of `fileinto`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder {
    /// As the script wrote it.
    pub path: String,
    /// It is created if it is missing (RFC 5490 3.2).
    pub creates: bool,
    /// The folder with this use is preferred (RFC 8579 4).
    pub special_use: Option<String>,
}

/// A message that a script has composed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mail {
    /// The envelope's sender, which is empty if no bounce is wanted.
    pub sender: String,
    /// The envelope's recipient.
    pub recipient: String,
    /// Its header and body, with CRLF line ends.
    pub content: Vec<u8>,
}

/// The memory that a sender was answered, or that a message was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// A hash, so that no address is stored.
    pub id: [u8; 16],
    /// How long it lasts.
    pub seconds: u64,
}

pub(crate) fn hash(parts: &[&str]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part.as_bytes());
    }
    let hash = hasher.finalize();
    core::array::from_fn(|at| hash.as_bytes()[at])
}
