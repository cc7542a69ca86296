//! Splits a server's bytes into responses (RFC 9051 7), and a response into atoms, strings and
//! lists.
//!
//! The grammar of each response is deliberately not enforced. A strict parser rejects a whole
//! response for one 8-bit folder name, odd keyword or invalid date, and that would keep mail out.

use std::io;

use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

/// The most bytes of one response outside its literals.
const TEXT_BYTES_MAX: u64 = 1 << 20;
/// The most bytes of the literals of one response that are kept: more than any mailbox accepts.
const LITERAL_BYTES_MAX: u64 = 65 << 20;
const DEPTH_MAX: usize = 32;

/// A part of a data response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    Atom(Vec<u8>),
    /// A quoted string without its escapes, or a literal.
    Text(Vec<u8>),
    /// A literal that was too large to keep.
    Oversize,
    List(Vec<Value>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Ok,
    No,
    Bad,
    Bye,
    Preauth,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// The server asks for the rest of a command.
    Continuation,
    /// The tag is `*` if it completes no command. The text includes the response code.
    Status {
        tag: String,
        status: Status,
        text: String,
    },
    Data(Vec<Value>),
    /// The start of a response that cannot be split.
    Garbled(String),
}

impl Value {
    pub fn is(&self, word: &str) -> bool {
        matches!(self, Self::Atom(atom) if atom.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// The content of an atom or a string.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Atom(bytes) | Self::Text(bytes) => Some(bytes),
            Self::Oversize | Self::List(_) => None,
        }
    }

    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    pub fn number(&self) -> Option<u32> {
        self.text()?.parse().ok()
    }

    /// The items of a list. NIL has none.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            _ => &[],
        }
    }
}

/// Reads one response. The end of the stream is always an error.
pub(crate) async fn read(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Response> {
    let mut text = Vec::new();
    read_line(from, &mut text).await?;
    if text.starts_with(b"+") {
        return Ok(Response::Continuation);
    }
    if let Some(status) = status(&text) {
        return Ok(status);
    }
    let (mut literals, mut room) = (Vec::new(), LITERAL_BYTES_MAX);
    while let Some(size) = announced_literal(&text) {
        let mut literal = (&mut *from).take(size);
        if size > room {
            tokio::io::copy(&mut literal, &mut tokio::io::sink()).await?;
            literals.push(Value::Oversize);
        } else {
            let mut bytes = vec![0; size as usize];
            literal.read_exact(&mut bytes).await?;
            literals.push(Value::Text(bytes));
            room -= size;
        }
        text.push(b'\n');
        read_line(from, &mut text).await?;
    }
    let values = text
        .strip_prefix(b"* ")
        .and_then(|rest| Tokenizer { rest, literals: literals.into_iter() }.values(0));
    let start = || String::from_utf8_lossy(&text[..text.len().min(100)]).into_owned();
    Ok(values.map_or_else(|| Response::Garbled(start()), Response::Data))
}

/// Appends a line without its ending.
async fn read_line(from: &mut (impl AsyncBufRead + Unpin), text: &mut Vec<u8>) -> io::Result<()> {
    let room = TEXT_BYTES_MAX.saturating_sub(text.len() as u64);
    let count = from.take(room).read_until(b'\n', text).await?;
    if count == 0 || text.pop() != Some(b'\n') {
        return Err(match count as u64 == room {
            true => io::Error::other("the server sent a line of more than 1 MiB"),
            false => io::ErrorKind::UnexpectedEof.into(),
        });
    }
    text.pop_if(|byte| *byte == b'\r');
    Ok(())
}

fn status(line: &[u8]) -> Option<Response> {
    let mut words = line.splitn(3, |byte| *byte == b' ');
    let (tag, word) = (words.next()?, words.next()?);
    let status = match word.to_ascii_uppercase().as_slice() {
        b"OK" => Status::Ok,
        b"NO" => Status::No,
        b"BAD" => Status::Bad,
        b"BYE" => Status::Bye,
        b"PREAUTH" => Status::Preauth,
        _ => return None,
    };
    let [tag, text] =
        [tag, words.next().unwrap_or_default()].map(|it| String::from_utf8_lossy(it).into_owned());
    Some(Response::Status { tag, status, text })
}

fn announced_literal(text: &[u8]) -> Option<u64> {
    let inner = text.strip_suffix(b"}")?;
    let start = inner.iter().rposition(|byte| *byte == b'{')?;
    std::str::from_utf8(&inner[start + 1..]).ok()?.parse().ok()
}

/// In its text, a line feed follows the announcement of each literal.
struct Tokenizer<'t> {
    rest: &'t [u8],
    literals: std::vec::IntoIter<Value>,
}

