//! `dagctl help commands`: the command reference, generated from the same definitions as `--help`.
//!
//! The page is kept as `docs/reference/commands.md`. `xtask docs` reads its headings and option tables to check the
//! commands that error messages and comments suggest.

use std::collections::BTreeMap;

use clap::{Arg, Command, CommandFactory as _};

use crate::cli::Cli;
use crate::examples;
use crate::invocation::GLOBAL;

const INTRODUCTION: &str = "\
# Command reference

<!-- Generated from dagctl's help. To update it, run: dagctl help commands > docs/reference/commands.md -->

This page describes every `dagctl` command. The same text is available from `dagctl help COMMAND` and \
in the manual pages. Run `dagctl help exit-codes` for the exit codes. The configuration reference lists \
the accepted forms of [sizes](configuration.md#sizes) and [durations](configuration.md#durations).
";

/// The command tree, with global options and usage lines filled in.
pub fn root() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

/// Every visible command below this one with its full name, such as `dagctl db move`, parents first.
pub fn visible(command: &Command) -> Vec<(&str, &Command)> {
    let mut found = Vec::new();
    for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
        found.push((child.get_bin_name().expect("the tree is built"), child));
        found.extend(visible(child));
    }
    found
}

/// The whole page, in Markdown.
pub fn page() -> String {
    let root = root();
    let globals: Vec<_> = root.get_arguments().filter(|it| is_global(it)).collect();
    let mut blocks = vec![INTRODUCTION.to_owned(), "## dagctl\n".to_owned(), description(&root)];
    blocks.extend([index(&root), format!("## {GLOBAL}\n"), table(&globals, &[])]);
    let common = common_options(&root);
    let list = common.iter().map(|(names, text)| format!("- {names}: {text}\n"));
    blocks.extend(["## Common options\n".to_owned(), list.collect()]);
    for (path, command) in visible(&root) {
        let level = if path.split(' ').count() == 2 { "##" } else { "###" };
        blocks.extend([format!("{level} {path}\n"), description(command)]);
        blocks.push(if command.has_subcommands() { index(command) } else { usage(command) });
        let own = command.get_arguments().filter(|it| !is_global(it) && it.get_id() != "help");
        let mut own: Vec<_> = own.filter(|it| !it.is_hide_set()).collect();
        own.sort_by_key(|it| !it.is_positional());
        if !own.is_empty() {
            blocks.push(table(&own, &common));
        }
        let examples = examples::of(path);
        if !examples.is_empty() {
            blocks.push(format!("```sh\n{}\n```\n", examples.join("\n")));
        }
    }
    blocks.join("\n")
}

/// The names and explanation of each option that many commands share. An option with two meanings has one entry.
fn common_options(root: &Command) -> Vec<(String, String)> {
    const MANY: usize = 7;
    let mut counts = BTreeMap::new();
    for argument in visible(root).into_iter().flat_map(|(_, command)| command.get_arguments()) {
        if !argument.is_positional() && !is_global(argument) && argument.get_id() != "help" {
            *counts.entry((names(argument), explanation(argument))).or_insert(0) += 1;
        }
    }
    let mut common: Vec<_> = counts.into_iter().filter(|(_, count)| *count >= MANY).collect();
    common.sort_by_key(|((names, _), count)| (names.clone(), usize::MAX - count));
    common.dedup_by_key(|((names, _), _)| names.clone());
    common.into_iter().map(|(option, _)| option).collect()
}

fn is_global(argument: &Arg) -> bool {
    argument.get_help_heading() == Some(GLOBAL)
}

/// A table that links to the subcommands.
fn index(command: &Command) -> String {
    let mut table = String::from("| Command | Purpose |\n| --- | --- |\n");
    for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
        let path = child.get_bin_name().expect("the tree is built");
        let about = sentences(&child.get_about().map(ToString::to_string).unwrap_or_default());
        table.push_str(&format!("| [`{path}`](#{}) | {about} |\n", path.replace(' ', "-")));
    }
    table
}

fn description(command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about());
    let about = about.map(ToString::to_string).unwrap_or_default();
    about.split("\n\n").map(|text| sentences(text) + "\n").collect::<Vec<_>>().join("\n")
}

fn usage(command: &Command) -> String {
    format!("```text\n{}\n```\n", command.clone().render_usage())
}

fn table(arguments: &[&Arg], common: &[(String, String)]) -> String {
    let mut table = String::from("| Argument or option | Description |\n| --- | --- |\n");
    for argument in arguments {
        let mut row = (names(argument), explanation(argument));
        if common.contains(&row) {
            row.1 = "[Common option](#common-options)".to_owned();
        }
        let cells = [row.0, row.1].map(|cell| cell.replace('|', "\\|"));
        table.push_str(&format!("| {} |\n", cells.join(" | ")));
    }
    table
}

/// Such as "`-o`, `--output <FORMAT>`".
fn names(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("`-{short}`"));
    let aliases = argument.get_all_aliases().unwrap_or_default();
    let aliases = aliases.iter().map(|alias| format!("`--{alias}`"));
    let names = short.into_iter().chain([format!("`{argument}`")]).chain(aliases);
    names.collect::<Vec<_>>().join(", ")
}

/// The help of an argument, with its possible values, default and environment variable.
fn explanation(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help());
    let help = help.map(ToString::to_string).unwrap_or_default();
    let (help, described_default) = match help.split_once(" [default: ") {
        Some((help, default)) => (help, default.strip_suffix(']')),
        None => (help.as_str(), None),
    };
    let mut parts: Vec<_> = help.split("\n\n").map(sentences).collect();
    if argument.get_action().takes_values() {
        parts.extend(possible_values(argument));
        let default = argument.get_default_values().first().filter(|value| !value.is_empty());
        parts.extend(default.map(|value| format!("Default: `{}`.", value.display())));
    }
    parts.extend(described_default.map(|default| sentences(&format!("Default: {default}"))));
    let variable = argument.get_env();
    parts.extend(variable.map(|name| format!("Environment variable: `{}`.", name.display())));
    parts.join(" ")
}

fn possible_values(argument: &Arg) -> Option<String> {
    let values = argument.get_possible_values();
    let values = values.iter().filter(|value| !value.is_hide_set());
    let values: Vec<_> = values
        .map(|value| match value.get_help() {
            Some(help) => format!("<br>`{}`: {}", value.get_name(), sentences(&help.to_string())),
            None => format!("`{}`", value.get_name()),
        })
        .collect();
    Some(match values.first()?.starts_with("<br>") {
        true => format!("{}<br>", values.concat()),
        false => format!("Values: {}.", values.join(", ")),
    })
}

/// Help text as Markdown: options are set as code, and the text ends with a full stop.
fn sentences(text: &str) -> String {
    let as_code = |word: &str| {
        let option = word.trim_end_matches([',', '.', ')']);
        match word.starts_with("--") && !word.contains('`') {
            true => format!("`{option}`{}", &word[option.len()..]),
            false => word.to_owned(),
        }
    };
    let words: Vec<_> = text.trim_end_matches('.').split_whitespace().map(as_code).collect();
    words.join(" ") + "."
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_argument_has_help() {
        let root = root();
        for (path, command) in visible(&root) {
            assert!(command.get_about().is_some(), "{path}");
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{path} {argument}");
            }
        }
    }
}
