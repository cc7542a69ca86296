//! Equal machines give no finding, and each planted difference gives exactly one.

use alloc::format;
use alloc::string::String;
use alloc::vec;

use bytes::Bytes;
use dag_types::NodeId;
use prost::Message as _;

use super::inventory::{Inventory, Item, Reading, Topic};
use super::*;
use crate::control::command::SetNodePolicy;
use crate::control::drift::{Acceptance, ForgottenGateway, Revocation};
use crate::control::rehearsal::{Conclusion, Level, RehearsalRecord};
use crate::control::{Hook, Order};
use crate::lint::Code;
use crate::scene::Scene;

const MINUTE: u64 = 60_000;
const DAY: u64 = 1_440 * MINUTE;
const GRACE: Grace = Grace { users_ms: 10 * MINUTE, rehearsal_ms: 90 * DAY, other_ms: DAY };
const GATEWAYS: [&str; 2] = ["g1", "g2"];

/// Two sites, a witness and two gateways, as one node sees them.
struct World {
    scene: Scene,
    ledger: Ledger,
    now_ms: u64,
    /// These machines, by number or name, no longer report.
    silent: Vec<&'static str>,
}

fn item(topic: Topic, key: &str, value: &str) -> Item {
    let (topic, reading) = (topic.into(), Reading::Known.into());
    Item { topic, key: key.into(), reading, value: value.into(), digest: Bytes::new() }
}

fn secret(topic: Topic, key: &str, value: &str, digest: &'static str) -> Item {
    Item { digest: digest.into(), ..item(topic, key, value) }
}

fn read_as(reading: Reading, item: Item) -> Item {
    Item { reading: reading.into(), ..item }
}

fn is_named(inventory: &Inventory, name: &str) -> bool {
    inventory.gateway == name || format!("{}", inventory.node) == name
}

impl World {
    fn equal() -> Self {
        let scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1", "DB2", "DB3"]);
        let items = vec![
            item(Topic::Program, "version", "1.0 (abc)"),
            item(Topic::Setting, "attempt", "2s"),
            read_as(Reading::Automatic, item(Topic::Setting, "budget.cache", "1GiB")),
            item(Topic::System, "kernel", "6.1"),
            item(Topic::Package, "libc6", "2.36"),
            item(Topic::Package, "curl", "7.88"),
            secret(Topic::Certificate, "tls.authority", "[CA]", "one"),
            secret(Topic::Hook, "pager", "mode 755", "one"),
            secret(Topic::Users, "users", "3 entries", "one"),
            item(Topic::Capacity, "memory", "16384"),
        ];
        let base = Inventory { interval_ms: 30_000, ..Inventory::of(items) };
        let mut ledger = Ledger::default();
        let nodes = (1..=5).map(|node| Inventory { node, ..base.clone() });
        let gateways = GATEWAYS.map(|name| Inventory { gateway: name.into(), ..base.clone() });
        for inventory in nodes.chain(gateways) {
            assert!(ledger.keep(inventory));
        }
        Self { now_ms: scene.now, scene, ledger, silent: Vec::new() }
    }

    fn edit(&mut self, machine: &str, change: impl FnOnce(&mut Vec<Item>)) {
        let inventory =
            self.ledger.inventories.iter_mut().find(|it| is_named(it, machine)).unwrap();
        change(&mut inventory.items);
        let Inventory { items, revision, .. } = Inventory::of(inventory.items.clone());
        (inventory.items, inventory.revision) = (items, revision);
    }

    fn set(&mut self, machine: &str, item: Item) {
        self.edit(machine, |items| items.insert(0, item));
    }

    fn register_hook(&mut self) {
        let hook =
            Hook { event: "site-activated".into(), program: "pager".into(), timeout_ms: 1_000 };
        self.scene.control.settings.hooks.push(hook);
    }

