//! Restores whole mailboxes from a backup, with their UIDs. `dag restore`, `db restore`, `mailbox restore` and
//! `backup drill` differ only in which mailboxes they select and in what they prepare.
//!
//! Nothing is kept on this machine. A rerun learns the restore point and the jump from the repository's marks, and
//! learns from the directory which mailboxes are done.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | [`record`] | the marks of a restore, and the distance of its jump |
//! | [`source`] | what a restore point has of each mailbox |
//! | [`service`] | calls to the node that can handle them |
//! | [`running`] | a DAG that is in service during the restore |
//! | [`configuration`] | databases, settings and grants |
//! | [`accounts`] | accounts, domains and forwards |
//! | [`holding`] | the database that receives mail in the meantime |
//! | [`job`] | many mailboxes in parallel, in the order of `queue` |
//! | `transfer` | one mailbox, in the requests that `batches` forms |
//! | [`report`] | the plan and the result |
//! | [`comparison`] | whether a restored mailbox equals the saved one |
//!
//! Single messages are appended to a live mailbox instead:
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | [`saved`] | mail as a repository has it, and its history |
//! | [`restore`] | messages from a backup or a snapshot |

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod accounts;
mod batches;
pub mod comparison;
pub mod configuration;
pub mod holding;
pub mod job;
mod queue;
pub mod record;
pub mod report;
pub mod repository;
pub mod restore;
pub mod running;
pub mod saved;
pub mod service;
pub mod source;
mod transfer;
