//! What the word segments say about the terms of a query.

use std::ops::RangeInclusive;

use dag_types::Mutant;
use mail_index::Fault;
use mail_index::words::{self, Answer, Verdict};
use mail_mime::search::Section;

use super::plan::{Plan, Scope, Term};
use crate::store::index::WordSegment;

/// The index is asked about this many terms, which bounds the memory of the answers. Further terms are scanned for.
const TERMS_MAX: usize = 256;

/// The answers of the segments that could be read.
pub(super) struct Verdicts {
    segments: Vec<AskedSegment>,
}

struct AskedSegment {
    segment: WordSegment,
    emails: RangeInclusive<u64>,
    /// By the position of the term. A term that has no answer here is unknown.
    answers: Vec<Option<Answer>>,
}

impl Verdicts {
    /// Asks about one term after another while there is time. A segment that fails is reported and left out.
    pub fn ask(segments: Vec<WordSegment>, plan: &Plan, has_time: &dyn Fn() -> bool) -> Self {
        let unasked = |segment: WordSegment| {
            let emails = segment.header().first..=segment.header().last;
            AskedSegment { segment, emails, answers: Vec::new() }
        };
        let mut segments: Vec<AskedSegment> = segments.into_iter().map(unasked).collect();
        for term in plan.terms.iter().take(TERMS_MAX) {
            segments.retain_mut(|AskedSegment { segment, answers, .. }| {
                let asked = answer(segment, term).map(|answer| answers.push(answer));
                asked.inspect_err(|fault| segment.source().report_damage(fault)).is_ok()
            });
            if !has_time() {
                break;
            }
        }
        Self { segments }
    }

    /// Whether an email has a term, if the index knows.
    pub fn of_term(&self, term: usize, email: u64) -> Option<bool> {
        let at = self.segments.partition_point(|asked| *asked.emails.end() < email);
        let Some(asked) = self.segments.get(at) else {
            return (at > 0 && Mutant::TailNotScanned.planted()).then_some(false);
        };
        match asked.segment.verdict(asked.answers.get(term)?.as_ref()?, email) {
            Verdict::No => Some(false),
            Verdict::Maybe => None,
            Verdict::Yes => Some(true),
        }
    }

    /// The ascending ids of the covered emails that may have a term, unless they are more than `limit`.
    pub fn possible(&self, term: usize, limit: usize) -> Option<Vec<u64>> {
        let mut emails = Vec::new();
        for AskedSegment { segment, answers, .. } in &self.segments {
            let answer = answers.get(term)?.as_ref()?;
            if emails.len() + answer.possible() > limit {
                return None;
            }
            emails.extend(segment.candidates(answer).map(|(email, _)| email));
        }
        Some(emails)
    }

    /// Whether no email is covered.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// The ranges of email ids between and after the segments.
    pub fn uncovered(&self) -> Vec<RangeInclusive<u64>> {
        let (mut ranges, mut next) = (Vec::new(), Some(1));
        for AskedSegment { emails, .. } in &self.segments {
            let gap = next.filter(|next| next < emails.start());
            ranges.extend(gap.map(|first| first..=emails.start() - 1));
            next = emails.end().checked_add(1);
        }
        ranges.extend(next.map(|first| first..=u64::MAX));
        ranges
    }
}

fn answer(segment: &WordSegment, term: &Term) -> Result<Option<Answer>, Fault> {
    let ask = |section: Section| segment.ask(words::Section::ALL[section as usize], &term.text);
    Ok(Some(match &term.scope {
        Scope::Body => ask(Section::Body)?,
        Scope::Text => {
            let mut answer = ask(Section::Body)?;
            answer.or(&ask(Section::Headers)?);
            answer
        }
        Scope::Field(_) if term.text.is_empty() => return Ok(None),
        Scope::Field(name) => match Section::of_field(name.as_bytes()) {
            None => return Ok(None),
            // The term may stand in another field.
            Some(Section::Headers) => {
                let mut answer = ask(Section::Headers)?;
                answer.and(&segment.constant(Verdict::Maybe));
                answer
            }
            Some(own) => ask(own)?,
        },
    }))
}
