//! Calls that product code may make only in listed files, so that each mechanism has one version.

use std::path::Path;

use crate::sources;

/// Each call, what to use instead, and the files below `crates/` that may make it.
const HOMES: &[(&str, &str, &[&str])] = &[
    ("toml::from_str", "files::read_toml", &["files/src/read.rs"]),
    ("Arguments::parse()", "daemon::parse_arguments", &[]),
    ("toml::from_slice", "files::read_toml", &[]),
    (
        "fs::rename",
        "files::replace",
        &[
            "storage/src/disk/real.rs",
            // These publish, rotate or claim a file, and replace no content.
            "backup-target/src/directory.rs",
            "dag-server/src/journal.rs",
            "dagctl/src/command/mail/export/staging.rs",
            "local-cluster/src/subnet.rs",
        ],
    ),
];

/// Describes every such call outside its homes. Tests and `xtask` itself may make any call.
pub fn problems(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for (name, code) in sources::product_code(root)? {
        problems.extend(misplaced_calls(&name, &code));
    }
    Ok(problems)
}

fn misplaced_calls(name: &str, code: &str) -> Vec<String> {
    let misplaced =
        HOMES.iter().filter(|(call, _, homes)| code.contains(call) && !homes.contains(&name));
    misplaced
        .map(|(call, instead, _)| format!("crates/{name} calls {call}; use {instead}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_product_code_outside_a_home_is_rejected() {
        let call = "toml::from_str(text)";
        assert_eq!(misplaced_calls("dagctl/src/main.rs", call).len(), 1);
        assert!(misplaced_calls("files/src/read.rs", call).is_empty());
    }
}
