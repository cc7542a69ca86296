//! Folding: the form in which a search compares mail and search terms.
//!
//! Text is decomposed (NFKD), loses invisible characters and the accents of Latin and Greek letters, and is composed
//! again (NFC) in upper case. Each run of white space becomes one space. Marks in other scripts stay, because they
//! distinguish words.

use unicode_normalization::UnicodeNormalization as _;
use unicode_normalization::char::{canonical_combining_class, compose, decompose_compatible};

/// A character with more marks than this is composed in several steps (UAX 15, section 13).
const MARKS_MAX: usize = 30;

/// The folded form of each ASCII character.
const ASCII: [u8; 256] = {
    let mut table = [0; 256];
    let mut byte = 0_u8;
    while byte.is_ascii() {
        let is_space = matches!(byte, b'\t'..=b'\r');
        table[byte as usize] = if is_space { b' ' } else { byte.to_ascii_uppercase() };
        byte += 1;
    }
    table
};

/// Folds a whole text. The result never contains a line feed.
pub fn fold(text: &str) -> String {
    let mut folding = Folding::default();
    folding.add(text);
    folding.finish()
}

/// What people type for the letters with a stroke and the apostrophe, which Unicode does not decompose.
fn as_typed(character: char) -> char {
    match character {
        'Đ' | 'đ' => 'D',
        'Ħ' | 'ħ' => 'H',
        'Ł' | 'ł' => 'L',
        'Ø' | 'ø' => 'O',
        '‘' | '’' => '\'',
        // These characters of JIS X 0208 have two mappings to Unicode.
        '〜' => '~',
        '‖' => '∥',
        '−' => '-',
        '―' => '—',
        other => other,
    }
}

/// A text that is folded as it arrives. The result does not depend on where the text is cut.
#[derive(Default)]
pub(crate) struct Folding {
    /// Always UTF-8.
    folded: Vec<u8>,
    /// The last character and its marks, with which the next character may still combine.
    pending: Vec<char>,
    follows_space: bool,
    keeps_accents: bool,
}

impl Folding {
    pub(crate) fn add(&mut self, mut text: &str) {
        if text.is_ascii() {
            return self.add_ascii(text.as_bytes());
        }
        while let Some(length) = text.bytes().position(|byte| !byte.is_ascii()) {
            self.add_ascii(&text.as_bytes()[..length]);
            let mut rest = text[length..].chars();
            if let Some(character) = rest.next() {
                decompose_compatible(character, |part| self.add_decomposed(as_typed(part)));
            }
            text = rest.as_str();
        }
        self.add_ascii(text.as_bytes());
    }

    /// Removes and returns the folded text that no later character can change.
    pub(crate) fn take(&mut self) -> String {
        String::from_utf8(std::mem::take(&mut self.folded))
            .expect("only whole characters are added")
    }

    /// Returns the rest of the folded text.
    pub(crate) fn finish(mut self) -> String {
        self.write_pending();
        self.take()
    }

    /// Most mail takes this path alone, so its loop has no branch that depends on the text.
    fn add_ascii(&mut self, text: &[u8]) {
        if text.is_empty() {
            return;
        }
        self.write_pending();
        let start = self.folded.len();
        self.folded.resize(start + text.len(), 0);
        let (room, mut length, mut follows_space) =
            (&mut self.folded[start..], 0, self.follows_space);
        for &byte in text {
            let folded = ASCII[byte as usize];
            let is_space = folded == b' ';
            room[length] = folded;
            length += !(is_space & follows_space) as usize;
            follows_space = is_space;
        }
        self.folded.truncate(start + length);
        (self.follows_space, self.keeps_accents) = (follows_space, false);
    }

