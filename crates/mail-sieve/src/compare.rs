//! Comparators (RFC 4790 9) and match types (RFC 5228 2.7.1, RFC 5231). A character is a byte.

use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Range;

use crate::Result;
use crate::limits::Budget;
use crate::pattern::Pattern;
use crate::script::Command;
use crate::variables::Scope;

/// Where the whole match is in a value, and then each wildcard or group.
pub(crate) type Captures = Vec<Range<usize>>;

/// Wildcards beyond this set no variable.
const CAPTURES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq)]
enum Comparator {
    Octet,
    Casemap,
    Numeric,
}

/// Whether any value matches any key, by the tags of a command. A match sets the match variables.
pub(crate) fn matches(
    command: &Command,
    values: &[impl AsRef<[u8]>],
    keys: &[impl AsRef<str>],
    scope: &mut Scope,
    budget: &mut Budget,
) -> Result<bool> {
    let comparator = match command.tag("comparator") {
        Some(_) if command.uses_comparator("i;octet") => Comparator::Octet,
        Some(_) if command.uses_comparator("i;ascii-numeric") => Comparator::Numeric,
        _ => Comparator::Casemap,
    };
    let relation = command.constant("count").or(command.constant("value")).unwrap_or("eq");
    if command.has("count") {
        let count = values.len().to_string();
        budget.spend(keys.iter().map(|key| key.as_ref().len() + 20).sum(), 1)?;
        let order = |key: &str| comparator.order(count.as_bytes(), key.as_bytes());
        return Ok(keys.iter().any(|key| holds(relation, order(key.as_ref()))));
    }
    let [contains, is_glob, is_regex] = ["contains", "matches", "regex"].map(|it| command.has(it));
    for value in values.iter().map(AsRef::as_ref) {
        for (position, key) in keys.iter().map(AsRef::as_ref).enumerate() {
            budget.spend(key.len() + 20, 2)?;
            let found = if contains {
                comparator.find(value, key.as_bytes(), budget)?.then(Vec::new)
            } else if is_glob {
                comparator.glob(value, key.as_bytes(), budget)?
            } else if !is_regex {
                budget.spend(value.len(), u64::from(comparator == Comparator::Numeric))?;
                holds(relation, comparator.order(value, key.as_bytes())).then(Vec::new)
            } else if let Some(Some(pattern)) = command.patterns.get(position) {
                pattern.find(value, command.captures, budget)?
            } else {
                budget.spend(key.len() + 100, 200)?;
                let pattern = Pattern::new(key, comparator != Comparator::Octet)?;
                budget.spend(pattern.bytes(), 20)?;
                pattern.find(value, command.captures, budget)?
            };
            let Some(captures) = found else { continue };
            if command.captures && !captures.is_empty() {
                let parts = captures.into_iter().take(CAPTURES_MAX).map(|range| &value[range]);
                scope.set_matches(parts, budget)?;
            }
            return Ok(true);
        }
    }
    Ok(false)
}

fn holds(relation: &str, order: Ordering) -> bool {
    let accepted = match order {
        Ordering::Less => ["lt", "le", "ne"],
        Ordering::Equal => ["eq", "le", "ge"],
        Ordering::Greater => ["gt", "ge", "ne"],
    };
    accepted.iter().any(|it| it.eq_ignore_ascii_case(relation))
}

impl Comparator {
    fn order(self, value: &[u8], key: &[u8]) -> Ordering {
        /// What does not start with a digit is infinite.
        fn number(text: &[u8]) -> (bool, usize, &[u8]) {
            let digits = &text[..text.iter().take_while(|it| it.is_ascii_digit()).count()];
            let significant = &digits[digits.iter().take_while(|it| **it == b'0').count()..];
            (digits.is_empty(), significant.len(), significant)
        }
        match self {
            Self::Octet => value.cmp(key),
            Self::Casemap => {
                value.iter().map(u8::to_ascii_uppercase).cmp(key.iter().map(u8::to_ascii_uppercase))
            }
            Self::Numeric => number(value).cmp(&number(key)),
        }
    }

    fn is_equal(self, one: u8, other: u8) -> bool {
        one == other || (self == Self::Casemap && one.eq_ignore_ascii_case(&other))
    }

    fn find(self, value: &[u8], key: &[u8], budget: &mut Budget) -> Result<bool> {
        let Some(first) = key.first() else { return Ok(true) };
        budget.spend(value.len() / 8, 1)?;
        let starts = &value[..(value.len() + 1).saturating_sub(key.len())];
        for at in
            memchr::memchr2_iter(first.to_ascii_lowercase(), first.to_ascii_uppercase(), starts)
        {
            let equal = value[at..].iter().zip(key).take_while(|(a, b)| self.is_equal(**a, **b));
            let length = equal.count();
            budget.spend(length + 10, 1)?;
            if length == key.len() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Each `*` takes as little as it can (RFC 5229 3.2), so only the latest one ever has to take more.
    fn glob(self, value: &[u8], key: &[u8], budget: &mut Budget) -> Result<Option<Captures>> {
        let mut captures = Vec::from_iter(Some(0..value.len()));
        let (mut at, mut rest) = (0, key);
        // The position of the latest `*` in the captures, and what follows it.
        let mut star: Option<(usize, &[u8])> = None;
        loop {
            budget.spend(1, 3)?;
            let next = match (rest, value.get(at)) {
                ([], None) => return Ok(Some(captures)),
                ([b'*'], _) => {
                    captures.push(at..value.len());
                    return Ok(Some(captures));
                }
                ([b'*', after @ ..], _) => {
                    (star, rest) = (Some((captures.len(), after)), after);
                    captures.push(at..at);
                    continue;
                }
                ([b'?', after @ ..], Some(_)) => {
                    captures.push(at..at + 1);
                    Some(after)
                }
                ([b'\\', wanted, after @ ..] | [wanted, after @ ..], Some(byte)) => {
                    self.is_equal(*wanted, *byte).then_some(after)
                }
                _ => None,
            };
            (at, rest) = match (next, star) {
                (Some(after), _) => (at + 1, after),
                (None, Some((position, after))) if captures[position].end < value.len() => {
                    captures.truncate(position + 1);
                    captures[position].end += 1;
                    (captures[position].end, after)
                }
                (None, _) => return Ok(None),
            };
        }
    }
}
