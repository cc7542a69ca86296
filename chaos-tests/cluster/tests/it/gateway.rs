//! The gateway: IMAP, LMTP and logins.

pub mod api_socket;
pub mod directory_logins;
pub mod front_failover;
pub mod front_imap;
pub mod front_lmtp;
pub mod front_load;
pub mod front_logins;
pub mod front_pop3;
pub mod front_reads;
pub mod front_releases;
pub mod front_rfc9051;
pub mod front_sharing;
pub mod front_sieve;
pub mod outages;
pub mod probe_mailboxes;
pub mod quotas;
