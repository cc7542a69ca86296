//! Reads a user's scripts by ManageSieve (RFC 5804), and their UIDLs by POP3 (RFC 1939), from the IMAP server's host.

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use crate::belongings::Item;
use crate::imap::account::Access;
use crate::imap::connect::{Wire, connect, secure};
use crate::imap::error::Error;
use crate::imap::server::Server;

/// The most bytes of one line or literal.
const BYTES_MAX: u64 = 2 << 20;
/// The most lines of one response.
const LINES_MAX: usize = 10_000_000;

struct Lines(BufReader<Box<dyn Wire>>);

impl Lines {
    async fn send(&mut self, line: &str) -> Result<(), Error> {
        self.0.write_all(format!("{line}\r\n").as_bytes()).await?;
        Ok(self.0.flush().await?)
    }

    async fn line(&mut self) -> Result<String, Error> {
        let mut line = String::new();
        (&mut self.0).take(BYTES_MAX).read_line(&mut line).await?;
        let line = line.strip_suffix('\n').ok_or(Error::Lost("a response is cut off".into()))?;
        Ok(line.trim_end_matches('\r').into())
    }

    /// The first string and the rest of each line of a response.
    async fn sieve(&mut self) -> Result<Vec<(String, String)>, Error> {
        let mut all = Vec::new();
        while all.len() < 10_000 {
            let line = self.line().await?;
            let size =
                line.strip_prefix('{').and_then(|it| it.strip_suffix('}')?.parse::<u64>().ok());
            if let Some(size) = size.filter(|it| *it <= BYTES_MAX) {
                let mut text = String::new();
                (&mut self.0).take(size).read_to_string(&mut text).await?;
                all.push((text, self.line().await?));
            } else if let Some((text, rest)) = line.strip_prefix('"').and_then(unquote) {
                all.push((text, rest.into()));
            } else if line.to_ascii_uppercase().starts_with("OK") {
                return Ok(all);
            } else {
                return Err(Error::Unusable(format!("the server says: {line:.200}")));
            }
        }
        Err(Error::Unusable("the response does not end".into()))
    }

    async fn pop3(&mut self) -> Result<(), Error> {
        match self.line().await? {
            line if line.starts_with('+') => Ok(()),
            line => Err(Error::Unusable(format!("the server says: {line:.200}"))),
        }
    }
}

/// The text before the closing quotation mark, and what follows it.
fn unquote(quoted: &str) -> Option<(String, &str)> {
    let (mut text, mut rest) = (String::new(), quoted.chars());
    loop {
        match rest.next()? {
            '"' => return Some((text, rest.as_str())),
            '\\' => text.push(rest.next()?),
            other => text.push(other),
        }
    }
}

/// STARTTLS is used if IMAP has TLS.
pub(crate) async fn scripts(access: Access<'_>, port: u16) -> Result<Vec<(Item, String)>, Error> {
    let server = Server { port, tls: false, ..access.server.clone() };
    let mut lines = Lines(BufReader::new(connect(&server, None, access.silence).await?));
    lines.sieve().await?;
    if access.server.tls {
        lines.send("STARTTLS").await?;
        lines.sieve().await?;
        lines = Lines(BufReader::new(secure(lines.0.into_inner(), &server, access.known).await?));
        lines.sieve().await?;
    }
    let (mechanism, response) = access.login.sasl().await?;
    lines
        .send(&format!("AUTHENTICATE \"{mechanism}\" {{{}+}}\r\n{response}", response.len()))
        .await?;
    lines.sieve().await.map_err(|_| Error::Unusable(format!("{server} has rejected the login")))?;
    lines.send("LISTSCRIPTS").await?;
    let mut all = Vec::new();
    for (name, rest) in lines.sieve().await? {
        all.extend(
            rest.trim().eq_ignore_ascii_case("ACTIVE").then(|| (Item::ActiveScript, name.clone())),
        );
        lines.send(&format!("GETSCRIPT {{{}+}}\r\n{name}", name.len())).await?;
        all.push((Item::Script(name), lines.sieve().await?.pop().unwrap_or_default().0));
    }
    lines.send("LOGOUT").await.map(|()| all)
}

/// Each ID with its message's size. The port has TLS from its first byte if IMAP's has.
pub(crate) async fn uidls(access: Access<'_>, port: u16) -> Result<Vec<(String, u64)>, Error> {
    let server = Server { port, ..access.server.clone() };
    let mut lines = Lines(BufReader::new(connect(&server, access.known, access.silence).await?));
    let (mechanism, response) = access.login.sasl().await?;
    for command in [format!("AUTH {mechanism}"), response] {
        lines.pop3().await?;
        lines.send(&command).await?;
    }
    lines.pop3().await.map_err(|_| Error::Unusable(format!("{server} has rejected the login")))?;
    let (ids, sizes) = (listing(&mut lines, "UIDL").await?, listing(&mut lines, "LIST").await?);
    lines.send("QUIT").await?;
    if ids.len() != sizes.len() {
        return Err(Error::Unusable("UIDL and LIST have different numbers of messages".into()));
    }
    Ok(ids.into_iter().zip(sizes.iter().map(|it| it.parse().unwrap_or(0))).collect())
}

/// The second word of each line of a POP3 response.
async fn listing(lines: &mut Lines, command: &str) -> Result<Vec<String>, Error> {
    lines.send(command).await?;
    lines.pop3().await?;
    let mut all = Vec::new();
    while all.len() < LINES_MAX {
        match lines.line().await?.split(' ').nth(1) {
            Some(word) => all.push(word.into()),
            None => return Ok(all),
        }
    }
    Err(Error::Unusable("the response does not end".into()))
}
