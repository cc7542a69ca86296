//! An IMAP client for bytes that are not text, with or without compression.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::front::{Front, IMAP};
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;

pub struct Raw {
    pub input: Box<dyn BufRead>,
    pub output: Box<dyn Write>,
    pub socket: TcpStream,
}

impl Raw {
    pub fn login(front: &Front, user: &str) -> anyhow::Result<Self> {
        let socket = TcpStream::connect((front.host, IMAP))?;
        socket.set_read_timeout(Some(Duration::from_secs(90)))?;
        socket.set_nodelay(true)?;
        let input = Box::new(BufReader::new(socket.try_clone()?));
        let mut raw = Self { input, output: Box::new(socket.try_clone()?), socket };
        raw.expect(format!("LOGIN {user} secret"), "t OK").map(|()| raw)
    }

    pub fn compress(&mut self) -> anyhow::Result<()> {
        self.expect("COMPRESS DEFLATE", "t OK")?;
        self.input = Box::new(BufReader::with_capacity(
            1 << 20,
            DeflateDecoder::new(self.socket.try_clone()?),
        ));
        self.output = Box::new(DeflateEncoder::new(self.socket.try_clone()?, Compression::fast()));
        Ok(())
    }

    pub fn send(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.output.write_all(&[bytes, b"\r\n"].concat())?;
        Ok(self.output.flush()?)
    }

    /// One line without its literal.
    pub fn line(&mut self) -> anyhow::Result<Vec<u8>> {
        let mut line = Vec::new();
        ensure!(self.input.read_until(b'\n', &mut line)? > 0, "the connection is closed");
        Ok(line)
    }

    /// The literal that this line announces; empty if there is none.
    pub fn literal(&mut self, line: &[u8]) -> anyhow::Result<Vec<u8>> {
        let Some(rest) = line.strip_suffix(b"}\r\n") else { return Ok(Vec::new()) };
        let size = rest.rsplit(|byte| *byte == b'{').next().context("a size")?;
        let mut literal = vec![0; str::from_utf8(size)?.parse()?];
        self.input.read_exact(&mut literal)?;
        Ok(literal)
    }

    /// Fails unless the responses to a command have these bytes.
    pub fn expect(
        &mut self,
        command: impl AsRef<[u8]>,
        wanted: impl AsRef<[u8]>,
    ) -> anyhow::Result<()> {
        let (command, wanted, mut said) = (command.as_ref(), wanted.as_ref(), Vec::new());
        self.send(&[b"t ", command].concat())?;
        loop {
            let line = self.line()?;
            said.extend([&line[..], &self.literal(&line)?].concat());
            if line.starts_with(b"t ") {
                break;
            }
        }
        let shown = |bytes: &[u8]| bytes[..bytes.len().min(400)].escape_ascii().to_string();
        let is_found = said.windows(wanted.len()).any(|it| it == wanted);
        ensure!(is_found, "{}: no `{}` in {}", shown(command), shown(wanted), shown(&said));
        Ok(())
    }
}

/// Text and then a literal that does not wait.
pub fn with_literal(text: &str, bytes: &[u8]) -> Vec<u8> {
    [format!("{text}{{{}+}}\r\n", bytes.len()).as_bytes(), bytes].concat()
}
