//! What a node of a DAG does, over one interface to the outside ([`host`]). `holdfastd` runs it on a machine, the
//! simulation on virtual time.
//!
//! ```text
//!  front ends ──► node ◄── admin ◄── operators, other nodes
//!                  │         │
//!                  │       leader   while the control group is led here: operations, seeds, hooks, balance
//!                  ▼         │ records in the control log
//!               driver ◄─────┘
//!                  │ opens, starts and stops copies, changes members
//!                  ▼
//!        store, seeds, snapshots, gate ──► replication, seeding, storage
//! ```
//! Each folder uses only the folders below it in this table; `xtask deps` checks that.
//!
//! | folder | what it does |
//! | --- | --- |
//! | [`admin`] | serves `holdfast.admin.v1.DagAdminService` |
//! | [`leader`] | runs long operations, hooks and balancing while this node leads the control group |
//! | [`copies`] | opens, seeds, checks and removes this node's copies |
//! | [`mailboxes`] | locates, moves and merges mailboxes |
//! | [`cluster`] | knows the other nodes and their reports, and holds the gate |
//! | [`access`] | decides who may call what, and records what people did |
//! | [`request`] | admits requests, limits their time and reports their failures |
//! | [`store`] | keeps copies on disk and applies their commands |
//!
//! [`node`] and [`host`] are what all of them share. [`tasks`] starts what runs in the background,
//! [`formation`] and [`addresses`] record which DAG this node belongs to, [`settings`] is its
//! configuration, and [`journal`] is the record that tests check.

pub mod addresses;
pub mod admin;
pub mod base;
pub mod cluster;
pub mod copies;
pub mod formation;
pub mod host;
pub mod journal;
pub mod leader;
pub mod mailboxes;
pub mod node;
pub mod request;
pub mod settings;
pub mod store;
pub mod tasks;
pub mod upgrade;
