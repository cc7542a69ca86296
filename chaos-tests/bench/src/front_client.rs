//! Clients of LMTP, IMAP and POP3 that do little themselves.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use anyhow::ensure;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;

/// Every user's.
pub const PASSWORD: &str = "pw";

/// A user's address.
pub fn user(number: usize) -> String {
    format!("user{number}@example.org")
}

/// Without Nagle's delay.
pub async fn dial(address: SocketAddr) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Addresses of this host on which nothing listens. A fixed port might lead to somebody else's server.
pub fn free_addresses<const COUNT: usize>(host: IpAddr) -> anyhow::Result<[SocketAddr; COUNT]> {
    let (mut addresses, mut held) = ([SocketAddr::new(host, 0); COUNT], Vec::new());
    for address in &mut addresses {
        let listener = TcpListener::bind(*address)?;
        *address = listener.local_addr()?;
        held.push(listener);
    }
    Ok(addresses)
}

/// Waits until a server that is starting accepts connections.
pub async fn wait_listening(address: SocketAddr) -> anyhow::Result<()> {
    let end = Instant::now() + Duration::from_secs(30);
    while let Err(error) = dial(address).await {
        ensure!(Instant::now() < end, "cannot connect to {address}: {error}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// A connection of any of these protocols.
pub struct Wire<S = TcpStream>(BufReader<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    /// Before the greeting.
    pub fn new(stream: S) -> Self {
        Self(BufReader::with_capacity(64 << 10, stream))
    }

    /// Behind LHLO.
    pub async fn lmtp(stream: S) -> anyhow::Result<Self> {
        let mut wire = Self(BufReader::new(stream));
        wire.ask(b"", "220 ").await?;
        wire.ask(b"LHLO bench.example.org\r\n", "250 ").await.map(|_| wire)
    }

    /// Behind the greeting of IMAP.
    pub async fn greeted(stream: S) -> anyhow::Result<Self> {
        let mut wire = Self(BufReader::new(stream));
        wire.ask(b"", "* OK").await.map(|_| wire)
    }

    /// With a user's INBOX selected.
    pub async fn imap(stream: S, number: usize) -> anyhow::Result<Self> {
        let mut wire = Self::new(stream);
        wire.command(&format!("LOGIN {} {PASSWORD}", user(number))).await?;
        wire.command("SELECT INBOX").await.map(|_| wire)
    }

    /// A mail without its last line end. A dot at the start of a line must already be doubled.
    pub async fn deliver(&mut self, number: usize, mail: &[u8]) -> anyhow::Result<()> {
        self.ask(
            format!("MAIL FROM:<z@example.net>\r\nRCPT TO:<{}>\r\nDATA\r\n", user(number))
                .as_bytes(),
            "354",
        )
        .await?;
        self.ask(&[mail, b"\r\n.\r\n"].concat(), "250").await.map(drop)
    }

    /// The same for several addresses, which may be deferred. Returns for how many the mail was stored.
    pub async fn offer(&mut self, addresses: &[&str], mail: &[u8]) -> anyhow::Result<usize> {
        let recipients = addresses.join(">\r\nRCPT TO:<");
        let envelope = format!("RSET\r\nMAIL FROM:<z@example.net>\r\nRCPT TO:<{recipients}>\r\n");
        let accepted = self.successes(envelope.as_bytes(), 2 + addresses.len()).await?;
        if accepted <= 2 {
            return Ok(0);
        }
        let command = format!("BDAT {} LAST\r\n", mail.len());
        self.successes(&[command.as_bytes(), mail].concat(), accepted - 2).await
    }

    async fn successes(&mut self, bytes: &[u8], replies: usize) -> anyhow::Result<usize> {
        self.0.write_all(bytes).await?;
        let mut count = 0;
        for _ in 0..replies {
            let mut line = String::new();
            self.0.read_line(&mut line).await?;
            ensure!(line.starts_with(['2', '4']), "unexpected LMTP reply: {line:?}");
            count += usize::from(line.starts_with('2'));
        }
        Ok(count)
    }

    /// Gives how many literals came.
    pub async fn command(&mut self, command: &str) -> anyhow::Result<u64> {
        self.ask(format!("t {command}\r\n").as_bytes(), "t OK").await
    }

    /// Sends, and reads up to a line that begins so.
    pub async fn ask(&mut self, bytes: &[u8], last: &str) -> anyhow::Result<u64> {
        self.0.write_all(bytes).await?;
        let (mut line, mut literals) = (String::new(), 0);
        while !line.starts_with(last) {
            // The lines of a POP3 listing or message can start with anything.
            let is_error = line.starts_with(['t', '4', '5']) && !last.starts_with('.');
            ensure!(!is_error && !line.starts_with("-ERR"), "{line}");
            line.clear();
            ensure!(self.0.read_line(&mut line).await? > 0, "the connection is closed");
            if let Some((_, size)) = line.strip_suffix("}\r\n").and_then(|it| it.rsplit_once('{')) {
                tokio::io::copy_buf(&mut (&mut self.0).take(size.parse()?), &mut tokio::io::sink())
                    .await?;
                literals += 1;
            }
        }
        Ok(literals)
    }
}
