//! The smallest pieces of IMAP's grammar (RFC 9051 9). An error says what was expected.

use std::str::FromStr;

use crate::imap::command::{Flags, Literal, SYSTEM_FLAGS, Set};

pub type Result<T> = std::result::Result<T, &'static str>;

/// What is left of a command, with its literals and without its last line end.
pub struct Scanner<'a>(pub &'a [u8]);

pub fn is_atom(byte: u8) -> bool {
    byte.is_ascii_graphic() && !b"(){%*\"\\]".contains(&byte)
}

impl<'a> Scanner<'a> {
    pub fn peek(&self, text: &str) -> bool {
        self.0.get(..text.len()).is_some_and(|it| it.eq_ignore_ascii_case(text.as_bytes()))
    }

    /// Takes this text, in any case, where it comes next.
    pub fn eat(&mut self, text: &str) -> bool {
        let is_next = self.peek(text);
        self.0 = &self.0[if is_next { text.len() } else { 0 }..];
        is_next
    }

    pub fn expect(&mut self, text: &'static str) -> Result<&mut Self> {
        if self.eat(text) { Ok(self) } else { Err(text) }
    }

    pub fn space(&mut self) -> Result<&mut Self> {
        self.expect(" ").map_err(|_| "a space and more")
    }

    /// One byte or more.
    pub fn run(&mut self, what: &'static str, belongs: impl Fn(u8) -> bool) -> Result<&'a str> {
        let (run, rest) = self.0.split_at(self.0.iter().take_while(|byte| belongs(**byte)).count());
        let run = str::from_utf8(run).ok().filter(|run| !run.is_empty()).ok_or(what)?;
        self.0 = rest;
        Ok(run)
    }

    /// A name of the grammar, in upper case.
    pub fn word(&mut self) -> Result<String> {
        Ok(self.run("a word", |byte| is_atom(byte) && byte != b'[')?.to_ascii_uppercase())
    }

    /// One of some words, which spaces divide.
    pub fn one_of(&mut self, words: &'static str) -> Result<&'static str> {
        let word = self.word()?;
        words.split(' ').find(|it| *it == word).ok_or(words)
    }

    pub fn number<T: FromStr>(&mut self) -> Result<T> {
        self.run("a number", |byte| byte.is_ascii_digit())?.parse().map_err(|_| "a smaller number")
    }

    /// `{12}` or `{12+}`.
    pub fn literal(&mut self) -> Result<Literal> {
        let size = self
            .expect("{")?
            .run("a size", |byte| byte.is_ascii_digit())?
            .parse()
            .unwrap_or(u64::MAX);
        let waits = !self.eat("+");
        self.expect("}").map(|_| Literal { size, waits })
    }

    /// An atom, a quoted string or a literal. Wildcards and UTF-8 may stand in an atom too.
    pub fn bytes(&mut self) -> Result<Vec<u8>> {
        if self.peek("{") {
            let size = usize::try_from(self.literal()?.size).unwrap_or(usize::MAX);
            return Ok(self.expect("\r\n")?.0.split_off(..size).ok_or("a literal")?.to_vec());
        }
        if !self.eat("\"") {
            return Ok(self
                .run("a string", |byte| {
                    is_atom(byte) || b"]%*".contains(&byte) || !byte.is_ascii()
                })?
                .into());
        }
        let mut text = Vec::new();
        while !self.eat("\"") {
            self.eat("\\");
            text.push(
                *self
                    .0
                    .split_off_first()
                    .filter(|byte| !b"\0\r\n".contains(byte))
                    .ok_or("a closing quote")?,
            );
        }
        Ok(text)
    }

    pub fn text(&mut self) -> Result<String> {
        String::from_utf8(self.bytes()?).map_err(|_| "UTF-8")
    }

    /// One item or more, with spaces between them.
    pub fn several<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(" ") && !self.0.is_empty() && !self.peek(")") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Any number of items in brackets.
    pub fn list<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let items = if self.expect("(")?.peek(")") { Vec::new() } else { self.several(item)? };
        self.expect(")").map(|_| items)
    }

    /// A space and a list, where they come next.
    pub fn options<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        if self.peek(" (") { self.space()?.list(item) } else { Ok(Vec::new()) }
    }

    pub fn set(&mut self, by_uid: bool) -> Result<Set> {
        let end = |input: &mut Self| match input.eat("*") {
            true => Ok(imap_state::LAST),
            false => input
                .number()
                .ok()
                .filter(|number| *number > 0)
                .ok_or("a message number of 1 or higher"),
        };
        let mut set = Set { by_uid, ..Set::default() };
        loop {
            if self.eat("$") {
                set.has_saved = true;
            } else {
                let first = end(self)?;
                set.ranges.push((first, if self.eat(":") { end(self)? } else { first }));
            }
            if !self.eat(",") {
                return Ok(set);
            }
        }
    }

    /// With brackets or without. Programs that copy mail from elsewhere bring `\Recent` along; it is left out.
    pub fn flags(&mut self) -> Result<Flags> {
        let mut flags = Flags::default();
        let flag = |input: &mut Self| {
            match (input.eat("\\"), input.run("a flag", is_atom)?) {
                (false, keyword) => flags.keywords.push(keyword.to_owned()),
                (true, name) if name.eq_ignore_ascii_case("Recent") => {}
                (true, name) => flags.system |= system_flag(name).ok_or("a system flag")?,
            }
            Ok(())
        };
        if self.peek("(") { self.list(flag) } else { self.several(flag) }.map(|_| flags)
    }
}

pub fn system_flag(name: &str) -> Option<u32> {
    SYSTEM_FLAGS.iter().position(|it| it.eq_ignore_ascii_case(name)).map(|bit| 1 << bit)
}
