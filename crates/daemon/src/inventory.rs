//! What nodes and gateways report about their machines, so that `dagctl lint` can compare them.
//!
//! Everything here blocks, and nothing fails: what cannot be read becomes an item that says so. Viewers read the
//! values, so they contain no paths, addresses or secrets.
//!
//! | module | what it reads |
//! | --- | --- |
//! | `system` | the kernel, the operating system and its packages |
//! | `certificates` | trusted authorities, host names and expiry |
//! | `hooks` | whether each hook can be run, its mode and its content |
//! | `capacity` | cores, memory and volumes |

mod capacity;
mod certificates;
#[cfg(test)]
mod fuzz_test;
mod hooks;
mod system;

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

pub use dag_api::mailbox::v1::{
    InventoryItem, InventoryReading as Reading, InventoryTopic as Topic,
};

pub use self::hooks::HOOK_PATH;
pub use self::system::System;

/// The value of an optional setting that is absent.
pub const NOT_SET: &str = "not set";

/// An inventory that is being taken.
#[derive(Debug, Default)]
pub struct Inventory(Vec<InventoryItem>);

impl Inventory {
    /// Starts with the version of the running binary.
    pub fn of_program(version: &str, commit: &str) -> Self {
        let mut inventory = Self::default();
        inventory.add(
            Topic::Program,
            "version",
            Reading::Known,
            format_args!("{version} ({commit})"),
        );
        inventory
    }

    /// Adds an item. Unless its reading has a value, `value` is the cause.
    pub fn add(
        &mut self,
        topic: Topic,
        key: &str,
        reading: Reading,
        value: impl Display,
    ) -> &mut InventoryItem {
        let at = self.0.len();
        self.0.push(InventoryItem {
            topic: topic.into(),
            key: key.into(),
            reading: reading.into(),
            value: value.to_string(),
            ..InventoryItem::default()
        });
        &mut self.0[at]
    }

    /// Adds the effective value of a setting.
    pub fn setting(&mut self, key: &str, value: impl Display) {
        self.add(Topic::Setting, key, Reading::Known, value);
    }

    /// Adds a setting whose value is a name, an address, a path or a secret, and is therefore not compared.
    pub fn presence(&mut self, key: &str, is_set: bool) {
        self.setting(key, if is_set { "set" } else { NOT_SET });
    }

    /// Adds a list whose order has no meaning.
    pub fn set(&mut self, key: &str, members: impl IntoIterator<Item = impl Display>) {
        self.setting(key, listed(members));
    }

    /// The result.
    pub fn into_items(self) -> Vec<InventoryItem> {
        self.0
    }
}

/// What is wrong with the keys that the `[drift]` sections of nodes and gateways share.
pub fn problems(interval: Duration, packages: &[String], system_root: &Path) -> Vec<String> {
    let mut problems = Vec::new();
    if !(Duration::from_secs(1)..=Duration::from_secs(3_600)).contains(&interval) {
        problems.push("drift.interval: the value is out of range; use 1s to 1h".into());
    }
    if !system_root.is_absolute() {
        let path = system_root.display();
        problems
            .push(format!("drift.system_root: {path} is a relative path; use an absolute path"));
    }
    let is_legal = |it: char| it.is_ascii_alphanumeric() || "+-._".contains(it);
    for name in packages.iter().filter(|name| name.is_empty() || !name.chars().all(is_legal)) {
        problems.push(format!(
            "drift.packages: {name:?} is not the name of a package; list each name separately, \
             without a version or an architecture"
        ));
    }
    problems
}

/// Sorted, and each once.
fn listed(members: impl IntoIterator<Item = impl Display>) -> String {
    let mut members: Vec<String> = members.into_iter().map(|it| it.to_string()).collect();
    members.sort();
    members.dedup();
    format!("[{}]", members.join(", "))
}
