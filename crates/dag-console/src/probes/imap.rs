//! As much of IMAP (RFC 3501, with SASL-IR and UIDPLUS) as a probe needs.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use service_health::probe::Outcome;

use super::wire::{Dial, Result, Wire};

/// Response codes that blame the console's settings, and not the service. `[LIMIT]` is not among them, because
/// connections pile up in an outage, and users then get it too.
const REJECTIONS: [&str; 6] = [
    "[AUTHENTICATIONFAILED]",
    "[AUTHORIZATIONFAILED]",
    "[EXPIRED]",
    "[PRIVACYREQUIRED]",
    "[CANNOT]",
    "[CONTACTADMIN]",
];
/// The response code for a mailbox that has not received its first probe.
pub const NO_MAILBOX: &str = "[NONEXISTENT]";

pub struct Session {
    pub wire: Wire,
}

/// The untagged responses to a command.
#[derive(Default)]
struct Responses {
    lines: Vec<String>,
    literals: Vec<Vec<u8>>,
}

impl Session {
    /// Connects with TLS. Only if `insecure` is set does it continue with a server that does not offer it.
    pub async fn open(dial: Dial<'_>, insecure: bool) -> Result<Self> {
        let mut wire = Wire::connect(dial, "IMAP greeting").await?;
        if dial.address.has_implicit_tls {
            wire = wire.secure(dial, Outcome::Unreachable).await?;
        }
        let mut session = Self { wire };
        let mut capabilities = session.greeting(dial.on_greeting).await?;
        if dial.address.has_implicit_tls {
            return Ok(session);
        }
        if !capabilities.contains("[CAPABILITY ") {
            capabilities =
                session.command("CAPABILITY").await?.lines.join(" ").to_ascii_uppercase();
        }
        if capabilities.split([' ', ']']).any(|word| word == "STARTTLS") {
            session.command("STARTTLS").await?;
            session.wire = session.wire.secure(dial, Outcome::Unreachable).await?;
        } else if !insecure && dial.was_verified() {
            return Err(session.wire.failure("STARTTLS is no longer offered"));
        } else if !insecure {
            return Err(session
                .wire
                .rejection("STARTTLS is not offered, and probes.insecure is not set"));
        }
        Ok(session)
    }

    /// Returns it in upper case.
    pub async fn greeting(&mut self, on_greeting: &dyn Fn()) -> Result<String> {
        let line = self.wire.line().await?;
        on_greeting();
        let upper = line.to_ascii_uppercase();
        if upper.starts_with("* OK") {
            Ok(upper)
        } else if upper.starts_with("* BYE") {
            Err(self.refusal(&line))
        } else {
            Err(self.wire.rejection(&line))
        }
    }

    pub async fn login(&mut self, user: &str, password: &str) -> Result<()> {
        self.wire.is_established = true;
        self.wire.step = "IMAP login";
        let proof = BASE64_STANDARD.encode(format!("\0{user}\0{password}"));
        self.command_hiding(&format!("AUTHENTICATE PLAIN {proof}"), &[&proof, password])
            .await
            .map(drop)
    }

    pub async fn examine(&mut self) -> Result<()> {
        self.wire.step = "IMAP EXAMINE";
        self.command("EXAMINE INBOX").await.map(drop)
    }

    pub async fn select(&mut self) -> Result<()> {
        self.wire.step = "IMAP SELECT";
        self.command("SELECT INBOX").await.map(drop)
    }

    /// The UIDs of the messages that match.
    pub async fn search(&mut self, criteria: &str) -> Result<Vec<u32>> {
        self.wire.step = "IMAP SEARCH";
        let responses = self.command(&format!("UID SEARCH {criteria}")).await?;
        let found = responses.lines.iter().filter_map(|line| strip_start(line, "* SEARCH"));
        Ok(found.flat_map(str::split_whitespace).filter_map(|uid| uid.parse().ok()).collect())
    }

    /// The whole message, or nothing if it is gone.
    pub async fn fetch(&mut self, uid: u32) -> Result<Vec<u8>> {
        self.wire.step = "IMAP FETCH";
        let mut responses = self.command(&format!("UID FETCH {uid} BODY.PEEK[]")).await?;
        Ok(responses.literals.pop().unwrap_or_default())
    }

