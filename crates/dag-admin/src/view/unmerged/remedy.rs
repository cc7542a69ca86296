//! How a change is described, and how it is repeated.

use crate::words::quoted;

/// A change that is not in effect.
#[derive(Debug, Default)]
pub(super) struct Explanation {
    pub description: String,
    /// What a person does, instead of the command or before it.
    pub instruction: Option<String>,
    /// The arguments of `dagctl`. They work as they are.
    pub command: Option<String>,
}

pub(super) fn plain(description: impl Into<String>) -> Explanation {
    Explanation { description: description.into(), ..Explanation::default() }
}

pub(super) fn with(description: &str, command: String) -> Explanation {
    Explanation { command: Some(command), ..plain(description) }
}

pub(super) fn by_hand(description: &str, instruction: impl Into<String>) -> Explanation {
    Explanation { instruction: Some(instruction.into()), ..plain(description) }
}

/// Commands of which each runs if the one before has succeeded.
pub(super) fn chain(commands: impl IntoIterator<Item = String>) -> String {
    commands.into_iter().collect::<Vec<_>>().join(" && dagctl ")
}

/// The last arguments of a command, which must not be taken for options.
pub(super) fn operands<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let words: Vec<&str> = words.into_iter().collect();
    let end = words.iter().any(|word| word.starts_with('-')).then(|| "--".to_owned());
    end.into_iter().chain(words.into_iter().map(quoted)).collect::<Vec<_>>().join(" ")
}
