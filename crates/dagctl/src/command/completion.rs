//! `dagctl completion`: what the shell offers at the tab key.
//!
//! The script asks the program itself, so it offers exactly the commands and options that this
//! version has, and need not be made anew with the next one.

use std::time::Duration;

use clap::{Command, CommandFactory as _, ValueEnum};
use dag_api::admin::v1::{DatabaseCopy, GetStatusResponse};

use crate::admin::Admin;
use crate::cli::Cli;
use crate::failure::Result;
use crate::names::Names;
use crate::output::print;

/// A shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    /// GNU Bash
    Bash,
    /// Z shell
    Zsh,
}

const BASH: &str = r#"_dagctl() {
    local words
    words=$(dagctl complete -- "${COMP_WORDS[@]:1:COMP_CWORD-1}" 2>/dev/null)
    COMPREPLY=($(compgen -W "$words" -- "${COMP_WORDS[COMP_CWORD]}"))
}
complete -o default -F _dagctl dagctl"#;

/// Prints the script for a shell.
pub fn script(shell: Shell) -> Result {
    match shell {
        Shell::Bash => print(BASH),
        Shell::Zsh => print(&format!("autoload -Uz bashcompinit && bashcompinit\n{BASH}")),
    }
}

/// A shell that completes does not wait longer for names.
const PATIENCE: Duration = Duration::from_millis(700);

/// Prints what may follow these words; names of nodes, databases and copies too, where a node answers.
pub async fn complete(words: &[String], admin: Option<Admin>) -> Result {
    let mut command = Cli::command();
    command.build();
    let mut found = candidates(&command, words);
    if let (Some(named), Some(admin)) = (named_next(&command, words), admin)
        && let Ok(Ok(status)) = tokio::time::timeout(PATIENCE, admin.get_status()).await
    {
        found.extend(named.names(&status));
    }
    print(&found.join("\n"))
}

/// What a word names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Named {
    Node,
    Database,
    Copy,
}

impl Named {
    /// By what an argument is called in the code.
    fn by(argument: &clap::Arg) -> Option<Self> {
        match argument.get_id().as_str() {
            "node" | "from_node" => Some(Self::Node),
            "database" | "databases" | "db" | "name" | "names" => Some(Self::Database),
            "copy" => Some(Self::Copy),
            _ => None,
        }
    }

    fn names(self, status: &GetStatusResponse) -> Vec<String> {
        let names = Names::of(status);
        let copy = |it: &DatabaseCopy| format!("{}@{}", it.database_name, names.name(it.node_id));
        match self {
            Self::Node => {
                status.nodes.iter().flat_map(|it| &it.node).map(|it| it.name.clone()).collect()
            }
            Self::Database => status.databases.iter().map(|it| it.name.clone()).collect(),
            Self::Copy => status.copies.iter().map(copy).collect(),
        }
    }
}

/// What the next word names, if it names something of the DAG.
fn named_next(root: &Command, words: &[String]) -> Option<Named> {
    let mut command = root;
    for word in words.iter().filter(|word| !word.starts_with('-')) {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    let option = words.last().and_then(|word| option_of(command, word));
    option.or_else(|| command.get_positionals().next()).and_then(Named::by)
}

/// Values of an option that was just typed, else the commands and options that may come next.
fn candidates(root: &Command, words: &[String]) -> Vec<String> {
    let mut command = root;
    for word in words.iter().filter(|word| !word.starts_with('-')) {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    if let Some(values) = words.last().and_then(|word| values_of(command, word)) {
        return values;
    }
    let names = command.get_subcommands().filter(|known| !known.is_hide_set());
    let names = names.map(|known| known.get_name().to_owned());
    let options = command.get_arguments().filter(|known| !known.is_hide_set());
    let options = options.filter_map(|known| known.get_long()).map(|name| format!("--{name}"));
    names.chain(options).collect()
}

/// None: the word is no option that wants a value.
fn values_of(command: &Command, word: &str) -> Option<Vec<String>> {
    let values = option_of(command, word)?.get_possible_values().into_iter();
    Some(values.map(|value| value.get_name().to_owned()).collect())
}

/// The option that a word is, where it wants a value.
fn option_of<'a>(command: &'a Command, word: &str) -> Option<&'a clap::Arg> {
    let is_it = |known: &&clap::Arg| {
        known.get_long().is_some_and(|name| word.strip_prefix("--") == Some(name))
            || known.get_short().is_some_and(|name| *word == format!("-{name}"))
    };
    let option = command.get_arguments().find(is_it)?;
    option.get_num_args().is_some_and(|range| range.min_values() > 0).then_some(option)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offered(line: &str) -> Vec<String> {
        let mut command = Cli::command();
        command.build();
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        candidates(&command, &words)
    }

    #[test]
    fn commands_options_and_values_are_offered_where_they_may_stand() {
        let has = |line: &str, word: &str| offered(line).iter().any(|known| known == word);
        assert!(has("", "status") && has("", "node") && !has("", "drain"));
        assert!(has("node", "drain") && !has("node", "status"));
        assert!(has("node drain", "--reason") && has("status", "--watch"));
        assert_eq!(offered("status -o"), ["table", "json"]);
        assert!(offered("node drain --reason").is_empty(), "any text");
        assert!(!has("", "complete"), "for the script alone");
    }

    #[test]
    fn names_are_offered_where_one_is_wanted() {
        let named = |line: &str| {
            let mut command = Cli::command();
            command.build();
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            named_next(&command, &words)
        };
        assert_eq!(named("node drain"), Some(Named::Node));
        assert_eq!(named("copies DB1 --node"), Some(Named::Node));
        assert_eq!(named("db verify"), Some(Named::Database));
        assert_eq!(named("copy reseed"), Some(Named::Copy));
        assert_eq!(named("node drain --reason"), None);
        assert_eq!(named("node"), None);
    }
}
