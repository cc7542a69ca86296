//! Merges word segments without reading any email.

use alloc::borrow::ToOwned;
use alloc::vec::Vec;

use super::emails::Emails;
use super::section::Section;
use super::segment::{Segment, TermReader};
use super::terms::SECTION_BYTES_MAX;
use super::write::SegmentWriter;
use crate::file::{Fault, Header, Sink, Source};

/// The segment that a merge wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Merged {
    /// Its header.
    pub header: Header,
    /// The number of its emails.
    pub emails: usize,
    /// The size of its file.
    pub bytes: u64,
}

/// Writes one segment that replaces `inputs`, which cover adjacent ranges in ascending order.
///
/// `keep` is asked once about each email id, in ascending order, and tells whether the email exists in the view
/// at the log index `position`. Nothing remains of the other emails, not even the terms that only they had.
/// The merge holds one page of each input in memory. If it fails, the caller discards what the sink received.
pub fn merge<S: Source>(
    inputs: &[Segment<S>],
    position: u64,
    keep: &mut dyn FnMut(u64) -> bool,
    sink: &mut dyn Sink,
) -> Result<Merged, Fault> {
    let header = Header::merged(inputs.iter().map(|input| *input.header()), position)?;
    let mut emails = Emails::default();
    let mut renumber = |id: u64| keep(id).then(|| emails.push(id)).transpose();
    let mut new_ordinals: Vec<Vec<Option<u16>>> = Vec::new();
    for input in inputs {
        new_ordinals.push(input.email_ids().map(&mut renumber).collect::<Result<_, _>>()?);
    }
    let mut writer = SegmentWriter::new(sink, &header, &emails)?;
    for section in Section::ALL {
        let readers = inputs.iter().map(|input| input.terms(section));
        merge_terms(readers.collect::<Result<_, _>>()?, &new_ordinals, &mut writer)?;
        let mut unindexed = Vec::new();
        for (input, new) in inputs.iter().zip(&new_ordinals) {
            unindexed.extend(input.layout(section).unindexed.ones().filter_map(|old| new[old]));
        }
        writer.end_section(&unindexed)?;
    }
    Ok(Merged { header, emails: emails.count(), bytes: writer.finish()? })
}

fn merge_terms<S: Source>(
    mut readers: Vec<TermReader<'_, S>>,
    new_ordinals: &[Vec<Option<u16>>],
    writer: &mut SegmentWriter<'_>,
) -> Result<(), Fault> {
    let (mut term, mut ordinals) = (Vec::new(), Vec::new());
    while let Some(least) = readers.iter().filter_map(TermReader::current).min() {
        if least <= term.as_slice() || least.len() >= SECTION_BYTES_MAX {
            return Err(Fault::Damaged("its terms are out of order or too long"));
        }
        least.clone_into(&mut term);
        ordinals.clear();
        for (reader, new) in readers.iter_mut().zip(new_ordinals) {
            if reader.current() == Some(term.as_slice()) {
                reader.take(|old| ordinals.extend(new[old]))?;
            }
        }
        writer.term(&term, &ordinals)?;
    }
    Ok(())
}
