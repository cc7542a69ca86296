//! The tables of the directory, and how each takes each path. A comment gives the key after the table's byte.

use crate::accounts::history::History;
use crate::accounts::release::ReleaseRecord;
use crate::accounts::scripts::ScriptRecord;
use crate::accounts::sending::SendingRecord;
use crate::accounts::{AccountRecord, DomainRecord, ForwardRecord};
use crate::record::{MailboxCount, MailboxKey, MailboxRecord, MoveRecord};
use crate::report::UnmergedChange;
use crate::shares::ShareRecord;
use crate::stamps::{MailboxStamps, PurgedAddress};

dag_types::kinds! {
    /// A table of the directory.
    pub enum Table {
        // folded address
        Addresses as ADDRESSES = 0x10, "Index of addresses" {
            key: Key::Shared, record: MailboxKey, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::Derived,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox
        Mailboxes as MAILBOXES = 0x11, "Mailboxes and their addresses" {
            key: Key::Mailbox(0), record: MailboxRecord, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Own("The later change is kept, but no address is taken from another mailbox."),
            restore: Restore::AsSaved,
            export: Export::Manifest,
            audit: Audit::Staff,
        }
        // database
        Counts as COUNTS = 0x12, "Mailboxes of each database" {
            key: Key::Shared, record: MailboxCount, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::Derived,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox
        Moves as MOVES = 0x13, "Mailbox moves in progress" {
            key: Key::Mailbox(0), record: MoveRecord, since: 2,
            expiry: Expiry::Never,
            merge: Merge::Dropped("The mail of both ends is merged."),
            restore: Restore::Own("It only tells which database had the mailbox."),
            export: Export::Omitted("It belongs to this DAG."),
            audit: Audit::Staff,
        }
        // mailbox
        Accounts as ACCOUNTS = 0x14, "Accounts" {
            key: Key::Mailbox(0), record: AccountRecord, since: 3,
            expiry: Expiry::Never,
            merge: Merge::LaterWins,
            restore: Restore::AsSaved,
            export: Export::Own("`dagctl user export`"),
            audit: Audit::Staff,
        }
        // hash of the name
        Domains as DOMAINS = 0x15, "Hosted domains" {
            key: Key::Shared, record: DomainRecord, since: 3,
            expiry: Expiry::Never,
            merge: Merge::LaterWins,
            restore: Restore::AsSaved,
            export: Export::Omitted("They belong to no mailbox."),
            audit: Audit::Staff,
        }
        // hash of the source
        Forwards as FORWARDS = 0x16, "Forwards" {
            key: Key::Shared, record: ForwardRecord, since: 3,
            expiry: Expiry::Never,
            merge: Merge::Own("The later change wins. If both sites changed send-as grants, the common ones stay."),
            restore: Restore::AsSaved,
            export: Export::Own("`dagctl forward list`"),
            audit: Audit::Staff,
        }
        // nothing for the head, or a slot
        Feed as FEED = 0x17, "Feed of changed accounts" {
            key: Key::Shared, record: (), since: 3,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::Derived,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox
        Stamps as STAMPS = 0x18, "Stamps and holds of mailboxes, and markers of purges" {
            key: Key::Mailbox(0), record: MailboxStamps, since: 4,
            expiry: Expiry::Never,
            merge: Merge::Own("The later stamp is kept. A hold follows from the merged mailbox."),
            restore: Restore::Derived,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // hash of the address
        PurgedAddresses as PURGED_ADDRESSES = 0x19, "Markers of purged addresses" {
            key: Key::Shared, record: PurgedAddress, since: 4,
            expiry: Expiry::Never,
            merge: Merge::Own("They only tell which purges the lost site knew."),
            restore: Restore::Dropped("No old copy is merged into a restored DAG."),
            export: Export::Omitted("They belong to this DAG."),
            audit: Audit::Internal,
        }
        // mailbox, kind, folder, hash of the text
        Report as REPORT = 0x1a, "Changes that a merge has not applied" {
            key: Key::Mailbox(21), record: UnmergedChange, since: 4,
            expiry: Expiry::Never,
            merge: Merge::Dropped("Old copies that are still kept are merged and reported again."),
            restore: Restore::Dropped("It describes a merge of this DAG."),
            export: Export::Own("`dagctl site unmerged`"),
            audit: Audit::Staff,
        }
        // hash of the folded address
        Releases as RELEASES = 0x1b, "Former owners of addresses" {
            key: Key::Shared, record: ReleaseRecord, since: 4,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Omitted("They belong to no mailbox."),
            audit: Audit::Internal,
        }
        // table and key of the stamped row
        Histories as HISTORIES = 0x1c, "Former stamps of mailboxes, accounts, domains and forwards" {
            key: Key::Shared, record: History, since: 4,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::Dropped("No old copy is merged into a restored DAG."),
            export: Export::Omitted("They belong to this DAG."),
            audit: Audit::Internal,
        }
        // hash of the name
        Scripts as SCRIPTS = 0x1d, "The operator's Sieve scripts" {
            key: Key::Shared, record: ScriptRecord, since: 4,
            expiry: Expiry::Never,
            merge: Merge::LaterWins,
            restore: Restore::AsSaved,
            export: Export::Own("`dagctl sieve get operator NAME`"),
            audit: Audit::Staff,
        }
        // hash of the identifier, mailbox
        Shares as SHARES = 0x1e, "Index of shares" {
            key: Key::Shared, record: ShareRecord, since: 4,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::Derived,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // hash of the subject. The byte 0x1f is that of the content digest.
        Sending as SENDING = 0x20, "Sending limits and DKIM keys" {
            key: Key::Shared, record: SendingRecord, since: 5,
            expiry: Expiry::Never,
            merge: Merge::LaterWins,
            restore: Restore::AsSaved,
            export: Export::Omitted("They belong to no mailbox."),
            audit: Audit::Staff,
        }
    }
}