    /// All differences after this time.
    fn after(&mut self, ms: u64) -> Vec<Difference> {
        self.now_ms += ms;
        for inventory in &mut self.ledger.inventories {
            if !self.silent.iter().any(|name| is_named(inventory, name)) {
                inventory.taken_ms = self.now_ms;
            }
        }
        survey(&self.scene.control, &mut self.ledger, &GRACE, self.now_ms)
    }

    /// The open findings after this time.
    fn open_after(&mut self, ms: u64) -> Vec<(Code, String)> {
        let open = self.after(ms).into_iter().filter(|it| it.standing == Standing::Open);
        open.map(|it| (it.finding.code, it.finding.found)).collect()
    }

    fn acceptance(&mut self, ms: u64) -> Acceptance {
        let Difference { id, fingerprint, .. } = self.after(0).remove(0);
        Acceptance { id, fingerprint, until_ms: self.now_ms + ms, ..Acceptance::default() }
    }
}

#[test]
fn machines_that_differ_only_as_they_may_give_nothing() {
    let mut world = World::equal();
    world.register_hook();
    world.set("5", item(Topic::System, "kernel", "another kind of machine"));
    world.set("3", item(Topic::Package, "vim", "only here"));
    world.set("3", item(Topic::Capacity, "memory", "12288"));
    world.set("3", read_as(Reading::Automatic, item(Topic::Setting, "budget.cache", "768MiB")));
    world.set("3", secret(Topic::Hook, "unregistered", "mode 700", "other"));
    world.set("g2", item(Topic::Setting, "attempt", "another group"));
    world.ledger.inventories[1].group = "lmtp".into();
    assert_eq!(world.after(0), []);
    assert_eq!(world.after(89 * DAY), []);
}

#[test]
fn each_difference_is_named_when_its_grace_time_ends() {
    let cases: [(Code, u64, &str, fn(&mut World)); 13] = [
        (Code::VersionsDiffer, DAY, "1.0 (def) on g2", |world| {
            world.set("g2", item(Topic::Program, "version", "1.0 (def)"));
        }),
        (Code::SettingsDiffer, DAY, "but 64MiB on", |world| {
            world.set("3", item(Topic::Setting, "budget.cache", "64MiB"));
        }),
        (Code::SystemDiffers, DAY, "kernel: 6.1 on g1, but 6.2 on g2", |world| {
            world.set("g2", item(Topic::System, "kernel", "6.2"));
        }),
        (Code::SystemDiffers, DAY, "but 8 on g2; package libc6: 2.36", |world| {
            world.set("g2", item(Topic::Package, "curl", "8"));
            world.set("g2", item(Topic::Package, "libc6", "3"));
        }),
        (Code::SystemDiffers, DAY, "installed on g1, but missing on g2", |world| {
            world.set("g1", item(Topic::ListedPackage, "curl", ""));
            world.edit("g2", |items| items.retain(|it| it.key != "curl"));
        }),
        (Code::CertificatesDiffer, DAY, "[CA] (variant 2)", |world| {
            world.set("5", secret(Topic::Certificate, "tls.authority", "[CA]", "other"));
        }),
        (Code::HookMissing, 0, "the file does not exist", |world| {
            world.register_hook();
            world.edit("5", |items| items.retain(|it| it.key != "pager"));
        }),
        (Code::HooksDiffer, DAY, "mode 755 (variant 2)", |world| {
            world.register_hook();
            world.set("5", secret(Topic::Hook, "pager", "mode 755", "other"));
        }),
        (Code::UsersDiffer, 10 * MINUTE, "3 entries (variant 2) on g2", |world| {
            world.set("g2", secret(Topic::Users, "users", "3 entries", "other"));
        }),
        (Code::SiteTooSmall, DAY, "memory: 20 GiB, but 32 GiB in site A", |world| {
            world.set("3", item(Topic::Capacity, "memory", "4096"));
        }),
        (Code::SiteTooSmall, DAY, "only 2 of 3 databases", |world| {
            for node in [3, 4] {
                let order = SetNodePolicy { node, maximum_active: Some(1), ..Default::default() };
                world.scene.done(Order::SetNodePolicy(order));
            }
        }),
        (Code::DriftUnknown, 0, "cannot compare users: gone?", |world| {
            world.set("g2", read_as(Reading::Unreadable, item(Topic::Users, "users", "gone\n")));
        }),
        (Code::DriftUnknown, 0, "no inventory", |world| {
            world.ledger.inventories.retain(|it| it.node != 3);
        }),
    ];
    for (code, grace_ms, text, plant) in cases {
        let mut world = World::equal();
        plant(&mut world);
        if grace_ms > 0 {
            assert_eq!(world.after(0)[0].standing, Standing::Pending(grace_ms), "{text}");
            assert_eq!(world.open_after(grace_ms - 1), [], "{text}");
        }
        let found = world.open_after(grace_ms.min(1));
        assert!(
            matches!(&found[..], [it] if it.0 == code && it.1.contains(text)),
            "{text}: {found:?}"
        );
    }
}

