//! Looks for many terms in one pass over a text, so that the time does not grow with their number.

use std::collections::BTreeMap;

use aho_corasick::Anchored;
use aho_corasick::automaton::{Automaton as _, StateID};
use aho_corasick::nfa::contiguous::NFA;

/// Only this much of each term is looked for, which bounds the memory and the matches that end at one byte.
const PREFIX_BYTES: usize = 32;

/// Folded terms, which are known by their position in the set.
pub(super) struct TermSet {
    automaton: NFA,
    /// For each term, the number of its prefix and whether that is all of it. Terms can share a prefix.
    prefixes: Vec<(usize, bool)>,
}

/// One pass over a text that arrives in pieces.
pub(super) struct Pass<'t> {
    set: &'t TermSet,
    state: StateID,
    /// By the number of the prefix.
    found: Vec<bool>,
}

impl TermSet {
    pub fn new<'t>(terms: impl IntoIterator<Item = &'t str>) -> Self {
        let (mut numbers, mut patterns) = (BTreeMap::new(), Vec::new());
        let mut prefix_of = |term: &'t str| {
            // An empty term matches any field that is present, whose text is at least a line feed.
            let term = if term.is_empty() { b"\n" } else { term.as_bytes() };
            let prefix = &term[..term.len().min(PREFIX_BYTES)];
            let number = *numbers.entry(prefix).or_insert_with(|| {
                patterns.push(prefix);
                patterns.len() - 1
            });
            (number, prefix == term)
        };
        let prefixes = terms.into_iter().map(&mut prefix_of).collect();
        let automaton = NFA::builder().prefilter(false).build(patterns);
        Self {
            automaton: automaton.expect("a query has few enough terms for 31-bit IDs"),
            prefixes,
        }
    }

    pub fn start(&self) -> Pass<'_> {
        let state = self.automaton.start_state(Anchored::No).expect("the NFA can search anywhere");
        Pass { set: self, state, found: vec![false; self.automaton.patterns_len()] }
    }
}

impl Pass<'_> {
    pub fn add(&mut self, piece: &str) {
        let automaton = &self.set.automaton;
        for byte in piece.bytes() {
            self.state = automaton.next_state(Anchored::No, self.state, byte);
            if automaton.is_match(self.state) {
                for at in 0..automaton.match_len(self.state) {
                    self.found[automaton.match_pattern(self.state, at).as_usize()] = true;
                }
            }
        }
    }

    /// Whether the text so far contains a term. It is unknown if it contains the start of a long one.
    pub fn contains(&self, position: usize) -> Option<bool> {
        let (number, is_whole) = self.set.prefixes[position];
        if self.found[number] { is_whole.then_some(true) } else { Some(false) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All texts of A and B up to a length, the empty one included.
    fn texts(length_max: usize) -> impl Iterator<Item = String> {
        let text = |length: usize, bits: u32| {
            (0..length).map(|at| if bits >> at & 1 == 0 { 'A' } else { 'B' }).collect()
        };
        (0..=length_max).flat_map(move |length| (0..1 << length).map(move |it| text(length, it)))
    }

    #[test]
    fn overlapping_and_repeated_terms_are_found_wherever_the_text_is_split() {
        let terms: Vec<String> = texts(4).chain(texts(2)).collect();
        let set = TermSet::new(terms.iter().map(String::as_str));
        for text in texts(7).map(|text| text + "\n") {
            for split in 0..=text.len() {
                let mut pass = set.start();
                <[&str; 2]>::from(text.split_at(split)).into_iter().for_each(|it| pass.add(it));
                for (position, term) in terms.iter().enumerate() {
                    assert_eq!(pass.contains(position), Some(text.contains(term)), "{term} {text}");
                }
            }
        }
    }

    #[test]
    fn the_start_of_a_long_term_decides_nothing_and_no_text_has_no_empty_term() {
        let start = "A".repeat(PREFIX_BYTES);
        let set = TermSet::new([&*start, &format!("{start}B"), ""]);
        let mut pass = set.start();
        pass.add(&start[1..]);
        assert_eq!([0, 1, 2].map(|it| pass.contains(it)), [Some(false); 3]);
        pass.add("A");
        assert_eq!([0, 1].map(|it| pass.contains(it)), [Some(true), None]);
    }
}
