//! From a line to a command.

/// A number is that of a message, counted from 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Capa,
    Stls,
    User(Vec<u8>),
    Pass(Vec<u8>),
    /// The mechanism in upper case, and any initial response in base64.
    Auth(String, Option<String>),
    /// With its arguments.
    Xclient(String),
    Stat,
    List(Option<usize>),
    Uidl(Option<usize>),
    Retr(usize),
    /// With the number of lines of the body.
    Top(usize, u64),
    Dele(usize),
    Rset,
    Noop,
    Quit,
}

pub fn parse(line: &[u8]) -> Result<Command, &'static str> {
    let mut parts = line.splitn(2, |byte| *byte == b' ');
    let name = parts.next().unwrap_or_default().to_ascii_uppercase();
    let rest = parts.next().unwrap_or_default();
    // A NUL would let a name choose the user on whose behalf it logs in.
    if rest.contains(&0) {
        return Err("the command contains a NUL character");
    }
    let text = String::from_utf8_lossy(rest);
    let words = Vec::from_iter(text.split_ascii_whitespace().take(3));
    Ok(match (&name[..], &words[..]) {
        (b"USER", [_, ..]) => Command::User(rest.trim_ascii().into()),
        // A password may contain spaces (RFC 1939 7).
        (b"PASS", _) => Command::Pass(rest.into()),
        (b"AUTH", [mechanism, response @ ..]) if response.len() < 2 => {
            Command::Auth(mechanism.to_ascii_uppercase(), response.first().map(|it| (*it).into()))
        }
        (b"XCLIENT", _) => Command::Xclient(text.to_string()),
        (b"CAPA", []) => Command::Capa,
        (b"STLS", []) => Command::Stls,
        (b"STAT", []) => Command::Stat,
        (b"RSET", []) => Command::Rset,
        (b"NOOP", []) => Command::Noop,
        (b"QUIT", []) => Command::Quit,
        (b"LIST", []) => Command::List(None),
        (b"UIDL", []) => Command::Uidl(None),
        (b"LIST", [message]) => Command::List(Some(number(message)?)),
        (b"UIDL", [message]) => Command::Uidl(Some(number(message)?)),
        (b"RETR", [message]) => Command::Retr(number(message)?),
        (b"DELE", [message]) => Command::Dele(number(message)?),
        (b"TOP", [message, lines]) => Command::Top(number(message)?, number(lines)?),
        _ => return Err("unknown command, or wrong arguments"),
    })
}

fn number<T: std::str::FromStr>(word: &str) -> Result<T, &'static str> {
    word.parse().ok().filter(|_| !word.starts_with('+')).ok_or("invalid number")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_read_in_any_case() {
        assert_eq!(parse(b"top 2  0"), Ok(Command::Top(2, 0)));
        assert_eq!(parse(b"PASS  a b "), Ok(Command::Pass(b" a b ".into())));
        assert_eq!(parse(b"Auth plain ="), Ok(Command::Auth("PLAIN".into(), Some("=".into()))));
        for line in
            ["", "RETR", "RETR -1", "RETR 1 2", "TOP 1", "USER a\0b", "DELE 99999999999999999999"]
        {
            assert!(parse(line.as_bytes()).is_err(), "{line}");
        }
    }

    #[test]
    fn fuzz_any_line_is_a_command_or_is_rejected() {
        let samples =
            ["TOP 1 10", "AUTH PLAIN AGEAYg==", "USER ann", "UIDL 7"].map(Vec::from).to_vec();
        let words: [&[u8]; 5] = [b"RETR ", b"PASS ", b"\0", b"\xff", b"18446744073709551616"];
        fuzzing::run(
            fuzzing::Target { name: "pop3", samples, words: &words, longest: 200 },
            |line| {
                let command = parse(line);
                assert!(
                    !matches!(&command, Ok(Command::User(it) | Command::Pass(it)) if it.contains(&0))
                );
                command.as_ref().map_or(0, fuzzing::kind)
            },
        );
    }
}
