//! The documents lead somewhere: links between them with their anchors, paths and tests in backticks, and a row for
//! each reason of an error. Every page is in the table of contents, and the README's figures are the measured ones.

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::sources::{self, read};

pub const BENCHMARKS: &str = "docs/reference/benchmarks.md";
/// The start of a page that only keeps a path alive which a released program prints.
const POINTER: &str = "# This page has moved\n";

/// Every dead link, missing file and missing test, in words.
pub fn problems(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    let functions = functions(root)?;
    let contents = links(&read(root, "docs/SUMMARY.md")?);
    for (name, text) in sources::below(root, &["docs", "cluster-configs"], &["md"])? {
        if is_unlisted(&name, &text, &contents) {
            problems.push(format!("{name}: docs/SUMMARY.md does not list this page"));
        }
        for link in links(&text) {
            if let Some(problem) = broken(&link, &root.join(&name))? {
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
    problems.extend(missing_pages(root)?);
    let (readme, benchmarks) = (read(root, "README.md")?, read(root, BENCHMARKS)?);
    for figure in unmeasured(&readme, &benchmarks)? {
        problems.push(format!("README.md: the figure {figure} is not in {BENCHMARKS}"));
    }
    Ok(problems)
}

/// Whether a page of the manual would be missing from the book.
fn is_unlisted(name: &str, text: &str, contents: &[String]) -> bool {
    name.strip_prefix("docs/").is_some_and(|page| {
        page != "SUMMARY.md" && !text.starts_with(POINTER) && !contents.iter().any(|it| it == page)
    })
}

/// The paths of pages that any tracked file mentions, and that do not exist.
fn missing_pages(root: &Path) -> anyhow::Result<Vec<String>> {
    let search = ["grep", "-I", "--only-matching", "--no-color", "-E", r"docs/[A-Za-z0-9/_-]+\.md"];
    let output = Command::new("git").args(search).current_dir(root).output().context("run git")?;
    ensure!(output.status.success(), "git grep: {}", String::from_utf8_lossy(&output.stderr));
    let found = String::from_utf8_lossy(&output.stdout);
    let mentions = found.lines().filter_map(|line| line.rsplit_once(':'));
    let missing = mentions.filter(|(_, page)| !root.join(page).exists());
    Ok(missing.map(|(file, page)| format!("{file}: there is no {page}")).collect())
}

/// The numbers in the README's section on performance that the benchmarks do not have.
fn unmeasured<'a>(readme: &'a str, benchmarks: &str) -> anyhow::Result<Vec<&'a str>> {
    let (_, rest) =
        readme.split_once("\n## Performance\n").context("README.md has no section Performance")?;
    let section = rest.split("\n## ").next().unwrap_or(rest);
    let measured: HashSet<_> = numbers(benchmarks).collect();
    Ok(numbers(section).filter(|number| !measured.contains(number)).collect())
}

fn numbers(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_digit() && c != ',' && c != '.');
    words.map(|word| word.trim_matches([',', '.'])).filter(|word| !word.is_empty())
}

/// Whoever meets an error at night looks up its reason: each one has a row.
fn unexplained_reasons(root: &Path) -> anyhow::Result<Vec<String>> {
    let reasons = read(root, "crates/dag-api/src/reason.rs")?;
    let page = read(root, "docs/reference/errors.md")?;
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

/// The names of all functions of the repository, tests among them.
fn functions(root: &Path) -> anyhow::Result<HashSet<String>> {
    let mut names = HashSet::new();
    for (_, text) in sources::below(root, &["crates", "chaos-tests"], &["rs"])? {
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
    fn a_page_is_listed_or_points_to_its_successor() {
        let contents = links("- [Users](users.md)");
        assert!(is_unlisted("docs/tls.md", "# TLS\n", &contents));
        assert!(!is_unlisted("docs/tls.md", POINTER, &contents));
        for name in ["docs/users.md", "docs/SUMMARY.md", "README.md"] {
            assert!(!is_unlisted(name, "# Title\n", &contents), "{name}");
        }
    }

    #[test]
    fn a_page_that_a_tracked_file_mentions_must_exist() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("docs")).unwrap();
        std::fs::write(root.path().join("docs/tls.md"), "").unwrap();
        std::fs::write(root.path().join("unit"), "file:/usr/docs/users.md, docs/tls.md").unwrap();
        for words in [["init", "--quiet"], ["add", "."]] {
            assert!(Command::new("git").args(words).current_dir(&root).status().unwrap().success());
        }
        assert_eq!(missing_pages(root.path()).unwrap(), ["unit: there is no docs/users.md"]);
    }

    #[test]
    fn a_figure_of_the_readme_is_a_whole_number_of_the_benchmarks() {
        let readme = "1.95\n## Performance\n3,660 at 4 KB, 1,700, and 39.\n## Limits\n7 GB";
        assert_eq!(unmeasured(readme, "| 4 KB | 3,660 | 1,503 | 0.39 |").unwrap(), ["1,700", "39"]);
        assert!(unmeasured("## Speed\n4,400", "").is_err());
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
