//! Builds the segments of a range of emails, from one read of each message.

use std::ops::ControlFlow;

use dag_types::MailboxId;
use mail_index::{Fault, Header, Sink, summary, words};
use mailbox::query;

use super::output::IndexError;
use crate::store::bodies::{damaged, read_body, unless_bad};
use crate::store::index::Kind;
use crate::store::index::coverage::Build;
use crate::store::index::name::FileName;
use crate::store::index::rows::{self, MailboxFacts};
use crate::store::index::summary_format::CODEC;
use crate::store::machine::View;
use crate::store::summary::summarize;

/// The most emails of one build.
const EMAILS_MAX: usize = 4_096;

/// Segments that are ready to be written.
pub(super) struct Built {
    words: Option<words::Builder>,
    summaries: Option<summary::Builder>,
    mailbox: MailboxId,
    facts: MailboxFacts,
    first: u64,
    last: u64,
    emails: u64,
}

impl Built {
    /// Reads the emails from the start of the range until a builder is full or `is_over` says so, and at least one.
    pub fn read(
        view: View<'_>,
        (mailbox, facts): (MailboxId, MailboxFacts),
        build: &Build,
        hash_seed: u64,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, IndexError> {
        let mut built = Self {
            words: build.kinds.contains(&Kind::Words).then(|| words::Builder::new(hash_seed)),
            summaries: build.kinds.contains(&Kind::Summaries).then(|| summary::Builder::new(CODEC)),
            mailbox,
            facts,
            first: *build.emails.start(),
            last: *build.emails.end(),
            emails: 0,
        };
        for id in rows::email_ids(view, mailbox, build.emails.clone(), EMAILS_MAX + 1)? {
            if built.emails > 0 && (built.is_full() || is_over()) {
                built.last = id - 1;
                break;
            }
            built.add(view, id)?;
        }
        Ok(built)
    }

    fn is_full(&self) -> bool {
        self.emails >= EMAILS_MAX as u64
            || self.words.as_ref().is_some_and(|builder| builder.is_full())
            || self.summaries.as_ref().is_some_and(|builder| builder.is_full())
    }

    fn add(&mut self, view: View<'_>, id: u64) -> Result<(), IndexError> {
        let email = query::get_email(&view, self.mailbox, id)?;
        let email = email.ok_or_else(|| damaged("a listed email is missing"))?;
        // Of a bad body the segments say nothing, so readers go to the message, which may have been repaired by then.
        let body = unless_bad(read_body(view, &query::body_rows(&view, &email)?, email.crc32))?;
        if let Some(builder) = &mut self.words {
            let mut words = builder.email(id)?;
            if let Some(body) = &body {
                let _ = mail_mime::search::visit_sections(body, &mut |section, piece| {
                    words.push(words::Section::ALL[section as usize], piece);
                    ControlFlow::Continue(())
                });
                words.finish();
            }
        }
        if let Some(builder) = &mut self.summaries {
            builder.add(id, &body.map(|body| summarize(&email, &body)).unwrap_or_default())?;
        }
        self.emails += 1;
        Ok(())
    }

    /// The name of the file of one kind, without its size.
    pub fn name(&self, kind: Kind) -> FileName {
        let Self { first, last, emails, .. } = *self;
        FileName { kind, incarnation: self.facts.incarnation(kind), first, last, emails, bytes: 0 }
    }

    /// Writes the segment of one kind, once.
    pub fn write(&mut self, kind: Kind, sink: &mut dyn Sink) -> Result<(), Fault> {
        let FileName { incarnation, first, last, emails, .. } = self.name(kind);
        // A file that has every id of its range is valid for older views too.
        let position = if emails > last - first { 0 } else { self.facts.position };
        let (mailbox, rule) = (self.mailbox, kind.rule());
        let header = Header { mailbox, incarnation, rule, position, first, last };
        let written = match kind {
            Kind::Words => self.words.take().map(|it| it.finish(&header, sink)),
            Kind::Summaries => self.summaries.take().map(|it| it.finish(&header, sink)),
        };
        written.unwrap_or(Err(Fault::Invalid("no segment of this kind was built"))).map(drop)
    }
}
