//! The archive of what the nodes recorded and of what the console observed.
//!
//! It holds no address of a mailbox: a mailbox appears by its ID, and addresses are removed from free text.

use dag_admin::recorded;
use dag_admin::verdict::Verdict;
use dag_admin::view::events;
use dag_admin::wording::readable;
use dag_api::admin::v1::DagEvent;
use serde::{Deserialize, Serialize};

use super::blocks::Blocks;
use super::entry::{Entries, Entry, Filter, Key, Kind, Tone, without_addresses};

/// The entries that are kept, and the bytes of their text.
const ENTRIES_MAX: usize = 100_000;
const TEXT_MAX: usize = 10 << 20;
/// The characters that are kept of a field.
const FIELD_MAX: usize = 1_000;

/// The actions that move service from one node or site to another.
const TAKEOVERS: [&str; 8] = [
    "failover",
    "move",
    "activate site",
    "start site",
    "form database anew",
    "reform database",
    "restore database",
    "merge old copies",
];
/// The bookkeeping of operations and agents.
const ROUTINE: [&str; 10] = [
    "begin step",
    "end step",
    "begin operation",
    "end operation",
    "register boot",
    "open gate",
    "place voters",
    "settle voters",
    "note backup",
    "read all mail",
];

/// An event as it is stored. Of two records with the same key, the later one counts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    time_ms: u64,
    /// The lineage in which the console first read it, as EPOCH.ACTIVATION. Empty for an observation.
    lineage: String,
    /// Its place in the control log. 0 for an observation.
    index: u64,
    /// Tells apart the events of one index, and those that two lineages wrote at the same index.
    digest: u64,
    who: String,
    role: String,
    from: String,
    action: String,
    object: String,
    change: String,
    reason: String,
    outcome: String,
}

