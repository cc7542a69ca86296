//! Who may depend on whom: the graph of ARCHITECTURE.md against `cargo metadata`.
//!
//! Four rules: the pure crates use nothing that could read a clock, a file or a socket; some outside
//! crates have one owner; between our own crates there are only the edges listed here; and the modules of
//! the large ones import each other in no circle. [`homes`] and [`versions`] add what only some files may name.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use cargo_metadata::{DependencyKind, MetadataCommand, Package};

use crate::{homes, layers, sources, versions};

/// Crates whose decisions must be the same on every copy, for ever.
const PURE: [&str; 11] = [
    "mail-index",
    "mail-sieve",
    "enrolment",
    "dag-types",
    "mailbox",
    "active-manager",
    "directory",
    "dac",
    "imap-state",
    "backup-rules",
    "service-health",
];

/// All that a pure crate may use from outside.
const PURE_MAY_USE: [&str; 9] = [
    "blake3",
    "bytes",
    "fixedbitset",
    "hashbrown",
    "memchr",
    "prost",
    "regex-automata",
    "thiserror",
    "xxhash-rust",
];

/// Outside crates that only some of ours may name, so that they can be exchanged there alone.
const OWNERS: &[(&str, &[&str])] = &[
    // The client for S3 has a pool of connections and streams its uploads.
    ("hyper", &["backup-target", "daemon"]),
    ("rcgen", &["certificates"]),
    ("rustls-native-certs", &["certificates"]),
    ("tracing-subscriber", &["daemon", "sim"]),
    ("rusty-s3", &["backup-target"]),
    ("age", &["backup"]),
    ("zstd-safe", &["backup", "compression", "storage"]),
    ("bytesize", &["units"]),
    ("rocksdb", &["storage"]),
    ("openraft", &["replication", "sim"]),
    (
        "clap",
        &[
            "backup-agent",
            "daemon",
            "dag-console",
            "dag-server",
            "dagctl",
            "mail-front",
            "xtask",
            "sim",
            "cluster",
            "history",
            "bench",
            "model",
        ],
    ),
    ("stateright", &["model"]),
];

/// Edges between our own crates, outside of tests. What lies under `chaos-tests/` stands above everything and
/// may use any crate. No crate of this list may use one of those, so no shipped program does.
const EDGES: &[(&str, &[&str])] = &[
    ("credentials", &[]),
    ("backup-target", &["certificates", "files"]),
    ("certificates", &["files"]),
    ("dag-types", &[]),
    ("compression", &[]),
    (
        "backup",
        &["backup-rules", "backup-target", "dag-types", "directory", "files", "mailbox", "units"],
    ),
    ("mailbox", &["dag-types"]),
    ("active-manager", &["dag-types"]),
    ("directory", &["dag-types"]),
    ("dac", &["dag-types"]),
    ("dag-format", &["dag-types"]),
    ("dag-api", &["dag-types"]),
    ("mail-index", &["dag-types"]),
    (
        "mail-import",
        &[
            "certificates",
            "dag-admin",
            "dag-api",
            "dag-client",
            "external-sort",
            "files",
            "mail-mime",
            "mail-sieve",
            "units",
        ],
    ),
    ("mail-mime", &["dag-api"]),
    ("mail-sieve", &["mail-mime"]),
    ("enrolment", &[]),
    ("external-sort", &[]),
    ("fair-queue", &[]),
    ("files", &[]),
    ("imap-state", &[]),
    ("service-health", &[]),
    ("daemon", &["certificates", "dag-api", "files", "units"]),
    ("units", &[]),
    (
        "mail-front",
        &[
            "certificates",
            "credentials",
            "daemon",
            "dag-api",
            "dag-client",
            "dag-types",
            "files",
            "imap-state",
            "mail-mime",
            "mail-sieve",
            "units",
        ],
    ),
    ("storage", &["dag-format", "dag-types"]),
    ("seeding", &["dag-format", "dag-types", "storage"]),
    ("replication", &["dac", "dag-api", "dag-format", "dag-types", "seeding", "storage"]),
    ("dag-client", &["dag-api", "dag-types", "fair-queue"]),
    (
        "dag-admin",
        &[
            "active-manager",
            "dag-api",
            "dag-client",
            "dag-types",
            "directory",
            "files",
            "mailbox",
            "units",
        ],
    ),
    ("local-cluster", &["certificates", "dag-admin", "files", "units"]),
    (
        "dag-console",
        &[
            "active-manager",
            "certificates",
            "credentials",
            "daemon",
            "dag-admin",
            "dag-api",
            "dag-client",
            "dag-types",
            "files",
            "service-health",
            "units",
        ],
    ),
    (
        "dagctl",
        &[
            "active-manager",
            "backup",
            "backup-restore",
            "backup-target",
            "certificates",
            "credentials",
            "daemon",
            "dag-admin",
            "dag-api",
            "dag-client",
            "dag-types",
            "directory",
            "enrolment",
            "external-sort",
            "files",
            "local-cluster",
            "mail-import",
            "mail-mime",
            "mailbox",
            "units",
        ],
    ),
    (
        "dag-node",
        &[
            "active-manager",
            "compression",
            "dac",
            "dag-api",
            "dag-format",
            "dag-types",
            "directory",
            "fair-queue",
            "imap-state",
            "mail-index",
            "mail-mime",
            "mailbox",
            "replication",
            "seeding",
            "storage",
            "units",
        ],
    ),
    (
        "dag-leader",
        &[
            "active-manager",
            "dac",
            "dag-api",
            "dag-format",
            "dag-node",
            "dag-types",
            "directory",
            "mailbox",
            "replication",
            "seeding",
        ],
    ),
    (
        "admin-service",
        &[
            "active-manager",
            "compression",
            "dag-api",
            "dag-leader",
            "dag-node",
            "dag-types",
            "directory",
            "mailbox",
            "replication",
            "storage",
        ],
    ),
    (
        "mailbox-service",
        &[
            "active-manager",
            "dag-api",
            "dag-node",
            "dag-types",
            "directory",
            "fair-queue",
            "imap-state",
            "mail-index",
            "mail-mime",
            "mail-sieve",
            "mailbox",
            "replication",
            "storage",
        ],
    ),
    (
        "dag-server",
        &[
            "active-manager",
            "admin-service",
            "certificates",
            "daemon",
            "dag-api",
            "dag-leader",
            "dag-node",
            "dag-types",
            "directory",
            "files",
            "mailbox",
            "mailbox-service",
            "replication",
            "seeding",
            "storage",
        ],
    ),
    ("backup-rules", &["dag-types", "mailbox"]),
    (
        "backup-restore",
        &[
            "backup",
            "backup-target",
            "dag-admin",
            "dag-api",
            "dag-client",
            "dag-types",
            "directory",
            "external-sort",
            "mailbox",
        ],
    ),
    (
        "backup-agent",
        &[
            "backup",
            "backup-rules",
            "backup-target",
            "compression",
            "daemon",
            "dag-admin",
            "dag-api",
            "dag-client",
            "dag-types",
            "directory",
            "files",
            "mailbox",
            "storage",
            "units",
        ],
    ),
    ("xtask", &[]),
];

