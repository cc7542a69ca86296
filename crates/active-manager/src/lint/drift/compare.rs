//! The differences between machines of the same kind.
//!
//! An old inventory is still compared, because it is all that is known of a dead site. Whatever is old, missing or
//! unreadable is reported as well, so it never passes for equal.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::Millis;

use super::difference::Observation;
use super::inventory::{Inventory, Item, Reading, Topic};
use super::ledger::Ledger;
use crate::control::{ControlState, NodeRecord};
use crate::health::clocks::span;
use crate::lint::Code;

/// The certificate item that the witness must share with the data nodes.
const AUTHORITY: &str = "tls.authority";

/// A node or a gateway that has an inventory.
struct Machine<'a> {
    name: &'a str,
    /// The machines of its kind, as the subject of a finding.
    kind: String,
    inventory: &'a Inventory,
    /// The age of an inventory that is old.
    age: Option<String>,
}

/// The machines that have the same value.
type Variant<'a> = (&'a Item, Vec<&'a Machine<'a>>);

pub(super) fn observations(state: &ControlState, ledger: &Ledger, now_ms: u64) -> Vec<Observation> {
    let machines = machines(state, ledger, now_ms);
    let all: Vec<&Machine<'_>> = machines.iter().collect();
    let nodes: Vec<&Machine<'_>> = machines.iter().filter(|it| it.inventory.node != 0).collect();
    let mut kinds: BTreeMap<&str, Vec<&Machine<'_>>> = BTreeMap::new();
    for machine in &machines {
        kinds.entry(&machine.kind).or_default().push(machine);
    }
    let unreported = state.nodes.iter().filter(|node| ledger.of_node(node.id()).is_none());
    let mut found: Vec<Observation> = unreported.map(without_inventory).collect();
    found.extend(machines.iter().filter_map(|machine| unreliable(machine, now_ms)));
    let subject = if all.len() == nodes.len() { "nodes" } else { "nodes and gateways" };
    found.extend(compare(subject, &all, Topic::Program, |_| true));
    found.extend(compare("nodes", &nodes, Topic::Certificate, |key| key == AUTHORITY));
    for (kind, alike) in kinds.iter().filter(|(_, alike)| alike.len() > 1) {
        for topic in [Topic::Setting, Topic::System, Topic::Certificate, Topic::Users] {
            found.extend(compare(kind, alike, topic, |key| key != AUTHORITY));
        }
        found.extend(packages(kind, alike));
        found.extend(alike.iter().flat_map(|machine| unread(machine)));
    }
    let programs: BTreeSet<&str> = state.settings.hooks.iter().map(|it| &*it.program).collect();
    found.extend(programs.into_iter().flat_map(|program| hook(program, &nodes)));
    found
}

fn machines<'a>(state: &'a ControlState, ledger: &'a Ledger, now_ms: u64) -> Vec<Machine<'a>> {
    let machine = |name: &'a str, kind: String, inventory: &'a Inventory| {
        let age = || span(Millis(now_ms.saturating_sub(inventory.taken_ms)));
        Machine { name, kind, inventory, age: inventory.is_old(now_ms).then(age) }
    };
    let nodes = state.nodes.iter().filter_map(|node| {
        let kind = if node.witness { "witnesses" } else { "data nodes" };
        Some(machine(&node.name, kind.into(), ledger.of_node(node.id())?))
    });
    let gateways = ledger.gateways().map(|inventory| {
        let kind = match inventory.group.as_str() {
            "" => "gateways".into(),
            group => format!("gateways of group {group}"),
        };
        machine(&inventory.gateway, kind, inventory)
    });
    nodes.chain(gateways).collect()
}

fn without_inventory(node: &NodeRecord) -> Observation {
    let found = "no inventory has arrived from this node".into();
    let advice = "start the node if it is down";
    Observation::new(Code::DriftUnknown, &node.name, "inventory", found, advice)
}

