//! An open index file, and what both kinds of segments have in common.

use std::io::ErrorKind;
use std::sync::Arc;

use dag_types::MailboxId;
use mail_index::{Fault, Header, Sink, Source, summary, words};
use storage::disk::DiskFile;

use super::ledger::SharedLedger;
use super::name::{FileName, Kind};
use super::summary_format::CODEC;

/// An open file of words.
pub type WordSegment = words::Segment<SegmentFile>;
/// An open file of summaries.
pub type SummarySegment = summary::Segment<SegmentFile>;

/// An open index file.
#[derive(Clone)]
pub struct SegmentFile {
    file: Arc<dyn DiskFile>,
    mailbox: MailboxId,
    name: FileName,
    ledger: Arc<SharedLedger>,
}

impl SegmentFile {
    pub(super) fn new(
        file: Arc<dyn DiskFile>,
        mailbox: MailboxId,
        name: FileName,
        ledger: Arc<SharedLedger>,
    ) -> Self {
        Self { file, mailbox, name, ledger }
    }

    /// Has the file deleted and built again, unless the reader itself has stopped.
    pub fn report_damage(&self, fault: &Fault) {
        if *fault != Fault::Stopped {
            self.ledger.notify(|ledger| ledger.condemn(self.mailbox, self.name, fault.clone()));
        }
    }

    /// The segment, if it is the one that its name promises. Otherwise the file is reported.
    pub(crate) fn checked<S: Segment>(self) -> Option<S> {
        let opened = S::open(self.clone()).and_then(|segment| {
            let FileName { kind, incarnation, first, last, .. } = self.name;
            let (mailbox, rule, position) = (self.mailbox, kind.rule(), segment.header().position);
            match *segment.header()
                == (Header { mailbox, incarnation, rule, position, first, last })
            {
                true => Ok(segment),
                false => Err(Fault::Damaged("its header does not match its name")),
            }
        });
        opened.inspect_err(|fault| self.report_damage(fault)).ok()
    }
}

impl Source for SegmentFile {
    fn size(&self) -> u64 {
        self.name.bytes
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Fault> {
        self.file.read_at(buffer, offset).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => Fault::Damaged("it ends early"),
            _ => Fault::Io(error.to_string()),
        })
    }
}

/// What the life of the files needs from a segment of either kind.
pub trait Segment: Sized {
    /// Which kind it is.
    const KIND: Kind;
    /// Reads the header and the directory.
    fn open(file: SegmentFile) -> Result<Self, Fault>;
    /// What it was made from.
    fn header(&self) -> &Header;
    /// Its file.
    fn file(&self) -> &SegmentFile;
    /// Its emails, in ascending order.
    fn ids(&self) -> Result<Vec<u64>, Fault>;
    /// Reads all of it.
    fn check(&self) -> Result<(), Fault>;
    /// Writes one segment with the emails of adjacent ones that `keep` accepts, and no trace of the others.
    fn merge(
        inputs: &[Self],
        position: u64,
        keep: &mut dyn FnMut(u64) -> bool,
        sink: &mut dyn Sink,
    ) -> Result<(), Fault>;
}

impl Segment for WordSegment {
    const KIND: Kind = Kind::Words;

    fn open(file: SegmentFile) -> Result<Self, Fault> {
        words::Segment::open(file)
    }

    fn header(&self) -> &Header {
        words::Segment::header(self)
    }

    fn file(&self) -> &SegmentFile {
        self.source()
    }

    fn ids(&self) -> Result<Vec<u64>, Fault> {
        Ok(self.email_ids().collect())
    }

    fn check(&self) -> Result<(), Fault> {
        self.verify()
    }

    fn merge(
        inputs: &[Self],
        position: u64,
        keep: &mut dyn FnMut(u64) -> bool,
        sink: &mut dyn Sink,
    ) -> Result<(), Fault> {
        words::merge(inputs, position, keep, sink).map(drop)
    }
}

impl Segment for SummarySegment {
    const KIND: Kind = Kind::Summaries;

    fn open(file: SegmentFile) -> Result<Self, Fault> {
        summary::Segment::open(file)
    }

    fn header(&self) -> &Header {
        summary::Segment::header(self)
    }

    fn file(&self) -> &SegmentFile {
        self.source()
    }

    fn ids(&self) -> Result<Vec<u64>, Fault> {
        self.email_ids(CODEC)
    }

    fn check(&self) -> Result<(), Fault> {
        self.verify(CODEC)
    }

    fn merge(
        inputs: &[Self],
        position: u64,
        keep: &mut dyn FnMut(u64) -> bool,
        sink: &mut dyn Sink,
    ) -> Result<(), Fault> {
        summary::merge(inputs, CODEC, position, keep, sink).map(drop)
    }
}
