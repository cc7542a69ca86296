//! The atoms, quoted strings and literals of RFC 5804 4.

use std::io::{self, ErrorKind};

use crate::connection::Connection;
use crate::connection::GUEST_BYTES;

/// No command has more, with its name.
const WORDS_MAX: usize = 8;
/// A larger literal ends the connection, instead of being skipped.
const SKIPPED_BYTES_MAX: u64 = 16 << 20;

pub struct Command {
    /// In upper case.
    pub name: String,
    pub arguments: Vec<String>,
}

/// Why a command was not understood. All of it has been read, so the session continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Syntax(&'static str),
    TooLarge,
}

pub async fn read_command(
    connection: &mut Connection,
    literal_bytes: usize,
) -> io::Result<Result<Command, Fault>> {
    let text = |word| {
        String::from_utf8(word)
            .map_err(|_| Fault::Syntax("the text is not UTF-8; save it as UTF-8"))
    };
    Ok(read(connection, literal_bytes).await?.and_then(|words| {
        let mut words = words.into_iter().map(text);
        let name =
            words.next().unwrap_or(Err(Fault::Syntax("the line is empty")))?.to_ascii_uppercase();
        Ok(Command { name, arguments: words.collect::<Result<_, _>>()? })
    }))
}

/// A response to a SASL challenge.
pub async fn read_string(connection: &mut Connection) -> io::Result<Option<Vec<u8>>> {
    Ok(read(connection, GUEST_BYTES)
        .await?
        .ok()
        .filter(|it| it.len() == 1)
        .and_then(|mut it| it.pop()))
}

/// A literal is always read to its end, so that no line of a script is taken for a command.
async fn read(
    connection: &mut Connection,
    literal_bytes: usize,
) -> io::Result<Result<Vec<Vec<u8>>, Fault>> {
    let (mut words, mut fault) = (Vec::new(), None);
    for _ in 0..=WORDS_MAX {
        let line = connection.read_line(GUEST_BYTES).await?;
        let (line, literal) = split_literal(&line);
        fault = fault.or(parse(line, &mut words).err());
        let Some(mut left) = literal else { return Ok(fault.map_or(Ok(words), Err)) };
        if left > SKIPPED_BYTES_MAX {
            break;
        }
        fault = fault.or((left > literal_bytes as u64).then_some(Fault::TooLarge));
        let mut word = Vec::new();
        while let Some(piece) = connection.read_some(&mut left).await? {
            word.extend_from_slice(if fault.is_none() { &piece } else { &[] });
        }
        words.push(word);
    }
    Err(io::Error::new(ErrorKind::InvalidData, "the command is too long; a script can have 1 MiB"))
}

/// The line before `{n+}`, and that number. Some clients leave out the plus.
fn split_literal(line: &[u8]) -> (&[u8], Option<u64>) {
    let split = || {
        let inner = line.strip_suffix(b"}")?;
        let start = memchr::memrchr(b'{', inner)?;
        let digits = str::from_utf8(&inner[start + 1..]).ok()?.trim_end_matches('+');
        let is_number = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
        is_number.then(|| (&line[..start], Some(digits.parse().unwrap_or(u64::MAX))))
    };
    split().unwrap_or((line, None))
}

fn parse(line: &[u8], words: &mut Vec<Vec<u8>>) -> Result<(), Fault> {
    let mut bytes = line.iter().copied();
    while let Some(first) = bytes.find(|it| *it != b' ') {
        if words.len() >= WORDS_MAX {
            return Err(Fault::Syntax("the command has too many arguments"));
        } else if first != b'"' {
            words.push(
                [first].into_iter().chain(bytes.by_ref().take_while(|it| *it != b' ')).collect(),
            );
            continue;
        }
        let (mut word, unclosed) =
            (Vec::new(), Fault::Syntax("a string has no closing quotation mark"));
        loop {
            match bytes.next().ok_or(unclosed)? {
                b'"' => break,
                b'\\' => word.push(bytes.next().ok_or(unclosed)?),
                other => word.push(other),
            }
        }
        words.push(word);
    }
    Ok(())
}

/// Any text as a quoted string if it can be one, and otherwise as a literal.
pub fn string(text: &str) -> String {
    match text.len() > 1_000 || text.contains(char::is_control) {
        true => format!("{{{}}}\r\n{text}", text.len()),
        false => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words_of(line: &[u8]) -> (Result<Vec<Vec<u8>>, Fault>, Option<u64>) {
        let ((line, literal), mut words) = (split_literal(line), Vec::new());
        (parse(line, &mut words).map(|()| words), literal)
    }

    #[test]
    fn a_line_has_atoms_and_strings_and_may_announce_a_literal() {
        let expected = vec![b"Put".to_vec(), br#"a "b" \ {1}"#.to_vec()];
        assert_eq!(words_of(br#"Put  "a \"b\" \\ {1}" {12+}"#), (Ok(expected), Some(12)));
        assert!(matches!(words_of(b"PUT \"a {99999999999999999999}"), (Err(_), Some(u64::MAX))));
        assert_eq!(words_of(b"\"\"").0, Ok(vec![Vec::new()]));
    }

    #[test]
    fn fuzz_any_line_is_read_or_rejected_and_each_word_is_written_back_as_itself() {
        let samples =
            [r#"PUTSCRIPT "a\"b" {31+}"#, r#"HAVESPACE "ü" 99"#, "{0}"].map(Vec::from).to_vec();
        let words: [&[u8]; 6] = [b"\"", b"\\", b"{", b"+}", b"\xff", b"\r"];
        fuzzing::run(
            fuzzing::Target { name: "managesieve", samples, words: &words, longest: 300 },
            |line| {
                let (words, literal) = words_of(line);
                for word in words.iter().flatten().filter_map(|it| str::from_utf8(it).ok()) {
                    let written = string(word);
                    assert!(
                        written.starts_with('{')
                            || words_of(written.as_bytes()) == (Ok(vec![word.into()]), None)
                    );
                }
                fuzzing::all(&[words.map_or(9, |it| it.len() as u64), literal.is_some().into()])
            },
        );
    }
}
