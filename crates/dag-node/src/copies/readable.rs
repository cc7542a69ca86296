//! Reads a copy that no group runs any more, and salvages it if it is damaged.

use std::path::Path;
use std::sync::Arc;

use mailbox::salvage::Fidelity;
use seeding::SeedFault;
use storage::copy_directory::OpenFault;
use storage::state::salvage::{END_KEY, Pace, advance};
use storage::state::{Row, StateError, StateRead};

use crate::copies::CopyNode;
use crate::copies::salvage::Purpose;
use crate::store::closed::{CopyFolder, passes};

/// Why nothing was read of a copy.
#[derive(Debug)]
pub enum ReadFailure {
    /// Another attempt may succeed.
    Passing(SeedFault),
    /// No attempt will.
    Unreadable(String),
    /// It has never received anything.
    Blank,
}

impl CopyNode {
    /// Puts everything that is readable of a copy into the folder `into`, as a closed state with the log applied. The
    /// copy stays as it is. Blocks.
    pub async fn level_readable(
        &self,
        copy: &CopyFolder,
        into: &Path,
    ) -> Result<Fidelity, ReadFailure> {
        let pace = |_| !self.stopping.is_cancelled();
        let is_blank = match self.store.level_closed(copy, into).await.map(drop) {
            Ok(()) if verify_rows(self, into, &pace).is_ok() => return Ok(Fidelity::Whole),
            Err(fault) if passes(&fault) || self.admission.disk_is_low() => {
                return Err(ReadFailure::Passing(fault));
            }
            // A salvage does not check whose files it reads.
            Err(fault @ SeedFault::Copy(OpenFault::Foreign { .. })) => {
                return Err(ReadFailure::Unreadable(fault.to_string()));
            }
            other => matches!(other, Err(SeedFault::Blank)),
        };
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
            Err(_) if is_blank => Err(ReadFailure::Blank),
            Err(fault) => Err(ReadFailure::Unreadable(fault.to_string())),
        }
    }
}

pub(crate) type Viewer<'a> = &'a dyn Fn() -> Result<Arc<dyn StateRead>, StateError>;

/// Reads every row of the closed state in a folder, without its bodies.
pub(crate) fn verify_rows(
    node: &CopyNode,
    folder: &Path,
    pace: Pace<'_>,
) -> Result<(), StateError> {
    let rows = node.store.row_engine.open_read_only(folder)?;
    read_rows(&|| Ok(rows.clone()), (&[0], END_KEY), pace)
}

pub(crate) fn read_rows(
    view: Viewer<'_>,
    (from, to): (&[u8], &[u8]),
    pace: Pace<'_>,
) -> Result<(), StateError> {
    let mut next = Some(from.to_vec());
    while let Some(from) = next {
        let rows = view()?.scan_once(&from, to, 256)?;
        advance(pace, bytes_of(&rows))?;
        next = behind(&rows);
    }
    Ok(())
}

pub(crate) fn behind(rows: &[Row]) -> Option<Vec<u8>> {
    rows.last().map(|(key, _)| [&key[..], &[0]].concat())
}

pub(crate) fn bytes_of(rows: &[Row]) -> usize {
    rows.iter().map(|(key, value)| key.len() + value.len()).sum()
}
