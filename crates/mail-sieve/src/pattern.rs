//! POSIX extended regular expressions over bytes (draft-murchison-sieve-regex). Matching takes linear time.
//!
//! Of two alternatives that match, the first is captured, whereas POSIX takes the longer one.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::syntax;

use crate::Result;
use crate::compare::Captures;
use crate::limits::{self, Budget};

/// A longer expression needs more than its limit anyway, but only after it has been parsed.
const TEXT_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct Pattern(PikeVM);

impl Pattern {
    pub fn new(text: &str, ignores_case: bool) -> Result<Self> {
        if text.len() > TEXT_BYTES {
            return Err("the regular expression is too large".into());
        }
        let syntax = syntax::Config::new().unicode(false).utf8(false).nest_limit(32);
        let automaton = thompson::Config::new().utf8(false).which_captures(WhichCaptures::All);
        let built = PikeVM::builder()
            .syntax(syntax.case_insensitive(ignores_case).dot_matches_new_line(true))
            .thompson(automaton.nfa_size_limit(Some(limits::PATTERN_BYTES.0)))
            .build(&translate(text)?);
        built.map(Self).map_err(|error| match error.size_limit() {
            Some(_) => "the regular expression is too large".into(),
            None => "the regular expression is invalid".into(),
        })
    }

    pub fn bytes(&self) -> usize {
        self.0.get_nfa().memory_usage()
    }

    /// The groups are found only if `captures` is set.
    pub fn find(
        &self,
        value: &[u8],
        captures: bool,
        budget: &mut Budget,
    ) -> Result<Option<Captures>> {
        let automaton = self.0.get_nfa();
        let (states, slots) = (automaton.states().len(), automaton.group_info().slot_len() as u64);
        budget.spend(states, 16 * slots)?;
        budget.spend(states.saturating_mul(value.len()), 4)?;
        let mut cache = self.0.create_cache();
        if !self.0.is_match(&mut cache, value) {
            return Ok(None);
        } else if !captures {
            return Ok(Some(Vec::new()));
        }
        budget.spend(states.saturating_mul(value.len()), 4 + slots)?;
        let mut groups = self.0.create_captures();
        self.0.captures(&mut cache, value, &mut groups);
        Ok(Some(groups.iter().map(|it| it.map_or(0..0, |span| span.range())).collect()))
    }
}

/// Writes an expression in the library's syntax, in which more characters are special.
fn translate(text: &str) -> Result<String> {
    let literal = |byte: u8| format!("\\x{byte:02x}");
    let (mut output, mut rest) = (String::new(), text.as_bytes());
    while let [byte, after @ ..] = rest {
        rest = after;
        match (*byte, rest) {
            (b'\\', [b'1'..=b'9', ..]) => return Err("back references are not supported".into()),
            (b'\\', [class, after @ ..]) => {
                match b"wWsSbB<>".contains(class) {
                    true => output.extend(['\\', char::from(*class)]),
                    false => output += &literal(*class),
                }
                rest = after;
            }
            (b'[', _) => rest = bracket(rest, &mut output).ok_or("a [ has no closing ]")?,
            (b'{', [b',', ..]) => output += "{0",
            (0x80.., _) => output += &literal(*byte),
            _ => output.push(char::from(*byte)),
        }
    }
    Ok(output)
}

/// Translates what follows `[`, and returns what follows the closing `]`.
fn bracket<'t>(mut rest: &'t [u8], output: &mut String) -> Option<&'t [u8]> {
    output.push('[');
    if let [b'^', after @ ..] = rest {
        output.push('^');
        rest = after;
    }
    let length = rest.len();
    loop {
        rest = match rest {
            [b']', after @ ..] if rest.len() < length => {
                output.push(']');
                return Some(after);
            }
            [b'[', b':', ..] => {
                let (class, after) = rest.split_at(memchr::memmem::find(rest, b":]")? + 2);
                *output += str::from_utf8(class).ok()?;
                after
            }
            [first, b'-', last, after @ ..] if *last != b']' => {
                *output += &format!("\\x{first:02x}-\\x{last:02x}");
                after
            }
            [byte, after @ ..] => {
                *output += &format!("\\x{byte:02x}");
                after
            }
            [] => return None,
        };
    }
}
