//! Writes a word segment from terms in ascending order, with one page and one filter in memory.

use alloc::vec;
use alloc::vec::Vec;

use fixedbitset::FixedBitSet;

use super::emails::Emails;
use super::layout::{MAGIC, PAGE_POSTING_BYTES, PAGE_TERM_BYTES, PAGES_MAX};
use super::terms::DELIMITER;
use super::{filter, postings};
use crate::file::{Fault, Header, Sink, Writer, put_number};

pub struct SegmentWriter<'a> {
    file: Writer<'a>,
    emails: usize,
    directory: Vec<u8>,
    terms: Vec<u8>,
    postings: Vec<u8>,
    /// The lengths of both blocks of each finished page of the section.
    pages: Vec<[usize; 2]>,
    /// The signatures of the finished pages of the group.
    signatures: Vec<FixedBitSet>,
}

impl<'a> SegmentWriter<'a> {
    pub fn new(sink: &'a mut dyn Sink, header: &Header, emails: &Emails) -> Result<Self, Fault> {
        if !emails.are_within(header) {
            return Err(Fault::Invalid("an email lies outside the range of the segment"));
        }
        let mut directory = Vec::new();
        emails.encode(&mut directory);
        Ok(Self {
            file: Writer::new(sink, MAGIC, header)?,
            emails: emails.count(),
            directory,
            terms: vec![DELIMITER],
            postings: Vec::new(),
            pages: Vec::new(),
            signatures: Vec::new(),
        })
    }

    /// Adds a term to the current section. A term without emails is left out, which erases it.
    pub fn term(&mut self, term: &[u8], ordinals: &[u16]) -> Result<(), Fault> {
        if ordinals.is_empty() {
            return Ok(());
        }
        self.terms.extend_from_slice(term);
        self.terms.push(DELIMITER);
        postings::encode(ordinals, self.emails, &mut self.postings);
        if self.terms.len() >= PAGE_TERM_BYTES || self.postings.len() >= PAGE_POSTING_BYTES {
            self.end_page()?;
        }
        Ok(())
    }

    pub fn end_section(&mut self, unindexed: &[u16]) -> Result<(), Fault> {
        if !self.postings.is_empty() {
            self.end_page()?;
        }
        self.end_group()?;
        postings::encode(unindexed, self.emails, &mut self.directory);
        put_number(&mut self.directory, self.pages.len() as u64);
        for length in self.pages.drain(..).flatten() {
            put_number(&mut self.directory, length as u64);
        }
        Ok(())
    }

    /// Returns the size of the file.
    pub fn finish(self) -> Result<u64, Fault> {
        self.file.finish(&self.directory)
    }

    fn end_page(&mut self) -> Result<(), Fault> {
        if self.pages.len() == PAGES_MAX {
            return Err(Fault::Invalid("a section has too many terms"));
        }
        self.file.block(&self.terms)?;
        self.file.block(&self.postings)?;
        self.pages.push([self.terms.len(), self.postings.len()]);
        self.signatures.push(filter::signature(&self.terms));
        self.terms.truncate(1);
        self.postings.clear();
        if self.signatures.len() == filter::GROUP_PAGES {
            self.end_group()?;
        }
        Ok(())
    }

    fn end_group(&mut self) -> Result<(), Fault> {
        if let Some(length) = filter::chunk_bytes(self.signatures.len()) {
            for chunk in filter::encode(&self.signatures).chunks(length) {
                self.file.block(chunk)?;
            }
        }
        self.signatures.clear();
        Ok(())
    }
}
