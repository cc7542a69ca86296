//! Decides whether one message matches, and reads no more of it than that takes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use mail_mime::fields;
use mail_mime::limits::SEARCHED_FIELD_BYTES;
use mail_mime::search::{self as text_rule, PieceSearch, Section, Visitor};
use mailbox::query::{self, Email, Message};

use super::Search;
use super::plan::{Clause, Plan, Scope, Term};
use super::term_set::Pass;
use super::verdicts::Verdicts;
use crate::request::text::{email_id, thread_id};
use crate::store::bodies::{damaged, read_body, read_stretch, unless_bad};
use crate::store::machine::ReadFault;
use crate::store::parsed;
use crate::store::summary::{self, FieldChoice, Summaries};

/// The start of a message in which its header is expected.
const START_BYTES: u64 = 64 << 10;

/// A message, and what has been read of it so far.
pub(super) struct Candidate<'c, 's> {
    search: &'c Search<'s>,
    plan: &'c Plan,
    verdicts: &'c Verdicts,
    /// Opened by the first message of a page that needs them.
    summaries: &'c mut Option<Summaries>,
    message: &'c Message,
    email: Option<Email>,
    start: Option<Bytes>,
    whole: Option<Result<Bytes, ReadFault>>,
    /// The finished passes, by the position of their set in the plan.
    passes: BTreeMap<usize, Pass<'c>>,
}

impl<'c, 's> Candidate<'c, 's> {
    pub fn new(
        search: &'c Search<'s>,
        plan: &'c Plan,
        verdicts: &'c Verdicts,
        summaries: &'c mut Option<Summaries>,
        message: &'c Message,
    ) -> Self {
        let (email, start, whole, passes) = (None, None, None, BTreeMap::new());
        Self { search, plan, verdicts, summaries, message, email, start, whole, passes }
    }

    /// Whether any of its bytes have been read.
    pub fn was_read(&self) -> bool {
        self.start.is_some() || self.whole.is_some()
    }

    /// The value of a condition. Unless it `may_read`, only the message's row and the index are used, which can
    /// leave the value unknown. So can a bad body.
    pub fn meets(&mut self, node: &Clause, may_read: bool) -> Result<Option<bool>, ReadFault> {
        Ok(unless_bad(self.evaluate(node, may_read))?.flatten())
    }

    fn evaluate(&mut self, node: &Clause, may_read: bool) -> Result<Option<bool>, ReadFault> {
        let (message, mailbox) = (self.message, self.search.mailbox);
        Ok(Some(match node {
            Clause::All(nodes) => {
                return Clause::combine(nodes, false, |it| self.meets(it, may_read));
            }
            Clause::Any(nodes) => {
                return Clause::combine(nodes, true, |it| self.meets(it, may_read));
            }
            Clause::Not(node) => return Ok(self.meets(node, may_read)?.map(|value| !value)),
            Clause::Uids(uids) => uids.contains(message.uid),
            Clause::Flags(flags) => message.system_flags & flags == *flags,
            Clause::Keyword(name) => {
                message.keywords.iter().any(|it| it.eq_ignore_ascii_case(name))
            }
            Clause::ChangedSince(modseq) => message.modseq > *modseq,
            Clause::SavedSince(time) => (message.saved.0 / 1_000) as i64 >= *time,
            Clause::LargerThan(size) if message.size > *size => true,
            // Line ends are counted as CRLF, which at most doubles the size.
            Clause::LargerThan(size) if 2 * message.size <= *size => false,
            Clause::Term(term) => match self.verdicts.of_term(*term, message.email_id) {
                Some(verdict) => verdict,
                None if may_read => self.has(&self.plan.terms[*term])?,
                None => return Ok(None),
            },
            _ if !may_read => return Ok(None),
            Clause::LargerThan(size) => self.size_with_crlf()? > *size,
            Clause::ReceivedSince(time) => self.received()? >= *time,
            Clause::SentSince(time) => {
                let header = self.fields("date")?;
                let field = fields::first(&header, "date").map(|it| mail_mime::to_crlf(it.0));
                let sent = field.and_then(|field| fields::RawField(&field).date());
                sent.map_or_else(|| self.received(), |sent| Ok(sent.to_timestamp_local()))? >= *time
            }
            Clause::EmailId(id) => {
                let (mailbox, number) = self.email()?.origin.unwrap_or((mailbox, message.email_id));
                email_id(mailbox, number) == *id
            }
            Clause::ThreadId(id) => thread_id(mailbox, self.email()?.thread_id) == *id,
        }))
    }