#[test]
fn the_grace_time_survives_new_values_and_a_restart_but_not_a_repair() {
    let mut world = World::equal();
    world.set("g1", item(Topic::Users, "users", "4 entries"));
    world.after(0);
    world.set("g1", item(Topic::Users, "users", "5 entries"));
    assert_eq!(world.open_after(9 * MINUTE), []);
    world.ledger = Ledger::decode(&world.ledger.encode_to_vec()[..]).unwrap();
    assert_eq!(world.open_after(MINUTE).len(), 1);
    world.set("g2", item(Topic::Users, "users", "5 entries"));
    assert_eq!(world.after(0), []);
    world.set("g1", item(Topic::Users, "users", "6 entries"));
    assert_eq!(world.open_after(MINUTE), []);
}

#[test]
fn a_new_node_learns_a_dead_site_and_the_age_of_a_difference_from_any_other() {
    let mut world = World::equal();
    world.set("3", item(Topic::System, "kernel", "6.2"));
    world.after(0);
    world.silent = vec!["3"];
    let known = world.open_after(2 * DAY);
    assert!(known[0].1.contains("(as of 2 days ago)"), "{known:?}");
    assert_eq!(known[1], (Code::DriftUnknown, "its last inventory is 2 days old".into()));
    let own = world.ledger.of_node(NodeId(2)).unwrap().clone();
    let sent = world.ledger.beyond(core::slice::from_ref(&own.revision));
    assert_eq!(sent.inventories.iter().filter(|it| !it.items.is_empty()).count(), 1);
    world.ledger = Ledger { inventories: vec![own], ..Ledger::default() };
    world.ledger.merge(sent, NodeId(1), NodeId(2), world.now_ms);
    assert_eq!(world.open_after(0), known);
}

#[test]
fn only_a_node_itself_replaces_its_inventory_with_an_earlier_or_a_postdated_one() {
    let mut world = World::equal();
    world.after(0);
    for taken_ms in [world.now_ms - 1, world.now_ms + DAY] {
        let other = Inventory { node: 3, taken_ms, ..Inventory::of(vec![Item::default()]) };
        for (from, is_taken) in [(2, false), (3, true)] {
            let sent = Ledger { inventories: vec![other.clone()], ..Ledger::default() };
            let mut ledger = world.ledger.clone();
            ledger.merge(sent, NodeId(from), NodeId(1), world.now_ms);
            assert_eq!(ledger.of_node(NodeId(3)) == Some(&other), is_taken);
        }
    }
}

