//! Raft for Holdfast: groups of copies that hold the same log, and what travels between nodes.
//!
//! This crate knows Raft and nothing of mail. It is the only one that names openraft.
//!
//! ```text
//!   Registry ── Group ── Raft instance ── log_store ───── storage: segmented log
//!      │          │            │      └── state_machine ─ Machine's effects ─ storage: state
//!      │          │            └───────── network ┐
//!      │          propose, read_barrier,          │
//!      │          status, transfer, ...           │
//!      └── mux: Control, Append, Bulk ◄───────────┘
//!             │
//!          PeerLink: gRPC, or memory in tests
//! ```
//! [`Registry`] and [`Group`] are plain types: openraft's runtime is a type parameter only behind
//! them, so that openraft is compiled here and not again in every crate that uses a group.
//!
//! | file | what it does |
//! | --- | --- |
//! | [`registry`](Registry) | all groups of a node: start, stop, find the group of a frame |
//! | [`group`](Group) | one copy: propose, read, mount, change members, transfer, status |
//! | `log_store`, `state_machine`, `snapshot` | openraft's storage over a copy's directory |
//! | [`pinned`](PinnedViews), `change_journal` | the views that a backup reads, and which keys changed between two of them |
//! | [`gate`](ServingGate), [`gate_wire`] | the seam to the node's gate, and what gates say to each other |
//! | [`reform`] | a copy becomes the first of a new generation, offline |
//! | [`seeds`](SeedServer) | streams on which a copy's files are given to another node |
//! | `pulse`, `followers`, `clock` | heartbeats for all groups, what their responses prove, and how silence is counted |
//! | `standing` | who campaigns freely and in which turn, who only to bring the others up |
//! | `witness`, `group/witness` | a voter that keeps only the log: what it is sent, and what it does |
//! | `network`, `mux`, [`link`], [`peer`] | from openraft's calls to frames, and who may send them |
//! | `upgrade` | what only a cluster that is mixed with the last release needs |
//! | [`timeouts`](Timeouts), [`options`](Options) | settings |
//!
//! # openraft's traps, and where each is closed
//! | trap | where it is handled | test (in `tests/it`, or of the unit) |
//! | --- | --- | --- |
//! | lease reads are stale after a follower's quick restart | `group/reads.rs`: ReadIndex only; `vote_quarantine` | `quarantine::*` |
//! | `as_leader`, `state` are not proof | `GroupCalls::serving` is checked with each commit and read round | `cut::*` |
//! | no step-down | `GroupCalls::demote` replaces the instance | `gate::a_demoted_leader_does_not_lead_again` |
//! | `elect(false)` stops neither transfer nor vote requests | `network.rs`, `mux/serve.rs`: `may_campaign` | `gate::*` |
//! | a failed transfer is sticky | `group/transfer.rs`: asked before, repaired after | `gate::a_stuck_transfer_is_repaired` |
//! | `pre_vote` grants by default | `network.rs` sends it | `cut::a_cut_copy_does_not_raise_the_term` |
//! | a restarted leader leads again without a vote | `enable_leader_restore: false` | `restart::*` |
//! | heartbeats wait behind mail | `new_heartbeat_client`: the control stream | `stall::*` |
//! | a late response to a heartbeat is discarded | `followers.rs`; openraft's timers are off | `liveness::*` |
//! | a hung follower freezes the core | deadlines on every call, keep-alive, sessions with credit | `stall::*` |
//! | chance decides who campaigns first | `standing.rs`: each in its turn | `a_copy_waits_for_its_turn_after_the_last_word_of_a_leader` |
//! | partial partition | `followers.rs`: a leader that only a minority hears steps down | `liveness::*` |
//! | no limit of bytes | `limited_get_log_entries`, credit, budgets, small channels | `entries::*` |
//! | all entries that wait to be applied are read at once | `log_store.rs`: `entries_stream` yields placeholders | `storage_suite::*` |
//! | a stream is read to its end after a shutdown | `network.rs`: it ends with the instance | `life::*` |
//! | snapshot at every 5,000 entries, 200 ms to send it | `SnapshotPolicy::Never`, own transport without that timeout | `snapshot::*` |
//! | purge beyond what a crash keeps | `upkeep.rs`: only up to the flushed position | `snapshot::*` |
//! | a forgotten responder hangs its writer | every entry of a batch is answered together | `storage_suite::*` |
//! | a held metrics reference blocks the core | clones only, or within one expression | `life::*` |
//! | a storage error ends the instance | `Event::Failed`, `GroupStatus::failed`, frames refused | `faults::*` |
//! | an instance that was replaced still applies | the fence in `state_machine.rs` | `gate::*` |

pub mod delta_wire;
pub mod gate_wire;
pub mod link;
pub mod peer;

mod ahead;
mod bodies;
mod change_journal;
mod clock;
mod command;
mod copy_store;
mod event;
mod fault;
mod followers;
#[cfg(test)]
#[path = "fuzz_test.rs"]
mod fuzz;
mod gate;
mod group;
mod log_store;
mod machine;
mod membership;
mod mux;
mod network;
mod offload;
mod options;
mod overlay;
mod pinned;
mod pulse;
pub mod reform;
mod registry;
mod replay;
mod rows;
mod runtime;
mod seeds;
mod snapshot;
mod standing;
mod state_machine;
#[cfg(test)]
mod storage_suite;
mod timeouts;
mod types;
mod upgrade;
mod wire;
mod witness;

pub use bodies::readable_bodies;
pub use change_journal::Cursor;
pub use command::{Command, Needs};
pub use copy_store::OpenCopy;
pub use event::{Event, EventSink, GroupEvent, Role};
pub use gate::{BootClock, Leave, LockedGate, ServingGate};
pub use group::{
    Committed, Confirmed, FollowerStatus, Group, GroupCalls, GroupSpec, GroupStatus,
    InitializeError, LeaderHint, LogLimit, MemberStatus, MembersError, NotActive, ProposeError,
    ReadError, Retention, Serving, StartError, TransferError, Unconfirmed, WitnessStatus,
};
pub use machine::{Effect, Jump, Machine, MachineFault};
pub use offload::Offload;
pub use openraft::AsyncRuntime;
pub use options::{Options, Purge, Rounds};
pub use overlay::{Changes, Overlay};
pub use pinned::{PinnedView, PinnedViews};
pub use registry::Registry;
pub use replay::Replay;
pub use rows::MEMBERSHIP_KEY;
pub use seeds::SeedServer;
pub use state_machine::{DigestAt, KEEP_STATE, Mounted};
pub use timeouts::Timeouts;
pub use types::Member;

/// The largest command that is proposed, in bytes.
pub const MAX_COMMAND_BYTES: usize = 16 << 20;

/// The largest frame between nodes: one entry of the largest command, and what surrounds it.
pub const MAX_FRAME_BYTES: usize = MAX_COMMAND_BYTES + (1 << 20);
