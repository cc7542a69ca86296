//! Every command that a text names exists: a person at night types what the error said.
//!
//! The page `docs/reference/commands.md` is what the command line says of itself, and a test of `dagctl` holds
//! the two together; here all other texts are held to the page: documents, and strings and comments
//! of the sources, wherever `dagctl` stands right behind a quotation mark or a backtick, or begins a
//! line of a document's code. This check knows only names, because strings in the sources have
//! placeholders. `dagctl`'s own tests also parse the documents' command lines in full.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::sources;

const PAGE: &str = "docs/reference/commands.md";
const TOPS: [&str; 7] =
    ["crates", "chaos-tests", "docs", "proto", "tools", "cluster-configs", "packaging"];
const TEXTS: [&str; 7] = ["rs", "md", "proto", "toml", "sh", "py", "go"];
/// The checks' own examples are no advice to anybody.
const EXEMPT: [&str; 3] = ["crates/xtask/src/commands.rs", "crates/dagctl/src/docs_test.rs", PAGE];

/// Commands with their options, as the page has them.
struct Known {
    commands: BTreeMap<String, BTreeSet<String>>,
    everywhere: BTreeSet<String>,
}

/// Every command that is named and does not exist, in words.
pub fn problems(root: &Path) -> anyhow::Result<Vec<String>> {
    let known = Known::of(&sources::read(root, PAGE)?);
    let mut problems = Vec::new();
    let texts = sources::below(root, &TOPS, &TEXTS)?;
    for (name, text) in texts.iter().filter(|(name, _)| !EXEMPT.contains(&name.as_str())) {
        for line in named(text, name.ends_with(".md")) {
            if let Some(problem) = known.problem(&line) {
                problems.push(format!("{name}: `dagctl {line}`: {problem}"));
            }
        }
    }
    Ok(problems)
}

/// What stands behind each `dagctl` that is meant to be typed, up to where the words end.
fn named(text: &str, document: bool) -> Vec<String> {
    let mut found = Vec::new();
    for (at, _) in text.match_indices("dagctl ") {
        let before = &text[..at];
        let typed = before.ends_with(['`', '"'])
            || (document && (before.ends_with('\n') || before.ends_with("$ ")));
        if typed {
            let end = if document { &['`', '\n'][..] } else { &['`', '"'][..] };
            let rest = &text[at + "dagctl ".len()..];
            let line = rest.split(end).next().unwrap_or_default();
            // A string that is broken over lines goes on behind its backslash.
            let line = line.replace("\\\n", " ").replace("\n///", " ").replace("\n//!", " ");
            let line = line.split(['\n', ';', '(', '|', '#']).next().unwrap_or_default();
            found.push(line.split_whitespace().collect::<Vec<_>>().join(" "));
        }
    }
    found
}

impl Known {
    fn of(page: &str) -> Self {
        let mut commands = BTreeMap::new();
        let mut everywhere = BTreeSet::new();
        // Each heading is followed by a table whose first column has the options.
        for section in page.split("\n##") {
            let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
            let names = rows.filter_map(|row| row.split(" | ").next());
            let words = names.flat_map(|names| names.split(['`', ' ']));
            let options = words.filter(|word| word.starts_with("--")).map(str::to_owned);
            let heading = section.lines().next().unwrap_or_default().trim_start_matches(['#', ' ']);
            match heading.strip_prefix("dagctl ") {
                Some(command) => drop(commands.insert(command.to_owned(), options.collect())),
                None => everywhere.extend(options),
            }
        }
        everywhere.extend(["--help".to_owned(), "--version".to_owned()]);
        Self { commands, everywhere }
    }

    /// What is wrong with a command line; none: it may be typed.
    fn problem(&self, line: &str) -> Option<String> {
        if let Some((first, rest)) = line.split_once(" && dagctl ") {
            return self.problem(first).or_else(|| self.problem(rest));
        }
        let mut command = String::new();
        let mut words = line.split(' ').peekable();
        // Global options may precede the command, each with its value.
        while words.next_if(|word| self.everywhere.contains(*word)).is_some() {
            words.next();
        }
        while let Some(word) = words.peek().filter(|word| is_word(word)) {
            let longer =
                if command.is_empty() { (*word).to_owned() } else { format!("{command} {word}") };
            if self.commands.contains_key(&longer) {
                command = longer;
                words.next();
            } else if self.has_subcommands(&command) {
                return Some(format!("there is no command {longer}"));
            } else {
                break;
            }
        }
        let own = self.commands.get(&command);
        let missing = words.filter(|word| word.starts_with("--") && word.len() > 2).find(|word| {
            let name = word.split(['=', ',', '.', ')']).next().unwrap_or(word);
            !self.everywhere.contains(name) && !own.is_some_and(|own| own.contains(name))
        });
        missing.map(|option| format!("there is no option {option}"))
    }

    fn has_subcommands(&self, command: &str) -> bool {
        let prefix = format!("{command} ");
        command.is_empty() || self.commands.keys().any(|known| known.starts_with(&prefix))
    }
}

/// Placeholders are not words: `DB1`, `{name}`, `<node>`.
fn is_word(word: &str) -> bool {
    !word.is_empty()
        && !word.starts_with('-')
        && word.chars().all(|c| c == '-' || c.is_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# Commands\n## Global options\n| `-o`, `--output <FORMAT>` | a |\n\
                        ## dagctl status\n| `-w`, `--watch [<TIME>]` | not `--wait` |\n\
                        ## dagctl node\n### dagctl node drain\n| `--reason <TEXT>` | c |\n";

    #[test]
    fn a_command_or_option_that_does_not_exist_is_named() {
        let known = Known::of(PAGE);
        for line in [
            "status",
            "status --watch 5",
            "node drain n1 --reason x",
            "--output json status --watch",
            "NAME x",
        ] {
            assert_eq!(known.problem(line), None, "{line}");
        }
        for line in ["site start", "node stop n1", "status --wait", "node drain --watch"] {
            assert!(known.problem(line).is_some(), "{line}");
        }
    }

    #[test]
    fn what_is_meant_to_be_typed_stands_behind_a_quotation_mark_or_begins_a_line_of_a_document() {
        let source = "\"dagctl status\" dagctl was built; `dagctl node drain {n}`";
        assert_eq!(named(source, false), ["status", "node drain {n}"]);
        assert_eq!(named("\ndagctl status -w   # look\ndagctl", true), ["status -w"]);
    }
}
