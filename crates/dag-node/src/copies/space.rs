//! Measures the free space of every volume that holds a copy, for admission and for each copy's vitals.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use active_manager::disks::needed_but_full;
use dag_types::DatabaseId;
use dag_types::fitness::{DiskCondition, Flushing, Space};
use storage::flusher::Pressure;

use crate::cluster::reports::STALE;
use crate::copies::CopyNode;
use crate::request::admission::{FreeSpace, Volume};
use crate::store::Store;

const INTERVAL: Duration = Duration::from_millis(500);

/// Measures until the node is stopped.
pub async fn run(node: Arc<CopyNode>) {
    let mut was_low = false;
    loop {
        let measuring = node.clone();
        if let Some(space) = node.blocking(move || measure(&measuring.store)).await {
            node.admission
                .measured(FreeSpace { without_majority: without_majority(&node), ..space });
        }
        let low = node.admission.low_volumes();
        match (low.first(), was_low) {
            (Some(Volume { path, free }), false) => {
                let path = path.display();
                tracing::warn!(%path, free, "free disk space is below the reserve");
            }
            (None, true) => tracing::info!("free disk space is above the reserve again"),
            _ => {}
        }
        was_low = !low.is_empty();
        tell_groups(&node);
        if !node.pause(INTERVAL).await {
            return;
        }
    }
}

/// A directory that cannot be measured is gone or broken, which fails its copies. It is left out here.
fn measure(store: &Store) -> FreeSpace {
    let volume = |path: std::path::PathBuf| {
        store.disk.free_bytes(&path).ok().map(|free| Volume { path, free })
    };
    let copies: BTreeMap<_, _> = (store.copies().into_keys())
        .filter_map(|database| Some((database, volume(store.folder_of(database)?)?)))
        .collect();
    FreeSpace { root: volume(store.root.folder().to_owned()), copies, ..FreeSpace::default() }
}

fn without_majority(node: &CopyNode) -> Vec<DatabaseId> {
    let (Ok(member), Some(state)) = (node.member(), node.control()) else { return Vec::new() };
    let mut peers = member.peers.members().into_iter().filter_map(|(id, _)| node.reports.of(id));
    if !peers.any(|report| report.facts.as_ref().is_some_and(|it| !it.nearly_full.is_empty())) {
        return Vec::new();
    }
    let reports = node.cluster_reports(STALE);
    let lacking = state.databases.iter().filter(|it| !needed_but_full(&reports, it).is_empty());
    lacking.map(|database| database.id()).collect()
}

fn tell_groups(node: &CopyNode) {
    let Ok(member) = node.member() else { return };
    let reserve = node.settings.budget.disk_reserve.0;
    for group in member.registry.groups() {
        let database = group.spec().database;
        let free = node.admission.free_bytes(database);
        group.note_disk(DiskCondition {
            space: free.map_or(Space::Scarce, |free| Space::of(free, reserve)),
            flushing: match node.store.pressure(database) {
                Pressure::None => Flushing::Current,
                Pressure::Slow => Flushing::Behind,
                Pressure::Stop => Flushing::Overwhelmed,
            },
            is_failing: node.bad_bodies.is_failing(node.store.device_of(database), node.boottime()),
        });
    }
}