impl Tokenizer<'_> {
    /// The values up to the end of the list, or up to the end of the text at depth 0.
    fn values(&mut self, depth: usize) -> Option<Vec<Value>> {
        let mut values = Vec::new();
        loop {
            match self.rest {
                [] => return (depth == 0).then_some(values),
                [b' ', rest @ ..] => self.rest = rest,
                [b')', rest @ ..] => {
                    self.rest = rest;
                    return (depth > 0).then_some(values);
                }
                [b'(', ..] if depth == DEPTH_MAX => return None,
                [b'(', rest @ ..] => {
                    self.rest = rest;
                    values.push(Value::List(self.values(depth + 1)?));
                }
                [b'"', ..] => values.push(self.quoted()?),
                _ => values.push(self.atom_or_literal()?),
            }
        }
    }

    fn quoted(&mut self) -> Option<Value> {
        let (mut text, mut bytes) = (Vec::new(), self.rest[1..].iter());
        loop {
            match bytes.next()? {
                b'"' => break,
                b'\\' => text.push(*bytes.next()?),
                byte => text.push(*byte),
            }
        }
        self.rest = bytes.as_slice();
        Some(Value::Text(text))
    }

    fn atom_or_literal(&mut self) -> Option<Value> {
        // The section of `BODY[HEADER.FIELDS (MESSAGE-ID)]` belongs to the atom.
        let has_section = self.rest.get(..5).is_some_and(|it| it.eq_ignore_ascii_case(b"BODY["));
        let section = self.rest.iter().position(|byte| !has_section || *byte == b']').unwrap_or(0);
        let length = self.rest[section..].iter().position(|byte| b" ()\n".contains(byte));
        let (atom, rest) = self.rest.split_at(length.map_or(self.rest.len(), |it| section + it));
        self.rest = rest.strip_prefix(b"\n").unwrap_or(rest);
        match rest {
            [b'\n', ..] => self.literals.next(),
            _ => Some(Value::Atom(atom.to_vec())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn atom(text: &str) -> Value {
        Value::Atom(text.into())
    }

    const FETCH: &[u8] =
        b"* 1 FETCH (FLAGS (a]b) BODY[HEADER.FIELDS (TO)] {8}\r\n{1}\r\n)\"\\ X \"\\\"a\\\\\xe4\")\r\n";

    #[tokio::test]
    async fn strings_lose_their_escapes_and_literals_keep_every_byte() {
        let items = vec![
            atom("FLAGS"),
            Value::List(vec![atom("a]b")]),
            atom("BODY[HEADER.FIELDS (TO)]"),
            Value::Text(b"{1}\r\n)\"\\".into()),
            atom("X"),
            Value::Text(b"\"a\\\xe4".into()),
        ];
        let expected = Response::Data(vec![atom("1"), atom("FETCH"), Value::List(items)]);
        assert_eq!(read(&mut &FETCH[..]).await.expect("a response"), expected);
    }

    #[tokio::test]
    async fn a_response_that_is_cut_at_any_byte_is_an_error() {
        for whole in [FETCH, b"a1 OK done\r\n"] {
            for length in 0..whole.len() {
                let error = read(&mut &whole[..length]).await.expect_err("cut");
                assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "at byte {length}");
            }
        }
    }

    #[tokio::test]
    async fn malformed_responses_are_garbled() {
        let deep = format!("* {}\r\n", "(".repeat(100_000));
        for line in ["* 1 FETCH (UID 1\r\n", "* LIST () \"/\" \"a\r\n", "HTTP/1.1 400\r\n", &deep] {
            let response = read(&mut line.as_bytes()).await.expect("a line");
            assert!(matches!(response, Response::Garbled(_)), "{response:?}");
        }
    }
}
