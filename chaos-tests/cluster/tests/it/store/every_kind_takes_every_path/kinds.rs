//! Connects every declared table and property with a kind of data that a user or an operator changes.
#![deny(clippy::wildcard_enum_match_arm)]

use dag_types::kinds::Declaration;
use mailbox::keys::Table;
use mailbox::properties::Property;

/// What a user or an operator can set, change, remove and observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    QuotaBytes,
    QuotaMessages,
    QuotaFolders,
    QuotaItemsBytes,
    Retention,
    Hold,
    Owner,
    AppendLimit,
    Folder,
    FolderName,
    FolderUse,
    Subscription,
    SubscribedName,
    Right,
    /// A folder with a message, which does not have the rights of its parent.
    PrivateFolder,
    Message,
    Flags,
    /// The folder of a message.
    Place,
    /// Messages that are too large for one frame, and copies of them.
    Bodies,
    Item,
    Alias,
    Deletion,
    Account,
    Domain,
    Forward,
    Script,
    ActiveScript,
    OperatorScript,
}

impl Kind {
    /// Whether it belongs to no mailbox.
    pub fn is_shared(self) -> bool {
        matches!(self, Self::Domain | Self::OperatorScript)
    }
}

/// How rows come about.
enum Source {
    /// The declaration states what the paths do with these kinds.
    Owned(&'static [Kind]),
    /// A kind with another declaration produces the rows.
    RowsOf(Kind),
    /// A path leaves the rows behind.
    Path,
    /// A delivery's script writes the rows, and no call shows them. `store::filters` follows them on their paths.
    Filter,
    /// Only the spool has the rows, and it takes none of the paths. `tools/queue-test` follows them.
    Spool,
    /// The rows belong to domains. The tests of accounts follow them through a restore and a merge.
    Sending,
}

fn of_table(table: Table) -> Source {
    match table {
        Table::Folder => Source::Owned(&[Kind::Folder]),
        Table::Rights => Source::Owned(&[Kind::PrivateFolder]),
        Table::Message => Source::Owned(&[Kind::Flags, Kind::Place]),
        Table::Email => Source::Owned(&[Kind::Message, Kind::Bodies]),
        Table::Item => Source::Owned(&[Kind::Item]),
        Table::Mailbox | Table::Property => Source::RowsOf(Kind::QuotaBytes),
        Table::Address => Source::RowsOf(Kind::Alias),
        Table::FolderProfile | Table::FolderName => Source::RowsOf(Kind::FolderName),
        Table::GoneFolder | Table::DeadFolder => Source::RowsOf(Kind::Folder),
        Table::SpecialUse => Source::RowsOf(Kind::FolderUse),
        Table::SubscribedName => Source::RowsOf(Kind::SubscribedName),
        Table::Keywords | Table::Change | Table::Request => Source::RowsOf(Kind::Flags),
        Table::Body | Table::BodyRecord => Source::RowsOf(Kind::Bodies),
        Table::ThreadKey | Table::Thread => Source::RowsOf(Kind::Message),
        Table::Database | Table::Delivery | Table::Trace => Source::RowsOf(Kind::Message),
        Table::Due => Source::RowsOf(Kind::Item),
        Table::Script => Source::RowsOf(Kind::Script),
        Table::Outbox | Table::Mark => Source::Filter,
        Table::Queue | Table::Shadow => Source::Spool,
        Table::LostNumbers | Table::Merged => Source::Path,
    }
}

fn of_property(property: Property) -> Source {
    Source::Owned(match property {
        Property::Coverage => return Source::RowsOf(Kind::QuotaBytes),
        Property::QuotaBytes => &[Kind::QuotaBytes],
        Property::QuotaMessages => &[Kind::QuotaMessages],
        Property::QuotaFolders => &[Kind::QuotaFolders],
        Property::QuotaItemsBytes => &[Kind::QuotaItemsBytes],
        Property::Retention => &[Kind::Retention],
        Property::Hold => &[Kind::Hold],
        Property::Owner => &[Kind::Owner],
        Property::AppendLimit => &[Kind::AppendLimit],
        Property::FolderName => &[Kind::FolderName],
        Property::FolderUse => &[Kind::FolderUse],
        Property::Subscription => &[Kind::Subscription],
        Property::Right => &[Kind::Right],
        Property::SubscribedName => &[Kind::SubscribedName],
        Property::Script => &[Kind::Script],
        Property::ActiveScript => &[Kind::ActiveScript],
    })
}

fn of_directory(table: directory::table::Table) -> Source {
    use directory::table::Table;
    match table {
        Table::Mailboxes => Source::Owned(&[Kind::Alias, Kind::Deletion]),
        Table::Accounts => Source::Owned(&[Kind::Account]),
        Table::Domains => Source::Owned(&[Kind::Domain]),
        Table::Forwards => Source::Owned(&[Kind::Forward]),
        Table::Scripts => Source::Owned(&[Kind::OperatorScript]),
        Table::Sending => Source::Sending,
        Table::Shares => Source::RowsOf(Kind::Right),
        Table::Addresses | Table::Stamps | Table::Releases => Source::RowsOf(Kind::Alias),
        Table::Counts => Source::RowsOf(Kind::Deletion),
        Table::Feed | Table::Histories => Source::RowsOf(Kind::Account),
        Table::Moves | Table::PurgedAddresses | Table::Report => Source::Path,
    }
}

/// A kind with its declaration.
#[derive(Debug, Clone, Copy)]
pub struct DeclaredKind {
    pub kind: Kind,
    pub declaration: Declaration,
    pub is_in_directory: bool,
}

/// Every kind. It panics unless the kinds that produce rows are among them.
pub fn all() -> Vec<DeclaredKind> {
    let tables = Table::ALL.map(|it| (of_table(it), it.declaration(), false));
    let properties = Property::ALL.map(|it| (of_property(it), it.declaration(), false));
    let directory =
        directory::table::Table::ALL.map(|it| (of_directory(it), it.declaration(), true));
    let (mut all, mut producers) = (Vec::new(), Vec::new());
    for (source, declaration, is_in_directory) in
        tables.into_iter().chain(properties).chain(directory)
    {
        match source {
            Source::Owned(kinds) => all.extend(kinds.iter().map(|&kind| DeclaredKind {
                kind,
                declaration,
                is_in_directory,
            })),
            Source::RowsOf(kind) => producers.push(kind),
            Source::Path | Source::Filter | Source::Spool | Source::Sending => {}
        }
    }
    assert!(producers.iter().all(|kind| all.iter().any(|it| it.kind == *kind)));
    all
}

/// What is done to a kind. Each step is a level: 0 removes the value, and 1 to 3 set different ones.
#[derive(Debug)]
pub struct Story {
    pub name: &'static str,
    /// Before the data is saved, or before the sites part.
    pub common: &'static [u8],
    /// After the data is saved, or at the site that is lost.
    pub later: &'static [u8],
    /// Last of all, at the site that takes over.
    pub serving: &'static [u8],
}

const fn story(name: &'static str, [common, later, serving]: [&'static [u8]; 3]) -> Story {
    Story { name, common, later, serving }
}

