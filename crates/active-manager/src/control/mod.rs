//! The control group's machine: the only authority on nodes, stores and boots, sites, lineage,
//! databases and replica ids.
//!
//! | module | what it holds |
//! | --- | --- |
//! | [`command`] | what is asked of the DAG |
//! | [`response`] | what became of it, rejections included |
//! | [`activation`] | policies, suspensions, maintenance, settings, openings of gates |
//! | [`access`] | grants and blocks |
//! | [`audit`], [`describe`] | who did what; from what to what |
//! | [`backup`] | what backup agents and drills have reported |
//! | [`drift`] | accepted differences and forgotten gateways |
//! | [`fence`] | databases that never serve again |
//! | [`operation`] | long operations and their steps |
//! | [`pairing`] | which databases have every acknowledged change in two sites |
//! | [`rehearsal`] | the reports of rehearsals |
//! | [`seed`] | copies that are being built |
//! | [`merge`] | what a site's loss left missing, and who may still hold it |
//! | [`lost_settings`] | the settings that only a lost site has changed |
//! | [`deferral`] | when mail for an unknown address is deferred |
//! | [`record`] | what is stored, and under which key |
//! | [`definition`] | what a DAG is created from, and everything that can be wrong with it |
//! | [`state`] | all records read at once, for decisions and for status |
//! | `apply` | the transitions |

pub mod access;
pub mod activation;
mod apply;
pub mod audit;
pub mod backup;
pub mod command;
pub mod deferral;
pub mod definition;
pub mod describe;
pub mod drift;
pub mod fence;
pub mod foreign_jumps;
pub mod lost_settings;
pub mod merge;
pub mod operation;
pub mod pairing;
pub mod record;
pub mod rehearsal;
pub mod response;
pub mod seed;
pub mod state;
pub mod timing;

pub use activation::{
    ActivationPolicy, CopyPolicy, DatabasePolicy, Decided, Hook, Maintenance, MoveCause,
    NodePolicy, OpeningRecord, Settings,
};
pub(crate) use apply::joining::{address_taken, name_taken};
pub(crate) use apply::members::unsettled;
pub use apply::operation::operation_of;
pub use apply::reform::{LEFT_BEHIND, last_opening, openings_of};
pub use apply::seed::{copy_object, move_object};
pub(crate) use apply::seed::{place_voters, without};
pub(crate) use apply::site::settled;
pub use apply::site::{needs_settling, voters};
pub use apply::takeover::{FormControl, form_control};
pub use apply::{apply, check_new_database, digest};
pub use command::{Command, CreateDag, CreateDatabase, Order, RegisterBoot};
pub use definition::{Definition, FoundingReplica};
pub use merge::{Conflicts, KeptCopy, LossRecord, MergeRecord, MergeResult};
pub use operation::{Operation, OperationKind, OperationState, StepRecord};
pub use record::{
    AuditRow, DagRecord, DatabaseRecord, LineageLink, LinkKind, NodeRecord, ReplicaRecord,
    SiteRecord, Survive, Timeouts,
};
pub use response::{FailedCheck, Outcome, Rejection, Response};
pub use seed::{SeedPhase, SeedRecord};
pub use state::ControlState;