fn unreliable(machine: &Machine<'_>, now_ms: u64) -> Option<Observation> {
    let Machine { name, inventory, .. } = machine;
    if inventory.is_shared(now_ms) {
        let found = "several gateways report under this name".into();
        let advice = "give each gateway its own `name` in the [drift] section of its configuration";
        return Some(Observation::new(Code::DriftUnknown, name, "name", found, advice));
    }
    let found = format!("its last inventory is {} old", machine.age.as_ref()?);
    let advice = match inventory.node {
        0 => format!(
            "start the gateway, or check its log; if it is no longer used, run `dagctl lint forget \
             {name}`"
        ),
        _ => "start the node if it is down".into(),
    };
    let observation = Observation::new(Code::DriftUnknown, name, "inventory", found, &advice);
    Some(Observation { values: "old".into(), ..observation })
}

/// What a machine could not read. Hooks count only if they are registered.
fn unread<'a>(machine: &'a Machine<'_>) -> impl Iterator<Item = Observation> + 'a {
    let items = machine.inventory.items.iter();
    let items = items.filter(|item| !item.has_value() && item.topic() != Topic::Hook);
    items.map(|item| unknown(machine, item, &title(item.topic(), &item.key)))
}

fn unknown(machine: &Machine<'_>, item: &Item, title: &str) -> Observation {
    let is_informational = item.reading() == Reading::External;
    let advice = if is_informational {
        "compare this with your own tools"
    } else {
        "remove the cause; the service's user must be able to read it"
    };
    let found = format!("cannot compare {title}: {}", item.value);
    let observation = Observation::new(Code::DriftUnknown, machine.name, title, found, advice);
    Observation { is_informational, ..observation }
}

fn title(topic: Topic, key: &str) -> String {
    match (topic, key) {
        (Topic::Package, "") => "the packages".into(),
        (Topic::Package, name) => format!("package {name}"),
        (Topic::Hook, name) => format!("hook {name}"),
        (_, key) => key.into(),
    }
}

fn remedy(topic: Topic) -> (Code, &'static str) {
    match topic {
        Topic::Program => (
            Code::VersionsDiffer,
            "install the same build on every machine, one at a time (see docs/runbooks/upgrade.md)",
        ),
        Topic::Setting => (
            Code::SettingsDiffer,
            "use the same value in each configuration file, and restart the service",
        ),
        Topic::Certificate => (
            Code::CertificatesDiffer,
            "install matching certificates (see docs/runbooks/certificate-renewed.md)",
        ),
        Topic::Hook => {
            (Code::HooksDiffer, "install the same file with the same mode on every node")
        }
        Topic::Users => (
            Code::UsersDiffer,
            "copy the current file to every gateway, and check the job that distributes it",
        ),
        _ => (
            Code::SystemDiffers,
            "apply the same updates to each machine, and reboot those with a new kernel",
        ),
    }
}