static STORIES: [Story; 12] = [
    story("set", [&[1], &[], &[]]),
    story("changed", [&[1, 2], &[], &[]]),
    story("removed", [&[1, 0], &[], &[]]),
    story("set-later", [&[], &[1], &[]]),
    story("removed-later", [&[1], &[0], &[]]),
    story("changed-later", [&[1], &[2], &[]]),
    story("removed-here", [&[1], &[], &[0]]),
    story("removed-twice", [&[1], &[0], &[0]]),
    story("changed-twice", [&[1], &[2], &[3]]),
    story("changed-and-removed", [&[1], &[2], &[0]]),
    story("removed-and-changed", [&[1], &[0], &[3]]),
    story("set-and-removed", [&[], &[1], &[3, 0]]),
];
/// For a path that carries the present state.
pub static PRESENT: &[Story] = STORIES.split_at(3).0;
/// For a path that lies between two changes.
pub static SAVED: &[Story] = STORIES.split_at(5).0;
/// For the merge.
pub static PARTED: &[Story] = STORIES.split_at(3).1;

impl Story {
    /// The last levels of its three parts.
    pub fn levels(&self) -> [u8; 3] {
        let last = |steps: &[u8]| steps.last().copied();
        let common = last(self.common).unwrap_or(0);
        [common, last(self.later).unwrap_or(common), last(self.serving).unwrap_or(common)]
    }
}
