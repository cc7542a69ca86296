//! The mbox form: many mails in one file, each behind a line that begins with `From `.
//!
//! Programs disagree on everything else. What is read here:
//!
//! - A separator is such a line with a date that a header follows. An empty line before it belongs to the
//!   mbox, and some programs leave it out.
//! - Without a date that can be read, it must name a sender, and come after an empty line and before a
//!   header field. NUL bytes before it, which a crash leaves behind, do not hide it.
//! - Where `Content-Length` is true, it alone says where a mail ends. A file in which it was wrong once is
//!   read without it from there on.
//! - Of a line that is `>`s and then `From `, one `>` is quoting, unless the mail shows that its program
//!   quotes nothing: it has a line that begins with `From `.
//!
//! [`write`] quotes every such line (the variant called mboxrd), and [`Mails::exact`] reads that back byte
//! for byte, whatever the mails contain.

use std::io::{self, BufRead, Write};

use jiff::Timestamp;

use crate::files::form::{field_name, is_header};
use crate::files::from_line;

/// Bytes of a line that are looked at; a longer one comes in pieces.
const LINE_MAX: u64 = 1 << 20;

/// What stands in an mbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// A mail, and the date in front of it.
    Mail(Vec<u8>, Option<Timestamp>),
    /// Text before the first mail: so many bytes.
    Fragment(u64),
    /// A mail that is larger than the limit: so many bytes.
    TooLarge(u64),
}

/// Reads an mbox, mail by mail.
pub struct Mails<R> {
    input: R,
    /// Read already and still to be looked at.
    again: io::Cursor<Vec<u8>>,
    /// The line that was looked at ahead.
    next: Option<Vec<u8>>,
    /// Of the separator that was read last.
    separator: Option<Option<Timestamp>>,
    begun: bool,
    exact: bool,
    lengths: bool,
    limit: usize,
}

/// A mail as far as it is read.
#[derive(Default)]
struct Body {
    raw: Vec<u8>,
    /// All of it, also what is beyond the limit.
    bytes: u64,
    /// Where the header ends, and what it says of the rest.
    header: Option<usize>,
    length: Option<usize>,
    /// Where separators stand that `Content-Length` counts as text.
    inner: Option<usize>,
}

impl<R: BufRead> Mails<R> {
    /// Reads from the start of an mbox; mails of more than `limit` bytes are passed over.
    pub fn new(input: R, limit: usize) -> Self {
        Self {
            input,
            again: io::Cursor::default(),
            next: None,
            separator: None,
            begun: false,
            exact: false,
            lengths: true,
            limit,
        }
    }

    /// Reads what [`write`] wrote: every line that begins with `From ` is a separator.
    pub fn exact(input: R, limit: usize) -> Self {
        Self { exact: true, lengths: false, ..Self::new(input, limit) }
    }

    /// The next line or a piece of it; empty at the end.
    fn line(&mut self) -> io::Result<Vec<u8>> {
        if let Some(line) = self.next.take() {
            return Ok(line);
        }
        let mut line = Vec::new();
        io::Read::take(&mut self.again, LINE_MAX).read_until(b'\n', &mut line)?;
        if !line.ends_with(b"\n") && line.len() < LINE_MAX as usize {
            let rest = LINE_MAX - line.len() as u64;
            io::Read::take(&mut self.input, rest).read_until(b'\n', &mut line)?;
        }
        Ok(line)
    }

    fn peek(&mut self) -> io::Result<&[u8]> {
        if self.next.is_none() {
            self.next = Some(self.line()?);
        }
        Ok(self.next.as_deref().unwrap_or_default())
    }

    /// Puts bytes back in front of what comes next.
    fn put_back(&mut self, mut bytes: Vec<u8>) {
        bytes.extend(self.next.take().unwrap_or_default());
        let read = self.again.position() as usize;
        bytes.extend_from_slice(&self.again.get_ref()[read..]);
        self.again = io::Cursor::new(bytes);
    }

    /// Whether a line begins a mail. `after_gap`: an empty line is before it.
    fn separates(&mut self, line: &[u8], after_gap: bool) -> io::Result<Option<Option<Timestamp>>> {
        let zeros = if self.exact { 0 } else { line.iter().take_while(|it| **it == 0).count() };
        let line = &line[zeros..];
        if !line.starts_with(b"From ") {
            return Ok(None);
        }
        let date = from_line::date(line);
        if self.exact {
            return Ok(Some(date));
        }
        if date.is_none() {
            let may_be_one = after_gap && from_line::has_only_envelope(line);
            return Ok((may_be_one && starts_header(self.peek()?)).then_some(None));
        }
        let next = self.peek()?;
        let header = next.starts_with(b">From ") || field_name(next).is_some();
        let alone = after_gap && next.trim_ascii().is_empty();
        Ok((header || alone).then_some(date))
    }

    fn entry(&mut self) -> io::Result<Option<Entry>> {
        let Some(date) = self.separator.take() else {
            return self.begin();
        };
        let mut body = Body::default();
        let mut gap = true;
        loop {
            let line = self.line()?;
            if line.is_empty() {
                if !body.is_unfinished() || !self.go_back(&mut body) {
                    return Ok(Some(self.end(body, date)));
                }
                continue;
            }
            if let Some(next) = self.separates(&line, gap)? {
                if !body.is_unfinished() {
                    self.separator = Some(next);
                    return Ok(Some(self.end(body, date)));
                }
                body.inner.get_or_insert(body.raw.len());
            }
            gap = is_empty(&line);
            self.keep(&mut body, &line);
            if body.is_past_its_length() {
                gap |= self.go_back(&mut body);
            }
        }
    }

