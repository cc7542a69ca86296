//! Imports mail from files and from IMAP servers into mailboxes.
//!
//! It returns reports and progress events, and never prints or changes the source.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | [`files`], [`imap`] | reading mail from files, and from a server |
//! | [`import`] | storing the mail of files, and the report of every import |
//! | [`sync`] | storing the mail of a server, and its later changes |
//! | [`sheet`], [`accounts`] | lists as spreadsheets save them; the list of a server's accounts |
//! | [`aliases`] | addresses that share a mailbox |

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod accounts;
pub mod aliases;
pub mod belongings;
pub mod files;
pub mod imap;
pub mod import;
pub mod sheet;
pub mod sync;
