//! The usual traffic that this console has learned.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`meter`] | turns counters into the traffic of each database, and leaves out what was not measured |
//! | [`learned`] | feeds the baselines, and words their warnings |
//! | [`file`] | keeps them across a restart |

pub mod file;
#[cfg(test)]
mod fuzz_test;
pub mod learned;
pub mod meter;

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;

use crate::settings::Settings;
use learned::Learned;
use meter::Meter;

pub struct Baselines {
    state: Mutex<State>,
    /// Locked while the file is written.
    pub path: tokio::sync::Mutex<Option<PathBuf>>,
    /// A warning has started or changed.
    pub unsaved: Notify,
}

pub struct State {
    pub learned: Learned,
    pub meter: Meter,
    /// What was wrong with the file at the start.
    pub damage: Option<String>,
    /// Why the last write failed.
    pub write_failure: Option<String>,
}

impl Baselines {
    /// Reads what a service has learned. A damaged file is reported, and learning starts again.
    pub fn open(settings: &Settings) -> anyhow::Result<Self> {
        let path = settings.directory.as_ref().map(|it| it.join("baselines.json"));
        let loaded = path.as_deref().map(|path| file::load(path, &settings.baselines)).transpose();
        let (learned, damage) = match loaded {
            Ok(learned) => (learned.unwrap_or_default(), None),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "baselines.json is corrupt, so baselines are learned again");
                (Learned::default(), Some(error.to_string()))
            }
            Err(error) => anyhow::bail!("directory: cannot read baselines.json: {error}"),
        };
        let state = State { learned, meter: Meter::default(), damage, write_failure: None };
        Ok(Self { state: Mutex::new(state), path: path.into(), unsaved: Notify::new() })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        crate::lock(&self.state)
    }
}
