//! The value of `Content-Type` or `Content-Disposition` (RFC 2045 5.1, RFC 2183 2).
//!
//! The field is unfolded, the pieces of each parameter are joined, and only then are their bytes decoded (RFC 2231
//! 4.1). A fold or a cut can therefore be anywhere, even inside a character.

use std::borrow::Cow;
use std::collections::BTreeMap;

use dag_api::mailbox::v1::BodyParameter;
use memchr::{memchr, memmem};
use percent_encoding::percent_decode;

use crate::address::enclosed;
use crate::{charset, decode_text};

/// A type or a disposition with its parameters.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct MimeValue {
    pub kind: String,
    pub subtype: String,
    /// In the order in which they first appear, with names in lower case. None has an empty value.
    pub parameters: Vec<BodyParameter>,
}

impl MimeValue {
    /// Reads the value of a field in UTF-8, and passes over whatever is not a parameter.
    pub(crate) fn parse(value: &str) -> Self {
        let line = unfold(value.as_bytes());
        let mut rest = &line[..];
        let kind = charset::guess(token(&mut rest, b"/")).into_owned();
        rest = skip_comments(rest);
        let subtype = match rest.strip_prefix(b"/") {
            Some(after) => {
                rest = after;
                charset::guess(token(&mut rest, b"")).into_owned()
            }
            None => String::new(),
        };
        let (mut pieces, mut first_seen) = (Vec::new(), BTreeMap::new());
        while let Some(piece) = next_piece(&mut rest) {
            let position = first_seen.len();
            pieces.push((*first_seen.entry(piece.name.clone()).or_insert(position), piece));
        }
        // A plain value is only a fallback for programs that do not know RFC 2231. Of two equal names, the first counts.
        pieces.sort_by_key(|(position, piece)| (*position, piece.number.is_none(), piece.number));
        pieces.dedup_by_key(|(position, piece)| (*position, piece.number));
        let parameters = pieces.chunk_by(|one, next| one.0 == next.0).map(|pieces| {
            let numbered = pieces.iter().take_while(|(_, piece)| piece.number.is_some()).count();
            let name = pieces[0].1.name.clone();
            let value = join(&name, pieces[..numbered.max(1)].iter().map(|(_, piece)| piece));
            BodyParameter { name, value }
        });
        Self { kind, subtype, parameters: parameters.filter(|it| !it.value.is_empty()).collect() }
    }

    /// The value of a parameter, or an empty text.
    pub(crate) fn parameter(&self, name: &str) -> &str {
        self.parameters.iter().find(|it| it.name == name).map_or("", |it| &it.value)
    }
}

/// One `attribute=value`.
struct Piece<'l> {
    /// Without the number and the asterisks.
    name: String,
    /// `name*` counts as the piece 0.
    number: Option<u32>,
    is_extended: bool,
    value: Cow<'l, [u8]>,
}

/// RFC 5322 2.2.3. Programs fold at a space and write a tab for it, so every tab is read as a space.
fn unfold(value: &[u8]) -> Cow<'_, [u8]> {
    if memchr::memchr3(b'\r', b'\n', b'\t', value).is_none() {
        return value.into();
    }
    let kept = value.iter().filter(|byte| !matches!(byte, b'\r' | b'\n'));
    kept.map(|&byte| if byte == b'\t' { b' ' } else { byte }).collect()
}

/// Passes over spaces and comments.
fn skip_comments(mut text: &[u8]) -> &[u8] {
    loop {
        text = text.trim_ascii_start();
        if !text.starts_with(b"(") {
            return text;
        }
        text = text.get(enclosed(text, b')').len() + 2..).unwrap_or_default();
    }
}

/// Takes the next word, which also ends at one of the bytes `ends`.
fn token<'l>(rest: &mut &'l [u8], ends: &[u8]) -> &'l [u8] {
    let text = skip_comments(rest);
    let is_end = |byte: &u8| matches!(byte, b' ' | b';' | b'(') || ends.contains(byte);
    let word;
    (word, *rest) = text.split_at(text.iter().position(is_end).unwrap_or(text.len()));
    word
}

