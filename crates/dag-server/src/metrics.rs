//! What a node says to Prometheus: its own numbers, and what it knows of the DAG, without asking anybody.
//!
//! All of it is looked up when somebody asks; only calls are counted as they come (see [`crate::calls`]).
//! Of each database that has a copy here there are up to twenty series, and one more for each reason for which calls
//! to it were refused, so that a node with hundreds of them stays readable. No series names a mailbox or an
//! address. `docs/reference/metrics.md` lists them all; a test compares.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use active_manager::health::CODES;
use dag_api::admin::v1 as api;
use dag_node::node::Node;
use dag_node::node::status::Survey;
use dag_types::DatabaseId;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use replication::Role;
use storage::durations::Durations;

/// Codes with which a node warns of itself, beside those of the DAG's health.
pub const OWN_CODES: [&str; 7] = [
    "ACCESS_OPEN",
    "DUPLICATE_NODE",
    "INSECURE_LISTENER",
    "OPERATOR_IN_SETTINGS",
    "TLS_CERTIFICATE_ENDS",
    "TLS_FILES_UNUSABLE",
    "TLS_KEY_EXPOSED",
];

/// All metrics of a node as of now, in Prometheus' text format.
pub fn page(node: &Arc<Node>) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Look(node.clone())));
    let mut text = String::new();
    let written = prometheus_client::encoding::prometheus_text::encode(&mut text, &registry);
    written.expect("a text takes all that is written to it");
    text
}

struct Look(Arc<Node>);

impl fmt::Debug for Look {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Look")
    }
}

impl Collector for Look {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (node, mut page) = (&self.0, Page(encoder));
        let survey = node.survey();
        of_process(node, &mut page)?;
        of_node(node, &mut page)?;
        of_seeds(&survey, &mut page)?;
        of_calls(node, &mut page)?;
        of_databases(node, &survey, &mut page)?;
        of_filters(node, &survey, &mut page)?;
        of_queues(node, &mut page)?;
        of_health(&survey, &mut page)
    }
}

type Labels<'a, const N: usize> = [(&'static str, &'a str); N];

/// Where metrics are written: each with its help, then its rows.
struct Page<'a>(DescriptorEncoder<'a>);

impl Page<'_> {
    fn gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.gauges(name, help, [([], value)])
    }

    fn gauges<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (Labels<'a, N>, f64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        rows.into_iter()
            .try_for_each(|(labels, value)| metric.encode_family(&labels)?.encode_gauge(&value))
    }

    /// Its name gets the ending `_total`.
    fn counters<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (Labels<'a, N>, f64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        rows.into_iter().try_for_each(|(labels, value)| {
            metric.encode_family(&labels)?.encode_counter::<NoLabelSet, _, f64>(&value, None)
        })
    }

    fn durations<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (Labels<'a, N>, &'a Durations)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        rows.into_iter().try_for_each(|(labels, durations)| {
            let counted = durations.counted();
            let mut row = metric.encode_family(&labels)?;
            row.encode_histogram::<NoLabelSet>(
                counted.seconds,
                counted.count,
                &counted.buckets,
                None,
            )
        })
    }
}

/// What every program says that Prometheus asks, under the names that it has everywhere.
fn of_process(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let began = node.started_at.0 as f64 / 1e3;
    page.gauge(
        "process_start_time_seconds",
        "Start time of the process, in seconds since the Unix epoch",
        began,
    )?;
    let Some((processor, memory)) = usage() else { return Ok(()) };
    let help = "Total user and system CPU time, in seconds";
    page.counters("process_cpu_seconds", help, [([], processor)])?;
    page.gauge("process_resident_memory_bytes", "Resident memory size, in bytes", memory)
}

/// Seconds of processor time, and bytes of memory, as the system says.
fn usage() -> Option<(f64, f64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name stands in parentheses, and may hold anything.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let number = |place: usize| fields.get(place)?.parse::<f64>().ok();
    let ticks = number(11)? + number(12)?;
    let (hertz, bytes) = (rustix::param::clock_ticks_per_second(), rustix::param::page_size());
    Some((ticks / hertz as f64, number(21)? * bytes as f64))
}