    /// Removes these messages and no others, because consoles share the mailbox.
    pub async fn expunge(&mut self, uids: &[u32]) -> Result<()> {
        self.wire.step = "IMAP EXPUNGE";
        let uids = uids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        self.command(&format!("UID STORE {uids} +FLAGS.SILENT (\\Deleted)")).await?;
        self.command(&format!("UID EXPUNGE {uids}")).await.map(drop)
    }

    /// The result is already known, so a failure here changes nothing.
    pub async fn logout(mut self) {
        let _ = self.command("LOGOUT").await;
    }

    async fn command(&mut self, text: &str) -> Result<Responses> {
        self.command_hiding(text, &[]).await
    }

    async fn command_hiding(&mut self, text: &str, secrets: &[&str]) -> Result<Responses> {
        self.wire.send(&format!("p {text}")).await?;
        let mut responses = Responses::default();
        loop {
            let mut line = self.wire.line().await?;
            if strip_start(&line, "p OK").is_some() {
                return Ok(responses);
            }
            let is_farewell = strip_start(&line, "* BYE").is_some() && text != "LOGOUT";
            if is_farewell || !line.starts_with("* ") {
                let is_rejected = is_rejection(&line);
                let words = line.strip_prefix("p ").unwrap_or(&line).to_owned();
                let words =
                    secrets.iter().fold(words, |words, secret| words.replace(secret, "***"));
                return Err(if is_rejected {
                    self.wire.rejection(&words)
                } else {
                    self.wire.failure(&words)
                });
            }
            while let Some(size) = literal_size(&line) {
                responses.literals.push(self.wire.bytes(size).await?);
                line = self.wire.line().await?;
            }
            responses.lines.push(line);
        }
    }

    fn refusal(&self, line: &str) -> Outcome {
        if is_rejection(line) { self.wire.rejection(line) } else { self.wire.failure(line) }
    }
}

fn is_rejection(line: &str) -> bool {
    let code = line.split(' ').nth(2).unwrap_or_default();
    strip_start(line, "p BAD").is_some()
        || REJECTIONS.iter().any(|it| it.eq_ignore_ascii_case(code))
}

fn strip_start<'a>(line: &'a str, start: &str) -> Option<&'a str> {
    let (first, rest) = line.split_at_checked(start.len())?;
    first.eq_ignore_ascii_case(start).then_some(rest)
}

fn literal_size(line: &str) -> Option<u64> {
    line.strip_suffix('}')?.rsplit_once('{')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::super::wire::tests::scripted;
    use super::*;

    async fn login(responses: &str) -> Result<()> {
        let mut session = Session { wire: scripted(responses) };
        session.greeting(&|| ()).await?;
        session.login("user", "hunter2").await
    }

    #[tokio::test]
    async fn a_fault_is_told_from_a_wrong_setting_and_no_password_is_quoted() {
        assert_eq!(login("* ok hi\r\n* CAPABILITY X\r\np ok\r\n").await, Ok(()));
        for (responses, wanted) in [
            ("* BYE shutting down\r\n", "Unreachable"),
            ("* BYE [LIMIT] too many connections\r\n", "Unreachable"),
            ("220 this is LMTP\r\n", "Rejected"),
            ("* OK\r\np NO [AUTHENTICATIONFAILED] not hunter2\r\n", "Rejected"),
            ("* OK\r\np BAD unknown: AHVzZXIAaHVudGVyMg==\r\n", "Rejected"),
            ("* OK\r\np NO [UNAVAILABLE] later\r\n", "Failed"),
            ("* OK\r\n* BYE going\r\np OK\r\n", "Failed"),
            ("* OK\r\n", "Failed"),
        ] {
            let outcome = format!("{:?}", login(responses).await.unwrap_err());
            assert!(outcome.starts_with(wanted), "{responses}: {outcome}");
            assert!(!outcome.contains("hunter2") && !outcome.contains("AHVz"), "{outcome}");
        }
    }
}
