//! The probe mailbox of each database.
//!
//! Its address and its id follow from the database's id, so it needs no entry in the directory.

use alloc::format;
use alloc::string::String;

use crate::{DatabaseId, MailboxId};

/// The domain of all probe mailboxes. No user can have an address in it.
pub const DOMAIN: &str = "probe.holdfast.invalid";
/// An address without a mailbox, by which a gateway checks that the directory responds.
pub const NOBODY: &str = "ready@holdfast.invalid";
/// The largest message that a probe mailbox accepts, in bytes.
pub const MESSAGE_BYTES_MAX: u64 = 32 << 10;
/// A probe mailbox holds this many messages. A further one replaces the oldest.
pub const MESSAGES_MAX: u32 = 32;

/// The ids of users' mailboxes are UUIDs of version 4, whose seventh byte differs from this one's.
const ID_PREFIX: [u8; 8] = *b"probebox";

/// The address of a database's probe mailbox, such as `db-16@probe.holdfast.invalid`. It is also the IMAP user name.
pub fn address(database: DatabaseId) -> String {
    format!("db-{database}@{DOMAIN}")
}

/// The database whose probe mailbox has this address, in any case.
pub fn database_of_address(text: &str) -> Option<DatabaseId> {
    let (local, _) = text.split_once('@')?;
    let database = DatabaseId(local.get("db-".len()..)?.parse().ok()?);
    let is_probe = database >= DatabaseId::FIRST_MAILBOX_DATABASE
        && text.eq_ignore_ascii_case(&address(database));
    is_probe.then_some(database)
}

/// Whether an address is in the reserved domain.
pub fn is_reserved(address: &str) -> bool {
    let domain = address.rsplit_once('@').map_or("", |(_, domain)| domain);
    domain.trim_end_matches('.').eq_ignore_ascii_case(DOMAIN)
}

/// The id of a database's probe mailbox.
pub fn mailbox(database: DatabaseId) -> MailboxId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&ID_PREFIX);
    id[8..].copy_from_slice(&database.0.to_be_bytes());
    MailboxId(id)
}

/// The database whose probe mailbox has this id.
pub fn database_of_mailbox(id: &[u8]) -> Option<DatabaseId> {
    let number = id.strip_prefix(&ID_PREFIX)?.try_into().ok()?;
    Some(DatabaseId(u64::from_be_bytes(number)))
}

/// Whether this is the id of a probe mailbox.
pub fn is_mailbox(id: &[u8]) -> bool {
    database_of_mailbox(id).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_and_the_id_lead_back_to_the_database() {
        for database in [DatabaseId::FIRST_MAILBOX_DATABASE, DatabaseId(u64::MAX)] {
            assert_eq!(database_of_address(&address(database)), Some(database));
            assert_eq!(database_of_address(&address(database).to_uppercase()), Some(database));
            assert_eq!(database_of_mailbox(&mailbox(database).0), Some(database));
        }
        assert!(!is_mailbox(&[7; 16]));
        assert!(!is_mailbox(&ID_PREFIX));
    }

    #[test]
    fn a_database_has_exactly_one_probe_address() {
        for local in ["db-016", "db-+16", "db-1", "db-", "xx-16", "16", "dé-16", "", "db-16@x"] {
            let text = format!("{local}@{DOMAIN}");
            assert_eq!(database_of_address(&text), None, "{text}");
            assert!(is_reserved(&text), "{text}");
        }
        assert_eq!(database_of_address("db-16@example.org"), None);
        assert!(is_reserved("anna@Probe.Holdfast.Invalid."));
        assert!(!is_reserved("anna@a.probe.holdfast.invalid"));
        assert!(!is_reserved(DOMAIN));
    }
}
