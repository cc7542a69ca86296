//! The life of this node's copies: they are opened, seeded, checked, compared and removed here.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`driver`] | starts and stops copies, and changes voters, as the control log requires |
//! | [`seeds`], [`snapshots`] | builds a copy from another, and keeps earlier states |
//! | [`scrub`], [`compare`], [`tidy`] | finds corrupt and divergent copies, and reclaims space |
//! | [`retention`], [`erasure`] | keeps the log for copies that are behind, and gets removed mail off the disk |
//! | [`indexer`] | builds, merges and erases the files that make searches and listings faster |
//! | [`presence`] | fails a copy whose files were deleted, replaced or unmounted |
//! | [`held`], [`marks`] | holds a copy still for a recovery, and bounds what a lost site takes with it |
//! | [`examination`] | reads the source of a reform, a restore or a salvage before anything is given up |
//! | [`rebuild`] | replaces a failed copy of the control group |
//! | [`space`] | measures the free space of each copy's volume |
//! | [`leave`], [`turned_back`] | hands over before a shutdown, and detects a disk that was rolled back |

mod close;
pub mod compare;
pub(crate) mod control_copy;
pub mod driver;
pub mod erasure;
pub mod examination;
pub mod held;
pub mod indexer;
pub mod leave;
pub mod marks;
pub mod presence;
pub mod readable;
pub mod rebuild;
pub mod repair;
pub mod reports;
pub mod retention;
pub mod salvage;
pub mod scrub;
pub mod seeds;
pub mod snapshots;
pub mod space;
pub mod tidy;
pub mod turned_back;