    fn add_decomposed(&mut self, character: char) {
        if is_invisible(character) || (is_accent(character) && !self.keeps_accents) {
            return;
        }
        if canonical_combining_class(character) != 0 {
            if self.pending.len() > MARKS_MAX {
                self.write_pending();
            }
            return self.pending.push(character);
        }
        self.compose_pending();
        // Hangul syllables and some Indic vowels consist of several characters that are not marks.
        if let [last] = &mut self.pending[..]
            && let Some(both) = compose(*last, character)
        {
            *last = both;
            return;
        }
        self.write_pending();
        self.pending.push(character);
        // Letters before Cyrillic are Latin or Greek.
        self.keeps_accents = character >= '\u{400}' && !character.is_whitespace();
    }

    fn compose_pending(&mut self) {
        if self.pending.len() > 1 {
            self.pending = self.pending.iter().copied().nfc().collect();
        }
    }

    fn write_pending(&mut self) {
        self.compose_pending();
        for character in self.pending.drain(..) {
            let is_space = character.is_whitespace();
            if !is_space {
                // The detour through lower case gives the capital sharp s the same form as the small one.
                for upper in character.to_lowercase().flat_map(char::to_uppercase) {
                    self.folded.extend_from_slice(upper.encode_utf8(&mut [0; 4]).as_bytes());
                }
            } else if !self.follows_space {
                self.folded.push(b' ');
            }
            self.follows_space = is_space;
        }
    }
}

/// The block of combining diacritical marks.
fn is_accent(character: char) -> bool {
    matches!(character, '\u{300}'..='\u{36f}')
}

/// The soft hyphen, joiners, zero-width spaces, direction marks and variation selectors.
fn is_invisible(character: char) -> bool {
    matches!(
        character,
        '\u{ad}'
            | '\u{34f}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{2069}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{feff}'
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn forms_that_a_reader_takes_for_the_same_are_folded_alike() {
        for (forms, folded) in [
            (&["Müller", "Mu\u{308}ller", "muller", "Mül\u{ad}ler"][..], "MULLER"),
            (&["Grüße", "GRÜẞE", "grusse"], "GRUSSE"),
            (&["οδός", "ΟΔΟΣ", "οδοσ"], "ΟΔΟΣ"),
            (&["İzmir", "ızmır"], "IZMIR"),
            (&["ﬁn", "ｆｉｎ"], "FIN"),
            (&["a \r\n\tb", "a\u{a0}b", "a\u{3000} \u{200b} b", "a\u{2028}b"], "A B"),
            (&["йод", "и\u{306}од"], "ЙОД"),
            (&["が", "か\u{3099}"], "が"),
            (&["ｶﾞ", "ガ"], "ガ"),
            (&["한", "\u{1112}\u{1161}\u{11ab}"], "한"),
            (&["हिंदी"], "हिंदी"),
        ] {
            forms.iter().for_each(|form| assert_eq!(fold(form), folded, "{form}"));
        }
    }

    #[test]
    fn endless_marks_are_not_held_back() {
        let mut folding = Folding::default();
        folding.add(&format!("か{}", "\u{3099}".repeat(10_000)));
        assert!(folding.pending.len() <= MARKS_MAX + 1);
    }

    const TEXT: &str = "[ab= \t\n\u{a0}\u{ad}üßǰΐй\u{301}\u{306}\u{323}\u{338}≠かｶﾞ\u{3099}하한\u{1112}\u{1161}\u{11ab}\u{9c7}\u{9be}ﷺ]{0,24}";

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(60), ..Default::default() })]

        #[test]
        fn neither_cuts_nor_the_normal_form_change_the_result(text in TEXT) {
            let (mut folding, mut pieces) = (Folding::default(), String::new());
            for character in text.chars() {
                folding.add(character.encode_utf8(&mut [0; 4]));
                pieces += &folding.take();
            }
            let whole = fold(&text);
            prop_assert_eq!(&(pieces + &folding.finish()), &whole);
            prop_assert_eq!(&fold(&text.nfc().collect::<String>()), &whole);
            prop_assert_eq!(&fold(&text.nfkd().collect::<String>()), &whole);
            prop_assert!(!whole.contains('\n') && !whole.contains("  "));
        }
    }
}
