//! Restores whole mailboxes from a backup, with their UIDs. `dag restore`, `db restore`, `mailbox restore` and
//! `backup drill` differ only in which mailboxes they select and in what they prepare.
//!
//! Nothing is kept on this machine. A rerun learns the restore point and the jump from its marks, and
//! learns from the directory which mailboxes are done.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | [`dag`], [`database`], [`mailboxes`] | the plan and the steps of each kind of restore |
//! | [`drill`], `comparison` | a restore into a temporary DAG; whether a restored mailbox equals the saved one |
//! | [`request`] | what the operator asks for, and the steps that all kinds share |
//! | `record` | the marks of a restore, and the distance of its jump |
//! | [`abandonment`], [`connection`] | the marks that give a restore up, or tell a repository of one that it has missed |
//! | [`source`] | what a restore point has of each mailbox |
//! | `service` | the calls of the `RestoreService` |
//! | `running` | a DAG that is in service during the restore |
//! | `configuration` | databases, settings and grants |
//! | [`accounts`] | accounts, domains and forwards |
//! | `addresses` | the addresses and forwards that a restore of the DAG does not bring back |
//! | `forwards` | the forwards of purged mailboxes |
//! | `holding` | the database that receives mail in the meantime |
//! | [`job`] | many mailboxes in parallel, in the order of `queue` |
//! | `transfer` | one mailbox, in the requests that `batches` forms |
//! | `outgoing` | its rows in bounded memory: sorted, checked and prepared |
//! | [`report`] | the plan and the result |
//!
//! Single messages are appended to a live mailbox instead:
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | [`saved`] | mail as a repository has it, and its history |
//! | [`reader`] | one read-only view of a mailbox: live, in a snapshot, on a stopped node or in a backup |
//! | [`restore`] | messages from a backup or a snapshot |
//! | [`deletions`] | every message that has disappeared since some time |
//!
//! [`repair`] puts the content of damaged messages back, under their own UIDs.

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod abandonment;
pub mod accounts;
mod addresses;
mod batches;
mod comparison;
mod configuration;
pub mod connection;
pub mod dag;
pub mod database;
pub mod deletions;
pub mod drill;
mod forwards;
mod holding;
pub mod job;
pub mod mailboxes;
mod outgoing;
mod queue;
pub mod reader;
mod record;
pub mod repair;
pub mod report;
pub mod repository;
pub mod request;
pub mod restore;
mod running;
pub mod saved;
mod service;
pub mod source;
mod transfer;

pub use service::PATIENCE;
