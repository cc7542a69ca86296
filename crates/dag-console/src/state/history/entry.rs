//! A line of the timeline, whether it comes from an event or from a note, and the search through them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use dag_admin::text;

pub use crate::web::mark::Tone;

/// Entries in the order of time.
pub type Entries = BTreeMap<Key, Entry>;

/// The identity of an entry and its place in the timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub time_ms: u64,
    pub index: u64,
    pub digest: u64,
}

impl Key {
    /// Sorts before every entry at this time.
    pub fn at(time_ms: u64) -> Self {
        Self { time_ms, index: 0, digest: 0 }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.time_ms, self.index, self.digest)
    }
}

impl FromStr for Key {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text.split('-').map(|it| it.parse().ok()).collect::<Vec<_>>()[..] {
            [Some(time_ms), Some(index), Some(digest)] => Ok(Self { time_ms, index, digest }),
            _ => Err(()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A failover, a switchover or a site activation.
    Takeover,
    /// Any other change to the DAG.
    Change,
    /// A look at a mailbox, or a change to one.
    Mailbox,
    /// A change of the verdict, as this console saw it.
    Verdict,
    Note,
    /// A step of an operation, or the bookkeeping of a node or an agent.
    Routine,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub kind: Kind,
    pub tone: Tone,
    /// Empty if it simply happened.
    pub outcome: &'static str,
    /// The label with which graphs mark its time.
    pub mark: Option<&'static str>,
    /// Who, what, why and from where, one on each line. One allocation keeps a large archive small.
    pub(super) text: Box<str>,
}

impl Entry {
    /// The texts are who acted, what happened, the reason, and the role and origin. Any may be empty.
    pub fn new(kind: Kind, tone: Tone, texts: [&str; 4]) -> Self {
        Self { kind, tone, outcome: "", mark: None, text: texts.map(text::line).join("\n").into() }
    }

    fn field(&self, place: usize) -> &str {
        self.text.split('\n').nth(place).unwrap_or_default()
    }

    pub fn who(&self) -> &str {
        self.field(0)
    }

    pub fn what(&self) -> &str {
        self.field(1)
    }

    pub fn reason(&self) -> &str {
        self.field(2)
    }

    pub fn origin(&self) -> &str {
        self.field(3)
    }

    pub fn text_bytes(&self) -> usize {
        self.text.len()
    }
}

/// Which entries are wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    pub kinds: &'static [Kind],
    /// In lower case. Each must occur in the entry.
    pub words: Vec<String>,
    pub before: Option<Key>,
}

impl Filter {
    /// The newest `count` matches in several collections, newest first.
    pub fn search(&self, collections: &[&Entries], count: usize) -> Vec<(Key, Entry)> {
        let (before, mut found) = (self.before.unwrap_or(Key::at(u64::MAX)), Vec::new());
        for entries in collections {
            let matches = entries.range(..before).rev().filter(|(_, entry)| self.matches(entry));
            found.extend(matches.take(count).map(|(key, entry)| (*key, entry.clone())));
        }
        found.sort_by_key(|(key, _)| std::cmp::Reverse(*key));
        found.truncate(count);
        found
    }

    fn matches(&self, entry: &Entry) -> bool {
        self.kinds.contains(&entry.kind)
            && (self.words.is_empty() || {
                let text = entry.text.to_lowercase();
                self.words.iter().all(|it| text.contains(it) || entry.outcome.contains(it))
            })
    }
}

/// Replaces every word that has a dotted domain after an `@`. A copy such as `DB1@a1` is kept.
pub fn without_addresses(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    let ends_word = |letter: char| letter.is_whitespace() || "<>()[],;:".contains(letter);
    for piece in text.split_inclusive(ends_word) {
        let word = piece.trim_end_matches(ends_word).trim_end_matches(['.', '!', '?']);
        match word.split_once('@') {
            Some((local, domain)) if !local.is_empty() && domain.contains('.') => {
                kept.extend(["[address]", &piece[word.len()..]]);
            }
            _ => kept.push_str(piece),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_removed_and_their_surroundings_kept() {
        for (text, kept) in [
            ("ask ann+x@example.org.", "ask [address]."),
            ("<jörg@münchen.example>,b@c.d", "<[address]>,[address]"),
            ("reseeded DB1@a1. See @ops.team", "reseeded DB1@a1. See @ops.team"),
        ] {
            assert_eq!(without_addresses(text), kept);
        }
    }

    #[test]
    fn pages_cover_every_match_once_even_within_a_millisecond() {
        let entry = |number: u64| {
            let what = if number.is_multiple_of(5) { "other" } else { "Move DB1" };
            let key = Key { time_ms: number / 7, index: 1, digest: number };
            (key, Entry::new(Kind::Change, Tone::Good, ["Ann", what, "", ""]))
        };
        let halves = [0, 1].map(|half| (half..50).step_by(2).map(entry).collect::<Entries>());
        let words = vec!["db1".to_owned(), "ann".to_owned()];
        let (mut filter, mut seen) =
            (Filter { kinds: &[Kind::Change], words, before: None }, Vec::new());
        while let page @ [.., (last, _)] = &filter.search(&[&halves[0], &halves[1]], 3)[..] {
            filter.before = Some(last.to_string().parse().unwrap());
            seen.extend(page.iter().map(|(key, _)| key.digest));
        }
        assert_eq!(seen, (0..50).rev().filter(|it| it % 5 != 0).collect::<Vec<u64>>());
    }

    #[test]
    fn a_line_feed_cannot_move_text_to_another_field() {
        let entry = Entry::new(Kind::Note, Tone::Plain, ["ann\nroot", "what", "", ""]);
        assert_eq!((entry.who(), entry.what()), ("ann\\nroot", "what"));
    }
}
