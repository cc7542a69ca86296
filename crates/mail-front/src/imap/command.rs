//! Commands as they were read. Folder names are still in the client's encoding.

use dag_client::v1::query::Condition;
use dag_client::v1::{FlagOperation, SectionRequest};

#[derive(Debug)]
pub enum Command {
    Capability,
    Noop,
    Logout,
    StartTls,
    Id(Vec<(String, String)>),
    /// LOGIN too, as PLAIN.
    Authenticate {
        mechanism: String,
        response: Option<Vec<u8>>,
    },
    Enable(Vec<Enable>),
    Compress,
    Namespace,
    Select(Select),
    Close {
        expunges: bool,
    },
    /// With its special uses.
    Create(String, Vec<String>),
    Delete(String),
    Rename(String, String),
    Subscribe(String, bool),
    List(List),
    Status(String, Vec<&'static str>),
    GetQuota(String),
    GetQuotaRoot(String),
    SetQuota,
    Acl(String, Acl),
    Append(Append),
    Idle,
    Expunge(Option<Set>),
    Fetch(Fetch),
    /// SORT and THREAD too.
    Search(Search),
    Store(Store),
    Copy(Set, String),
    Move(Set, String),
}

impl Command {
    /// Whether its response reports what has happened in the selected folder. The others do not need the store.
    pub fn reports_news(&self) -> bool {
        !matches!(
            self,
            Self::Capability | Self::Id(_) | Self::Namespace | Self::Enable(_) | Self::Compress
        )
    }

    /// Whether it changes nothing in the store, except that a FETCH may set `\Seen`.
    pub fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Noop
                | Self::Select(_)
                | Self::List(_)
                | Self::Status(..)
                | Self::GetQuota(_)
                | Self::GetQuotaRoot(_)
                | Self::Fetch(_)
                | Self::Search(_)
                | Self::Acl(_, Acl::Get | Acl::ListRights(_) | Acl::MyRights)
        )
    }

    /// Whether no EXPUNGE may be sent with its answer (RFC 9051 7.5.1).
    pub fn keeps_numbers(&self) -> bool {
        match self {
            Self::Fetch(Fetch { set, .. }) | Self::Store(Store { set, .. }) => !set.by_uid,
            Self::Search(search) => {
                !search.by_uid || search.key.any(&|key| matches!(key, Key::Set(set) if !set.by_uid))
            }
            _ => false,
        }
    }
}

/// RFC 4314 3.
#[derive(Debug)]
pub enum Acl {
    /// With the grantee and the rights. DELETEACL sets none.
    Set(String, String),
    Get,
    ListRights(String),
    MyRights,
}

#[derive(Debug, Clone, Copy)]
pub enum Enable {
    Rev2,
    Condstore,
    Qresync,
}

/// Messages as a client names them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Set {
    pub by_uid: bool,
    pub ranges: Vec<(u32, u32)>,
    /// `$` is among them.
    pub has_saved: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Flags {
    pub system: u32,
    pub keywords: Vec<String>,
}

/// In the order of their bits.
pub const SYSTEM_FLAGS: [&str; 5] = ["Seen", "Answered", "Flagged", "Deleted", "Draft"];

#[derive(Debug, Default)]
pub struct Select {
    pub name: String,
    pub read_only: bool,
    pub condstore: bool,
    pub resync: Option<Resync>,
}

/// What the client knows from before (RFC 7162 3.2.5).
#[derive(Debug)]
pub struct Resync {
    pub uid_validity: u32,
    pub modseq: u64,
    pub uids: Vec<(u32, u32)>,
}

#[derive(Debug, Default)]
pub struct List {
    pub is_lsub: bool,
    pub reference: String,
    pub patterns: Vec<String>,
    pub only_subscribed: bool,
    pub only_special: bool,
    pub recursive: bool,
    pub shows_subscribed: bool,
    pub status: Vec<&'static str>,
}

/// As far as its first message, which follows.
#[derive(Debug)]
pub struct Append {
    pub name: String,
    pub line: AppendLine,
}

/// A piece of an APPEND. The command continues if its last step is a literal.
#[derive(Debug)]
pub struct AppendLine {
    pub steps: Vec<Step>,
    /// It ends between the parentheses of a CATENATE.
    pub is_in_list: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// A message begins. Its date is in seconds since 1970.
    Message { flags: Flags, date: Option<i64> },
    /// Bytes of the message follow.
    Text(Literal),
    /// The message continues with what this URL names.
    Url(Vec<u8>),
    /// The same with a URL that follows.
    UrlLiteral(Literal),
}

impl Step {
    pub fn literal(&self) -> Option<Literal> {
        match self {
            Self::Text(literal) | Self::UrlLiteral(literal) => Some(*literal),
            Self::Message { .. } | Self::Url(_) => None,
        }
    }
}

/// A stored message, or a section of it (RFC 5092).
#[derive(Debug, PartialEq)]
pub struct Url {
    /// In UTF-8; none for the selected folder.
    pub folder: Option<String>,
    pub uid_validity: Option<u32>,
    pub uid: u32,
    pub section: SectionRequest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Literal {
    pub size: u64,
    /// The client waits to be asked for it.
    pub waits: bool,
}

#[derive(Debug, Default)]
pub struct Fetch {
    pub set: Set,
    pub items: Vec<Item>,
    pub sections: Vec<Section>,
    pub changed_since: Option<u64>,
    pub vanished: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Uid,
    Flags,
    ModSeq,
    SaveDate,
    InternalDate,
    Size,
    EmailId,
    ThreadId,
    Envelope,
    Preview,
    Body,
    BodyStructure,
}

#[derive(Debug, Default)]
pub struct Section {
    /// As the answer names it.
    pub label: String,
    pub request: SectionRequest,
    pub marks_seen: bool,
    pub only_size: bool,
}

#[derive(Debug)]
pub struct Store {
    pub set: Set,
    pub unchanged_since: Option<u64>,
    pub operation: FlagOperation,
    pub is_silent: bool,
    pub flags: Flags,
}

#[derive(Debug)]
pub struct Search {
    pub by_uid: bool,
    /// MIN, MAX, COUNT, ALL, SAVE; none: the answer of rev1.
    pub returns: Option<Vec<&'static str>>,
    /// Of SORT, each with whether it is reversed.
    pub order: Vec<(&'static str, bool)>,
    pub threading: Option<Threading>,
    pub charset: Option<String>,
    pub key: Key,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threading {
    OrderedSubject,
    References,
}

#[derive(Debug, PartialEq)]
pub enum Key {
    AllOf(Vec<Key>),
    AnyOf(Vec<Key>),
    NoneOf(Vec<Key>),
    Set(Set),
    Term(Condition),
    /// Received at most so many seconds ago (RFC 5032).
    Younger(u32),
}

impl Key {
    pub fn any(&self, is_it: &dyn Fn(&Self) -> bool) -> bool {
        match self {
            Self::AllOf(keys) | Self::AnyOf(keys) | Self::NoneOf(keys) => {
                keys.iter().any(|key| key.any(is_it))
            }
            leaf => is_it(leaf),
        }
    }
}
