//! Only the state machines, the readers of stored data and the upgrade modules know versions that no longer serve.

use std::path::Path;

use crate::sources;

/// The files and directories below `crates/` that may name such a version.
const HOMES: &[&str] = &[
    // The state machines.
    "active-manager/src/control/",
    "directory/src/",
    "mailbox/src/",
    // The readers of stored data.
    "dag-format/src/",
    "dag-types/src/",
];

/// The members of `DagVersion` that any file may name.
const CURRENT: &[&str] = &[
    "SERVING",
    "RETENTION_FOR_ALL",
    "SPOOL",
    "MERGED_REVOCATIONS",
    "PAIRING",
    "TWO_DISKS",
    "NAMED_CONFLICTS",
    "RECORDED_RIGHTS",
    "SENDING",
    "of",
];

/// Describes every older version that product code names outside its homes.
pub fn problems(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for (name, code) in sources::product_code(root)? {
        problems.extend(misplaced_versions(&name, &code));
    }
    Ok(problems)
}

fn misplaced_versions(name: &str, code: &str) -> Vec<String> {
    if name.ends_with("/upgrade.rs") || HOMES.iter().any(|home| name.starts_with(home)) {
        return Vec::new();
    }
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let following = |prefix: &'static str| {
        let rests = code.split(prefix).skip(1);
        rests.filter_map(move |rest| rest.split(|letter| !is_word(letter)).next())
    };
    let names = following("DagVersion::").filter(|member| !CURRENT.contains(member));
    let numbers = following("DagVersion(").filter(|number| number.parse::<u32>().is_ok());
    let describe = |version| {
        format!(
            "crates/{name} names the DAG version {version}; assume DagVersion::SERVING, or move \
             the code to upgrade.rs"
        )
    };
    names.chain(numbers).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_version_is_rejected_outside_its_homes() {
        let count = |name, code| misplaced_versions(name, code).len();
        let older = "found < DagVersion::ACCOUNTS || found == DagVersion(2)";
        assert_eq!(count("dagctl/src/main.rs", older), 2);
        assert_eq!(count("active-manager/src/lint.rs", older), 2);
        assert_eq!(count("active-manager/src/control/apply.rs", older), 0);
        assert_eq!(count("dag-node/src/upgrade.rs", older), 0);
        let current = "DagVersion::of(stored) >= DagVersion::SERVING.max(DagVersion(asked))";
        assert_eq!(count("dagctl/src/main.rs", current), 0);
    }
}
