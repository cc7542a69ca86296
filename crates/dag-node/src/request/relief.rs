//! Which commands may use the disk reserve: those that an operator or a user needs to read mail and to make room.

use bytes::Bytes;
use dag_types::DatabaseId;
use mailbox::{Command, Operation};

use super::admission::Kind;

impl Kind {
    /// The kind of a mailbox command.
    pub fn of(command: &Command) -> Self {
        match &command.operation {
            Some(operation) if relieves(operation) => Self::Relief,
            _ => Self::Write,
        }
    }

    /// The kind of an encoded command. The directory's are tiny, and every deletion or move of a mailbox needs one.
    pub fn of_encoded(database: DatabaseId, command: &Bytes) -> Self {
        if database == DatabaseId::DIRECTORY {
            return Self::Relief;
        }
        Command::decode_from(command.clone()).map_or(Self::Write, |command| Self::of(&command))
    }
}

fn relieves(operation: &Operation) -> bool {
    match operation {
        // Mail clients set flags in order to read and to delete, and create the trash at their first login.
        Operation::StoreFlags(_)
        | Operation::CreateFolder(_)
        | Operation::UpdateFolder(_)
        | Operation::MoveMessages(_)
        | Operation::Expunge(_)
        | Operation::DeleteFolder(_)
        | Operation::DeleteMailbox(_)
        | Operation::PurgeItems(_)
        | Operation::PurgeMailbox(_)
        | Operation::Sweep(_)
        | Operation::ClaimOutgoing(_)
        | Operation::SettleOutgoing(_)
        | Operation::UpdateQueue(_)
        // A shorter retention, or the end of a hold.
        | Operation::UpdateMailbox(_)
        // The source's steps in a mailbox move, and the removal of a database.
        | Operation::SealMailbox(_)
        | Operation::LeaveMailbox(_)
        | Operation::CloseDatabase(_) => true,
        _ => false,
    }
}
