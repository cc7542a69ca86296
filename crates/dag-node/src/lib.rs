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
//! | module | what it does |
//! | --- | --- |
//! | [`node`], [`tasks`] | what all parts share; what runs from a start on |
//! | [`formation`], [`peers`], [`addresses`] | which DAG, who the others are, where they are |
//! | [`driver`], [`store`], [`turned_back`], [`leave`] | this node's copies, from their opening to their end |
//! | [`gate`] | whether its databases may serve |
//! | [`seeds`], [`snapshots`], [`scrub`], [`tidy`] | copies of copies, and what keeps them sound |
//! | [`marks`], [`merge`] | what the loss of a site takes, and how it comes back |
//! | [`reports`], [`peer_calls`] | what the others say |
//! | [`leader`], [`steps`], [`held`] | long operations: who leads them, and who is sent a step |
//! | [`access`], [`audit_outbox`] | who may call what; what people did here |
//! | [`admin`] | `holdfast.admin.v1.DagAdminService` |

pub mod absence;
pub mod access;
mod acknowledged;
pub mod addresses;
pub mod admin;
pub mod admission;
pub mod anywhere;
mod audit;
pub mod audit_outbox;
pub mod calls;
pub mod compare;
mod control_copy;
pub mod deadline;
pub mod directory;
pub mod driver;
pub mod failovers;
pub mod failures;
pub mod formation;
pub mod gate;
pub mod held;
pub mod host;
pub mod journal;
pub mod leader;
pub mod leave;
pub mod machine;
pub mod marks;
pub mod merge;
pub mod named;
pub mod node;
pub mod notes;
pub mod peer_calls;
pub mod peers;
mod reconcile;
mod register;
pub mod relocation;
pub mod reports;
pub mod scrub;
pub mod seeds;
pub mod settings;
pub mod snapshots;
pub mod status;
pub mod steps;
pub mod store;
mod sweep;
pub mod tasks;
pub mod text;
pub mod tidy;
pub mod turned_back;
pub mod watchers;
