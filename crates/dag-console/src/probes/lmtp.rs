//! As much of LMTP (RFC 2033) and SMTP (RFC 5321) as a probe needs.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use service_health::probe::Outcome;

use super::wire::{Dial, Result, Wire};

const CLIENT: &str = "console.probe.holdfast.invalid";

/// A session in which a transaction may start.
pub struct Session(Wire);

impl Session {
    /// Connects to a gateway, with STARTTLS if it is offered.
    pub async fn lmtp(dial: Dial<'_>) -> Result<Self> {
        let hello = format!("LHLO {CLIENT}");
        let (mut session, has_starttls) = Self::open(dial, "LMTP greeting", &hello).await?;
        if !has_starttls {
            return Ok(session);
        }
        session.command("STARTTLS", "220").await?;
        match session.0.secure(dial, Outcome::Rejected).await {
            Ok(wire) => session = Self(wire),
            // Mail servers deliver whatever the certificate says, unless they are told otherwise.
            Err(Outcome::Rejected(_)) if dial.was_verified() => {
                return Ok(Self::open(dial, "LMTP greeting", &hello).await?.0);
            }
            Err(outcome) => return Err(outcome),
        }
        session.command(&hello, "250").await.map(|_| session)
    }

    /// Connects to a mail exchanger, without TLS. `domain` is the name with which the console greets it.
    pub async fn smtp(dial: Dial<'_>, domain: Option<&str>) -> Result<Self> {
        let hello = format!("EHLO {}", domain.unwrap_or(CLIENT));
        Ok(Self::open(dial, "SMTP greeting", &hello).await?.0)
    }

    /// Fails if the server defers every sender, as it does while its filter is down. Replies that depend on the client,
    /// such as 450 for its rate, show nothing.
    pub async fn offer_mail(mut self) -> Result<Self> {
        self.0.step = "sender";
        self.0.send("MAIL FROM:<>").await?;
        let reply = self.reply().await?.pop().unwrap_or_default();
        if reply.starts_with('4') && !reply.starts_with("450") {
            return Err(self.0.failure(&reply));
        }
        Ok(self)
    }

    /// Connects as a mail program does (RFC 6409), and logs in if there is an account (RFC 4954).
    pub async fn submission(
        dial: Dial<'_>,
        account: Option<(&str, &str)>,
        insecure: bool,
    ) -> Result<Self> {
        let hello = format!("EHLO {CLIENT}");
        let (mut session, has_starttls) = Self::open(dial, "submission greeting", &hello).await?;
        if has_starttls {
            session.command("STARTTLS", "220").await?;
            session = Self(session.0.secure(dial, Outcome::Unreachable).await?);
            session.command(&hello, "250").await?;
        } else if !dial.address.has_implicit_tls && !insecure {
            return Err(match dial.was_verified() {
                true => session.0.failure("STARTTLS is no longer offered"),
                false => {
                    session.0.rejection("STARTTLS is not offered, and probes.insecure is not set")
                }
            });
        }
        if let Some((user, password)) = account {
            session.0.step = "submission login";
            let response = BASE64_STANDARD.encode(format!("\0{user}\0{password}"));
            session.command(&format!("AUTH PLAIN {response}"), "235").await?;
        }
        Ok(session)
    }

    /// Also returns whether STARTTLS is offered.
    async fn open(dial: Dial<'_>, step: &'static str, hello: &str) -> Result<(Self, bool)> {
        let mut wire = Wire::connect(dial, step).await?;
        if dial.address.has_implicit_tls {
            wire = wire.secure(dial, Outcome::Unreachable).await?;
        }
        let mut session = Self(wire);
        session.greeting(dial.on_greeting).await?;
        let extensions = session.command(hello, "250").await?;
        let mut keywords = extensions.iter().filter_map(|line| line.get(4..));
        Ok((session, keywords.any(|it| it.eq_ignore_ascii_case("STARTTLS"))))
    }

    #[cfg(test)]
    pub fn over(wire: Wire) -> Self {
        Self(wire)
    }

    pub async fn greeting(&mut self, on_greeting: &dyn Fn()) -> Result<()> {
        let line = self.reply().await?.pop().unwrap_or_default();
        on_greeting();
        // 4.7.1 is the gateway's reply to a client that is not in `lmtp.senders`.
        let is_lmtp = line.starts_with('4') && !line.starts_with("421 4.7.");
        match line.get(..3) {
            Some("220") => Ok(()),
            _ if is_lmtp => Err(self.0.failure(&line)),
            _ => Err(self.0.rejection(&line)),
        }
    }

    /// Starts a transaction without a sender, so that nothing ever bounces.
    pub async fn address(&mut self, recipient: &str) -> Result<()> {
        self.0.is_established = true;
        self.0.step = "recipient";
        self.command("MAIL FROM:<>", "250").await?;
        self.command(&format!("RCPT TO:<{recipient}>"), "25").await.map(drop)
    }

    /// Sends a message that ends with CRLF, and in which no line starts with a dot.
    pub async fn data(&mut self, message: &str) -> Result<()> {
        self.0.step = "delivery";
        self.command("DATA", "354").await?;
        self.command(&format!("{message}."), "250").await.map(drop)
    }

    /// The result is already known, so a failure here changes nothing.
    pub async fn quit(mut self) {
        let _ = self.command("QUIT", "221").await;
    }

    async fn command(&mut self, text: &str, code: &str) -> Result<Vec<String>> {
        self.0.send(text).await?;
        let lines = self.reply().await?;
        match lines.last().map_or("", String::as_str) {
            last if last.starts_with(code) => Ok(lines),
            // Holdfast defers whatever a fault prevents. It bounces only what is wrong with the probe.
            last if last.starts_with('5') => Err(self.0.rejection(last)),
            last => Err(self.0.failure(last)),
        }
    }

    async fn reply(&mut self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        loop {
            let line = self.0.line().await?;
            let is_last = line.as_bytes().get(3) != Some(&b'-');
            lines.push(line);
            if is_last {
                return Ok(lines);
            }
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::super::wire::tests::scripted;
    use super::*;

    pub const DELIVERED: &str =
        "220-two\r\n220 lines\r\n250 ok\r\n250 ok\r\n354 go\r\n250 stored\r\n";

    pub async fn deliver(responses: &[u8]) -> Result<()> {
        let mut session = Session::over(scripted(responses));
        session.greeting(&|| ()).await?;
        session.address("a@b").await?;
        session.data("text\r\n").await
    }

    #[tokio::test]
    async fn a_fault_is_told_from_a_wrong_setting() {
        assert_eq!(deliver(DELIVERED.as_bytes()).await, Ok(()));
        for (responses, wanted) in [
            ("", "Unreachable"),
            ("421 4.3.2 shutting down\r\n", "Unreachable"),
            ("421 4.7.1 not listed in lmtp.senders\r\n", "Rejected"),
            ("* OK this is IMAP\r\n", "Rejected"),
            ("220 hi\r\n250 ok\r\n550 5.1.1 no such mailbox\r\n", "Rejected"),
            ("220 hi\r\n250 ok\r\n451 4.3.0 unavailable\r\n", "Failed"),
            ("220 hi\r\n250 ok\r\n250 ok\r\n354 go\r\n", "Failed"),
        ] {
            let outcome = format!("{:?}", deliver(responses.as_bytes()).await.unwrap_err());
            assert!(outcome.starts_with(wanted), "{responses}: {outcome}");
        }
    }
}
