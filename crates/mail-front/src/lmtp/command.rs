//! The command lines of LMTP.

use super::reply::Reply;

#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    Lhlo(String),
    StartTls,
    Xforward { queue_id: Option<String> },
    Mail { sender: String, size: u64 },
    Rcpt(String),
    Data,
    Bdat { size: u64, is_last: bool },
    Rset,
    Noop,
    Quit,
}

const SYNTAX: Reply = Reply::fixed(501, (5, 4), "the arguments are malformed");
const PARAMETER: Reply = Reply::fixed(555, (5, 4), "unsupported parameter");
/// Nobody knows where the next command begins.
const LOST: Reply = Reply::fixed(421, (5, 4), "syntax: BDAT size [LAST]");

/// The error is the reply.
pub fn parse(line: &[u8]) -> Result<Command, Reply> {
    // Mail servers pass on senders in any character set, and the recipient should still get that mail.
    let is_utf8 = str::from_utf8(line).is_ok();
    let line = String::from_utf8_lossy(line);
    if line.contains(char::is_control) {
        return Err(Reply::fixed(500, (5, 2), "commands must not contain control characters"));
    }
    let line = line.trim_end();
    let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
    let mut words = rest.split_ascii_whitespace();
    Ok(match &*verb.to_ascii_uppercase() {
        "LHLO" => {
            Command::Lhlo(words.next().filter(|name| name.len() <= 255).ok_or(SYNTAX)?.to_owned())
        }
        "XFORWARD" => {
            let queue_id = words
                .find_map(|word| after(word, "IDENT="))
                .filter(|id| !id.is_empty() && !id.starts_with('['));
            Command::Xforward { queue_id: queue_id.map(str::to_owned) }
        }
        "MAIL" => mail(rest)?,
        "RCPT" if !is_utf8 => {
            return Err(Reply::fixed(550, (1, 3), "the address is not valid UTF-8"));
        }
        "RCPT" => match after(rest, "TO:").and_then(path).ok_or(SYNTAX)? {
            ("", _) => return Err(SYNTAX),
            (address, "") => Command::Rcpt(address.to_owned()),
            _ => return Err(PARAMETER),
        },
        "BDAT" => {
            let size = words.next().and_then(|size| size.parse().ok()).ok_or(LOST)?;
            match words.next().map(|word| word.eq_ignore_ascii_case("LAST")) {
                Some(false) => return Err(LOST),
                last => Command::Bdat { size, is_last: last.is_some() },
            }
        }
        "DATA" => Command::Data,
        "STARTTLS" => Command::StartTls,
        "RSET" => Command::Rset,
        "NOOP" => Command::Noop,
        "QUIT" => Command::Quit,
        "VRFY" => return Err(Reply::fixed(252, (5, 0), "try RCPT")),
        "HELO" | "EHLO" => return Err(Reply::fixed(500, (5, 1), "this is LMTP: use LHLO")),
        _ => return Err(Reply::fixed(500, (5, 1), "unknown command")),
    })
}

fn mail(arguments: &str) -> Result<Command, Reply> {
    let ((sender, parameters), mut size) =
        (after(arguments, "FROM:").and_then(path).ok_or(SYNTAX)?, 0);
    for parameter in parameters.to_ascii_uppercase().split_ascii_whitespace() {
        match parameter.split_once('=').unwrap_or((parameter, "")) {
            ("SIZE", bytes) => size = bytes.parse().map_err(|_| SYNTAX)?,
            ("BODY", "7BIT" | "8BITMIME") | ("SMTPUTF8", "") => {}
            _ => return Err(PARAMETER),
        }
    }
    Ok(Command::Mail { sender: sender.to_owned(), size })
}

fn after<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    let (first, rest) = text.split_at_checked(word.len())?;
    first.eq_ignore_ascii_case(word).then_some(rest)
}

/// The address between `<` and `>` without a source route, and what follows.
fn path(text: &str) -> Option<(&str, &str)> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let (address, rest) = text.trim_start().strip_prefix('<')?.split_once(|it| {
        is_quoted ^= it == '"' && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        it == '>' && !is_quoted
    })?;
    Some((if address.starts_with('@') { address.split_once(':')?.1 } else { address }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recipient_must_be_utf8() {
        let sender = "j\u{fffd}rg@example.net".to_owned();
        assert_eq!(
            parse(b"MAIL FROM:<j\xf6rg@example.net>"),
            Ok(Command::Mail { sender, size: 0 })
        );
        assert!(
            parse(b"RCPT TO:<j\xf6rg@example.org>").unwrap_err().to_string().starts_with("550")
        );
    }
}

#[cfg(test)]
mod fuzz {
    use super::*;

    #[test]
    fn no_line_brings_a_line_end_into_a_header() {
        let samples = [
            "MAIL FROM:<\"a>\\\"\"@b> SIZE=1 SMTPUTF8",
            "rcpt to: <@r:ä@b>",
            "BDAT 1 LAST",
            "XFORWARD IDENT=1",
            "LHLO x",
        ];
        assert!(samples.iter().all(|line| parse(line.as_bytes()).is_ok()));
        let target = fuzzing::Target {
            name: "lmtp",
            samples: samples.map(Vec::from).into(),
            words: &[b"\r", b"<", b" "],
            longest: 200,
        };
        fuzzing::run(target, |line| match parse(line) {
            Ok(Command::Lhlo(text) | Command::Rcpt(text) | Command::Mail { sender: text, .. }) => {
                assert!(!text.contains(['\r', '\n']));
                text.len() as u64
            }
            other => fuzzing::answer(&other.map(|it| std::mem::discriminant(&it))),
        });
    }
}
