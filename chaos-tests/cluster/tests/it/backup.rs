//! The backup agent, and restores from its repository.

pub mod backup_admin;
pub mod backup_agent;
pub mod backup_expiry;
pub mod backup_format;
pub mod backup_mail;
pub mod backup_reads;
pub mod backup_restore;
pub mod backup_s3;
pub mod restore_calls;
pub mod whole_mailbox;
