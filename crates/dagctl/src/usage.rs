//! Explains a command line that cannot be parsed. The text is clap's, without anything that could be
//! a password or that suggests a destructive command.

use std::process::ExitCode;

use clap::Parser as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::cli::Cli;
use crate::exit::Exit;
use crate::help;
use crate::invocation::TARGET;
use crate::output::warn;

/// The last words of the commands, and the flags, that remove data, or take a service or a right away.
const DESTRUCTIVE: &str = "uninstall activate block cancel delete disable down drain erase forget kill pause \
    purge recover reform remove remove-address replace reseed reset restore revoke salvage suspend \
    --wipe";

/// Prints the error, and returns the exit code.
pub fn explain(error: clap::Error) -> ExitCode {
    if !error.use_stderr() {
        // clap also returns the help and the version as errors.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    warn(explanation(error, &std::env::args().skip(1).collect::<Vec<_>>()).trim_end());
    ExitCode::from(Exit::Usage as u8)
}

fn explanation(mut error: clap::Error, words: &[String]) -> String {
    hide_surplus_value(&mut error, words);
    let unknown = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    if unknown.is_some_and(|word| help::is_about_recovery(&word)) {
        let text = error.to_string();
        return format!("{}\n\n{}", text.lines().next().unwrap_or_default(), help::recovery());
    }
    remove_destructive_tips(&mut error);
    without_environment(&error.render().to_string(), error.kind())
}

/// A value that no command takes may be a password, so the error gives its position instead.
fn hide_surplus_value(error: &mut clap::Error, words: &[String]) {
    let kind = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::TooManyValues => ContextKind::InvalidValue,
        _ => return,
    };
    let value = error.get(kind).map(ToString::to_string).unwrap_or_default();
    let is_rejected = |last: &usize| {
        let line = std::iter::once("dagctl").chain(words[..=*last].iter().map(String::as_str));
        Cli::try_parse_from(line).is_err_and(|found| found.kind() == error.kind())
    };
    if let Some(index) =
        (0..words.len()).filter(|at| words[*at].ends_with(&value)).find(is_rejected)
        && (!value.starts_with('-') || words[..index].iter().any(|word| word == "--"))
    {
        error.insert(kind, ContextValue::String(format!("<word {} after dagctl>", index + 1)));
    }
}

fn is_destructive(word: &str) -> bool {
    DESTRUCTIVE.split(' ').any(|known| known == word)
}

/// clap proposes commands by their spelling alone, and a proposal is often typed without a second look. The others
/// in the same list go too, because `unblock` is no answer to `blokc`.
fn remove_destructive_tips(error: &mut clap::Error) {
    for kind in
        [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Suggested]
    {
        let tips = error.get(kind).map(ToString::to_string).unwrap_or_default();
        if tips.is_empty() || tips.split([' ', ',', '\'']).any(is_destructive) {
            error.remove(kind);
        }
    }
}

/// clap shows options that the environment sets as if they were required.
fn without_environment(text: &str, kind: ErrorKind) -> String {
    let mut text = text.to_owned();
    if kind == ErrorKind::MissingRequiredArgument {
        for option in TARGET {
            let name =
                if option.starts_with("tls") { "FILE".into() } else { option.to_uppercase() };
            text = text.replace(&format!(" --{option} <{name}>"), "");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &str) -> impl Iterator<Item = String> {
        text.split_whitespace().map(str::to_owned)
    }

    fn explained(line: &str) -> String {
        let error = Cli::try_parse_from(split(&format!("dagctl {line}"))).unwrap_err();
        explanation(error, &split(line).collect::<Vec<_>>())
    }

    #[test]
    fn a_guess_at_a_recovery_command_gets_the_table() {
        for line in ["restore", "recovery", "failover", "failovr", "backup restore", "db restoer"] {
            let text = explained(line);
            assert!(text.contains(&help::recovery()) && !text.contains("tip:"), "{text}");
        }
    }

    #[test]
    fn a_typing_error_never_suggests_a_destructive_command() {
        let root = crate::reference::root();
        for (path, command) in crate::reference::visible(&root) {
            let (name, about) = (command.get_name(), command.get_about().unwrap().to_string());
            let is_alarming = ["Remove", "Delete", "Permanently", "Erase", "Revoke", "May lose"]
                .iter()
                .any(|word| about.contains(word));
            assert!(!is_alarming || is_destructive(name), "add `{name}` to DESTRUCTIVE");
            let text = explained(&format!("{}x", &path["dagctl ".len()..]));
            assert!(!is_destructive(name) || !text.contains("tip:"), "{text}");
        }
        for line in ["mailbox --plan purge", "access blokc", "local down --wip"] {
            assert!(!explained(line).contains("tip:"), "{line}");
        }
        assert!(explained("mailbox lst").contains("'list'"));
    }

    #[test]
    fn a_password_on_the_command_line_is_not_repeated() {
        for (rest, expected) in [
            ("hush", "<word 4 after dagctl>"),
            ("--password-stdin hush", "<word 5 after dagctl>"),
            ("--password-stdin=hush", "<word 4 after dagctl>"),
            ("hush --timeout 1hush", "<word 4 after dagctl>"),
            ("-- -hush", "<word 5 after dagctl>"),
            ("--password=hush", "'--password'"),
        ] {
            let text = explained(&format!("user add ann@example.org {rest}"));
            assert!(text.contains(expected) && !text.contains("hush"), "{text}");
        }
    }
}
