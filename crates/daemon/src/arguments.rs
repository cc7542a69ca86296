//! The way in which every program reads its command line. An error or the help may repeat any argument or variable,
//! so a private key among them is rejected before anything is parsed.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Command, Parser};

/// However a key is wrapped, it has this many characters in long words, or in many lines of one length. A text that
/// only mentions one has not.
const KEY_CHARS_MIN: usize = 48;
const LONG_WORD_CHARS: usize = 16;
const EQUAL_LINES_MIN: usize = 4;

/// Parses the command line, or exits with code 2.
pub fn parse_arguments<T: Parser>() -> T {
    reject_keys(&T::command());
    T::parse()
}

/// Exits with code 2 if a private key is among the arguments, or in a variable that `command` reads.
pub fn reject_keys(command: &Command) {
    let arguments = has_key(std::env::args_os().skip(1)).then(|| "an argument".to_owned());
    if let Some(place) = arguments.or_else(|| variable_with_key(command)) {
        let text = format!("{place} is {}\n", files::MISPLACED_KEY);
        clap::Error::raw(ErrorKind::ValueValidation, text).exit();
    }
}

fn variable_with_key(command: &Command) -> Option<String> {
    let mut names = command.get_arguments().filter_map(clap::Arg::get_env);
    let own = names.find(|name| has_key(std::env::var_os(name)));
    let own = own.map(|name| format!("the value of {}", name.display()));
    own.or_else(|| command.get_subcommands().find_map(variable_with_key))
}

/// The values are joined, because a shell splits a key that is not quoted.
fn has_key(values: impl IntoIterator<Item = OsString>) -> bool {
    let values: Vec<String> = values.into_iter().map(|it| it.to_string_lossy().into()).collect();
    let text = values.join(" ").replace("\\r", " ").replace("\\n", " ");
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"+/".contains(it));
    let lengths: Vec<usize> = words.map(str::len).filter(|chars| *chars > 0).collect();
    let is_of_key = |run: &&[usize]| run[0] >= LONG_WORD_CHARS || run.len() >= EQUAL_LINES_MIN;
    let chars: usize = lengths.chunk_by(usize::eq).filter(is_of_key).flatten().sum();
    files::has_private_key(&text) && chars >= KEY_CHARS_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_any_argument_but_its_mention_is_not() {
        let is_found = |line: &str| has_key(line.split(' ').map(OsString::from));
        let secret = "X".repeat(58);
        assert!(is_found(&format!("--tls-key=AGE-SECRET-KEY-1{secret}")));
        assert!(is_found(&format!("--user -----BEGIN PRIVATE KEY----- {secret}")));
        assert!(is_found(&format!("--user -----BEGIN PRIVATE KEY----- {0} {0}", &secret[..30])));
        for columns in 1..=64 {
            let lines = format!("{} ", "X".repeat(columns)).repeat(64 / columns + 1);
            assert!(is_found(&format!("--user -----BEGIN PRIVATE KEY----- {lines}")), "{columns}");
        }
        assert!(!is_found(&format!("--config {secret}")));
        assert!(!is_found("mailbox show AGE-SECRET-KEY-1X@example.org --tls-key k"));
    }
}