    fn has(&mut self, term: &Term) -> Result<bool, ReadFault> {
        if let Some((set, position)) = term.in_set
            && let Some(has) = self.pass(set, &term.scope)?.contains(position)
        {
            return Ok(has);
        }
        let mut search = PieceSearch::new(&term.finder);
        Ok(self.visit(&term.scope, &mut |piece| search.add(piece))?.is_break())
    }

    fn pass(&mut self, set: usize, scope: &Scope) -> Result<&Pass<'c>, ReadFault> {
        if !self.passes.contains_key(&set) {
            let mut pass = self.plan.sets[set].start();
            let _never_breaks = self.visit(scope, &mut |piece| {
                pass.add(piece);
                ControlFlow::Continue(())
            })?;
            self.passes.insert(set, pass);
        }
        Ok(&self.passes[&set])
    }

    fn visit(
        &mut self,
        scope: &Scope,
        visit: &mut Visitor<'_>,
    ) -> Result<ControlFlow<()>, ReadFault> {
        let check = self.search.check;
        check()?;
        let mut visit = |piece: &str| match check() {
            Ok(()) => visit(piece),
            Err(_) => ControlFlow::Break(()),
        };
        let end = match scope {
            Scope::Field(name) => text_rule::visit_field(&self.fields(name)?, name, &mut visit),
            Scope::Body => text_rule::visit_body(&self.whole()?, &mut visit),
            Scope::Text => {
                text_rule::visit_sections(&self.whole()?, &mut |section, piece| match section {
                    Section::Body | Section::Headers => visit(piece),
                    _ => ControlFlow::Continue(()),
                })
            }
        };
        check()?;
        Ok(end)
    }

    /// Bytes that begin with a header in which the fields of this name are those of the message.
    fn fields(&mut self, name: &str) -> Result<Bytes, ReadFault> {
        let (email, choice) = (self.message.email_id, FieldChoice::new(&[name.to_owned()], false));
        // Fields that are not UTF-8 need the message, which names their charset. A summary has other line ends,
        // so a field that is too long would be cut at another place.
        let is_usable = |it: &&[u8]| it.len() <= SEARCHED_FIELD_BYTES && str::from_utf8(it).is_ok();
        if let Some(fields) = self.summaries()?.fields(email, &choice).filter(is_usable) {
            return Ok(Bytes::copy_from_slice(fields));
        }
        if self.message.size > START_BYTES && !self.was_read() {
            let view = self.search.view;
            let rows = query::body_rows(&view, self.email()?)?;
            self.start = Some(read_stretch(view, &rows, 0..START_BYTES)?);
        }
        match self.start.clone().filter(|start| text_rule::is_enough_for_fields(start)) {
            Some(start) => Ok(start),
            None => self.whole(),
        }
    }

    fn size_with_crlf(&mut self) -> Result<u64, ReadFault> {
        let email = self.message.email_id;
        if let Some(numbers) = self.summaries()?.numbers(email) {
            return Ok(numbers.size);
        }
        match parsed::added_returns(self.email()?) {
            Some(added) => Ok(self.message.size + added),
            None => Ok(mail_mime::Conversion::to_crlf(&self.whole()?).size()),
        }
    }

    fn received(&mut self) -> Result<i64, ReadFault> {
        let email = self.message.email_id;
        match self.summaries()?.numbers(email) {
            Some(numbers) => Ok(numbers.arrival),
            None => Ok(summary::arrival(self.email()?)),
        }
    }

    fn summaries(&mut self) -> Result<&mut Summaries, ReadFault> {
        let Search { index, view, mailbox, .. } = *self.search;
        Ok(match &mut *self.summaries {
            Some(summaries) => summaries,
            unopened => unopened.insert(Summaries::open(index, view, mailbox)?),
        })
    }

    fn whole(&mut self) -> Result<Bytes, ReadFault> {
        if let Some(whole) = &self.whole {
            return whole.clone();
        }
        let view = self.search.view;
        let email = self.email()?;
        let whole = read_body(view, &query::body_rows(&view, email)?, email.crc32);
        self.whole.insert(whole).clone()
    }

    fn email(&mut self) -> Result<&Email, ReadFault> {
        if self.email.is_none() {
            let Search { view, mailbox, .. } = self.search;
            self.email = query::get_email(view, *mailbox, self.message.email_id)?;
        }
        self.email.as_ref().ok_or_else(|| damaged("a message record is missing"))
    }
}