    /// Its length was wrong, so the mail ends where the first separator stood. False where there was none.
    fn go_back(&mut self, body: &mut Body) -> bool {
        (self.lengths, body.length) = (false, None);
        let Some(at) = body.inner.take() else { return false };
        let rest = body.raw.split_off(at);
        body.bytes = at as u64;
        self.put_back(rest);
        true
    }

    /// Passes over what stands before the first mail.
    fn begin(&mut self) -> io::Result<Option<Entry>> {
        if self.begun {
            return Ok(None);
        }
        let (mut before, mut gap) = (0, true);
        loop {
            let line = self.line()?;
            if line.is_empty() {
                self.begun = true;
                return Ok((before > 0).then_some(Entry::Fragment(before)));
            }
            // Whoever calls this an mbox is right about its first line.
            let first = before == 0 && line.starts_with(b"From ");
            let date =
                self.separates(&line, gap)?.or_else(|| first.then(|| from_line::date(&line)));
            if let Some(date) = date {
                (self.begun, self.separator) = (true, Some(date));
                return if before > 0 { Ok(Some(Entry::Fragment(before))) } else { self.entry() };
            }
            gap = is_empty(&line);
            before += if gap && before == 0 { 0 } else { line.len() as u64 };
        }
    }

    fn keep(&self, body: &mut Body, line: &[u8]) {
        body.bytes += line.len() as u64;
        if body.raw.len() <= self.limit {
            body.raw.extend_from_slice(line);
        }
        if body.header.is_none() {
            if is_empty(line) {
                body.header = Some(body.raw.len());
            } else if self.lengths
                && field_name(line).is_some_and(|name| name.eq_ignore_ascii_case("Content-Length"))
            {
                let value = line.splitn(2, |byte| *byte == b':').nth(1).unwrap_or_default();
                let value = std::str::from_utf8(value.trim_ascii()).ok();
                body.length =
                    value.and_then(|value| value.parse().ok()).filter(|it| *it <= self.limit);
            }
        }
    }

    fn end(&self, mut body: Body, date: Option<Timestamp>) -> Entry {
        if body.bytes > self.limit as u64 {
            return Entry::TooLarge(body.bytes);
        }
        let whole = body.told_end() == Some(body.raw.len());
        // The empty line before a separator belongs to the mbox.
        if !whole {
            let text = &body.raw;
            let end =
                text.strip_suffix(b"\r\n").or_else(|| text.strip_suffix(b"\n")).unwrap_or(text);
            if end.is_empty() || end.ends_with(b"\n") {
                body.raw.truncate(end.len());
            }
        }
        Entry::Mail(unquoted(body.raw, self.exact), date)
    }
}

impl Body {
    /// Where it ends by its own word.
    fn told_end(&self) -> Option<usize> {
        Some(self.header? + self.length?)
    }

    /// By its length there is more to come: a separator here is part of the text.
    fn is_unfinished(&self) -> bool {
        self.told_end().is_some_and(|end| self.raw.len() < end)
    }

    fn is_past_its_length(&self) -> bool {
        // An empty line may stand between the end and the next separator.
        self.told_end().is_some_and(|end| self.raw.len() > end && !is_empty(&self.raw[end..]))
    }
}

impl<R: BufRead> Iterator for Mails<R> {
    type Item = io::Result<Entry>;
    fn next(&mut self) -> Option<Self::Item> {
        self.entry().transpose()
    }
}

/// Whether a line is a field that a message can start with, and a letter would not.
fn starts_header(line: &[u8]) -> bool {
    is_header(line) || field_name(line).is_some_and(|name| name.contains('-'))
}

fn is_empty(line: &[u8]) -> bool {
    matches!(line, b"\n" | b"\r\n")
}

fn unquoted(raw: Vec<u8>, exact: bool) -> Vec<u8> {
    let lines = || raw.split_inclusive(|byte| *byte == b'\n');
    if memchr::memmem::find(&raw, b">From ").is_none()
        || (!exact && lines().any(|line| line.starts_with(b"From ")))
    {
        return raw;
    }
    let mut mail = Vec::with_capacity(raw.len());
    for line in lines() {
        let quotes = line.iter().take_while(|byte| **byte == b'>').count();
        let quoted = quotes > 0 && line[quotes..].starts_with(b"From ");
        mail.extend_from_slice(&line[usize::from(quoted)..]);
    }
    mail
}

/// Appends a mail to an mbox. A mail whose last line has no end gets one, as the form demands.
pub fn write(
    output: &mut impl Write,
    sender: &str,
    date: Timestamp,
    mail: &[u8],
) -> io::Result<()> {
    let is_word = !sender.is_empty() && !sender.contains(|letter: char| letter.is_whitespace());
    let sender = if is_word { sender } else { "MAILER-DAEMON" };
    let date = date
        .to_zoned_datetime(jiff::tz::TimeZone::UTC)
        .strftime("%a %b %e %H:%M:%S %Y")
        .to_string();
    writeln!(output, "From {sender} {date}")?;
    for line in mail.split_inclusive(|byte| *byte == b'\n') {
        let quotes = line.iter().take_while(|byte| **byte == b'>').count();
        if line[quotes..].starts_with(b"From ") {
            output.write_all(b">")?;
        }
        output.write_all(line)?;
    }
    if !mail.ends_with(b"\n") {
        output.write_all(b"\n")?;
    }
    output.write_all(b"\n")
}

#[cfg(test)]
#[path = "mbox_test.rs"]
mod tests;
