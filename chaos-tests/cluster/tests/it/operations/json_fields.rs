//! The JSON that scripts read keeps its fields and their types. New fields may be added.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::{ask, setup};
use serde_json::Value;
use testkit::scratch::Scratch;

/// A JSON pointer to an object, and its fields as `NAME:TYPE`. A type that ends in `?` may be null.
type Fields = (&'static str, &'static str);

const COPY: &str = "database:string node:string status:string voter:bool \
    activation_preference:number copy_queue_length:number? replay_queue_length:number? \
    copy_queue_ms:number? replay_queue_ms:number? last_log_index:number applied_index:number \
    term:number generation:number replica_id:number age_ms:number message:string seed:object? \
    scrub:object? folder:string? erasure:object? index:object?";
const DATABASE: &str = "database_id:number name:string active:string copies:array voters:array \
    generation:number survive:string?";

const STATUS: [Fields; 5] = [
    (
        "",
        "healthy:bool starting:bool answered_by:string state:string age_ms:number \
         dag_name:string dag_id:string lineage_epoch:number control_leader:string \
         control_voters:array failure_tolerance:number nodes:array databases:array copies:array \
         witness_logs:array backups:array warnings:array message:string",
    ),
    (
        "/nodes/0",
        "node_id:number name:string site:string witness:bool reachable:bool last_heard_ms:number \
         gate:string active_copies:number copies:number boot_counter:number insecure:bool \
         clients:string maintenance:string starting:bool version:string commit:string",
    ),
    ("/databases/0", DATABASE),
    ("/copies/0", COPY),
    ("/warnings/0", "code:string severity:string message:string node:string?"),
];
const SITES: [Fields; 2] = [
    (
        "/0",
        "site:string state:string active_databases:number copies:number whole_copies:number \
         without_whole_copy:array nodes:number silent_nodes:array if_lost:object? missing:array \
         merged:object",
    ),
    (
        "/0/merged",
        "pending:array messages:number changes:number conflicts:object \
         unlisted_mailboxes:number unreadable:array interrupted:bool has_report:bool \
         kept_copies:array",
    ),
];
const OPERATIONS: [Fields; 2] = [
    (
        "/0",
        "operation:number parent:number? kind:string object:string state:string plan:string \
         who:string reason:string began:string ended:string took_ms:number outcome:string \
         steps:array",
    ),
    (
        "/0/steps/0",
        "step:number control_term:number node_id:number what:string began:string ended:string \
         succeeded:bool outcome:string",
    ),
];
const COMPRESSION: [Fields; 2] = [
    ("", "applied:bool complete:bool bodies:number plain_bytes:number stored_bytes:number?"),
    (
        "/databases/0",
        "database:string bodies:number plain_bytes:number stored_bytes:number? problem:string?",
    ),
];
const ERASURE: [Fields; 4] = [
    ("", "applied:bool complete:bool removed_databases:array? snapshots:array warnings:array"),
    ("/databases/0", "database:string problem:string?"),
    (
        "/databases/0/spared",
        "held_mailboxes:number deleted_mailboxes:number recoverable_messages:number \
         moved_mailboxes:number",
    ),
    ("/databases/0/nodes/0", "node:string state:string detail:string trash_copies:number?"),
];
const REINDEXING: [Fields; 3] = [
    ("", "database:string complete:bool"),
    ("/copies/0", "node:string state:string problem:string?"),
    (
        "/copies/0/index",
        "words_enabled:bool backlog_messages:number? word_bytes:number summary_bytes:number \
         corrupt_files:number obstacle:string?",
    ),
];
const EVENT: &str = "index:number time:string? who:string from:string action:string \
    object:string accepted:bool reason:string who_named:string object_named:string role:string \
    change:string outcome_unknown:bool";

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn expect_fields(command: &str, answer: &Value, objects: &[Fields]) -> anyhow::Result<()> {
    for (pointer, fields) in objects {
        for field in fields.split_whitespace() {
            let (name, wanted) = field.split_once(':').context("NAME:TYPE")?;
            let path = format!("{pointer}/{name}");
            let found = answer.pointer(&path).map_or("missing", type_of);
            let may_be_null = wanted.ends_with('?') && found == "null";
            ensure!(
                found == wanted.trim_end_matches('?') || may_be_null,
                "dagctl {command}: {path} is {found}, not {wanted}: {answer:#}"
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_json_of_the_overviews_keeps_its_fields() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    cluster.dagctl(["db", "move", "DB1", "--to", &ask::passive(&cluster, "DB1")?])?;
    expect_fields("status", &ask::wait_healthy(&cluster, Duration::from_secs(60))?, &STATUS)?;
    let commands: [(&str, &[Fields]); 8] = [
        ("copies", &[("/0", COPY)]),
        ("db list", &[("/0", DATABASE)]),
        ("site status", &SITES),
        ("ops", &OPERATIONS),
        ("events", &[("/0", EVENT)]),
        ("db compress", &COMPRESSION),
        ("db erase DB1 --apply", &ERASURE),
        ("db reindex DB1", &REINDEXING),
    ];
    for (command, objects) in commands {
        expect_fields(command, &ask::json(&cluster, command)?, objects)?;
    }
    Ok(())
}