fn next_piece<'l>(rest: &mut &'l [u8]) -> Option<Piece<'l>> {
    loop {
        let attribute = token(rest, b"=");
        *rest = skip_comments(rest);
        match rest.split_first()? {
            (b';', after) => *rest = after,
            (b'=', after) => {
                *rest = skip_comments(after);
                let value = if rest.starts_with(b"\"") { quoted(rest) } else { bare(rest).into() };
                let attribute = charset::guess(attribute).to_ascii_lowercase();
                let stem = attribute.strip_suffix('*');
                let is_extended = stem.is_some();
                let stem = stem.unwrap_or(&attribute);
                let numbered =
                    stem.split_once('*').and_then(|(name, it)| Some((name, it.parse().ok()?)));
                let number = numbered.map(|it| it.1).or(is_extended.then_some(0));
                let name = numbered.map_or(stem, |it| it.0).to_owned();
                if !name.is_empty() {
                    return Some(Piece { name, number, is_extended, value });
                }
            }
            _ => {}
        }
    }
}

/// Takes a quoted string, which ends with the field if it is not closed.
fn quoted<'l>(rest: &mut &'l [u8]) -> Cow<'l, [u8]> {
    let inner = enclosed(rest, b'"');
    *rest = rest.get(inner.len() + 2..).unwrap_or_default();
    if memchr(b'\\', inner).is_none() {
        return inner.into();
    }
    let mut bytes = inner.iter().copied();
    std::iter::from_fn(|| {
        bytes.next().and_then(|it| if it == b'\\' { bytes.next() } else { Some(it) })
    })
    .collect()
}

/// Takes a value without quotes. Programs leave them out around spaces too, and leave out semicolons.
fn bare<'l>(rest: &mut &'l [u8]) -> &'l [u8] {
    let (start, word) = (*rest, token(rest, b""));
    *rest = skip_comments(rest);
    let is_in_name = |byte: &&u8| byte.is_ascii_alphanumeric() || b"-*".contains(byte);
    let name_length = rest.iter().take_while(is_in_name).count();
    let is_parameter_next = name_length > 0 && rest.get(name_length) == Some(&b'=');
    if is_parameter_next || matches!(rest.first(), None | Some(b';')) {
        return word;
    }
    *rest = &rest[memchr(b';', rest).unwrap_or(rest.len())..];
    start[..start.len() - rest.len()].trim_ascii_end()
}

fn join<'p>(name: &str, pieces: impl Iterator<Item = &'p Piece<'p>>) -> String {
    let (mut bytes, mut named, mut is_ascii) = (Vec::new(), None, true);
    for (position, piece) in pieces.enumerate() {
        let mut value = &piece.value[..];
        is_ascii &= value.is_ascii();
        if !piece.is_extended {
            bytes.extend_from_slice(value);
            continue;
        }
        // RFC 2231 4: `charset'language'value`.
        let mut fields = value.splitn(3, |byte| *byte == b'\'');
        if let (0, Some(charset), Some(text)) = (position, fields.next(), fields.nth(1)) {
            (named, value) = (Some(charset), text);
        }
        bytes.extend(percent_decode(value));
    }
    // Bytes that were not escaped have been converted with the rest of the header.
    let named = named.filter(|_| is_ascii || str::from_utf8(&bytes).is_err());
    match named.and_then(|name| charset::decode(name, &bytes)) {
        Some(text) => text,
        // RFC 2047 5 forbids encoded words here, but many programs write file names so. A boundary is always literal.
        None if named.is_none() && name != "boundary" && memmem::find(&bytes, b"=?").is_some() => {
            decode_text(&bytes)
        }
        None => charset::guess(&bytes).into_owned(),
    }
}

#[cfg(test)]
#[path = "parameters_test.rs"]
mod tests;
