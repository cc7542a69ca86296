//! The DAG's own state: what the control group replicates, and every decision about it. Pure.
//!
//! Its machine takes the state before a command and gives the writes and the response, the same on
//! every copy, for ever; it reads no clock, no random source and no file.
//!
//! | module | what it holds |
//! | --- | --- |
//! | [`control`] | nodes, sites, lineage, databases, replica ids, audit: the only authority on them |
//! | [`access`] | names, and who may call what |
//! | [`placement`] | where the copies and the voters of a database stand, and those of the control group |
//! | [`report`] | how nodes and copies stand right now, as they were heard |
//! | [`founding`] | whether the first copy of a database may form its group |
//! | [`pace`] | how old what a copy lacks is |
//! | [`best_copy`] | which copy becomes active, with a verdict per copy |
//! | [`eligibility`] | which copies may become active, which starts are still to be registered |
//! | [`check`] | one named check of a plan, and what helps where it fails |
//! | [`movement`] | whether a database may move: checks, plan, token |
//! | [`drain`] | the same for all databases of a node that goes into maintenance |
//! | [`course`] | which step of a long operation comes next |
//! | [`joining`] | whether a node may join or be replaced, and who votes with it |
//! | [`removal`] | whether a node may leave for good, and who votes without it |
//! | [`seed`] | whether a copy may be built or removed, from where, and which are built by themselves |
//! | [`seed_course`] | what a copy that is built needs next |
//! | [`dag_clock`] | which time dates messages, and how far expiry may go |
//! | [`mark`] | up to when a copy surely has all that was acknowledged |
//! | [`site`] | which site serves, which silent ones are given up for it, when they are whole again |
//! | [`rehearsal`] | whether a site may be rehearsed, which step comes next, and when it returns early |
//! | [`takeover`] | the same without the control group's majority, and after a fork |
//! | [`reach`] | which node should lead the control group while only some links are broken |
//! | [`recovery`] | which command helps when most nodes are lost, and who votes afterwards |
//! | [`snapshot`] | which copy's snapshots are taken by schedule, when, and which go |
//! | [`balance`] | back to the preferred copies, at most once per block time |
//! | [`maintenance`] | draining a node, and what was forgotten |
//! | [`witness`] | in which databases the witness votes, and when that changes |
//! | [`tolerance`] | what one more loss would stop |
//! | [`health`] | everything that is wrong, with stable codes |
//! | [`lint`] | what is wrong with layout and settings while everything still works |
//! | [`names`] | the known names nearest to a mistyped one |
//!
//! A refused command is a response that says why (a *rejection*). An error of `apply` is a fault of
//! the store or an unreadable record: nothing is written, and the copy fails.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod access;
pub mod balance;
pub mod best_copy;
pub mod both_sites;
pub mod check;
pub mod claim;
mod codes;
pub mod control;
pub mod course;
pub mod cut_link;
pub mod dag_clock;
pub mod damage;
pub mod disks;
pub mod drain;
pub mod eligibility;
pub mod founding;
#[cfg(test)]
#[path = "fuzz_test.rs"]
mod fuzz;
pub mod health;
pub mod joining;
pub mod lint;
pub mod maintenance;
pub mod mark;
pub mod movement;
pub mod names;
pub mod old_copy;
pub mod pace;
pub mod placement;
pub mod quorum;
pub mod raising;
pub mod reach;
pub mod recovery;
pub mod reform;
pub mod rehearsal;
pub mod removal;
pub mod report;
pub mod restore;
pub mod salvage;
#[cfg(test)]
mod scene;
pub mod seed;
pub mod seed_course;
pub mod site;
pub mod snapshot;
pub mod sources;
pub mod takeover;
pub mod tolerance;
pub mod witness;
