//! Splits texts into terms, and queries into patterns that find those terms.
//!
//! Any assignment of characters to classes gives correct answers, as long as texts and queries use the same
//! one. The classes are therefore fixed ranges that do not follow Unicode versions. Changing them requires a
//! new [`super::layout::MAGIC`].

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::section::Section;

/// Surrounds each term in a page. No term contains it.
pub const DELIMITER: u8 = b'\n';
/// The most bytes of distinct terms, with their delimiters, in one section of one email.
pub const SECTION_BYTES_MAX: usize = 256 << 10;
/// The most patterns that are looked up for one query.
const PATTERNS_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    /// A run of these characters is one term.
    Word,
    /// Scripts without spaces. Each overlapping pair is a term, and so is a character that stands alone.
    Paired,
    /// Spaces, punctuation and symbols. Each character is a term.
    Single,
}

#[inline]
fn class_of(character: char) -> Class {
    if character.is_ascii() {
        return if character.is_ascii_alphanumeric() { Class::Word } else { Class::Single };
    }
    match u32::from(character) {
        // Latin-1, Arabic and Indic punctuation.
        0x80..=0xBF | 0xD7 | 0xF7 | 0x60C | 0x61B | 0x61F | 0x6D4 | 0x964 | 0x965 => Class::Single,
        // General and CJK punctuation, symbols, variation selectors, specials and emoji.
        0x2000..=0x2BFF | 0x2E00..=0x2E7F | 0x3000..=0x3004 | 0x3008..=0x3020 => Class::Single,
        0xFE00..=0xFE6F | 0xFEFF | 0xFFF0..=0xFFFF | 0x1F000..=0x1FAFF => Class::Single,
        // Thai, Lao, Tibetan, Myanmar, Hangul Jamo and Khmer.
        0xE00..=0x109F | 0x1100..=0x11FF | 0x1780..=0x17FF => Class::Paired,
        // Chinese, Japanese, Yi and Korean.
        0x2E80..=0xA4CF | 0xAC00..=0xD7FF | 0xF900..=0xFAFF | 0x20000..=0x3FFFF => Class::Paired,
        _ => Class::Word,
    }
}

/// The longest runs of characters of one class.
fn runs(mut text: &str) -> impl Iterator<Item = (Class, &str)> {
    core::iter::from_fn(move || {
        let class = class_of(text.chars().next()?);
        let run;
        (run, text) = text.split_at(text.find(|it| class_of(it) != class).unwrap_or(text.len()));
        Some((class, run))
    })
}

fn characters(text: &str) -> impl Iterator<Item = &str> {
    text.char_indices().map(move |(at, character)| &text[at..at + character.len_utf8()])
}

/// Splits the text of one section, which may arrive in pieces that end within a term.
pub struct Splitter {
    section: Section,
    class: Class,
    /// The beginning of a word or line, or the last paired character.
    pending: Vec<u8>,
    /// Whether the pending character has been emitted as the second of a pair.
    is_covered: bool,
    /// The single ASCII characters that need not be emitted again.
    seen: u128,
}

impl Splitter {
    pub fn new(section: Section) -> Self {
        let (class, seen) = (Class::Single, 1 << DELIMITER);
        Self { section, class, pending: Vec::new(), is_covered: false, seen }
    }

    pub fn push(&mut self, piece: &str, emit: &mut impl FnMut(&[u8])) {
        if self.section.keeps_lines() {
            for (number, line) in piece.split(char::from(DELIMITER)).enumerate() {
                if number > 0 {
                    self.flush(emit);
                }
                self.extend(line);
            }
            return;
        }
        for (class, run) in runs(piece) {
            if class != self.class {
                self.flush(emit);
                self.class = class;
            }
            match class {
                Class::Word => self.extend(run),
                Class::Paired => characters(run).for_each(|it| self.pair(it.as_bytes(), emit)),
                Class::Single => characters(run).for_each(|it| self.single(it.as_bytes(), emit)),
            }
        }
    }

    /// Emits the term that is still open.
    pub fn flush(&mut self, emit: &mut impl FnMut(&[u8])) {
        if !self.pending.is_empty() && !self.is_covered {
            emit(&self.pending);
        }
        self.pending.clear();
        self.is_covered = false;
    }

    /// A term is cut only at a length at which it exceeds the limit of its section anyway.
    fn extend(&mut self, text: &str) {
        let room = SECTION_BYTES_MAX - self.pending.len();
        self.pending.extend_from_slice(&text.as_bytes()[..text.len().min(room)]);
    }

    fn pair(&mut self, character: &[u8], emit: &mut impl FnMut(&[u8])) {
        if !self.pending.is_empty() {
            self.pending.extend_from_slice(character);
            emit(&self.pending);
            self.pending.clear();
            self.is_covered = true;
        }
        self.pending.extend_from_slice(character);
    }

    fn single(&mut self, character: &[u8], emit: &mut impl FnMut(&[u8])) {
        if let [ascii] = *character {
            if self.seen & (1 << ascii) != 0 {
                return;
            }
            self.seen |= 1 << ascii;
        }
        emit(character);
    }
}

/// What to look for in the pages of a section.
pub struct Lookup {
    /// An email that contains the query has a term for each pattern. The longest pattern is first.
    pub patterns: Vec<Vec<u8>>,
    /// Whether the converse holds too.
    pub is_exact: bool,
}

impl Lookup {
    pub fn new(section: Section, query: &str) -> Self {
        let mut lookup = Self { patterns: Vec::new(), is_exact: false };
        if query.is_empty() || query.contains(char::from(DELIMITER)) {
            return lookup;
        }
        if section.keeps_lines() {
            return Self { patterns: alloc::vec![query.into()], is_exact: true };
        }
        let has_words = query.chars().any(|it| class_of(it) != Class::Single);
        let mut start = 0;
        for (class, run) in runs(query) {
            let (is_first, is_last) = (start == 0, start + run.len() == query.len());
            start += run.len();
            let (length, longest_exact) = (run.chars().count(), class.longest_exact());
            lookup.is_exact = is_first && is_last && length <= longest_exact;
            match class {
                Class::Word => lookup.add(!is_first, run, !is_last),
                Class::Paired if length == 1 => lookup.add(false, run, false),
                Class::Paired => {
                    let ends = run.char_indices().skip(1).map(|(at, it)| at + it.len_utf8());
                    for ((from, _), to) in run.char_indices().zip(ends) {
                        lookup.add(true, &run[from..to], true);
                    }
                }
                // Almost every email has the punctuation that stands between words.
                Class::Single if has_words => {}
                Class::Single => characters(run).for_each(|it| lookup.add(true, it, true)),
            }
        }
        lookup
    }

    fn add(&mut self, begins_term: bool, text: &str, ends_term: bool) {
        let delimiter = |wanted: bool| if wanted { &[DELIMITER][..] } else { &[][..] };
        let pattern = [delimiter(begins_term), text.as_bytes(), delimiter(ends_term)].concat();
        if !self.patterns.contains(&pattern) {
            self.patterns.push(pattern);
            self.patterns.sort_by_key(|it| Reverse(it.len()));
            self.patterns.truncate(PATTERNS_MAX);
        }
    }
}

impl Class {
    /// The most characters in a run that always lies within one term.
    fn longest_exact(self) -> usize {
        match self {
            Self::Word => usize::MAX,
            Self::Paired => 2,
            Self::Single => 1,
        }
    }
}