/// Every broken rule, in words.
pub fn problems(root: &Path) -> anyhow::Result<Vec<String>> {
    let metadata = MetadataCommand::new()
        .manifest_path(root.join("Cargo.toml"))
        .no_deps()
        .exec()
        .context("read cargo metadata")?;
    let ours: BTreeSet<&str> = metadata.packages.iter().map(|p| p.name.as_str()).collect();
    let mut problems = homes::problems(root)?;
    problems.extend(versions::problems(root)?);
    for package in &metadata.packages {
        problems.extend(foreign_use(package, &ours));
        problems.extend(unlisted_edges(package, &ours));
    }
    let code = sources::product_code(root)?;
    problems.extend(code.iter().filter_map(|(name, code)| layers::misplaced_methods(name, code)));
    for (name, order) in layers::LAYERED {
        problems.extend(layers::problems(
            &root.join("crates").join(name).join("src"),
            name,
            order,
        )?);
    }
    for name in PURE {
        problems.extend(impure_source(&root.join("crates").join(name).join("src"), name)?);
    }
    Ok(problems)
}

/// What the package names under `[dependencies]`.
fn normal(package: &Package) -> impl Iterator<Item = &str> {
    let normal = package.dependencies.iter().filter(|d| d.kind == DependencyKind::Normal);
    normal.map(|dependency| dependency.name.as_str())
}

fn foreign_use(package: &Package, ours: &BTreeSet<&str>) -> Vec<String> {
    let name = package.name.as_str();
    let pure = PURE.contains(&name);
    let outside = normal(package).filter(|used| !ours.contains(used));
    outside
        .filter_map(|used| {
            if pure && !PURE_MAY_USE.contains(&used) {
                return Some(format!("{name} is pure and may not use {used}"));
            }
            let owners = OWNERS.iter().find(|(owned, _)| *owned == used)?.1;
            let allowed = owners.contains(&name);
            (!allowed).then(|| format!("{name} names {used}, which belongs to {owners:?}"))
        })
        .collect()
}

fn unlisted_edges(package: &Package, ours: &BTreeSet<&str>) -> Vec<String> {
    let name = package.name.as_str();
    let Some((_, allowed)) = EDGES.iter().find(|(from, _)| *from == name) else {
        let is_for_tests = package.manifest_path.iter().nth_back(2) == Some("chaos-tests");
        return Vec::from_iter((!is_for_tests).then(|| format!("{name} is missing from EDGES")));
    };
    normal(package)
        .filter(|used| ours.contains(used) && !allowed.contains(used))
        .map(|used| format!("{name} may not use {used}: a new edge needs docs/internals/design.md"))
        .collect()
}

/// A pure crate is `no_std` outside of its tests, so that the compiler itself refuses clocks, files,
/// threads and unordered maps.
fn impure_source(folder: &Path, name: &str) -> anyhow::Result<Vec<String>> {
    let library = std::fs::read_to_string(folder.join("lib.rs"))
        .with_context(|| format!("read {name}'s lib.rs"))?;
    let mut problems = Vec::new();
    for needed in ["#![no_std]", "#![forbid(unsafe_code)]"] {
        if !library.contains(needed) {
            problems.push(format!("{name} is pure and must say {needed}"));
        }
    }
    let lines: Vec<&str> = library.lines().collect();
    for (at, line) in lines.iter().enumerate() {
        let for_tests = at > 0 && lines[at - 1].trim() == "#[cfg(test)]";
        if line.trim().starts_with("extern crate std") && !for_tests {
            problems.push(format!("{name} is pure and may use std in its tests only"));
        }
    }
    Ok(problems)
}
