//! A history that is at all of its limits, written as the files of a console.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;

use jiff::Timestamp;
use local_cluster::LocalCluster;
use serde_json::{Value, json};

const DAY: u64 = 86_400;
const SOURCES: usize = 48;
const NODES: usize = 16;
/// The kind of file, the length of a step, and the time that is kept.
const TIERS: [(&str, u64, u64); 3] =
    [("seconds", 10, DAY / 4), ("minutes", 300, 50 * DAY), ("days", DAY, 397 * DAY)];
const EVENTS: u64 = 100_000;
const NOTES: u64 = 5_000;
/// The oldest event is about this one, so a search for it has to pass all others.
pub const OLDEST: &str = "retired-node";

/// Writes the history below a console's directory. The cluster's own nodes are among its sources.
pub fn fill(directory: &Path, cluster: &LocalCluster) -> anyhow::Result<()> {
    let directory = directory.join("history");
    fs::create_dir_all(&directory)?;
    let now = Timestamp::now().as_second() as u64;
    let sources = sources(cluster);
    for (kind, step, kept) in TIERS {
        let end = now - now % step;
        let rows = (end - kept..end).step_by(step as usize).flat_map(|time| {
            sources.iter().zip(0..).map(move |((source, measures), place)| {
                let value = |measure| (scatter(time + place * 8 + measure) % 9_999) as f64 / 1e3;
                let values: Vec<f64> = (0..*measures).map(value).collect();
                (time, json!({"of": source, "time": time, "covered": step, "values": values}))
            })
        });
        write(&directory, kind, rows)?;
    }
    let start = now - 390 * DAY;
    let events = (0..EVENTS).map(|number| event(number, start + number * 330));
    write(&directory, "events", events)?;
    write(&directory, "notes", (0..NOTES).map(|number| note(number, start + number * 6_600)))
}

/// Each source, and the number of its measures.
fn sources(cluster: &LocalCluster) -> Vec<(Value, u64)> {
    let absent = (cluster.nodes().len()..NODES).map(|number| format!("former{number}"));
    let nodes = cluster.names().into_iter().chain(absent).map(|name| (json!({"node": name}), 8));
    let mut sites: Vec<_> =
        cluster.nodes().iter().map(|it| (json!({"site": it.site}), 1)).collect();
    sites.dedup();
    let gateways = (1..).map(|number| (json!({"gateway": format!("gateway{number}")}), 4));
    [(json!("dag"), 1)]
        .into_iter()
        .chain(sites)
        .chain(nodes)
        .chain(gateways)
        .take(SOURCES)
        .collect()
}

/// Its text has about 100 bytes, so the archive reaches the limits on number and size together.
fn event(number: u64, time: u64) -> (u64, Value) {
    let random = scatter(number);
    let object = match number {
        ..1_000 => format!("node {OLDEST}"),
        _ => format!("mailbox {random:016x} in DB{}", random % 500),
    };
    let event = json!({
        "time_ms": time * 1_000, "lineage": "1.aa", "index": number + 1, "digest": random,
        "who": format!("person{}", random % 40), "role": "support", "action": "view mailbox",
        "from": format!("192.0.2.{}", random % 250), "object": object,
        "reason": format!("Ticket {}", random % 1_000_000), "outcome": "done",
    });
    (time, event)
}

/// It has the greatest length that is allowed.
fn note(number: u64, time: u64) -> (u64, Value) {
    let text: String = (0..100).map(|at| format!("{:09} ", scatter(number + at) >> 35)).collect();
    let id = format!("00000000-0000-4000-8000-{number:012}");
    let time_ms = time * 1_000;
    (time, json!({"id": id, "time_ms": time_ms, "who": "on-call", "console": "beta", "text": text}))
}

fn scatter(number: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The records come in the order of their times.
fn write(
    directory: &Path,
    kind: &str,
    records: impl Iterator<Item = (u64, Value)>,
) -> anyhow::Result<()> {
    let mut records = records.peekable();
    while let Some(day) = records.peek().map(|(time, _)| time / DAY) {
        let date = Timestamp::from_second((day * DAY) as i64)?.strftime("%Y-%m-%d");
        let mut file = BufWriter::new(File::create(directory.join(format!("{kind}-{date}.log")))?);
        while let Some((_, record)) = records.next_if(|(time, _)| time / DAY == day) {
            let document = record.to_string();
            writeln!(file, "{:08x} {document}", crc32fast::hash(document.as_bytes()))?;
        }
        file.flush()?;
    }
    Ok(())
}
