//! Builds a word segment from the texts of emails.

use alloc::vec;
use alloc::vec::Vec;

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::emails::Emails;
use super::section::Section;
use super::terms::{SECTION_BYTES_MAX, Splitter};
use super::write::SegmentWriter;
use crate::file::{Fault, Header, Sink};
use crate::plan::EMAILS_MAX;

/// A builder is full when its contents take this much memory.
const FULL_BYTES: usize = 16 << 20;

/// Collects emails in memory and writes them as one segment.
pub struct Builder {
    emails: Emails,
    sections: [Dictionary; Section::ALL.len()],
}

impl Builder {
    /// The seed should be random, so that a sender cannot choose words that collide in the hash table. It has
    /// no effect on the file.
    pub fn new(hash_seed: u64) -> Self {
        let dictionary = |_| Dictionary { hash_seed, ..Dictionary::default() };
        Self { emails: Emails::default(), sections: Section::ALL.map(dictionary) }
    }

    /// Adds an email, whose id must be greater than all before it. Unless [`EmailWriter::finish`] is called,
    /// the email gets the verdict maybe for every query.
    pub fn email(&mut self, id: u64) -> Result<EmailWriter<'_>, Fault> {
        if self.memory() >= 16 * FULL_BYTES {
            return Err(Fault::Invalid("too many terms"));
        }
        let ordinal = self.emails.push(id)?;
        for dictionary in &mut self.sections {
            dictionary.begin(ordinal);
        }
        Ok(EmailWriter { sections: &mut self.sections, splitters: Section::ALL.map(Splitter::new) })
    }

    /// The number of emails so far.
    pub fn emails(&self) -> usize {
        self.emails.count()
    }

    /// Whether the segment should be written before another email is added.
    pub fn is_full(&self) -> bool {
        self.emails() == EMAILS_MAX || self.memory() >= FULL_BYTES
    }

    /// Writes the segment and returns its size. The range of the header must include all emails.
    pub fn finish(self, header: &Header, sink: &mut dyn Sink) -> Result<u64, Fault> {
        let mut writer = SegmentWriter::new(sink, header, &self.emails)?;
        for dictionary in self.sections {
            dictionary.write(&mut writer)?;
        }
        writer.finish()
    }

    fn memory(&self) -> usize {
        self.sections.iter().map(Dictionary::memory).sum()
    }
}

/// Receives the text of one email.
pub struct EmailWriter<'a> {
    sections: &'a mut [Dictionary; Section::ALL.len()],
    splitters: [Splitter; Section::ALL.len()],
}

impl EmailWriter<'_> {
    /// Appends a piece of folded text to a section. A piece may end within a word.
    pub fn push(&mut self, section: Section, piece: &str) {
        let dictionary = &mut self.sections[section as usize];
        if !dictionary.has_overflowed() {
            self.splitters[section as usize].push(piece, &mut |term| dictionary.add(term));
        }
    }

    /// Declares the text complete. A section with too many distinct terms still gets the verdict maybe.
    pub fn finish(mut self) {
        for (dictionary, splitter) in self.sections.iter_mut().zip(&mut self.splitters) {
            splitter.flush(&mut |term| dictionary.add(term));
            dictionary.complete();
        }
    }
}

struct Term {
    start: u32,
    length: u32,
    /// The last email that used the term.
    ordinal: u16,
}

impl Term {
    fn text<'a>(&self, texts: &'a [u8]) -> &'a [u8] {
        &texts[self.start as usize..][..self.length as usize]
    }
}

/// The terms of one section.
#[derive(Default)]
struct Dictionary {
    hash_seed: u64,
    texts: Vec<u8>,
    terms: Vec<Term>,
    /// Indexes into `terms`.
    table: HashTable<u32>,
    /// Which term occurs in which email, in the order of the emails.
    uses: Vec<(u32, u16)>,
    /// The length of `uses` after the last complete email.
    complete_uses: usize,
    unindexed: Vec<u16>,
    /// The current email, and the bytes of its distinct terms.
    ordinal: u16,
    email_bytes: usize,
}

impl Dictionary {
    fn begin(&mut self, ordinal: u16) {
        self.uses.truncate(self.complete_uses);
        self.unindexed.push(ordinal);
        (self.ordinal, self.email_bytes) = (ordinal, 0);
    }

    fn has_overflowed(&self) -> bool {
        self.email_bytes > SECTION_BYTES_MAX
    }

    fn add(&mut self, text: &[u8]) {
        if self.has_overflowed() {
            return;
        }
        let Self { texts, terms, table, hash_seed, ordinal, .. } = self;
        let hash = xxh3_64_with_seed(text, *hash_seed);
        let number = match table.find(hash, |it| terms[*it as usize].text(texts) == text).copied() {
            Some(number) if terms[number as usize].ordinal == *ordinal => return,
            Some(number) => {
                terms[number as usize].ordinal = *ordinal;
                number
            }
            None => {
                let (number, start) = (terms.len() as u32, texts.len() as u32);
                terms.push(Term { start, length: text.len() as u32, ordinal: *ordinal });
                texts.extend_from_slice(text);
                table.insert_unique(hash, number, |it| {
                    xxh3_64_with_seed(terms[*it as usize].text(texts), *hash_seed)
                });
                number
            }
        };
        self.uses.push((number, self.ordinal));
        self.email_bytes += text.len() + 1;
    }

    fn complete(&mut self) {
        if !self.has_overflowed() {
            self.unindexed.pop();
            self.complete_uses = self.uses.len();
        }
    }

    fn memory(&self) -> usize {
        let table = self.table.capacity() * (size_of::<u32>() + 1);
        self.texts.len() + size_of_val(&self.terms[..]) + size_of_val(&self.uses[..]) + table
    }

    fn write(self, writer: &mut SegmentWriter<'_>) -> Result<(), Fault> {
        // A counting sort groups the uses by term, and keeps the emails of each term in order.
        let uses = &self.uses[..self.complete_uses];
        let mut starts = vec![0_u32; self.terms.len() + 1];
        uses.iter().for_each(|(term, _)| starts[*term as usize] += 1);
        let mut total = 0;
        for start in &mut starts {
            total += *start;
            *start = total;
        }
        let mut ordinals = vec![0; uses.len()];
        for (term, ordinal) in uses.iter().rev() {
            starts[*term as usize] -= 1;
            ordinals[starts[*term as usize] as usize] = *ordinal;
        }
        let text = |number: u32| self.terms[number as usize].text(&self.texts);
        let mut order = Vec::from_iter(0..self.terms.len() as u32);
        order.sort_unstable_by_key(|number| text(*number));
        for number in order {
            let (start, end) = (starts[number as usize], starts[number as usize + 1]);
            writer.term(text(number), &ordinals[start as usize..end as usize])?;
        }
        writer.end_section(&self.unindexed)
    }
}
