//! The files that the checks read.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

/// The text of a file of the repository.
pub fn read(root: &Path, name: &str) -> anyhow::Result<String> {
    fs::read_to_string(root.join(name)).with_context(|| format!("read {name}"))
}

/// The name and the text of each file with one of these extensions below these directories, in the order of the
/// names. The Markdown files at the top are included if `md` is among the extensions.
pub fn below(
    root: &Path,
    tops: &[&str],
    extensions: &[&str],
) -> anyhow::Result<Vec<(String, String)>> {
    let (mut open, mut found) = (vec![root.to_owned()], Vec::new());
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            let name = path.strip_prefix(root)?.display().to_string();
            let is_inside = directory != root || tops.contains(&&*name) || name.ends_with(".md");
            let is_wanted =
                path.extension().is_some_and(|it| extensions.iter().any(|wanted| it == *wanted));
            if is_inside && path.is_dir() {
                open.push(path);
            } else if is_inside && is_wanted {
                found.push((name.clone(), read(root, &name)?));
            }
        }
    }
    found.sort();
    Ok(found)
}

/// The shipped Rust files by their paths below `crates/`, each without its comments and tests.
pub fn product_code(root: &Path) -> anyhow::Result<Vec<(String, String)>> {
    let mut files = Vec::new();
    for (name, text) in below(root, &["crates"], &["rs"])? {
        let name = &name["crates/".len()..];
        let is_test = ["/tests/", "/tests.rs", "_test.rs"].iter().any(|it| name.contains(it));
        if !is_test && !name.starts_with("xtask/") {
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let code = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
            files.push((name.to_owned(), code));
        }
    }
    Ok(files)
}
