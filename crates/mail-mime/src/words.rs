//! Words of the header, as hashes that can be searched for.
//!
//! A word is letters and digits in a row, in lower case. Its hash is taken together with the field's
//! name, so that a word of the subject does not find a sender.

use std::collections::BTreeSet;

use dag_api::mailbox::v1::{EmailAddress, Envelope};
use xxhash_rust::xxh3::xxh3_64;

use crate::limits;

/// The fields whose words can be searched for.
pub const FIELDS: [&str; 4] = ["subject", "from", "to", "cc"];

/// The hashes of all words of a text, as a search of one field needs them. None for a field whose
/// words are not kept.
pub fn tokens_of(field: &str, text: &str) -> Option<Vec<[u8; 8]>> {
    let field = FIELDS.into_iter().find(|known| known.eq_ignore_ascii_case(field))?;
    let mut found = Tokens::new();
    found.add(field, text);
    Some(found.hashes)
}

/// Of a whole header; ascending, each once.
pub(crate) fn tokens(envelope: &Envelope) -> Vec<[u8; 8]> {
    let mut found = Tokens::new();
    found.add("subject", &envelope.subject);
    let lists = [("from", &envelope.from), ("to", &envelope.to), ("cc", &envelope.cc)];
    for (field, list) in lists {
        for EmailAddress { name, address, .. } in list {
            found.add(field, name);
            found.add(field, address);
        }
    }
    let mut kept = found.hashes;
    if kept.len() > limits::WORDS {
        let mut seen = BTreeSet::new();
        kept.retain(|hash| seen.len() < limits::WORDS && seen.insert(*hash));
    }
    kept.sort_unstable_by_key(|hash| u64::from_be_bytes(*hash));
    kept.dedup();
    kept
}

/// Hashes in the order of their words.
struct Tokens {
    hashes: Vec<[u8; 8]>,
    /// What is hashed: the field's name, a zero, the word.
    input: Vec<u8>,
}

impl Tokens {
    fn new() -> Self {
        Self { hashes: Vec::with_capacity(32), input: Vec::with_capacity(64) }
    }

    fn add(&mut self, field: &str, text: &str) {
        self.input.clear();
        self.input.extend_from_slice(field.as_bytes());
        self.input.push(0);
        let mut hash = |word: &[u8]| {
            if !word.is_empty() {
                self.input.truncate(field.len() + 1);
                self.input.extend(word.iter().map(u8::to_ascii_lowercase));
                self.hashes.push(xxh3_64(&self.input).to_be_bytes());
            }
        };
        if text.is_ascii() {
            text.as_bytes().split(|byte| !byte.is_ascii_alphanumeric()).for_each(hash);
        } else {
            let words = text.split(|letter: char| !letter.is_alphanumeric());
            words.for_each(|word| hash(word.to_lowercase().as_bytes()));
        }
    }
}
