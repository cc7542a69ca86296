//! Reads a word segment. Only the directory stays in memory, and a search holds one page at a time.

use alloc::vec::Vec;
use core::ops::Range;

use fixedbitset::FixedBitSet;
use memchr::memmem::Finder;

use super::answer::{Answer, Verdict};
use super::emails::Emails;
use super::layout::{Layout, MAGIC, Page, filter_chunk};
use super::section::Section;
use super::terms::{DELIMITER, Lookup};
use super::{filter, postings};
use crate::file::{Cursor, FIRST_BLOCK, Fault, Header, Reader, Source};

const MALFORMED_PAGE: Fault = Fault::Damaged("a page of terms is malformed");

/// An open word segment.
pub struct Segment<S> {
    file: Reader<S>,
    emails: Emails,
    sections: Vec<Layout>,
}

impl<S: Source> Segment<S> {
    /// Reads the header and the directory. Damage to other blocks is detected when they are read.
    pub fn open(source: S) -> Result<Self, Fault> {
        let file = Reader::open(source, MAGIC)?;
        let (end, directory) = file.directory()?;
        let (mut cursor, mut offset) = (Cursor(&directory), FIRST_BLOCK);
        let emails = Emails::decode(&mut cursor)?;
        let sections = Section::ALL
            .iter()
            .map(|_| Layout::decode(&mut cursor, emails.count(), &mut offset))
            .collect::<Result<_, _>>()?;
        if offset != end || !cursor.0.is_empty() || !emails.are_within(file.header()) {
            return Err(Fault::Damaged("its directory does not describe it"));
        }
        Ok(Self { file, emails, sections })
    }

    /// What the segment was made from.
    pub fn header(&self) -> &Header {
        self.file.header()
    }

    /// The file.
    pub fn source(&self) -> &S {
        self.file.source()
    }

    /// The number of emails in the segment.
    pub fn emails(&self) -> usize {
        self.emails.count()
    }

