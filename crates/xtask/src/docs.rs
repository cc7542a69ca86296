//! The documents lead somewhere: links between them with their anchors, paths and tests in backticks, and a row for
//! each reason of an error.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// Every dead link, missing file and missing test, in words.
pub fn problems(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    let functions = functions(root)?;
    for document in documents(root)? {
        let text = std::fs::read_to_string(&document)
            .with_context(|| format!("read {}", document.display()))?;
        let name = document.strip_prefix(root).unwrap_or(&document).display().to_string();
        for link in links(&text) {
            if let Some(problem) = broken(&link, &document)? {
                problems.push(format!("{name}: broken link {link}: {problem}"));
            }
        }
        for path in named_paths(&text) {
            if !root.join(path).exists() {
                problems.push(format!("{name}: there is no {path}"));
            }
        }
        for test in named_tests(&text) {
            if !functions.contains(test) {
                problems.push(format!("{name}: there is no test {test}"));
            }
        }
    }
    problems.extend(unexplained_reasons(root)?);
    Ok(problems)
}

/// Whoever meets an error at night looks up its reason: each one has a row.
fn unexplained_reasons(root: &Path) -> anyhow::Result<Vec<String>> {
    let read = |path: &str| {
        std::fs::read_to_string(root.join(path)).with_context(|| format!("read {path}"))
    };
    let (reasons, page) =
        (read("crates/dag-api/src/reason.rs")?, read("docs/reference/errors.md")?);
    let names = reasons.lines().filter_map(name_of_reason);
    let missing = names.filter(|name| !page.contains(&format!("\n| `{name}` |")));
    Ok(missing.map(|name| format!("docs/reference/errors.md: no row for {name}")).collect())
}

/// The name on the wire in a line like `NoQuorum = "NO_QUORUM", Unavailable, Elsewhere;`.
fn name_of_reason(line: &str) -> Option<&str> {
    let (_, rest) = line.trim().strip_suffix(';')?.split_once(" = \"")?;
    let (name, code) = rest.split_once("\", ")?;
    let known = name.chars().all(|c| c == '_' || c.is_ascii_uppercase());
    (known && !code.is_empty()).then_some(name)
}

/// The Markdown files at the top, and below `docs/` and `cluster-configs/`.
fn documents(root: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    for top in ["docs", "cluster-configs"] {
        collect(&root.join(top), "md", &mut found)?;
    }
    found.sort();
    Ok(found)
}

/// The files below a folder with this extension.
pub fn collect(folder: &Path, wanted: &str, found: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, wanted, found)?;
        } else if path.extension().is_some_and(|extension| extension == wanted) {
            found.push(path);
        }
    }
    Ok(())
}

/// The names of all functions of the repository, tests among them.
fn functions(root: &Path) -> anyhow::Result<HashSet<String>> {
    let mut sources = Vec::new();
    for top in ["crates", "chaos-tests"] {
        collect(&root.join(top), "rs", &mut sources)?;
    }
    let mut names = HashSet::new();
    for source in sources {
        let text = std::fs::read_to_string(&source)
            .with_context(|| format!("read {}", source.display()))?;
        for after in text.split("fn ").skip(1) {
            names.insert(after.chars().take_while(|&c| is_of_name(c)).collect());
        }
    }
    Ok(names)
}

fn markdown(text: &str) -> Parser<'_> {
    Parser::new_ext(text, Options::ENABLE_TABLES)
}

/// The targets of links and images inside the repository, with their anchors.
fn links(text: &str) -> Vec<String> {
    let target = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => Some(dest_url),
        _ => None,
    };
    let targets = markdown(text).filter_map(target).map(|target| target.into_string());
    targets.filter(|target| !target.contains([':', '@'])).collect()
}

