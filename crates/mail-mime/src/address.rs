//! Address lists (RFC 5322 3.4, 4.4). Texts keep their bytes and encoded words, and lose only their quoting.

use crate::encoded_words::decode_text;

/// An element of an address list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// One recipient or author.
    Mailbox(Mailbox),
    /// The mailboxes up to the next [`Address::GroupEnd`] belong to a group of this name.
    GroupStart(Vec<u8>),
    /// Every group has one.
    GroupEnd,
}

/// A mailbox. What the field lacks is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mailbox {
    /// The display name, or else the comment behind the address.
    pub name: Vec<u8>,
    /// The obsolete source route, such as `@a,@b`.
    pub route: Vec<u8>,
    /// What precedes the `@`.
    pub local: Vec<u8>,
    /// What follows it.
    pub domain: Vec<u8>,
}

impl Mailbox {
    /// The decoded display name.
    pub fn display_name(&self) -> String {
        decode_text(&self.name)
    }

    /// `local@domain`, with the local part in quotes where it needs them.
    pub fn address(&self) -> String {
        let mut address = crate::charset::guess(&self.local).into_owned();
        if self.local.iter().any(|byte| SPECIALS.contains(byte) || b" \t\\".contains(byte)) {
            address = format!("\"{}\"", address.replace('\\', "\\\\").replace('"', "\\\""));
        }
        if !self.domain.is_empty() {
            address.push('@');
            address.push_str(&crate::charset::guess(&self.domain));
        }
        address
    }
}

/// What ends an atom. A dot does not: it is a part of the words around it.
const SPECIALS: &[u8] = b"()<>@,;:\"";

enum Token<'v> {
    Atom(&'v [u8]),
    /// Without the quotes.
    Quoted(&'v [u8]),
    /// Without the outer parentheses.
    Comment(&'v [u8]),
    Special(u8),
}

/// The rest of a field's value.
struct Tokens<'v>(&'v [u8]);

impl<'v> Iterator for Tokens<'v> {
    /// With whether white space precedes it.
    type Item = (Token<'v>, bool);

    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.0.trim_ascii_start();
        let is_spaced = rest.len() < self.0.len();
        let (token, length) = match *rest.first()? {
            b'"' => {
                let inner = enclosed(rest, b'"');
                (Token::Quoted(inner), inner.len() + 2)
            }
            b'(' => {
                let inner = enclosed(rest, b')');
                (Token::Comment(inner), inner.len() + 2)
            }
            special if SPECIALS.contains(&special) => (Token::Special(special), 1),
            _ => {
                let length = atom_length(rest);
                (Token::Atom(&rest[..length]), length)
            }
        };
        self.0 = rest.get(length..).unwrap_or_default();
        Some((token, is_spaced))
    }
}

/// What follows the first byte, up to the unescaped byte that closes it, or else up to the end.
pub(crate) fn enclosed(text: &[u8], close: u8) -> &[u8] {
    let (mut at, mut depth) = (1, 0);
    while let Some(&byte) = text.get(at) {
        match byte {
            b'\\' => at += 1,
            _ if byte == close && depth == 0 => return &text[1..at],
            _ if byte == close => depth -= 1,
            _ if byte == text[0] => depth += 1,
            _ => {}
        }
        at += 1;
    }
    &text[1..]
}

/// An encoded word and a domain literal are taken whole, because both contain specials in real mail.
fn atom_length(text: &[u8]) -> usize {
    let near = &text[..text.len().min(256)];
    let whole = match text {
        [b'[', ..] => near.iter().take_while(|it| !b" <>,".contains(it)).position(|it| *it == b']'),
        [b'=', b'?', ..] => {
            let fourth_mark = memchr::memchr_iter(b'?', near).nth(3);
            fourth_mark.filter(|at| text.get(at + 1) == Some(&b'='))
        }
        _ => None,
    };
    let start = whole.unwrap_or(0);
    let is_end = |byte: &u8| byte.is_ascii_whitespace() || SPECIALS.contains(byte);
    start + text[start..].iter().take_while(|byte| !is_end(byte)).count()
}

fn push_unescaped(text: &[u8], into: &mut Vec<u8>) {
    let mut bytes = text.iter().filter(|byte| !b"\r\n".contains(byte));
    while let Some(byte) = bytes.next() {
        into.extend(if *byte == b'\\' { bytes.next() } else { Some(byte) });
    }
}

/// Words that can still turn out to be a display name, a group's name or an address.
#[derive(Default)]
struct Words {
    text: Vec<u8>,
    /// Where the last unquoted `@` is.
    at_sign: Option<usize>,
    /// Whether white space separates words that no dot or `@` joins.
    is_phrase: bool,
}

impl Words {
    fn push(&mut self, token: &Token<'_>, is_spaced: bool) {
        let is_address = self.at_sign.is_some();
        let joins = match token {
            Token::Special(special) => *special == b'@',
            Token::Atom(atom) => atom.starts_with(b"."),
            _ => false,
        };
        let is_joined = self.text.ends_with(b"@") || (is_address && self.text.ends_with(b"."));
        if is_spaced && !self.text.is_empty() && !is_joined && (self.is_phrase || !joins) {
            self.is_phrase = true;
            self.text.push(b' ');
        }
        match token {
            Token::Atom(atom) => self.text.extend_from_slice(atom),
            Token::Quoted(text) => push_unescaped(text, &mut self.text),
            Token::Special(b'@') => {
                self.at_sign = Some(self.text.len());
                self.text.push(b'@');
            }
            Token::Special(special) => self.text.push(*special),
            Token::Comment(_) => {}
        }
    }

    fn into_address(self, mailbox: &mut Mailbox) {
        mailbox.local = self.text;
        if let Some(at) = self.at_sign {
            mailbox.domain = mailbox.local.split_off(at + 1);
            mailbox.local.pop();
        }
    }
}

/// Reads the value of an address field. It never fails, and reads only as far as it is asked to.
pub fn parse(value: &[u8]) -> impl Iterator<Item = Address> {
    List { tokens: Tokens(value), is_in_group: false, pending: None }
}

struct List<'v> {
    tokens: Tokens<'v>,
    is_in_group: bool,
    /// What the token that ended the last element has produced besides it.
    pending: Option<Address>,
}

