//! The tables of a mailbox database, and how each takes each path. A comment gives the key after the table's byte.

use crate::records::{
    BodyRecord, ChangeRecord, DatabaseRecord, DeliveryRecord, EmailRecord, FolderName,
    FolderProfile, FolderRecord, GoneFolder, ItemRecord, KeywordTable, LostNumbers, MailboxRecord,
    MarkRecord, Marker, MergedRecord, MessageRecord, OutboxRecord, PropertyRecord, QueueRecord,
    RequestRecord, RightsTable, ScriptRecord, ShadowRecord, SubscribedName, ThreadKey, TraceRecord,
};

/// The bytes of all tables, in order.
pub const ALL: [u8; Table::ALL.len()] = Table::BYTES;

dag_types::kinds! {
    /// A table of a mailbox database.
    pub enum Table {
        // nothing
        Database as DATABASE = 0x10, "Counters of the database" {
            key: Key::Shared, record: DatabaseRecord, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::Derived,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox
        Mailbox as MAILBOX = 0x11, "Mailboxes and their settings" {
            key: Key::Mailbox(0), record: MailboxRecord, since: 1,
            expiry: Expiry::After("A deleted mailbox, after 30 days or its retention period"),
            merge: Merge::Own("By its properties."),
            restore: Restore::Own("As saved, but a later hold stays."),
            export: Export::Manifest,
            audit: Audit::Staff,
        }
        // mailbox, address
        Address as ADDRESS = 0x12, "Addresses of a mailbox" {
            key: Key::MailboxAndText(0), record: Marker, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Own("They follow the directory."),
            restore: Restore::AsSaved,
            export: Export::Manifest,
            audit: Audit::Staff,
        }
        // mailbox, folder
        Folder as FOLDER = 0x13, "Folders" {
            key: Key::Mailbox(4), record: FolderRecord, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Own("A new folder returns. A deletion is listed and not applied."),
            restore: Restore::Own("As saved, with a new UIDVALIDITY if its UIDs are nearly exhausted."),
            export: Export::Manifest,
            audit: Audit::Staff,
        }
        // mailbox, folder
        FolderProfile as FOLDER_PROFILE = 0x14, "Names, uses and subscriptions of folders" {
            key: Key::Mailbox(4), record: FolderProfile, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Own("By its properties."),
            restore: Restore::AsSaved,
            export: Export::Manifest,
            audit: Audit::Staff,
        }
        // mailbox, parent, name
        FolderName as FOLDER_NAME = 0x15, "Index of folder names" {
            key: Key::MailboxAndText(4), record: FolderName, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox, folder
        Keywords as KEYWORDS = 0x16, "Keywords of a folder" {
            key: Key::Mailbox(4), record: KeywordTable, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Own("The files of the messages"),
            audit: Audit::Internal,
        }
        // mailbox, folder, UID
        Message as MESSAGE = 0x17, "Messages and their flags" {
            key: Key::Mailbox(8), record: MessageRecord, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Own("A change is applied unless both sites changed the message."),
            restore: Restore::AsSaved,
            export: Export::Own("The files of the messages"),
            audit: Audit::Everybody,
        }
        // mailbox, email
        Email as EMAIL = 0x18, "Contents of messages" {
            key: Key::Mailbox(8), record: EmailRecord, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Own("A message returns with a new UID."),
            restore: Restore::AsSaved,
            export: Export::Own("The files of the messages"),
            audit: Audit::Everybody,
        }
        // mailbox, folder, mod-sequence, UID
        Change as CHANGE = 0x19, "Feed of changed messages" {
            key: Key::Mailbox(16), record: ChangeRecord, since: 1,
            expiry: Expiry::After("An expunge, after 60 days"),
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // digest
        BodyRecord as BODY_RECORD = 0x1a, "Sizes and references of bodies" {
            key: Key::Shared, record: BodyRecord, since: 1,
            expiry: Expiry::After("When no message has the body"),
            merge: Merge::Derived,
            restore: Restore::Derived,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox, item
        Item as ITEM = 0x1b, "Recoverable items" {
            key: Key::Mailbox(8), record: ItemRecord, since: 1,
            expiry: Expiry::After("After the retention period, unless the mailbox is on hold"),
            merge: Merge::Own("An expunged message becomes recoverable."),
            restore: Restore::AsSaved,
            export: Export::Manifest,
            audit: Audit::Everybody,
        }
        // mailbox, mod-sequence, folder
        GoneFolder as GONE_FOLDER = 0x1c, "Feed of deleted folders" {
            key: Key::Mailbox(12), record: GoneFolder, since: 1,
            expiry: Expiry::After("After 60 days"),
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox, folder
        DeadFolder as DEAD_FOLDER = 0x1d, "Deleted folders that still have messages" {
            key: Key::Mailbox(4), record: FolderRecord, since: 1,
            expiry: Expiry::After("At the next sweep"),
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox, use
        SpecialUse as SPECIAL_USE = 0x1e, "Index of special uses" {
            key: Key::Mailbox(4), record: FolderName, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox, folder
        Rights as RIGHTS = 0x1f, "Rights on folders" {
            key: Key::Mailbox(4), record: RightsTable, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Own("By its properties."),
            restore: Restore::AsSaved,
            export: Export::Manifest,
            audit: Audit::Staff,
        }
        // mailbox, hash of the path
        SubscribedName as SUBSCRIBED_NAME = 0x20, "Subscribed names without a folder" {
            key: Key::Mailbox(16), record: SubscribedName, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Own("By its properties."),
            restore: Restore::AsSaved,
            export: Export::Manifest,
            audit: Audit::Staff,
        }
        // mailbox, key
        ThreadKey as THREAD_KEY = 0x21, "Index of thread keys" {
            key: Key::Mailbox(16), record: ThreadKey, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox, thread, email
        Thread as THREAD = 0x22, "Index of threads" {
            key: Key::Mailbox(16), record: Marker, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // mailbox, the first mod-sequence after them
        LostNumbers as LOST_NUMBERS = 0x23, "Numbers that a loss took back" {
            key: Key::Mailbox(8), record: LostNumbers, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::Own("As saved, with one more for the restore."),
            export: Export::Omitted("They belong to this DAG."),
            audit: Audit::Internal,
        }
        // mailbox, hash of what an old copy had
        Merged as MERGED = 0x24, "Results of earlier merges" {
            key: Key::Mailbox(16), record: MergedRecord, since: 2,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Omitted("They belong to this DAG."),
            audit: Audit::Internal,
        }
        // mailbox, folder or 0, kind, hash of the name
        Property as PROPERTY = 0x25, "Properties" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4,
            expiry: Expiry::Never,
            merge: Merge::Own("Each kind of property has its own rule."),
            restore: Restore::AsSaved,
            export: Export::Manifest,
            audit: Audit::Internal,
        }
        // mailbox, hash of the name, or zeros for the name of the active one
        Script as SCRIPT = 0x26, "Sieve scripts" {
            key: Key::Mailbox(16), record: ScriptRecord, since: 4,
            expiry: Expiry::Never,
            merge: Merge::Own("By its properties."),
            restore: Restore::AsSaved,
            export: Export::Manifest,
            audit: Audit::Staff,
        }
        // mailbox, hash of its cause
        Outbox as OUTBOX = 0x27, "Outbox" {
            key: Key::Mailbox(16), record: OutboxRecord, since: 4,
            expiry: Expiry::After("When it is sent, or after five days; a lesson after seven"),
            merge: Merge::Own("A redirect is queued, unless its delivery is known. Other rows are dropped."),
            restore: Restore::Own("Nothing is sent again. A redirected message without a folder goes into the INBOX."),
            export: Export::Omitted("It is sent from here, or else goes into the INBOX."),
            audit: Audit::Internal,
        }
        // queue
        Queue as QUEUE = 0x28, "Queues of mail servers, in the spool" {
            key: Key::Shared, record: QueueRecord, since: 5,
            expiry: Expiry::Never,
            merge: Merge::Dropped("Each server reports its queue again."),
            restore: Restore::Dropped("The spool is in no backup."),
            export: Export::Omitted("They belong to no mailbox."),
            audit: Audit::Internal,
        }
        // queue, 1 if the entry is ceded and else 0, shadow
        Shadow as SHADOW = 0x29, "Shadows of queued mail, in the spool" {
            key: Key::Shared, record: ShadowRecord, since: 5,
            expiry: Expiry::After("When the message has left the queue"),
            merge: Merge::Dropped("A server that returns stores the shadows of its queue again."),
            restore: Restore::Dropped("The spool is in no backup."),
            export: Export::Omitted("They belong to no mailbox."),
            audit: Audit::Internal,
        }
        // digest, chunk (top bit: compressed). The value is not a record.
        Body as BODY = 0x80, "Bodies" {
            key: Key::Shared, record: (), since: 1,
            expiry: Expiry::After("When no message has the body"),
            merge: Merge::Derived,
            restore: Restore::AsSaved,
            export: Export::Own("The files of the messages"),
            audit: Audit::Internal,
        }
        // mailbox, hash of the ID
        Request as REQUEST = 0xc0, "Request IDs" {
            key: Key::Mailbox(16), record: RequestRecord, since: 1,
            expiry: Expiry::After("After a day"),
            merge: Merge::Dropped("A repeated append is recognised by its content."),
            restore: Restore::AsSaved,
            export: Export::Omitted("They belong to this DAG."),
            audit: Audit::Internal,
        }
        // mailbox, hash of the ID
        Delivery as DELIVERY = 0xc1, "Delivery IDs" {
            key: Key::Mailbox(16), record: DeliveryRecord, since: 1,
            expiry: Expiry::After("14 days after the message"),
            merge: Merge::Own("They return with their messages."),
            restore: Restore::AsSaved,
            export: Export::Omitted("They belong to this DAG."),
            audit: Audit::Internal,
        }
        // due time, kind, what is due
        Due as DUE = 0xc2, "Index of expiry times" {
            key: Key::Shared, record: Marker, since: 1,
            expiry: Expiry::Never,
            merge: Merge::Derived,
            restore: Restore::Derived,
            export: Export::Derived,
            audit: Audit::Internal,
        }
        // time, log index, part
        Trace as TRACE = 0xc3, "Message trace" {
            key: Key::Shared, record: TraceRecord, since: 1,
            expiry: Expiry::After("After 30 days"),
            merge: Merge::Own("A merged message gets an entry with its original IDs."),
            restore: Restore::Dropped("It belongs to the database, and not to a mailbox."),
            export: Export::Omitted("It belongs to the database, and not to a mailbox."),
            audit: Audit::Internal,
        }
        // mailbox, hash of what was seen
        Mark as MARK = 0xc4, "Marks of vacation replies and duplicates" {
            key: Key::Mailbox(16), record: MarkRecord, since: 4,
            expiry: Expiry::After("When the script says, after 60 days at most"),
            merge: Merge::Dropped("A sender may get one more reply."),
            restore: Restore::AsSaved,
            export: Export::Omitted("A sender may get one more reply."),
            audit: Audit::Internal,
        }
    }
}