fn of_node(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let member = node.member().ok();
    let own = member.and_then(|member| member.peers.member(node.id()));
    let site = own.as_ref().map_or("", |own| &own.site);
    let labels = [
        ("node", node.settings.name.as_str()),
        ("site", site),
        ("version", env!("CARGO_PKG_VERSION")),
    ];
    page.gauges(
        "holdfast_node_info",
        "Name, site and version of this node; always 1",
        [(labels, 1.0)],
    )?;
    let control = member.and_then(|member| member.registry.get(DatabaseId::CONTROL));
    let leads = control.is_some_and(|group| group.role().0 == Role::Leader);
    let help = "Whether this node is the leader of the control group (1 or 0)";
    page.gauge("holdfast_control_leader", help, f64::from(u8::from(leads)))?;
    if let Some(member) = member.filter(|_| own.is_some_and(|own| !own.witness)) {
        let open = member.gate.show(node.id(), false).state() == api::GateState::Open;
        let help = "Whether this node's gate is open, which allows it to serve databases (1 or 0)";
        page.gauge("holdfast_gate_open", help, f64::from(u8::from(open)))?;
    }
    let (requests, bytes) = node.admission.in_use();
    let budget = &node.settings.budget;
    for (name, help, value) in [
        ("holdfast_requests", "Requests in progress", requests),
        (
            "holdfast_requests_limit",
            "Maximum number of requests in progress (budget.requests)",
            budget.requests.into(),
        ),
        ("holdfast_request_bytes", "Total size of the requests in progress, in bytes", bytes),
        (
            "holdfast_request_bytes_limit",
            "Maximum total size of the requests in progress, in bytes (budget.in_flight)",
            budget.in_flight.0,
        ),
        (
            "holdfast_unflushed_bytes",
            "State held in memory and not yet flushed to disk, in bytes",
            node.store.unflushed_bytes(),
        ),
        (
            "holdfast_unflushed_bytes_limit",
            "Maximum size of unflushed state, in bytes (budget.memory)",
            budget.memory.0,
        ),
        (
            "holdfast_disk_reserve_bytes",
            "Free disk space below which writes are rejected, in bytes",
            budget.disk_reserve.0,
        ),
    ] {
        page.gauge(name, help, value as f64)?;
    }
    // Until it was measured nobody knows.
    let space = node.admission.space();
    let free = space.root.iter().map(|root| ([], root.free as f64));
    let help = "Free space on the volume of the data directory, in bytes";
    page.gauges("holdfast_disk_free_bytes", help, free)?;
    let volumes = space.copies.values().map(|it| (it.path.to_string_lossy(), it.free as f64));
    let volumes: Vec<_> = volumes.collect();
    page.gauges(
        "holdfast_volume_free_bytes",
        "Free space on the volume of each directory that holds a copy, in bytes",
        volumes.iter().map(|(path, free)| ([("path", &**path)], *free)),
    )?;
    let ends = node.host.protection().ends;
    let ends = ends.iter().map(|(which, ends)| ([("certificate", *which)], ends.0 as f64 / 1e3));
    page.gauges(
        "holdfast_certificate_end_seconds",
        "Expiry time of a certificate, in seconds since the Unix epoch",
        ends,
    )
}

fn of_seeds(survey: &Survey, page: &mut Page<'_>) -> fmt::Result {
    let seeds = || survey.copies.iter().filter_map(|copy| copy.seed.as_ref());
    let left = |seed: &api::SeedProgress| seed.total_bytes.saturating_sub(seed.bytes);
    page.gauge("holdfast_seeds", "Copies being seeded on this node", seeds().count() as f64)?;
    let left: u64 = seeds().map(left).sum();
    page.gauge(
        "holdfast_seed_left_bytes",
        "Bytes that the copies being seeded on this node have yet to receive",
        left as f64,
    )
}

fn of_calls(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let called = node.calls.durations().map(|(name, durations)| ([("call", name)], durations));
    let called = called.filter(|(_, durations)| durations.counted().count > 0);
    page.durations(
        "holdfast_call_duration_seconds",
        "Duration of front-end requests, in seconds",
        called,
    )?;
    let help = "Time taken to sync log entries to disk, in seconds";
    page.durations("holdfast_fsync_duration_seconds", help, [([], node.store.syncs())])?;
    let help = "Time taken to apply a batch of log entries, in seconds";
    page.durations("holdfast_apply_duration_seconds", help, [([], &node.calls.applied)])
}