#[test]
fn an_acceptance_covers_one_exact_difference_until_its_date() {
    let mut world = World::equal();
    world.set("g2", secret(Topic::Users, "users", "3 entries", "other"));
    let acceptance = world.acceptance(5 * DAY);
    for until_ms in [0, world.now_ms + 400 * DAY] {
        let order = Order::AcceptDifference(Acceptance { until_ms, ..acceptance.clone() });
        assert_eq!(world.scene.refused(order), "accepted-until");
    }
    world.scene.done(Order::AcceptDifference(acceptance.clone()));
    assert_eq!(world.after(DAY)[0].standing, Standing::Accepted(acceptance.until_ms));

    world.set("g2", secret(Topic::Users, "users", "3 entries", "a third"));
    let changed = world.after(0).remove(0);
    assert_eq!(changed.standing, Standing::Open);
    assert_eq!(changed.id, acceptance.id, "an id must not depend on a secret");

    world.set("g2", secret(Topic::Users, "users", "3 entries", "other"));
    assert_eq!(world.open_after(0), []);
    world.scene.done(Order::RevokeAcceptance(Revocation { id: acceptance.id.clone() }));
    assert_eq!(world.open_after(0).len(), 1);
    world.scene.done(Order::AcceptDifference(acceptance));
    assert_eq!(world.open_after(4 * DAY - 1), []);
    assert_eq!(world.open_after(1).len(), 1);
}

#[test]
fn a_forgotten_gateway_stays_away_until_it_reports_again() {
    let mut world = World::equal();
    world.after(0);
    let (before, gateway) = (world.ledger.clone(), world.ledger.inventories[1].clone());
    world.silent = vec!["g2"];
    assert_eq!(world.open_after(6 * MINUTE)[0].0, Code::DriftUnknown);
    let forgotten = ForgottenGateway { name: "g2".into(), until_ms: world.now_ms };
    world.scene.done(Order::ForgetGateway(forgotten));
    assert_eq!(world.after(0), []);
    world.ledger.merge(before, NodeId(2), NodeId(1), world.now_ms);
    assert_eq!(world.after(1), []);
    world.ledger.keep(Inventory { taken_ms: world.now_ms, ..gateway });
    world.after(0);
    assert_eq!(world.ledger.gateways().count(), 2);
}

#[test]
fn gateways_that_share_a_name_are_told_from_one_that_restarts() {
    for (instances, findings) in [([1, 2, 3], 0), ([1, 2, 1], 1)] {
        let mut world = World::equal();
        world.after(0);
        let gateway = world.ledger.inventories[0].clone();
        for instance in instances {
            world.ledger.keep(Inventory { instance, ..gateway.clone() });
        }
        assert_eq!(world.open_after(0).len(), findings);
        assert_eq!(world.open_after(6 * MINUTE), []);
    }
}

#[test]
fn a_rehearsal_is_due_90_days_after_the_last_one_or_after_the_site_was_first_seen() {
    let mut world = World::equal();
    assert_eq!(world.after(1_000 * DAY), [], "the age of the DAG does not count");
    assert_eq!(world.after(90 * DAY - 1), []);
    assert_eq!(world.open_after(1)[0].0, Code::RehearsalOld);
    let rehearsal = |level: Level, ended_ms| RehearsalRecord {
        site: "B".into(),
        level: level.into(),
        conclusion: Conclusion::Passed.into(),
        ended_ms,
        ..RehearsalRecord::default()
    };
    world.scene.control.rehearsals.push(rehearsal(Level::Check, world.now_ms));
    let mut inconclusive = rehearsal(Level::Full, world.now_ms);
    inconclusive.set_conclusion(Conclusion::Inconclusive);
    world.scene.control.rehearsals.push(inconclusive);
    assert_eq!(world.open_after(0).len(), 1);
    world.scene.control.rehearsals.push(rehearsal(Level::Canary, world.now_ms));
    assert_eq!(world.after(90 * DAY - 1), []);
    let wanted = (Code::RehearsalOld, "a rehearsal last passed 90 days ago".into());
    assert_eq!(world.open_after(1), [wanted]);
}
