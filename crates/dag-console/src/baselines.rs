//! Learns the usual deliveries and expunges from the nodes' counters, and warns of silence and of mass deletions.
//!
//! [`service_health::baseline`] decides. Each service learns for itself; a personal console does not run long enough.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`settings`] | the time zone and the holidays |
//! | [`meter`] | turns counters into the traffic of each database, and leaves out what was not measured |
//! | [`learned`] | feeds the baselines, and words their warnings |
//! | [`file`] | keeps them across a restart |
//! | [`page`] | the page Baselines, and `dagctl baseline reset` |

pub mod page;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_admin::view::status::knows_databases;
use dag_api::admin::v1::GetCountersResponse;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::console::Console;
use crate::settings::Settings;
use crate::signals::Code;
use crate::state::baselines::file;
use crate::state::baselines::learned::Learned;
use crate::state::baselines::meter::Meter;

/// The longest time between two writes of the file.
const SAVED_EVERY: Duration = Duration::from_secs(300);

pub struct Baselines {
    state: Mutex<State>,
    /// Locked while the file is written.
    path: tokio::sync::Mutex<Option<PathBuf>>,
    /// A warning has started or changed.
    unsaved: Notify,
}

struct State {
    learned: Learned,
    meter: Meter,
    /// What was wrong with the file at the start.
    damage: Option<String>,
    /// Why the last write failed.
    write_failure: Option<String>,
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

    fn state(&self) -> MutexGuard<'_, State> {
        crate::lock(&self.state)
    }
}

/// Reports the warnings that outlasted a restart, and starts to save what is learned.
pub fn start(console: &Arc<Console>) {
    signal(console);
    drop(console.spawn(async |console| {
        loop {
            let _ = timeout(SAVED_EVERY, console.baselines.unsaved.notified()).await;
            let _ = save(&console).await;
        }
    }));
}

/// Takes the counters of the nodes that responded in this step.
pub async fn count(console: &Console, counters: Vec<GetCountersResponse>, now: u64) {
    if console.is_personal() {
        return;
    }
    let remarks = {
        let snapshot = console.watch.current();
        let status = snapshot.best().filter(|it| snapshot.is_live() && knows_databases(it));
        let mut state = console.baselines.state();
        let step = state.meter.step(counters, status, now);
        let settings = &console.settings;
        let remarks = state.learned.observe(&step, &settings.baselines, &settings.groups);
        if !remarks.is_empty() || state.learned.is_deleting(now) {
            console.baselines.unsaved.notify_one();
        }
        remarks
    };
    signal(console);
    for (label, text) in remarks {
        console.history.remark(label, &text).await;
    }
}

fn signal(console: &Console) {
    let state = console.baselines.state();
    console.signals.set(Code::TrafficQuiet, state.learned.quiet_findings());
    console.signals.set(Code::MassDeletion, state.learned.deletion_findings());
}

/// Returns once what has been learned is on disk.
pub async fn save(console: &Console) -> io::Result<()> {
    let held = console.baselines.path.lock().await;
    let Some(path) = held.clone() else { return Ok(()) };
    let text = file::encode(&console.baselines.state().learned, &console.settings.baselines);
    let written = tokio::task::spawn_blocking(move || file::save(&path, &text)).await;
    let written = written.map_err(io::Error::other).flatten();
    let failure = written.as_ref().err().map(ToString::to_string);
    let before = std::mem::replace(&mut console.baselines.state().write_failure, failure);
    if let (Err(error), None) = (&written, before) {
        tracing::warn!(%error, "cannot write baselines.json; baselines are kept in memory");
    }
    written
}
