//! Maps email ids to ordinals, which number the emails of one segment from zero.

use alloc::vec::Vec;

use crate::file::{Cursor, Fault, Header, put_number};
use crate::plan::EMAILS_MAX;

/// Consecutive email ids.
struct Run {
    first: u64,
    ordinal: u32,
    length: u32,
}

/// The ascending email ids of a segment.
#[derive(Default)]
pub struct Emails {
    runs: Vec<Run>,
}

impl Emails {
    pub fn count(&self) -> usize {
        self.runs.last().map_or(0, |run| (run.ordinal + run.length) as usize)
    }

    /// Adds an email and returns its ordinal.
    pub fn push(&mut self, id: u64) -> Result<u16, Fault> {
        let ordinal = u16::try_from(self.count()).map_err(|_| Fault::Invalid("too many emails"))?;
        match (self.last(), self.runs.last_mut()) {
            (Some(last), _) if id <= last => return Err(Fault::Invalid("email ids must ascend")),
            (Some(last), Some(run)) if id == last + 1 => run.length += 1,
            _ => self.runs.push(Run { first: id, ordinal: ordinal.into(), length: 1 }),
        }
        Ok(ordinal)
    }

    pub fn ordinal(&self, id: u64) -> Option<usize> {
        let run = self.runs[..self.runs.partition_point(|run| run.first <= id)].last()?;
        let offset = id - run.first;
        (offset < u64::from(run.length)).then(|| run.ordinal as usize + offset as usize)
    }

    pub fn id(&self, ordinal: usize) -> Option<u64> {
        let after = self.runs.partition_point(|run| run.ordinal as usize <= ordinal);
        let run = self.runs[..after].last()?;
        let offset = ordinal - run.ordinal as usize;
        (offset < run.length as usize).then(|| run.first + offset as u64)
    }

    pub fn ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.runs.iter().flat_map(|run| run.first..=run.last())
    }

    pub fn are_within(&self, header: &Header) -> bool {
        self.runs.first().is_none_or(|run| run.first >= header.first)
            && self.last().is_none_or(|last| last <= header.last)
    }

    pub fn encode(&self, bytes: &mut Vec<u8>) {
        put_number(bytes, self.runs.len() as u64);
        let mut previous = 0;
        for run in &self.runs {
            put_number(bytes, run.first - previous);
            put_number(bytes, u64::from(run.length - 1));
            previous = run.last();
        }
    }

    pub fn decode(cursor: &mut Cursor<'_>) -> Result<Self, Fault> {
        const DAMAGED: Fault = Fault::Damaged("its list of emails is malformed");
        let mut emails = Self::default();
        for _ in 0..cursor.at_most(EMAILS_MAX)? {
            let (previous, ordinal) = (emails.last(), emails.count());
            let first = previous.unwrap_or(0).checked_add(cursor.number()?).ok_or(DAMAGED)?;
            let more = cursor.at_most(EMAILS_MAX)?;
            let overflows = first.checked_add(more as u64).is_none();
            if previous == Some(first) || overflows || ordinal + more >= EMAILS_MAX {
                return Err(DAMAGED);
            }
            emails.runs.push(Run { first, ordinal: ordinal as u32, length: more as u32 + 1 });
        }
        Ok(emails)
    }

    fn last(&self) -> Option<u64> {
        self.runs.last().map(Run::last)
    }
}

impl Run {
    fn last(&self) -> u64 {
        self.first + u64::from(self.length - 1)
    }
}