/// Compares each key among the machines that have a value for it.
fn compare(
    subject: &str,
    machines: &[&Machine<'_>],
    topic: Topic,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<Observation> {
    let mut by_key: BTreeMap<&str, Vec<Variant<'_>>> = BTreeMap::new();
    let mut chosen = BTreeSet::new();
    for machine in machines {
        let items = machine.inventory.items_of(topic);
        for item in items.filter(|item| item.has_value() && is_wanted(&item.key)) {
            let variants = by_key.entry(&item.key).or_default();
            let is_same = |it: &Item| (&it.value, &it.digest) == (&item.value, &item.digest);
            match variants.iter_mut().find(|(known, _)| is_same(known)) {
                Some((_, alike)) => alike.push(*machine),
                None => variants.push((item, alloc::vec![*machine])),
            }
            if item.reading() != Reading::Automatic {
                chosen.insert(item.key.as_str());
            }
        }
    }
    // Values that only follow the size of each machine are judged with the size of its site.
    by_key.retain(|key, variants| variants.len() > 1 && chosen.contains(key));
    by_key.iter().map(|(key, variants)| differing(subject, topic, key, variants)).collect()
}

fn differing(subject: &str, topic: Topic, key: &str, variants: &[Variant<'_>]) -> Observation {
    let title = title(topic, key);
    let text = |with_ages| {
        let each = variants.iter().zip(1..).map(|((item, machines), number)| {
            let is_ambiguous = variants.iter().filter(|it| it.0.value == item.value).count() > 1;
            let variant = if is_ambiguous { format!(" (variant {number})") } else { String::new() };
            format!("{}{variant} on {}", item.value, names(machines, with_ages))
        });
        format!("{title}: {}", each.collect::<Vec<_>>().join(", but "))
    };
    let (code, advice) = remedy(topic);
    let sides = || variants.iter().map(|(_, machines)| names(machines, false)).collect::<Vec<_>>();
    Observation {
        values: text(false),
        digests: variants.iter().map(|(item, _)| item.digest.clone()).collect(),
        bundle: (topic == Topic::Package).then(|| format!("{subject} {}", sides().join(" / "))),
        ..Observation::new(code, subject, &title, text(true), advice)
    }
}

fn names(machines: &[&Machine<'_>], with_ages: bool) -> String {
    let name = |machine: &&Machine<'_>| match machine.age.as_ref().filter(|_| with_ages) {
        Some(age) => format!("{} (as of {age} ago)", machine.name),
        None => machine.name.into(),
    };
    machines.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// The versions of the packages that several machines have, and the presence of those that any of them lists.
fn packages(subject: &str, machines: &[&Machine<'_>]) -> Vec<Observation> {
    let listed = machines.iter().flat_map(|it| it.inventory.items_of(Topic::ListedPackage));
    let listed: BTreeSet<&str> = listed.map(|item| &*item.key).collect();
    let mut found = compare(subject, machines, Topic::Package, |name| !listed.contains(name));
    let own = compare(subject, machines, Topic::Package, |name| listed.contains(name));
    found.extend(own.into_iter().map(|it| Observation { bundle: None, ..it }));
    for name in listed {
        let readable = machines.iter().filter(|it| it.inventory.item(Topic::Package, "").is_none());
        let (with, without): (Vec<&Machine<'_>>, Vec<&Machine<'_>>) =
            readable.copied().partition(|it| it.inventory.item(Topic::Package, name).is_some());
        if with.is_empty() || without.is_empty() {
            continue;
        }
        let text = |with_ages| {
            let (with, without) = (names(&with, with_ages), names(&without, with_ages));
            format!("package {name}: installed on {with}, but missing on {without}")
        };
        let about = format!("presence of {name}");
        let advice = "install the package on every machine, or remove it from `drift.packages`";
        let observation =
            Observation::new(Code::SystemDiffers, subject, &about, text(true), advice);
        found.push(Observation { values: text(false), ..observation });
    }
    found
}

/// Any node may come to lead the control group, and must then be able to run a registered hook.
fn hook(program: &str, nodes: &[&Machine<'_>]) -> Vec<Observation> {
    let mut found = compare("nodes", nodes, Topic::Hook, |name| name == program);
    let title = title(Topic::Hook, program);
    let mut unable: BTreeMap<&str, Vec<&Machine<'_>>> = BTreeMap::new();
    for node in nodes {
        let item = |key| node.inventory.item(Topic::Hook, key);
        match item(program).or_else(|| item("")) {
            Some(item) if item.has_value() => {}
            Some(item) if item.reading() != Reading::Unusable => {
                found.push(unknown(node, item, &title));
            }
            Some(item) => unable.entry(&item.value).or_default().push(*node),
            None => unable.entry("the file does not exist").or_default().push(*node),
        }
    }
    let text = |with_ages| {
        let each =
            unable.iter().map(|(why, nodes)| format!("on {}: {why}", names(nodes, with_ages)));
        format!("it cannot run {}", each.collect::<Vec<_>>().join("; "))
    };
    if !unable.is_empty() {
        let advice = "install it with mode 755 in the `hooks` directory of every node, including the \
                      witness (see docs/hooks.md)";
        let observation = Observation::new(Code::HookMissing, &title, "", text(true), advice);
        found.push(Observation { values: text(false), ..observation });
    }
    found
}
