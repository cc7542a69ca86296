//! The bounds of a script and of a run. `docs/reference/limits.md` lists them.

use crate::Result;

/// Bytes of a script.
pub const SCRIPT_BYTES: usize = 1 << 20;
/// Commands and tests of a script.
pub const COMMANDS: usize = 65_536;
/// Levels of blocks and tests, one inside the other.
pub const DEPTH: usize = 64;
/// Bytes of one compiled regular expression, and of all in a script.
pub const PATTERN_BYTES: (usize, usize) = (256 << 10, 8 << 20);
/// Scripts that one run includes, and levels of them.
pub const INCLUDES: (usize, usize) = (255, 10);
/// Variables of a script, and global ones.
pub const VARIABLES: usize = 255;
/// Bytes of a variable. A longer value is cut (RFC 5229 6).
pub const VARIABLE_BYTES: usize = 16 << 10;
/// Actions for one message.
pub const ACTIONS: usize = 32;
/// Redirects of one message, and recipients of its notifications.
pub const RECIPIENTS: usize = 4;
/// How often a message can have been redirected before.
pub const HOPS: usize = 5;
/// Bytes of a reply or a notification.
pub const MAIL_BYTES: usize = 128 << 10;
/// Bytes of an added header field.
pub const FIELD_BYTES: usize = 2_048;
/// Different headers with which one message is stored or redirected.
pub const VERSIONS: usize = 4;
/// Marks that the `duplicate` tests of one run set.
pub const MARKS: usize = 8;
/// Seconds for which a mark lasts.
pub const MARK_SECONDS: u64 = 60 * 24 * 60 * 60;
/// The work of one run. A unit is about a nanosecond, and no more than a byte of memory.
pub const WORK: u64 = 200_000_000;

/// The work that a run has left.
pub(crate) struct Budget {
    left: u64,
    pub is_exhausted: bool,
}

impl Budget {
    pub fn new(work: u64) -> Self {
        Self { left: work, is_exhausted: false }
    }

    /// Pays for `count` things that cost `each`, before they are done.
    pub fn spend(&mut self, count: usize, each: u64) -> Result<()> {
        match self.left.checked_sub((count as u64).saturating_mul(each)) {
            Some(left) => self.left = left,
            None => {
                (self.left, self.is_exhausted) = (0, true);
                return Err("the script needs too much work for this message".into());
            }
        }
        Ok(())
    }
}
