//! What every node of a DAG does, over one interface to the outside ([`host`]). `holdfastd` runs it on a machine, and
//! the simulation runs it on virtual time. The crate `dag-leader` adds the work of the control leader.
//!
//! A node consists of *rooms*. Each room is a module with a type that owns the room's state, and holds the room below
//! it. The type dereferences to that room, so code can use its own room and all lower ones, and cannot reach a higher
//! one. `xtask deps` checks the imports, and that only its own module implements a room.
//!
//! | Room | Type | Purpose |
//! | --- | --- | --- |
//! | [`node`] | [`node::Node`] | Assembles the rooms, and reports the status |
//! | [`mailboxes`] | [`mailboxes::MailboxNode`] | Locates, moves and merges mailboxes |
//! | [`copies`] | [`copies::CopyNode`] | Opens, seeds, checks and removes this node's copies |
//! | [`cluster`] | [`cluster::ClusterNode`] | Knows the other nodes, holds the gate, and proposes commands |
//! | [`base`] | [`base::BaseNode`] | Holds the configuration, the machine, the disk and the applied control log |
//!
//! The modules below the rooms know nothing of a node. [`request`] admits requests, limits their time and reports their
//! failures, and [`store`] keeps copies on disk. [`formation`] and [`addresses`] record which DAG the node belongs to,
//! [`settings`] is its configuration, and [`journal`] is the record that tests check. [`tasks`] starts the background
//! work of all rooms.

pub mod addresses;
pub mod base;
pub mod cluster;
pub mod copies;
pub mod formation;
pub mod host;
pub mod journal;
pub mod mailboxes;
pub mod node;
pub mod request;
pub mod settings;
pub mod store;
pub mod tasks;
