//! Variables (RFC 5229, RFC 6609 3.4), and the other notation within strings (RFC 5228 2.4.2.4).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::ops::Range;

use crate::Result;
use crate::limits::{self, Budget};
use crate::script::Command;
use crate::syntax::is_word;

const GLOBAL: &str = "global.";

pub(crate) type Variables = BTreeMap<String, String>;

/// The variables of one script.
#[derive(Debug, Default)]
pub struct Scope {
    local: Variables,
    /// The names that it has declared global.
    shared: BTreeSet<String>,
    matches: Vec<String>,
    /// Those of the whole run, which an included script borrows.
    pub(crate) global: Variables,
}

fn is_identifier(text: &str) -> bool {
    text.starts_with(|it: char| !it.is_ascii_digit()) && text.chars().all(is_word)
}

pub(crate) fn is_variable(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    is_identifier(name.strip_prefix(GLOBAL).unwrap_or(&name)) && name.len() <= 64
}

/// Each `${name}` with its name.
fn references(text: &str) -> impl Iterator<Item = (Range<usize>, &str)> {
    text.match_indices("${").filter_map(|(at, _)| {
        let rest = &text[at + 2..];
        let name = &rest[..rest.find(|it| !is_word(it) && it != '.')?];
        let is_number = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit());
        let is_valid = is_number(name)
            || (name.split('.').all(|it| is_identifier(it) || is_number(it))
                && !name.starts_with(|it: char| it.is_ascii_digit()));
        (is_valid && rest[name.len()..].starts_with('}')).then(|| (at..at + name.len() + 3, name))
    })
}

/// Whether a string refers to a variable.
pub(crate) fn refers(text: &str, has_global: bool) -> Result<bool, String> {
    let is_foreign = |name: &str| name.contains('.') && !(has_global && is_variable(name));
    match references(text).find(|(_, name)| is_foreign(name)) {
        Some((_, name)) => Err(format!("the namespace of ${{{name:.60}}} is unknown")),
        None => Ok(references(text).next().is_some()),
    }
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(limits::VARIABLE_BYTES)].into()
}

impl Scope {
    /// A variable that was never set is empty.
    pub fn get(&self, name: &str) -> &str {
        let name = name.to_ascii_lowercase();
        let found = match (name.parse::<usize>(), name.strip_prefix(GLOBAL)) {
            (Ok(number), _) => self.matches.get(number),
            (_, Some(name)) => self.global.get(name),
            _ if self.shared.contains(&name) => self.global.get(&name),
            _ => self.local.get(&name),
        };
        found.map_or("", String::as_str)
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let name = name.to_ascii_lowercase();
        let is_global = name.starts_with(GLOBAL) || self.shared.contains(&name);
        let all = if is_global { &mut self.global } else { &mut self.local };
        all.insert(name.trim_start_matches(GLOBAL).into(), cut(value));
        match all.len() > limits::VARIABLES {
            true => Err("the script has more than 255 variables".into()),
            false => Ok(()),
        }
    }

    pub(crate) fn share(&mut self, names: &[String]) {
        self.shared.extend(names.iter().map(|name| name.to_ascii_lowercase()));
    }

    pub(crate) fn set_matches<'v>(
        &mut self,
        parts: impl Iterator<Item = &'v [u8]>,
        budget: &mut Budget,
    ) -> Result<()> {
        let start = |part: &'v [u8]| &part[..part.len().min(limits::VARIABLE_BYTES + 3)];
        self.matches = parts.map(|part| cut(&String::from_utf8_lossy(start(part)))).collect();
        budget.spend(self.matches.iter().map(|it| it.len() + 20).sum(), 2)
    }

    pub(crate) fn expand(&self, text: &str, budget: &mut Budget) -> Result<String> {
        let (mut expanded, mut done) = (String::new(), 0);
        for (range, name) in references(text) {
            let value = self.get(name);
            budget.spend(value.len() + 10, 16)?;
            expanded.extend([&text[done..range.start], value]);
            done = range.end;
        }
        Ok(expanded + &text[done..])
    }
}

/// Applies the modifiers of `set`, in the order of RFC 5229 4.1.
pub(crate) fn modify(command: &Command, mut value: String) -> String {
    let escape = |value: &str, special: &str| -> String {
        value
            .chars()
            .flat_map(|it| special.contains(it).then_some('\\').into_iter().chain([it]))
            .collect()
    };
    for (tag, length) in
        [("lower", value.len()), ("upper", value.len()), ("lowerfirst", 1), ("upperfirst", 1)]
    {
        match value.get_mut(..length).filter(|_| command.has(tag)) {
            Some(part) if tag.starts_with("lower") => part.make_ascii_lowercase(),
            Some(part) => part.make_ascii_uppercase(),
            None => {}
        }
    }
    if command.has("quotewildcard") {
        value = escape(&value, "*?\\");
    } else if command.has("quoteregex") {
        value = escape(&value, "\\.[]{}()*+?^$|");
    }
    if command.has("encodeurl") {
        let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => char::from(byte).into(),
            false => format!("%{byte:02X}"),
        };
        value = cut(&value).bytes().map(encode).collect();
    }
    if command.has("length") { value.chars().count().to_string() } else { value }
}

/// Replaces `${hex:..}` and `${unicode:..}`.
pub(crate) fn decode_characters(mut text: &str) -> Result<String, String> {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some((before, rest)) = text.split_once("${") {
        bytes.extend(before.bytes());
        let is_part =
            |it: char| it.is_ascii_alphanumeric() || it.is_ascii_whitespace() || it == ':';
        let (inner, after) = rest.split_at(rest.find(|it| !is_part(it)).unwrap_or(rest.len()));
        let (kind, numbers) = inner.split_once(':').unwrap_or_default();
        let (is_hex, numbers) =
            (kind.eq_ignore_ascii_case("hex"), numbers.split_ascii_whitespace());
        let fits =
            |it: &str| it.bytes().all(|it| it.is_ascii_hexdigit()) && (!is_hex || it.len() <= 2);
        let is_encoded = (is_hex || kind.eq_ignore_ascii_case("unicode"))
            && after.starts_with('}')
            && numbers.clone().next().is_some()
            && numbers.clone().all(fits);
        if !is_encoded {
            bytes.extend(b"${");
            text = rest;
            continue;
        }
        for number in numbers {
            let letter = u32::from_str_radix(number, 16).ok().and_then(char::from_u32);
            match letter.ok_or_else(|| format!("{number:.20} is not a Unicode character"))? {
                letter if is_hex => bytes.push(letter as u8),
                letter => bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes()),
            }
        }
        text = &after[1..];
    }
    bytes.extend(text.bytes());
    String::from_utf8(bytes).map_err(|_| "the encoded characters are not valid UTF-8".into())
}
