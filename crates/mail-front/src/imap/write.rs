//! Strings, flags and dates as IMAP writes them.

use std::fmt::Display;
use std::io::Write as _;

use dag_client::Timestamp;

use super::command::SYSTEM_FLAGS;

/// Earlier releases stored keywords in lower case; some programs know only these spellings.
const KEYWORDS: [&str; 13] = [
    "$Forwarded",
    "$MDNSent",
    "$Junk",
    "$NotJunk",
    "$Phishing",
    "$Important",
    "$Submitted",
    "$SubmitPending",
    "$MailFlagBit0",
    "$MailFlagBit1",
    "$MailFlagBit2",
    "Junk",
    "NonJunk",
];

/// Adds to an answer.
pub trait Output {
    fn put(&mut self, text: impl Display) -> &mut Self;
    /// The same without the cost of formatting.
    fn raw(&mut self, text: &str) -> &mut Self;
    fn number(&mut self, number: u64) -> &mut Self;
    /// Quoted, or as a literal where it cannot be.
    fn string(&mut self, text: impl AsRef<[u8]>) -> &mut Self;
    /// NIL where it is empty.
    fn nstring(&mut self, text: impl AsRef<[u8]>) -> &mut Self;
    /// Bytes of a literal, in which no NUL may stand.
    fn without_nul(&mut self, bytes: &[u8]) -> &mut Self;
}

impl Output for Vec<u8> {
    fn put(&mut self, text: impl Display) -> &mut Self {
        write!(self, "{text}").expect("a vector takes all");
        self
    }

    fn raw(&mut self, text: &str) -> &mut Self {
        self.extend_from_slice(text.as_bytes());
        self
    }

    fn number(&mut self, mut number: u64) -> &mut Self {
        let start = self.len();
        while self.len() == start || number > 0 {
            self.push(b'0' + (number % 10) as u8);
            number /= 10;
        }
        self[start..].reverse();
        self
    }

    fn string(&mut self, text: impl AsRef<[u8]>) -> &mut Self {
        let bytes = text.as_ref();
        if !bytes.iter().all(|byte| matches!(byte, b' '..=b'~')) {
            return self.put(format_args!("{{{}}}\r\n", bytes.len())).without_nul(bytes);
        }
        self.push(b'"');
        let mut start = 0;
        for special in memchr::memchr2_iter(b'\\', b'"', bytes) {
            self.extend_from_slice(&bytes[start..special]);
            self.push(b'\\');
            start = special;
        }
        self.extend_from_slice(&bytes[start..]);
        self.push(b'"');
        self
    }

    fn nstring(&mut self, text: impl AsRef<[u8]>) -> &mut Self {
        if text.as_ref().is_empty() { self.raw("NIL") } else { self.string(text) }
    }

    fn without_nul(&mut self, bytes: &[u8]) -> &mut Self {
        let begin = self.len();
        self.extend_from_slice(bytes);
        memchr::memchr_iter(0, bytes).for_each(|at| self[begin + at] = 0x80);
        self
    }
}

pub fn quoted(text: &str) -> String {
    format!(
        "\"{}\"",
        text.replace('\\', "\\\\").replace('"', "\\\"").replace(['\0', '\r', '\n'], " ")
    )
}

/// Without the brackets.
pub fn flags(system: u32, keywords: &[String]) -> String {
    let system = SYSTEM_FLAGS
        .iter()
        .enumerate()
        .filter(|(bit, _)| system >> bit & 1 == 1)
        .map(|(_, name)| format!("\\{name}"));
    let spelled = |keyword: &String| {
        let is_lower = !keyword.bytes().any(|byte| byte.is_ascii_uppercase());
        KEYWORDS
            .iter()
            .find(|it| is_lower && it.eq_ignore_ascii_case(keyword))
            .map_or(keyword.clone(), |&it| it.into())
    };
    system.chain(keywords.iter().map(spelled)).collect::<Vec<_>>().join(" ")
}

/// With the brackets. `keywords` is the result of [`flags`] without system flags.
pub fn flag_list<'a>(out: &'a mut Vec<u8>, system: u32, keywords: &str) -> &'a mut Vec<u8> {
    let mut gap = "";
    out.push(b'(');
    for (_, name) in SYSTEM_FLAGS.iter().enumerate().filter(|(bit, _)| system >> bit & 1 == 1) {
        out.raw(std::mem::replace(&mut gap, " ")).raw("\\").raw(name);
    }
    out.raw(if keywords.is_empty() { "" } else { gap }).raw(keywords).raw(")")
}

/// Numbers in their order, with ascending runs as ranges (RFC 5267 3.2).
pub fn sequence(numbers: &[u32]) -> String {
    let run = |run: &[u32]| match run {
        [first, .., last] => format!("{first}:{last}"),
        _ => run[0].to_string(),
    };
    let runs = numbers.chunk_by(|one, next| one.checked_add(1) == Some(*next));
    runs.map(run).collect::<Vec<_>>().join(",")
}

pub fn date(time: Option<Timestamp>) -> impl Display {
    date_of(time.unwrap_or_default().seconds)
}

/// From seconds since 1970.
pub fn date_of(seconds: i64) -> impl Display {
    let time = jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX);
    time.strftime("\"%d-%b-%Y %H:%M:%S +0000\"")
}

#[cfg(test)]
#[path = "write_test.rs"]
mod tests;