pub(super) fn digest(fields: &[&str]) -> u64 {
    let hash = blake3::hash(fields.join("\0").as_bytes());
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

fn bounded(text: &str) -> String {
    text.chars().take(FIELD_MAX).collect()
}

impl Event {
    /// An event of a node's audit log.
    pub fn recorded(event: &DagEvent, lineage: &str) -> Self {
        let named = |named: &str, raw: &str| bounded(if named.is_empty() { raw } else { named });
        Self {
            time_ms: event.time_ms,
            lineage: lineage.to_owned(),
            index: event.index,
            digest: digest(&[&event.who, &event.action, &event.object, &event.change]),
            who: named(&event.who_named, &event.who),
            role: bounded(&event.role),
            from: bounded(&event.from),
            action: bounded(&event.action),
            object: named(&recorded::object_without_address(event), &event.object),
            change: bounded(&without_addresses(&event.change)),
            reason: bounded(&without_addresses(&event.reason)),
            outcome: events::line(event).outcome().to_lowercase(),
        }
    }

    /// A verdict that this console reached.
    pub fn observed(verdict: &Verdict, time_ms: u64) -> Self {
        let object = bounded(&without_addresses(&verdict.summary));
        Self { time_ms, action: verdict.state.label().to_owned(), object, ..Self::default() }
    }

    /// Something else that this console has noticed, such as a surge of deliveries.
    pub fn remark(label: &str, text: &str, time_ms: u64) -> Self {
        let digest = digest(&[label, text]);
        Self { time_ms, digest, action: label.to_owned(), object: bounded(text), ..Self::default() }
    }

    /// The nodes had dropped events before this one when the console came to read them.
    pub fn gap_before(first: &Self) -> Self {
        let object = "the nodes no longer had all earlier events when this console read their log";
        Self {
            time_ms: first.time_ms,
            action: "Gap".into(),
            object: object.into(),
            ..Self::default()
        }
    }

    pub fn is_running(&self) -> bool {
        self.outcome == "running"
    }

    fn key(&self) -> Key {
        Key { time_ms: self.time_ms, index: self.index, digest: self.digest }
    }

    fn entry(&self) -> Entry {
        if self.index == 0 {
            let (tone, mark) = match &*self.action {
                "Well" => (Tone::Good, None),
                "At risk" | "Issue" | "Gap" | "Quiet" | "Mass deletion" => (Tone::Warn, None),
                "Surge" => (Tone::Plain, Some("surge")),
                "Baseline reset" => (Tone::Plain, None),
                "Outage" => (Tone::Bad, Some("outage")),
                "Forked" => (Tone::Bad, Some("fork")),
                _ => (Tone::Bad, Some("no contact")),
            };
            let what = format!("{}: {}", self.action, self.object);
            return Entry { mark, ..Entry::new(Kind::Verdict, tone, ["", &what, "", ""]) };
        }
        let action = &*self.action;
        let (tone, outcome) = match &*self.outcome {
            "refused" => (Tone::Warn, "rejected"),
            "failed" => (Tone::Bad, "failed"),
            "unknown" => (Tone::Warn, "outcome unknown"),
            "cancelled" => (Tone::Warn, "cancelled"),
            "running" => (Tone::Plain, "running"),
            "started" => (Tone::Plain, "started"),
            "ended" => (Tone::Plain, "ended"),
            _ if matches!(action, "failover" | "give seed up" | "snapshot damaged") => {
                (Tone::Warn, "")
            }
            _ => (Tone::Good, ""),
        };
        let kind = match action {
            _ if TAKEOVERS.contains(&action) => Kind::Takeover,
            _ if ROUTINE.contains(&action) && tone != Tone::Bad => Kind::Routine,
            _ if recorded::concerns_mail(action, &self.object) => Kind::Mailbox,
            _ => Kind::Change,
        };
        let mut what = match action {
            "failover" => format!("Failover of {}", self.object),
            _ => recorded::phrase(action, &self.object),
        };
        if !self.change.is_empty() {
            what = format!("{what}: {}", readable(&self.change).replace(" -> ", " → "));
        }
        let origin = [("as", &self.role), ("from", &self.from)];
        let origin =
            origin.iter().filter(|it| !it.1.is_empty()).map(|it| format!("{} {}", it.0, it.1));
        let origin = origin.collect::<Vec<_>>().join(" ");
        let who = if action == "failover" { "" } else { &*self.who };
        let mark = (action == "activate site" && tone == Tone::Good).then_some("site activated");
        Entry { outcome, mark, ..Entry::new(kind, tone, [who, &what, &self.reason, &origin]) }
    }
}

/// The newest events.
#[derive(Debug, Default)]
pub struct Archive {
    blocks: Blocks,
    /// It has dropped events, and does not take them back.
    is_full: bool,
}

impl Archive {
    /// Adds an event, or updates the outcome of one that was running. Returns whether anything changed.
    pub fn add(&mut self, event: &Event) -> bool {
        let key = event.key();
        // Nodes forget finished operations, and then report less than the archive knows.
        let is_final = |known: &Entry| known.outcome != "running" || event.is_running();
        if self.is_too_old(key) || self.blocks.get(key).is_some_and(is_final) {
            return false;
        }
        self.blocks.insert(key, event.entry());
        while self.blocks.count() > ENTRIES_MAX || self.blocks.text_bytes() > TEXT_MAX {
            self.blocks.drop_oldest_block();
            self.is_full = true;
        }
        !self.is_too_old(key)
    }

    fn is_too_old(&self, key: Key) -> bool {
        self.is_full && Some(key) < self.blocks.first()
    }

    /// Whether it has the event.
    pub fn knows(&mut self, event: &Event) -> bool {
        self.blocks.get(event.key()).is_some()
    }

    /// The newest `count` matches.
    pub fn search(&self, filter: &Filter, count: usize) -> Entries {
        self.blocks.search(filter, count)
    }

    /// The events before a key that graphs mark, newest first.
    pub fn marks(&self, before: Key) -> impl Iterator<Item = (Key, &'static str)> {
        self.blocks.marks(before)
    }

    #[cfg(test)]
    pub fn entries(&self) -> Entries {
        let kinds = &[Kind::Takeover, Kind::Change, Kind::Mailbox, Kind::Verdict, Kind::Routine];
        self.search(&Filter { kinds, words: Vec::new(), before: None }, ENTRIES_MAX)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn event(index: u64, who: &str, action: &str, object: &str) -> DagEvent {
        let (who, action, object) = (who.into(), action.into(), object.into());
        DagEvent {
            index,
            time_ms: index * 1_000,
            who,
            action,
            object,
            accepted: true,
            ..Default::default()
        }
    }

    #[test]
    fn no_address_of_a_mailbox_is_stored() {
        let event = DagEvent {
            object_named: "mailbox \"ann lee\"@localhost in DB1".into(),
            reason: "Ticket 7 from <ann@example.org>, about DB1@a1".into(),
            change: "alias: bob@example.org".into(),
            ..event(5, "support-desk", "read mail", "mailbox 0193 in database 16")
        };
        let stored = serde_json::to_string(&Event::recorded(&event, "1.ab")).unwrap();
        assert!(!stored.contains("ann") && !stored.contains("bob"), "{stored}");
        assert!(stored.contains("mailbox 0193 in DB1") && stored.contains("DB1@a1"), "{stored}");
    }

    #[test]
    fn a_new_lineage_repeats_nothing_and_replaces_nothing() {
        let mut archive = Archive::default();
        let shared = event(7, "ann", "drain", "node 1");
        assert!(archive.add(&Event::recorded(&shared, "1.aa")));
        assert!(archive.add(&Event::recorded(&event(8, "ann", "undrain", "node 1"), "1.aa")));
        assert!(!archive.add(&Event::recorded(&shared, "2.bb")));
        assert!(
            archive.add(&Event::recorded(&event(8, "bob", "activate site", "site beta"), "2.bb"))
        );
        let entries = archive.entries();
        let all: Vec<_> = entries.values().map(Entry::what).collect();
        assert_eq!(all.len(), 3);
        assert!(all.contains(&"undrain node 1") && all.contains(&"activate site beta"), "{all:?}");
    }

    #[test]
    fn an_outcome_is_updated_once_and_then_kept() {
        let mut archive = Archive::default();
        for (state, changes, outcome) in [
            ("Running", true, "running"),
            ("Running", false, "running"),
            ("Failed", true, "failed"),
            ("Unknown", false, "failed"),
            ("Running", false, "failed"),
        ] {
            let event =
                DagEvent { operation_state: state.into(), ..event(3, "ann", "move", "DB1") };
            assert_eq!(archive.add(&Event::recorded(&event, "1.aa")), changes, "{state}");
            let outcomes: Vec<_> = archive.entries().values().map(|it| it.outcome).collect();
            assert_eq!(outcomes, [outcome]);
        }
    }

    #[test]
    fn a_full_archive_keeps_the_newest() {
        let mut archive = Archive::default();
        let long = "x".repeat(FIELD_MAX);
        let large =
            |index| Event { index, time_ms: index, reason: long.clone(), ..Event::default() };
        (1..=11_000).for_each(|index| assert!(archive.add(&large(index))));
        assert!(archive.blocks.text_bytes() <= TEXT_MAX && archive.entries().len() > 10_000);
        assert!(!archive.add(&large(1)), "it would be written again at every start");
    }
}
