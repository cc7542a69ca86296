//! The tests.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use mail_mime::address::{Address, Mailbox};
use mail_mime::fields::{self, RawField};

use crate::header::Header;
use crate::limits::{self, Budget};
use crate::notification::Mailto;
use crate::script::Command;
use crate::{Interpreter, Mark, Result, Scope, actions, address, compare, date, plan};

/// RFC 7352 3.3 suggests about a week.
const DUPLICATE_SECONDS: u64 = 7 * 24 * 60 * 60;

/// The fields of these names, or the one that `:index` selects (RFC 5260 6).
pub(crate) fn select<'h>(
    header: &'h Header<'_>,
    command: &Command,
    names: &[String],
    budget: &mut Budget,
) -> Result<Vec<(usize, RawField<'h>)>> {
    let mut all = Vec::new();
    for name in names {
        all.extend(header.named(name, budget)?);
    }
    let Some(index) = command.number("index") else { return Ok(all) };
    if command.has("last") {
        all.reverse();
    }
    Ok(Vec::from_iter(usize::try_from(index - 1).ok().and_then(|at| all.get(at)).copied()))
}

impl Interpreter<'_> {
    pub(crate) fn test(&mut self, test: &Command, scope: &mut Scope) -> Result<bool> {
        self.budget.spend(1, 200)?;
        match test.name {
            "not" => Ok(!self.test(&test.tests[0], scope)?),
            "allof" | "anyof" => {
                let decisive = test.name == "anyof";
                for inner in &test.tests {
                    if self.test(inner, scope)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            _ => self.simple_test(test, scope),
        }
    }

    fn simple_test(&mut self, test: &Command, scope: &mut Scope) -> Result<bool> {
        let last = test.arguments.last().map(|it| self.strings(it, scope)).transpose()?;
        let last = last.unwrap_or_default();
        match test.name {
            "true" | "false" => Ok(test.name == "true"),
            "size" => {
                let header = self.header.len(&mut self.budget)?;
                let size = (self.message.len() - self.header.original_bytes + header) as u64;
                let limit = test.arguments[0].number;
                Ok(if test.has("over") { size > limit } else { size < limit })
            }
            "exists" => last.iter().try_fold(true, |all, name| {
                Ok(all && self.header.first(name, &mut self.budget)?.is_some())
            }),
            "mailboxexists" | "specialuse_exists" => {
                let path = (test.arguments.len() > 1 && !test.arguments[0].strings.is_empty())
                    .then(|| self.string(&test.arguments[0], scope))
                    .transpose()?;
                self.budget.spend(last.len(), 100_000)?;
                Ok(last.iter().all(|it| match test.name {
                    "mailboxexists" => self.environment.has_folder(Some(it), None),
                    _ => self.environment.has_folder(path.as_deref(), Some(it)),
                }))
            }
            "valid_notify_method" => {
                self.budget.spend(last.iter().map(String::len).sum(), 50)?;
                Ok(last.iter().all(|uri| Mailto::parse(uri).is_some()))
            }
            "duplicate" => self.is_duplicate(test, scope),
            "body" => self.test_body(test, &last, scope),
            _ => {
                let values = self.values(test, scope)?;
                let words = last.iter().flat_map(|it| it.split_ascii_whitespace());
                let keys: Vec<&str> = match test.name == "hasflag" && !test.has("regex") {
                    true => words.collect(),
                    false => last.iter().map(String::as_str).collect(),
                };
                compare::matches(test, &values, &keys, scope, &mut self.budget)
            }
        }
    }

    /// What a test compares with its keys.
    fn values(&mut self, test: &Command, scope: &Scope) -> Result<Vec<String>> {
        let (first, envelope) = (self.strings(&test.arguments[0], scope)?, self.envelope);
        let counts = test.has("count");
        // RFC 5231 4.2: an address counts even if it does not have the part.
        let part = |mailbox: &Mailbox| {
            address::part(test, mailbox, &envelope.delimiters).or(counts.then(String::new))
        };
        let mut values = Vec::new();
        match test.name {
            "header" => {
                let fields = select(&self.header, test, &first, &mut self.budget)?;
                values.extend(fields.iter().map(|(_, field)| field.text()));
            }
            "address" => {
                for (_, field) in select(&self.header, test, &first, &mut self.budget)? {
                    let mailboxes = Vec::from_iter(field.addresses().filter_map(|it| match it {
                        Address::Mailbox(mailbox) => Some(mailbox),
                        Address::GroupStart(_) | Address::GroupEnd => None,
                    }));
                    self.budget.spend(mailboxes.len(), 500)?;
                    let is_valid = |it: &Mailbox| !it.local.is_empty() && !it.domain.is_empty();
                    values.extend(mailboxes.iter().filter(|it| is_valid(it)).filter_map(part));
                    // RFC 5228 2.7.4: what is no address has no parts.
                    let is_text = mailboxes.is_empty() || !mailboxes.iter().all(is_valid);
                    if is_text && address::wants_all(test) && !counts {
                        values.push(field.text());
                    }
                }
            }
            "envelope" => {
                self.budget.spend(first.len(), 5_000)?;
                for name in first.iter().filter(|it| !it.eq_ignore_ascii_case("auth")) {
                    let is_sender = name.eq_ignore_ascii_case("from");
                    let text = if is_sender { &envelope.sender } else { &envelope.recipient };
                    values.extend(match address::path(text) {
                        Some(mailbox) => part(&mailbox),
                        // RFC 5228 5.4.
                        None if text.is_empty() => (!counts).then(String::new),
                        None => address::wants_all(test).then(|| text.clone()),
                    });
                }
            }
            // RFC 5229 5.
            "string" => values.extend(first.iter().filter(|it| !counts || !it.is_empty()).cloned()),
            "hasflag" => {
                let own = first.is_empty().then_some(&*self.flags);
                for text in first.iter().map(|name| scope.get(name)).chain(own) {
                    self.budget.spend(text.len() + 10, 100)?;
                    values.extend(actions::flags([text]));
                }
            }
            "date" | "currentdate" => values.extend(self.date(test, &first, scope)?),
            "spamtest" => values.extend(match envelope.spam_percent {
                None => (!counts).then(|| "0".into()),
                Some(percent) if test.has("percent") => Some(percent.to_string()),
                Some(percent) => Some((1 + 9 * u32::from(percent) / 100).to_string()),
            }),
            _ => {
                self.budget.spend(first[0].len(), 50)?;
                let is_online =
                    self.string(&test.arguments[1], scope)?.eq_ignore_ascii_case("online");
                values
                    .extend(Mailto::parse(&first[0]).filter(|_| is_online).map(|_| "maybe".into()));
            }
        }
        Ok(values)
    }

    /// The local time zone is UTC, so that every node decides alike.
    fn date(&mut self, test: &Command, names: &[String], scope: &Scope) -> Result<Option<String>> {
        let zone = self.tag(test, "zone", scope)?.and_then(|it| date::zone(&it)).unwrap_or(0);
        let part = self.string(&test.arguments[test.arguments.len() - 2], scope)?;
        self.budget.spend(1, 2_000)?;
        if test.name == "currentdate" {
            return Ok(Some(date::part(&part, self.envelope.now, zone)));
        }
        let fields = select(&self.header, test, names, &mut self.budget)?;
        Ok(fields.first().and_then(|(_, field)| field.last_date()).map(|it| {
            let own = (i64::from(it.tz_hour) * 60 + i64::from(it.tz_minute))
                * if it.tz_before_gmt { -1 } else { 1 };
            date::part(&part, it.to_timestamp(), if test.has("originalzone") { own } else { zone })
        }))
    }

    fn test_body(&mut self, test: &Command, keys: &[String], scope: &mut Scope) -> Result<bool> {
        let rest = &self.message[self.header.original_bytes..];
        // RFC 5173 4: a message without an empty line has no body.
        let Some(body) = rest.strip_prefix(b"\r\n").or(rest.strip_prefix(b"\n")) else {
            return Ok(false);
        };
        let types = test.tag("content").map(|it| self.strings(it, scope)).transpose()?;
        let values = match test.has("raw") {
            true => Vec::from([body]),
            false => self.body.values(types.as_deref(), &mut self.budget)?,
        };
        // RFC 5173 6: it sets no match variables.
        compare::matches(test, &values, keys, &mut Scope::default(), &mut self.budget)
    }

    /// RFC 7352 3.
    fn is_duplicate(&mut self, test: &Command, scope: &Scope) -> Result<bool> {
        self.budget.spend(self.header.original_bytes + 20_000, 1)?;
        let name = self.tag(test, "header", scope)?.unwrap_or("Message-ID".into());
        let value = match self.tag(test, "uniqueid", scope)? {
            Some(value) => value,
            None => fields::first(self.message, &name).map(RawField::text).unwrap_or_default(),
        };
        let seconds = test.number("seconds").unwrap_or(DUPLICATE_SECONDS).min(limits::MARK_SECONDS);
        if value.is_empty() || seconds == 0 {
            return Ok(false);
        }
        let id = plan::hash(&[
            "duplicate",
            &self.tag(test, "handle", scope)?.unwrap_or_default(),
            &value,
        ]);
        let (is_seen, marks) = (self.environment.has_mark(&id), &mut self.plan.marks);
        if (!is_seen || test.has("last")) && marks.iter().all(|mark| mark.id != id) {
            marks.push(Mark { id, seconds });
        }
        match marks.len() > limits::MARKS {
            true => Err("there are more than 8 different duplicate tests".into()),
            false => Ok(is_seen),
        }
    }
}
