//! Learns the usual deliveries and expunges from the nodes' counters, and warns of silence and of mass deletions.
//!
//! [`service_health::baseline`] decides. Each service learns for itself; a personal console does not run long enough.
//!
//! [`page`] is the page Baselines, and serves `dagctl baseline reset`.

pub mod page;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dag_admin::view::status::knows_databases;
use dag_api::admin::v1::GetCountersResponse;
use tokio::time::timeout;

use crate::console::Console;
use crate::state::baselines::file;
use crate::state::signals::Code;

/// The longest time between two writes of the file.
const SAVED_EVERY: Duration = Duration::from_secs(300);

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
