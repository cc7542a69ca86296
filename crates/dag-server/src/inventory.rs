//! What this node reports about its machine and its effective configuration, so that drift is found.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use daemon::inventory::{Inventory, NOT_SET, Reading, System, Topic};
use dag_node::host::Surveyor;
use dag_node::settings::{DriftSettings, Indexing};

use crate::capacity::Capacity;
use crate::host::Machine;
use crate::logging;
use crate::settings::{Budget, Erasure, Scrubbing, Settings};

/// Takes inventories of a node that was started with these settings.
pub fn surveyor(settings: Arc<Settings>, machine: &Arc<Machine>, commit: &'static str) -> Surveyor {
    let (tls, machine) = (machine.tls.clone(), Arc::downgrade(machine));
    let system = System::new(&settings.drift.system_root, &settings.drift.packages);
    let at_start = Capacity::detect();
    Arc::new(move |directories: &[PathBuf]| {
        let mut inventory = Inventory::of_program(env!("CARGO_PKG_VERSION"), commit);
        let has_web = machine.upgrade().is_some_and(|it| it.web.get().is_some());
        add_settings(&mut inventory, &settings, at_start, has_web);
        inventory.system(&system);
        inventory.hooks(settings.hooks.as_deref());
        let Capacity { cores, memory } = Capacity::detect();
        inventory.capacity(cores, memory, directories);
        if let Some(tls) = &tls {
            let (members, clients) = tls.authorities();
            inventory.authorities("tls.authority", &members);
            inventory.authorities("tls.clients_authority", &clients);
            inventory.expiry("tls.certificate", Duration::from_millis(tls.ends().0));
        }
        inventory.into_items()
    })
}

/// Every field is named, so that a new setting cannot be forgotten here. `has_web` is true while the node has a
/// certificate for HTTPS, which a reload can add together with its listener.
fn add_settings(inventory: &mut Inventory, settings: &Settings, capacity: Capacity, has_web: bool) {
    let Settings {
        node_id: _,
        name: _,
        root: _,
        file: _,
        listen,
        budget,
        scrub: Scrubbing { rate, every, compare },
        erasure: Erasure { deadline },
        index: Indexing { words, segment_emails: _ },
        drift:
            DriftSettings { interval, grace, users_grace, rehearsal_age, packages: _, system_root: _ },
        compression,
        log_level,
        log_format,
        slow_call,
        journal,
        journal_limit,
        hooks,
        tls,
        web,
        insecure,
        worker_threads,
        attempt,
    } = settings;
    for (key, span) in [
        ("scrub.every", every),
        ("scrub.compare", compare),
        ("erasure.deadline", deadline),
        ("drift.interval", interval),
        ("drift.grace", grace),
        ("drift.users_grace", users_grace),
        ("drift.rehearsal_age", rehearsal_age),
        ("slow_call", slow_call),
        ("attempt", attempt),
    ] {
        inventory.setting(key, span);
    }
    inventory.setting("scrub.rate", rate);
    inventory.setting("compression", compression);
    inventory.setting("index.words", words);
    inventory.setting("log_level", logging::changed_level().as_ref().unwrap_or(log_level));
    inventory.setting("log_format", format!("{log_format:?}").to_lowercase());
    inventory.setting("journal_limit", journal_limit);
    inventory.setting("insecure", insecure);
    inventory.presence("listen.web", listen.web.is_some() || (has_web && web.is_none()));
    inventory.presence("journal", journal.is_some());
    inventory.presence("hooks", hooks.is_some());
    inventory.presence("web", has_web);
    inventory.presence("tls", tls.is_some());
    if let Some(tls) = tls {
        inventory.setting("tls.clients_anonymous", tls.clients_anonymous);
    }
    add_fitted(inventory, "worker_threads", *worker_threads, capacity.worker_threads());
    add_budget(inventory, budget, capacity);
}

fn add_budget(inventory: &mut Inventory, budget: &Budget, capacity: Capacity) {
    let Budget {
        memory,
        cache,
        in_flight,
        in_flight_per_database: per_database,
        requests,
        disk_reserve,
        snapshot_floor,
        message,
        log,
    } = *budget;
    let mut fitted = Budget::default();
    capacity.fit(&mut fitted, |_| false);
    add_fitted(inventory, "budget.memory", memory, fitted.memory);
    add_fitted(inventory, "budget.cache", cache, fitted.cache);
    add_fitted(inventory, "budget.in_flight", in_flight, fitted.in_flight);
    let key = "budget.in_flight_per_database";
    add_fitted(inventory, key, per_database, fitted.in_flight_per_database);
    inventory.setting("budget.requests", requests);
    inventory.setting("budget.disk_reserve", disk_reserve);
    inventory.setting("budget.snapshot_floor", snapshot_floor);
    inventory.setting("budget.message", message);
    inventory.setting("budget.log", log.map_or_else(|| NOT_SET.into(), |size| size.to_string()));
}

/// Adds a setting whose default follows the size of the machine.
fn add_fitted<T: PartialEq + std::fmt::Display>(
    inventory: &mut Inventory,
    key: &str,
    value: T,
    default: T,
) {
    let reading = if value == default { Reading::Automatic } else { Reading::Known };
    inventory.add(Topic::Setting, key, reading, value);
}
