//! Reads a copy that no group runs any more, and salvages it if it is damaged.

use std::path::Path;

use mailbox::salvage::Fidelity;
use seeding::SeedFault;
use storage::copy_directory::OpenFault;

use super::closed::{CopyFolder, passes};
use super::salvage::Purpose;
use crate::copies::examination::verify_rows;
use crate::node::Node;

/// Why nothing was read of a copy.
#[derive(Debug)]
pub enum ReadFailure {
    /// Another attempt may succeed.
    Passing(SeedFault),
    /// No attempt will.
    Unreadable(String),
}

impl Node {
    /// Puts everything that is readable of a copy into the folder `into`, as a closed state with the log applied. The
    /// copy stays as it is. Blocks.
    pub async fn level_readable(
        &self,
        copy: &CopyFolder,
        into: &Path,
    ) -> Result<Fidelity, ReadFailure> {
        let pace = |_| !self.stopping.is_cancelled();
        match self.store.level_closed(copy, into).await.map(drop) {
            Ok(()) if verify_rows(self, into, &pace).is_ok() => return Ok(Fidelity::Whole),
            Err(fault) if passes(&fault) || self.admission.disk_is_low() => {
                return Err(ReadFailure::Passing(fault));
            }
            // A salvage does not check whose files it reads.
            Err(fault @ SeedFault::Copy(OpenFault::Foreign { .. })) => {
                return Err(ReadFailure::Unreadable(fault.to_string()));
            }
            _ => {}
        }
        let passing = |detail| ReadFailure::Passing(SeedFault::Level { detail });
        self.store.disk.remove_dir_all(into).map_err(|fault| passing(fault.to_string()))?;
        match self.salvage_copy(copy, into, Purpose::Reading, &pace) {
            Ok((_, fidelity)) => {
                tracing::warn!(db = %copy.database, replica = %copy.replica, ?fidelity, "an old \
                    copy is damaged; using what is readable of it");
                Ok(fidelity)
            }
            Err(fault) if self.admission.disk_is_low() || !pace(0) => {
                Err(passing(fault.to_string()))
            }
            Err(fault) => Err(ReadFailure::Unreadable(fault.to_string())),
        }
    }
}