impl Iterator for List<'_> {
    type Item = Address;

    fn next(&mut self) -> Option<Address> {
        while self.pending.is_none() && !self.tokens.0.trim_ascii_start().is_empty() {
            if let Some(element) = self.element() {
                return Some(element);
            }
        }
        self.pending.take().or_else(|| self.end_group())
    }
}

impl List<'_> {
    fn end_group(&mut self) -> Option<Address> {
        std::mem::take(&mut self.is_in_group).then_some(Address::GroupEnd)
    }

    /// Reads up to the next separator; none if there is nothing before it.
    fn element(&mut self) -> Option<Address> {
        let (mut words, mut comment, mut bracketed) = (Words::default(), Vec::new(), None);
        let mut follows_comment = false;
        loop {
            let before = self.tokens.0;
            let Some((token, is_spaced)) = self.tokens.next() else { break };
            match token {
                Token::Special(b',') => break,
                Token::Special(b';') => {
                    self.pending = self.end_group();
                    break;
                }
                Token::Comment(text) => {
                    comment.clear();
                    push_unescaped(text.trim_ascii(), &mut comment);
                }
                // The comma before the next address is missing.
                _ if bracketed.is_some() && self.starts_address(&token) => {
                    self.tokens.0 = before;
                    break;
                }
                _ if bracketed.is_some() => {}
                Token::Special(b'<') => bracketed = Some(self.angle_address()),
                Token::Special(b':') if !words.text.is_empty() && !self.is_in_group => {
                    self.is_in_group = true;
                    return Some(Address::GroupStart(words.text));
                }
                Token::Special(b'>' | b')') => {}
                _ => words.push(&token, is_spaced || follows_comment),
            }
            follows_comment = matches!(token, Token::Comment(_));
        }
        let mut mailbox = Mailbox::default();
        match bracketed {
            Some(address) => mailbox = Mailbox { name: words.text, ..address },
            None if words.text.is_empty() => return None,
            None if words.is_phrase && words.at_sign.is_none() => mailbox.name = words.text,
            None => words.into_address(&mut mailbox),
        }
        if mailbox.name.is_empty() {
            mailbox.name = comment;
        }
        Some(Address::Mailbox(mailbox))
    }

    /// Whether this token and the few behind it lead to an address.
    fn starts_address(&self, token: &Token<'_>) -> bool {
        let is_sign = |token: &Token<'_>| matches!(token, Token::Special(b'<' | b'@'));
        let near = Tokens(&self.tokens.0[..self.tokens.0.len().min(128)]).map(|(token, _)| token);
        let mut near = near.take_while(|it| !matches!(it, Token::Special(b',' | b';')));
        match token {
            Token::Special(special) => *special == b'<',
            _ => near.any(|token| is_sign(&token)),
        }
    }

    /// Behind the opening bracket.
    fn angle_address(&mut self) -> Mailbox {
        let (mut mailbox, mut words) = (Mailbox::default(), Words::default());
        loop {
            let before = self.tokens.0;
            let Some((token, is_spaced)) = self.tokens.next() else { break };
            let is_route = words.text.starts_with(b"@");
            match token {
                Token::Special(b'>') => break,
                Token::Special(b':') if is_route => mailbox.route = std::mem::take(&mut words).text,
                // The closing bracket is missing.
                Token::Special(b',') if !is_route && words.at_sign.is_some() => {
                    self.tokens.0 = before;
                    break;
                }
                Token::Special(b'<') | Token::Comment(_) => {}
                _ => {
                    let is_joined = is_route || words.text.ends_with(b".");
                    words.push(&token, is_spaced && !is_joined);
                }
            }
        }
        words.into_address(&mut mailbox);
        mailbox
    }
}

#[cfg(test)]
#[path = "address_test.rs"]
mod tests;
