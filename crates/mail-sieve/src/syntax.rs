//! The generic grammar of RFC 5228 8, which knows no command.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use crate::{Error, Result, limits};

/// A command or a test.
#[derive(Debug, Clone, Default)]
pub struct Node {
    /// In lower case.
    pub name: String,
    /// Where it starts.
    pub line: u32,
    /// Its bytes in the text.
    pub span: Range<usize>,
    /// What follows the name.
    pub arguments: Vec<Argument>,
    /// What follows those.
    pub tests: Vec<Node>,
    /// The tests are in parentheses.
    pub has_test_list: bool,
    /// None if a semicolon ends it.
    pub block: Option<Vec<Node>>,
}

/// An argument that is not a test.
#[derive(Debug, Clone)]
pub enum Argument {
    /// In lower case, without the colon.
    Tag(String),
    /// With its multiplier applied.
    Number(u64),
    /// Its line ends are CRLF, whatever the script has.
    String(String),
    /// In brackets.
    List(Vec<String>),
}

/// Reads a script. A byte order mark is skipped.
pub fn parse(text: &str) -> Result<Vec<Node>> {
    if text.len() > limits::SCRIPT_BYTES {
        return Err("the script is larger than 1 MiB".into());
    }
    let at = if text.starts_with('\u{feff}') { 3 } else { 0 };
    let mut parser = Parser { text, at, line: 1, nodes: 0 };
    if let Some(at) = text.find('\0') {
        parser.take(at - parser.at);
        return Err(parser.error("the script contains a NUL character; save it as UTF-8"));
    }
    let commands = parser.commands(0)?;
    match parser.peek()? {
        None => Ok(commands),
        Some(_) => Err(parser.expected("a command")),
    }
}

struct Parser<'t> {
    text: &'t str,
    at: usize,
    line: u32,
    nodes: usize,
}

pub(crate) fn is_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

