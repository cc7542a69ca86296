//! What all services share, so that they treat flags, signals and failures alike.
//!
//! | module | job |
//! | --- | --- |
//! | `allocator` | returns the largest buffers to the kernel at once |
//! | `arguments` | the command line, on which a private key is rejected |
//! | `program`, `user` | start-up, `--check` and exit codes; the user as whom files are checked |
//! | `keys` | the warning about private keys that all users can read |
//! | `signals`, `notify` | stopping and reloading; notifications to systemd |
//! | [`log`], `journal` | the log; its priorities under systemd |
//! | [`http`] | listeners, `/metrics`, and single requests |
//! | [`inventory`] | what nodes and gateways report about their machines |
//! | [`queue_files`] | what a gateway and the upkeep service keep beside Postfix's queue |
#![deny(unsafe_code)]

mod allocator;
mod arguments;
pub mod http;
pub mod inventory;
mod journal;
mod keys;
pub mod log;
pub mod members;
mod notify;
mod program;
pub mod queue_files;
mod signals;
mod user;

pub use allocator::SplitAllocator;
pub use arguments::{parse_arguments, reject_keys};
pub use keys::warn_about_exposed_keys;
pub use program::{
    AlreadyRunning, Misconfigured, PanicPolicy, Program, block_on, raise_file_limit,
};
pub use signals::Signals;

/// The commit that the programs are built from; see tools/commit.rs.
pub const COMMIT: &str = env!("HOLDFAST_COMMIT");
/// What `--version` prints after the program's name.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("HOLDFAST_COMMIT"), ")");