    /// The ids of those emails, in ascending order.
    pub fn email_ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.emails.ids()
    }

    /// Tells for each email whether the text of a section contains `query`, which is folded like that text.
    pub fn ask(&self, section: Section, query: &str) -> Result<Answer, Fault> {
        let (layout, lookup) = (self.layout(section), Lookup::new(section, query));
        let mut answer = self.constant(Verdict::Maybe);
        for pattern in &lookup.patterns {
            if answer.possible.is_clear() {
                break;
            }
            answer.possible.intersect_with(&self.emails_with(layout, pattern)?);
        }
        if lookup.is_exact {
            answer.certain.union_with(&answer.possible);
        }
        answer.possible.union_with(&layout.unindexed);
        Ok(answer)
    }

    /// The same verdict for every email.
    pub fn constant(&self, verdict: Verdict) -> Answer {
        Answer::constant(self.emails(), verdict)
    }

    /// The verdict of an answer of this segment for one email. It is maybe if the segment lacks the email.
    pub fn verdict(&self, answer: &Answer, email_id: u64) -> Verdict {
        self.emails.ordinal(email_id).map_or(Verdict::Maybe, |ordinal| answer.verdict(ordinal))
    }

    /// The emails whose verdict in an answer of this segment is yes or maybe, in ascending order.
    pub fn candidates<'a>(
        &'a self,
        answer: &'a Answer,
    ) -> impl Iterator<Item = (u64, Verdict)> + 'a {
        let ordinals = answer.possible.ones();
        ordinals.filter_map(|ordinal| Some((self.emails.id(ordinal)?, answer.verdict(ordinal))))
    }

    /// Reads and checks the whole file.
    pub fn verify(&self) -> Result<(), Fault> {
        let mut bytes = Vec::new();
        for section in Section::ALL {
            let mut terms = self.terms(section)?;
            while terms.current().is_some() {
                terms.take(|_| {})?;
            }
            for group in self.layout(section).pages.chunks(filter::GROUP_PAGES) {
                for (offset, length) in (0..filter::CHUNKS).map_while(|it| filter_chunk(group, it))
                {
                    self.file.block(offset, length, &mut bytes)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn layout(&self, section: Section) -> &Layout {
        &self.sections[section as usize]
    }

    pub(super) fn terms(&self, section: Section) -> Result<TermReader<'_, S>, Fault> {
        let mut reader = TermReader {
            segment: self,
            pages: self.layout(section).pages.iter(),
            terms: Vec::new(),
            postings: Vec::new(),
            term: None,
            postings_read: 0,
        };
        reader.advance()?;
        Ok(reader)
    }

    /// The emails that have a term in which the pattern occurs.
    fn emails_with(&self, layout: &Layout, pattern: &[u8]) -> Result<FixedBitSet, Fault> {
        let (finder, rows) = (Finder::new(pattern), filter::pattern_rows(pattern));
        let mut found = FixedBitSet::with_capacity(self.emails());
        let (mut terms, mut lists) = (Vec::new(), Vec::new());
        for group in layout.pages.chunks(filter::GROUP_PAGES) {
            for page in self.filtered(group, &rows)?.into_iter().map(|at| &group[at]) {
                self.file.block(page.offset, page.term_bytes as usize, &mut terms)?;
                if finder.find(&terms).is_some() {
                    self.read_postings(page, &mut lists)?;
                    collect(&finder, &terms, &lists, &mut found)?;
                }
            }
        }
        Ok(found)
    }

    /// The pages of a group that are set in all of these rows of its filter.
    fn filtered(&self, group: &[Page], rows: &[usize]) -> Result<Vec<usize>, Fault> {
        let (mut pages, mut chunk) = (Vec::from_iter(0..group.len()), Vec::new());
        for row in rows {
            match filter_chunk(group, filter::chunk_of(*row)) {
                Some((offset, length)) if !pages.is_empty() => {
                    self.file.block(offset, length, &mut chunk)?;
                    pages.retain(|page| filter::is_set(&chunk, *row, *page));
                }
                _ => break,
            }
        }
        Ok(pages)
    }

    fn read_postings(&self, page: &Page, lists: &mut Vec<u8>) -> Result<(), Fault> {
        self.file.block(page.postings_offset(), page.posting_bytes as usize, lists)
    }
}

/// Adds the emails of each term of a page in which the pattern occurs.
fn collect(
    pattern: &Finder<'_>,
    mut terms: &[u8],
    lists: &[u8],
    found: &mut FixedBitSet,
) -> Result<(), Fault> {
    let mut lists = Cursor(lists);
    // `terms` always starts with the delimiter before the term whose list is next.
    while let Some(hit) = pattern.find(terms) {
        for _ in 0..memchr::memchr_iter(DELIMITER, &terms[1..=hit]).count() {
            postings::skip(&mut lists)?;
        }
        postings::decode(&mut lists, found.len(), |ordinal| found.insert(ordinal))?;
        let rest = &terms[hit + 1..];
        terms = &rest[memchr::memchr(DELIMITER, rest).ok_or(MALFORMED_PAGE)?..];
    }
    Ok(())
}

/// Reads all terms of a section in their order.
pub struct TermReader<'a, S> {
    segment: &'a Segment<S>,
    pages: core::slice::Iter<'a, Page>,
    terms: Vec<u8>,
    postings: Vec<u8>,
    term: Option<Range<usize>>,
    postings_read: usize,
}

impl<S: Source> TermReader<'_, S> {
    pub fn current(&self) -> Option<&[u8]> {
        self.term.clone().map(|range| &self.terms[range])
    }

    /// Passes on the ordinals of the current term, and moves to the next term.
    pub fn take(&mut self, visit: impl FnMut(usize)) -> Result<(), Fault> {
        let mut cursor = Cursor(&self.postings[self.postings_read..]);
        postings::decode(&mut cursor, self.segment.emails(), visit)?;
        self.postings_read = self.postings.len() - cursor.0.len();
        self.advance()
    }

    fn advance(&mut self) -> Result<(), Fault> {
        let mut start = self.term.take().map_or(0, |term| term.end + 1);
        if start == self.terms.len() {
            if self.postings_read != self.postings.len() {
                return Err(MALFORMED_PAGE);
            }
            let Some(page) = self.pages.next() else { return Ok(()) };
            self.segment.file.block(page.offset, page.term_bytes as usize, &mut self.terms)?;
            self.segment.read_postings(page, &mut self.postings)?;
            if self.terms.first() != Some(&DELIMITER) {
                return Err(MALFORMED_PAGE);
            }
            (start, self.postings_read) = (1, 0);
        }
        let length = memchr::memchr(DELIMITER, &self.terms[start..]).ok_or(MALFORMED_PAGE)?;
        self.term = Some(start..start + length);
        Ok(())
    }
}
