//! The examples in `--help`, the manual pages and the command reference.
//!
//! `examples.txt` has one paragraph per command: its name in brackets, then shell lines, each with an optional
//! comment above it.

use clap::Command;

const EXAMPLES: &str = include_str!("examples.txt");

/// The example lines of a command such as `dagctl db move`, with an empty line between two examples.
pub fn of(path: &str) -> Vec<&'static str> {
    let header = format!("[{path}]\n");
    let paragraph = EXAMPLES.split("\n\n").find_map(|paragraph| paragraph.strip_prefix(&header));
    let mut lines = Vec::new();
    for line in paragraph.unwrap_or_default().lines() {
        if line.starts_with('#') && !lines.is_empty() {
            lines.push("");
        }
        lines.push(line);
    }
    lines
}

/// Adds the examples to the help of a command and of all its subcommands.
pub fn attach(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    command.after_help(help(&path)).mut_subcommands(|command| attach(command, &path))
}

/// The section that ends a command's help; resets it if the command has no examples.
pub fn help(path: &str) -> clap::builder::Resettable<clap::builder::StyledStr> {
    let lines = of(path);
    let indented: Vec<_> =
        lines.iter().map(|line| format!("  {line}").trim_end().to_owned()).collect();
    (!lines.is_empty()).then(|| format!("Examples:\n{}", indented.join("\n")).into()).into()
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::cli::Cli;
    use crate::docs_test::invocations;
    use crate::reference::{root, visible};

    #[test]
    fn every_command_has_an_example_that_parses_and_runs_that_command() {
        let root = root();
        for (path, _) in visible(&root).iter().filter(|(_, it)| !it.has_subcommands()) {
            let examples = invocations(&of(path).join("\n"));
            assert!(!examples.is_empty(), "add an example for `{path}` to examples.txt");
            for words in examples {
                assert!(words.join(" ").starts_with(path), "{words:?} is not `{path}`");
                Cli::try_parse_from(&words).unwrap_or_else(|error| panic!("{words:?}: {error}"));
            }
        }
    }

    #[test]
    fn every_example_belongs_to_a_command() {
        let root = root();
        let headers: Vec<_> = visible(&root).iter().map(|(path, _)| format!("[{path}]")).collect();
        for header in EXAMPLES.split("\n\n").filter_map(|paragraph| paragraph.lines().next()) {
            assert!(header == "[dagctl]" || headers.iter().any(|it| it == header), "{header}");
        }
    }

    #[test]
    fn short_and_long_help_end_with_the_examples() {
        assert!(Cli::command().render_help().to_string().contains("\nExamples:\n"));
        for flag in ["-h", "--help"] {
            let help = Cli::try_parse_from(["dagctl", "dag", "hook", "remove", flag]).unwrap_err();
            let example = "\nExamples:\n  dagctl dag hook remove health-error page-me\n";
            assert!(help.to_string().ends_with(example), "{help}");
        }
    }
}