impl<'t> Parser<'t> {
    fn rest(&self) -> &'t str {
        &self.text[self.at..]
    }

    fn take(&mut self, bytes: usize) -> &'t str {
        let taken = &self.rest()[..bytes];
        self.line += memchr::memchr_iter(b'\n', taken.as_bytes()).count() as u32;
        self.at += bytes;
        taken
    }

    fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> &'t str {
        self.take(self.rest().find(|it| !is_wanted(it)).unwrap_or(self.rest().len()))
    }

    fn error(&self, text: &str) -> Error {
        Error::at(self.line, text)
    }

    fn expected(&self, what: &str) -> Error {
        let found = match self.rest().chars().next() {
            None => "the end of the script".into(),
            Some(letter) => format!("{letter:?}"),
        };
        self.error(&format!("expected {what}, but found {found}"))
    }

    /// The next character that is neither white space nor in a comment.
    fn peek(&mut self) -> Result<Option<char>> {
        loop {
            self.take_while(|it| it.is_ascii_whitespace());
            if self.rest().starts_with('#') {
                self.take_while(|it| it != '\n');
            } else if let Some(comment) = self.rest().strip_prefix("/*") {
                let end = comment.find("*/").ok_or_else(|| self.error("the comment has no end"))?;
                self.take(end + 4);
            } else {
                return Ok(self.rest().chars().next());
            }
        }
    }

    fn accept(&mut self, wanted: char) -> Result<bool> {
        let is_next = self.peek()? == Some(wanted);
        self.at += usize::from(is_next);
        Ok(is_next)
    }

    fn is_at_name(&mut self) -> Result<bool> {
        Ok(self.peek()?.is_some_and(|it| is_word(it) && !it.is_ascii_digit()))
    }

    fn commands(&mut self, depth: usize) -> Result<Vec<Node>> {
        let mut commands = Vec::new();
        while self.is_at_name()? {
            let mut command = self.node(depth)?;
            if self.accept('{')? {
                command.block = Some(self.commands(depth + 1)?);
                if !self.accept('}')? {
                    let what = format!("a command, or the '}}' for line {}", command.line);
                    return Err(self.expected(&what));
                }
            } else if !self.accept(';')? {
                return Err(self.expected("';' or '{'"));
            }
            command.span.end = self.at;
            commands.push(command);
        }
        Ok(commands)
    }

    fn node(&mut self, depth: usize) -> Result<Node> {
        if !self.is_at_name()? {
            return Err(self.expected("a test"));
        }
        self.nodes += 1;
        if depth >= limits::DEPTH {
            return Err(self.error("blocks and tests are nested more than 64 levels deep"));
        } else if self.nodes > limits::COMMANDS {
            return Err(self.error("the script has more than 65536 commands and tests"));
        }
        let mut node = Node { line: self.line, span: self.at..self.at, ..Node::default() };
        node.name = self.take_while(is_word).to_ascii_lowercase();
        while let Some(argument) = self.argument()? {
            node.arguments.push(argument);
        }
        if self.accept('(')? {
            node.has_test_list = true;
            node.tests = self.list(')', |parser| parser.node(depth + 1))?;
        } else if self.is_at_name()? {
            node.tests.push(self.node(depth + 1)?);
        }
        node.span.end = self.at;
        Ok(node)
    }

    fn list<T>(&mut self, end: char, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = Vec::from([item(self)?]);
        while self.accept(',')? {
            items.push(item(self)?);
        }
        match self.accept(end)? {
            true => Ok(items),
            false => Err(self.expected(&format!("',' or '{end}'"))),
        }
    }

    fn argument(&mut self) -> Result<Option<Argument>> {
        Ok(Some(if self.accept(':')? {
            Argument::Tag(self.take_while(is_word).to_ascii_lowercase())
        } else if self.accept('[')? {
            let string = |it: &mut Self| it.string()?.ok_or_else(|| it.expected("a string"));
            Argument::List(self.list(']', string)?)
        } else if self.peek()?.is_some_and(|it| it.is_ascii_digit()) {
            Argument::Number(self.number()?)
        } else {
            return Ok(self.string()?.map(Argument::String));
        }))
    }

    fn number(&mut self) -> Result<u64> {
        let number = self.take_while(|it| it.is_ascii_digit()).parse::<u64>().ok();
        let unit = self.rest().chars().next().and_then(|it| "KMG".find(it.to_ascii_uppercase()));
        self.at += usize::from(unit.is_some());
        let factor = 1 << unit.map_or(0, |at| 10 * (at + 1));
        number.and_then(|it| it.checked_mul(factor)).ok_or(self.error("the number is too large"))
    }

    fn string(&mut self) -> Result<Option<String>> {
        if self.accept('"')? {
            return self.quoted().map(Some);
        }
        let is_text = self.rest().get(..5).is_some_and(|it| it.eq_ignore_ascii_case("text:"));
        is_text.then(|| self.lines()).transpose()
    }

    fn quoted(&mut self) -> Result<String> {
        let (mut string, mut letters) = (String::new(), self.rest().char_indices());
        while let Some((at, letter)) = letters.next() {
            match letter {
                '"' => {
                    self.take(at + 1);
                    return Ok(string);
                }
                '\\' => string.extend(letters.next().map(|(_, escaped)| escaped)),
                '\n' if !string.ends_with('\r') => string.push_str("\r\n"),
                _ => string.push(letter),
            }
        }
        Err(self.error("the string has no closing quote"))
    }

    /// RFC 5228 2.4.2.
    fn lines(&mut self) -> Result<String> {
        let line = self.line;
        let first = self.take_while(|it| it != '\n')[5..].trim_ascii();
        if !first.is_empty() && !first.starts_with('#') {
            return Err(self.error("only a comment can follow text: on its line"));
        }
        let mut string = String::new();
        while !self.rest().is_empty() {
            self.take(1);
            let text = self.take_while(|it| it != '\n');
            match text.strip_suffix('\r').unwrap_or(text) {
                "." => return Ok(string),
                text => string.extend([&text[usize::from(text.starts_with(".."))..], "\r\n"]),
            }
        }
        Err(Error::at(line, "the text does not end with a line that has only a dot"))
    }
}
