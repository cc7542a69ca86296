//! Keywords: names that users give to flags of their own, and the bits they are stored as.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::command::KEYWORDS_ARE_KEPT;
use crate::limits;
use crate::records::KeywordTable;
use crate::response::{Reason, Rejection};

/// The name of a position that has been freed.
const FREE: &str = "";

/// A keyword in the form it is compared in: ASCII lower case.
///
/// RFC 9051 9: a `flag-keyword` is an atom, so `\Anything` is none.
pub fn normalise(keyword: &str) -> Result<String, Rejection> {
    limits::KEYWORD_BYTES.check(keyword.len())?;
    if keyword.is_empty() || !keyword.bytes().all(is_atom_char) {
        return Err(Rejection::new(Reason::KeywordInvalid).about(keyword.to_string()));
    }
    Ok(keyword.to_ascii_lowercase())
}

fn is_atom_char(byte: u8) -> bool {
    byte.is_ascii_graphic() && !b"(){%*\"\\]".contains(&byte)
}

/// The keywords in the form that a command of this version stores, or the refusal of the first that is none.
pub(crate) fn as_stored(keywords: &[String], version: u32) -> Result<Vec<String>, Rejection> {
    limits::KEYWORDS_PER_FOLDER.check(keywords.len())?;
    let stored = |keyword: &String| {
        let lower = normalise(keyword)?;
        Ok(if version < KEYWORDS_ARE_KEPT { lower } else { keyword.clone() })
    };
    keywords.iter().map(stored).collect()
}

impl KeywordTable {
    /// The position of a keyword, in any case.
    pub(crate) fn position(&self, keyword: &str) -> Option<usize> {
        self.names.iter().position(|name| name.eq_ignore_ascii_case(keyword))
    }

    /// The bits of those keywords that the folder knows.
    pub(crate) fn known_bits(&self, keywords: &[String]) -> u128 {
        keywords
            .iter()
            .filter_map(|keyword| self.position(keyword))
            .fold(0, |bits, position| bits | 1 << position)
    }

    /// The bits of these keywords; new ones are added to the table.
    pub(crate) fn bits(&mut self, keywords: Vec<String>) -> Result<u128, Rejection> {
        let mut bits = 0;
        for keyword in keywords {
            let position = match (self.position(&keyword), self.position(FREE)) {
                (Some(position), _) => position,
                (None, Some(free)) => {
                    self.names[free] = keyword;
                    free
                }
                (None, None) => {
                    limits::KEYWORDS_PER_FOLDER.check(self.names.len() + 1)?;
                    self.names.push(keyword);
                    self.names.len() - 1
                }
            };
            bits |= 1 << position;
        }
        Ok(bits)
    }

    /// Whether all of these keywords can be added.
    pub(crate) fn has_room_for(&self, keywords: &[String]) -> bool {
        let taken = self.names.iter().filter(|name| *name != FREE).count();
        let new = keywords.iter().filter(|keyword| self.position(keyword).is_none()).count();
        (taken + new) as u64 <= limits::KEYWORDS_PER_FOLDER.max
    }

    /// Frees the positions of all keywords except those with these bits.
    pub(crate) fn retain(&mut self, bits: u128) {
        for (bit, name) in self.names.iter_mut().enumerate() {
            if bits >> bit & 1 == 0 {
                name.clear();
            }
        }
    }

    /// The keywords that the folder knows.
    pub(crate) fn into_known(mut self) -> Vec<String> {
        self.names.retain(|name| name != FREE);
        self.names
    }

    /// The keywords of a message, in the order of the table.
    pub fn names_of(&self, bits: u128) -> Vec<String> {
        let names = self.names.iter().enumerate();
        names.filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, name)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::vec;

    /// RFC 9051 2.3.2: keywords are not case-sensitive.
    #[test]
    fn keywords_are_the_same_in_any_case() {
        assert_eq!(normalise("$Forwarded"), normalise("$FORWARDED"));
    }

    /// RFC 9051 9, `atom-specials`.
    #[test]
    fn what_is_no_atom_is_no_keyword() {
        for keyword in
            ["", "\\Seen", "a b", "a(b", "a)", "{", "50%", "*", "\"", "]", "ä", "\u{7f}", "a\n"]
        {
            let refused = normalise(keyword).expect_err(keyword);
            assert_eq!(refused.reason(), Reason::KeywordInvalid, "{keyword}");
        }
    }

    #[test]
    fn a_folder_knows_128_keywords_and_no_more() {
        let mut table = KeywordTable::default();
        let all: Vec<String> = (0..128).map(|number| format!("k{number}")).collect();
        assert_eq!(table.bits(all), Ok(u128::MAX));
        let refused = table.bits(vec!["one-more".to_string()]).expect_err("full");
        assert_eq!((refused.value, refused.limit), (129, 128));
        assert_eq!(table.bits(vec!["k7".to_string()]), Ok(1 << 7));
    }

    #[test]
    fn bits_read_back_as_the_names_they_came_from() {
        let mut table = KeywordTable::default();
        let bits = table.bits(vec!["b".to_string(), "a".to_string()]).expect("room");
        assert_eq!(table.names_of(bits), ["b", "a"]);
        assert_eq!(table.known_bits(&["a".to_string(), "unknown".to_string()]), 0b10);
    }
}