/// Why a link in this document is broken, if it is.
fn broken(link: &str, document: &Path) -> anyhow::Result<Option<&'static str>> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { document.to_owned() } else { document.with_file_name(path) };
    if !target.exists() {
        return Ok(Some("the file does not exist"));
    }
    if anchor.is_empty() || target.extension().is_none_or(|extension| extension != "md") {
        return Ok(None);
    }
    let text =
        std::fs::read_to_string(&target).with_context(|| format!("read {}", target.display()))?;
    Ok((!anchors(&text).contains(anchor)).then_some("the page has no such heading"))
}

/// The anchors that GitHub and mdBook give to a page's headings. A repeated heading gets a number.
fn anchors(text: &str) -> HashSet<String> {
    let mut anchors = HashSet::new();
    let mut title = String::new();
    for event in markdown(text) {
        match event {
            Event::Start(Tag::Heading { .. }) => title.clear(),
            Event::Text(text) | Event::Code(text) => title.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut first = title.trim().to_lowercase().replace(' ', "-");
                first.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
                let (mut anchor, mut repeats) = (first.clone(), 0);
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{first}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

/// Words in backticks that can only be files of this repository.
fn named_paths(text: &str) -> Vec<&str> {
    const TOPS: [&str; 5] = ["crates/", "chaos-tests/", "proto/", "docs/", "cluster-configs/"];
    text.split('`')
        .skip(1)
        .step_by(2)
        .filter(|word| TOPS.iter().any(|top| word.starts_with(top)))
        .filter(|word| !word.contains([' ', '*', '<', '{', '\n']))
        .collect()
}

/// Words in backticks that can only be tests: their names are sentences. Metric names are just as long.
fn named_tests(text: &str) -> Vec<&str> {
    let sentence = |word: &&str| word.matches('_').count() >= 4 && word.chars().all(is_of_name);
    text.split('`')
        .skip(1)
        .step_by(2)
        .filter(sentence)
        .filter(|word| !word.starts_with("holdfast_"))
        .collect()
}

fn is_of_name(character: char) -> bool {
    character == '_' || character.is_ascii_lowercase() || character.is_ascii_digit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_inside_the_repository_are_followed() {
        let text = "[a](b.md#c) [d](https://e) [f](#g) `[h](i)` [j][k]\n\n[k]: l.md";
        assert_eq!(links(text), ["b.md#c", "#g", "l.md"]);
    }

    #[test]
    fn a_link_needs_its_file_and_its_heading() {
        let folder = tempfile::tempdir().unwrap();
        let page = folder.path().join("a.md");
        let text = "# RPO, and `db reform`?\n## Steps\n## Steps\n```sh\n# comment\n```\n";
        std::fs::write(&page, text).unwrap();
        for link in ["a.md", "a.md#rpo-and-db-reform", "#steps", "#steps-1"] {
            assert_eq!(broken(link, &page).unwrap(), None, "{link}");
        }
        for link in ["b.md", "a.md#rpo", "#Steps", "#steps-2", "#comment"] {
            assert!(broken(link, &page).unwrap().is_some(), "{link}");
        }
    }

    #[test]
    fn a_path_is_a_word_in_backticks_below_a_known_folder() {
        let text = "see `crates/mailbox/src/apply.rs` and `cargo test` and `crates/*/src`";
        assert_eq!(named_paths(text), ["crates/mailbox/src/apply.rs"]);
    }

    #[test]
    fn a_test_is_a_sentence_in_backticks() {
        let text = "`a_b_c_d_e` and `the_name_of_things` and `A_b_c_d_e` and `x/a_b_c_d_e` and `holdfast_b_c_d_e`";
        assert_eq!(named_tests(text), ["a_b_c_d_e"]);
    }

    #[test]
    fn a_reason_is_read_from_its_line() {
        let line = "    NoQuorum = \"NO_QUORUM\", Unavailable, Elsewhere;";
        assert_eq!(name_of_reason(line), Some("NO_QUORUM"));
        assert_eq!(name_of_reason("pub const DOMAIN: &str = \"holdfast\";"), None);
    }
}
