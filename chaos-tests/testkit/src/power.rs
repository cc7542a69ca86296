//! The power of a disk goes off: nothing that was not synced gets there any more.
//!
//! Killing a process never tests a sync, because the page cache outlives it. An ext4 file system that is
//! shut down without a flush of its journal does: every later call fails, and after the next mount all
//! that was not synced is gone. It needs root.

use std::fs::File;
use std::io;
use std::path::Path;

/// `_IOR('X', 125, u32)`.
const EXT4_IOC_SHUTDOWN: rustix::ioctl::Opcode = 0x8004_587d;
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`.
const NO_LOG_FLUSH: u32 = 2;

/// Cuts the power of the ext4 file system that is mounted here.
pub fn cut(mounted: &Path) -> io::Result<()> {
    let root = File::open(mounted)?;
    // SAFETY: the call takes a pointer to a 32-bit number of flags and keeps nothing of it.
    unsafe {
        let shutdown = rustix::ioctl::Setter::<EXT4_IOC_SHUTDOWN, u32>::new(NO_LOG_FLUSH);
        Ok(rustix::ioctl::ioctl(&root, shutdown)?)
    }
}