fn of_filters(node: &Node, survey: &Survey, page: &mut Page<'_>) -> fmt::Result {
    let failures = node.calls.filter_failures.load(std::sync::atomic::Ordering::Relaxed) as f64;
    let help = "Deliveries whose Sieve script failed, so that the message was kept";
    page.counters("holdfast_filter_failures", help, [([], failures)])?;
    let mut rows = Vec::new();
    for (database, backlogs) in node.outboxes.backlogs() {
        let Some(copy) = survey.copies.iter().find(|it| it.database_id == database.0) else {
            continue;
        };
        let labels =
            ["mail", "lesson"].map(|kind| [("database", &*copy.database_name), ("kind", kind)]);
        rows.extend(labels.into_iter().zip(backlogs));
    }
    let help = "Mail and lessons that wait in the outbox, on the active copy";
    page.gauges(
        "holdfast_outbox_rows",
        help,
        rows.iter().map(|(labels, it)| (*labels, it.rows as f64)),
    )?;
    let ages = rows.iter().map(|(labels, it)| (*labels, it.age_ms as f64 / 1_000.0));
    page.gauges("holdfast_outbox_oldest_seconds", "Age of the oldest of them, in seconds", ages)
}

/// A replaced server can have two queues for a moment, so each name gets the sum.
fn of_queues(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let queues = node.mail_queues();
    let now_ms = node.wall().0;
    let mut servers: BTreeMap<&str, [f64; 3]> = BTreeMap::new();
    for queue in &queues {
        let [messages, bytes, age] = servers.entry(&queue.server).or_default();
        *messages += queue.messages as f64;
        *bytes += queue.bytes as f64;
        let oldest_ms = queue.counts.map(|it| it.oldest_ms).filter(|it| *it > 0).unwrap_or(now_ms);
        *age = age.max(now_ms.saturating_sub(oldest_ms) as f64 / 1_000.0);
    }
    let rows = |at: usize| servers.iter().map(move |(server, it)| ([("server", *server)], it[at]));
    page.gauges("holdfast_queue_messages", "Messages in the queue of a server's Postfix", rows(0))?;
    page.gauges("holdfast_queue_bytes", "Length of those messages", rows(1))?;
    page.gauges("holdfast_queue_oldest_seconds", "Age of the oldest of them, in seconds", rows(2))
}

fn of_databases(node: &Node, survey: &Survey, page: &mut Page<'_>) -> fmt::Result {
    let database = |copy: &api::DatabaseCopy| DatabaseId(copy.database_id);
    // A copy that is built in the place of another has a line of its own in a status.
    let copies: BTreeMap<u64, &api::DatabaseCopy> =
        survey.copies.iter().rev().map(|copy| (copy.database_id, copy)).collect();
    fn name(copy: &api::DatabaseCopy) -> (&'static str, &str) {
        ("database", &copy.database_name)
    }
    let rows = |value: fn(&api::DatabaseCopy) -> u64| {
        copies.values().map(move |copy| ([name(copy)], value(copy) as f64))
    };
    let words: Vec<String> = copies.values().map(|copy| format!("{:?}", copy.status())).collect();
    let status = copies.values().zip(&words);
    let status = status.map(|(copy, word)| ([name(copy), ("status", word.as_str())], 1.0));
    page.gauges(
        "holdfast_copy_status",
        "Status of this node's copy, given as a label; always 1",
        status,
    )?;
    let help = "Entries in the active copy's log that this copy has not yet received";
    page.gauges("holdfast_copy_queue_entries", help, rows(|copy| copy.copy_queue_length))?;
    let help = "Log entries that this copy has received but not yet applied";
    page.gauges("holdfast_replay_queue_entries", help, rows(|copy| copy.replay_queue_length))?;
    of_indexes(copies.values().copied(), page)?;
    of_damage(copies.values().copied(), page)?;
    let known: Vec<_> = copies
        .values()
        .filter_map(|copy| Some((copy.database_name.as_str(), node.calls.known(database(copy))?)))
        .collect();
    let delivered = known.iter().filter(|(name, _)| !["control", "directory"].contains(name));
    let delivered = delivered.map(|(name, of)| ([("database", *name)], of.delivered() as f64));
    page.counters(
        "holdfast_deliveries",
        "Deliveries acknowledged by this node, excluding duplicates",
        delivered,
    )?;
    let elected = known.iter().map(|(name, of)| ([("database", *name)], of.elected() as f64));
    page.counters("holdfast_elections", "Elections won by this node's copy", elected)?;
    let known = known.iter().map(|(name, of)| (*name, &**of));
    let refused = known.chain([("", node.calls.elsewhere())]).flat_map(|(name, of)| {
        let row = move |(reason, count): (dag_api::Reason, u64)| {
            ([("database", name), ("reason", reason.as_str())], count as f64)
        };
        of.refused().map(row)
    });
    let help = "Rejected front-end requests; the database label is empty unless the request was \
                for a database with a copy on this node";
    page.counters("holdfast_refusals", help, refused)
}

/// What is unknown has no series.
fn of_indexes<'a>(
    copies: impl Iterator<Item = &'a api::DatabaseCopy>,
    page: &mut Page<'_>,
) -> fmt::Result {
    let known: Vec<_> = copies
        .filter_map(|copy| Some((("database", copy.database_name.as_str()), copy.index.as_ref()?)))
        .collect();
    let rows = |value: fn(&api::IndexStatus) -> Option<u64>| {
        known.iter().filter_map(move |(name, index)| Some(([*name], value(index)? as f64)))
    };
    let help = "Messages of this copy that are waiting to be indexed";
    page.gauges("holdfast_index_backlog_messages", help, rows(|index| index.backlog_messages))?;
    let sizes = known.iter().flat_map(|(name, index)| {
        [("words", index.word_bytes), ("summaries", index.summary_bytes)]
            .map(|(kind, bytes)| ([*name, ("kind", kind)], bytes as f64))
    });
    page.gauges("holdfast_index_bytes", "Size of this copy's index, in bytes", sizes)?;
    let help = "Whether this copy keeps a word index (1 or 0)";
    let enabled = rows(|index| Some(index.words_enabled.into()));
    page.gauges("holdfast_index_words_enabled", help, enabled)?;
    let help = "Corrupt index files of this copy that were discarded";
    page.counters("holdfast_index_corrupt_files", help, rows(|index| Some(index.corrupt_files)))
}

fn of_damage<'a>(
    copies: impl Iterator<Item = &'a api::DatabaseCopy>,
    page: &mut Page<'_>,
) -> fmt::Result {
    let of_mail = copies.filter(|copy| copy.database_id >= DatabaseId::FIRST_MAILBOX_DATABASE.0);
    let copies: Vec<_> = of_mail.collect();
    let rows = |value: fn(&api::CopyDamage) -> u64| {
        copies.iter().map(move |copy| {
            (
                [("database", copy.database_name.as_str())],
                copy.damage.as_ref().map_or(0, value) as f64,
            )
        })
    };
    let help = "Damaged message bodies of this copy that were repaired";
    page.counters("holdfast_body_repairs", help, rows(|it| it.repairs))?;
    let help = "Bytes that other nodes have sent to repair message bodies of this copy";
    page.counters("holdfast_body_repair_bytes", help, rows(|it| it.fetched_bytes))?;
    let help = "Damaged message bodies of this copy that another copy may still have";
    page.gauges("holdfast_bodies_unrepaired", help, rows(|it| it.unrepaired_bodies))?;
    let help = "Message bodies that this copy has found damaged on every copy";
    page.gauges("holdfast_bodies_lost", help, rows(|it| it.lost_bodies))?;
    let help = "Whether the disk of this copy keeps losing message bodies (1 or 0)";
    page.gauges("holdfast_disk_failing", help, rows(|it| it.disk_failing.into()))
}

fn of_health(survey: &Survey, page: &mut Page<'_>) -> fmt::Result {
    let known = CODES.iter().map(|(code, name, _)| (*name, code.is_error()));
    let all = known.chain(OWN_CODES.map(|name| (name, false)));
    let rows = all.map(|(name, is_error)| {
        let found = survey.warnings.iter().filter(|warning| warning.code == name).count();
        let severity = if is_error { "error" } else { "warning" };
        ([("code", name), ("severity", severity)], found as f64)
    });
    page.gauges(
        "holdfast_health",
        "Number of warnings with this code that `dagctl status` would show on this node",
        rows,
    )
}
