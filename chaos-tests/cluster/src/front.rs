//! A `holdfast-front` before a cluster, and plain clients of IMAP and LMTP.

use std::fs;
use std::io::{BufRead, BufReader, Read as _, Write};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::gateway::GatewayProcess;
use crate::{setup, wait};

/// The port of IMAP.
pub const IMAP: u16 = 1143;
/// The port of the reading room.
pub const READING_ROOM: u16 = 2143;
/// The port of `/readyz`.
pub const WEB: u16 = 1080;
/// The port of LMTP.
pub const LMTP: u16 = 1024;
/// Opens the probe mailboxes.
pub const PROBE_PASSWORD: &str = "the-secret-of-the-probes";
/// What `imap-proto` has no grammar for; `make clients` has IMAPClient read these.
const UNKNOWN_TO_ORACLE: [&str; 16] = [
    "* THREAD",
    "(BODY (",
    "APPENDLIMIT ",
    "OLDNAME",
    "X-Rate%",
    " BODY (",
    "ESEARCH",
    "NAMESPACE",
    "BINARY",
    "EMAILID",
    "SAVEDATE",
    "PREVIEW",
    "CHILDINFO",
    "DELETED",
    "(MODSEQ",
    "ü",
];

/// Two servers, and a gateway for ann, bob and cat at example.org, whose password is "secret".
pub struct Front {
    /// It is first, so that it is killed before the nodes' directory is removed.
    process: GatewayProcess,
    /// The nodes.
    pub cluster: ScratchCluster,
    /// Where it listens.
    pub host: IpAddr,
    /// What it has said.
    pub log: PathBuf,
}

impl Front {
    /// With further settings, as dotted keys. In those of `listen`, `HOST` is the gateway's address.
    pub async fn up(settings: &str) -> anyhow::Result<Self> {
        Self::before(setup::with_database(Scratch::shape("two-servers")).await?, settings)
    }

    /// The same before a cluster that runs already.
    pub fn before(cluster: ScratchCluster, settings: &str) -> anyhow::Result<Self> {
        let last = cluster.nodes().last().context("a cluster has nodes")?;
        let (folder, host) = (cluster.folder(), last.peers.ip());
        let servers = cluster.nodes().iter().filter(|node| node.name != "w");
        let nodes: Vec<String> = servers.map(|node| node.clients.to_string()).collect();
        let is_listener = |line: &&str| line.starts_with("listen.");
        let (listeners, settings): (Vec<_>, Vec<_>) = settings.lines().partition(is_listener);
        let listeners =
            listeners.join("\n").replace("listen.", "").replace("HOST", &host.to_string());
        let settings = settings.join("\n");
        let settings = format!(
            "nodes = {nodes:?}\ninsecure = true\nimap.create_mailboxes = true\n{settings}\n\
             [auth]\npasswd_file = 'users'\nmaster_file = 'masters'\ndomain = 'example.org'\n\
             probe_password_file = 'probe-password'\n\
             [listen]\n{listeners}\nlmtp = '{host}:{LMTP}'\nimap = '{host}:{IMAP}'\nreading_room = '{host}:{READING_ROOM}'\nweb = '{host}:{WEB}'"
        );
        let process = GatewayProcess::prepare(cluster.bins(), folder, host, &settings)?;
        fs::write(folder.join("masters"), "lda:{PLAIN}secret::::::delivers\n")?;
        let mut front = Self { log: folder.join("front.log"), cluster, host, process };
        front.restart().map(|()| front)
    }

    /// Kills the gateway where it runs, and starts it.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.process.kill();
        fs::write(&self.log, "")?;
        self.process.start()
    }

    /// Sends the gateway a signal.
    pub fn signal(&self, signal: rustix::process::Signal) -> anyhow::Result<()> {
        self.process.signal(signal)
    }

    /// The value of a metric without labels.
    pub fn metric(&self, name: &str) -> anyhow::Result<u64> {
        let (_, page) = testkit::http::get((self.host, WEB).into(), "/metrics")?;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("the gateway does not export {name}"))?.parse()?)
    }

    /// A session that has logged in.
    pub fn login(&self, user: &str) -> anyhow::Result<Wire> {
        self.process.login(user)
    }
}

/// A connection behind its greeting.
pub struct Wire {
    plain: BufReader<TcpStream>,
    compressed: Option<Box<(BufReader<DeflateDecoder<TcpStream>>, DeflateEncoder<TcpStream>)>>,
}

impl Wire {
    /// To either protocol.
    pub fn connect(host: IpAddr, port: u16) -> anyhow::Result<Self> {
        Self::connect_after(host, port, b"")
    }

    /// The same with bytes that are sent before the greeting, such as a PROXY header.
    pub fn connect_after(host: IpAddr, port: u16, first: &[u8]) -> anyhow::Result<Self> {
        let mut stream = TcpStream::connect((host, port))?;
        stream.write_all(first)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(90)))?;
        let mut wire = Self { plain: BufReader::new(stream), compressed: None };
        wire.line().map(|_| wire)
    }

    /// To LMTP, behind LHLO.
    pub fn lmtp(host: IpAddr) -> anyhow::Result<Self> {
        let mut wire = Self::connect(host, LMTP)?;
        wire.codes("LHLO mx.example.org", 1).map(|_| wire)
    }

    /// Sends text and a line end.
    pub fn send(&mut self, text: &str) -> anyhow::Result<()> {
        self.send_bytes(text.as_bytes())
    }

    /// Sends any bytes and a line end.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let output: &mut dyn Write = match &mut self.compressed {
            Some(streams) => &mut streams.1,
            None => self.plain.get_mut(),
        };
        output.write_all(&[bytes, b"\r\n"].concat())?;
        Ok(output.flush()?)
    }

    fn input(&mut self) -> &mut dyn BufRead {
        match &mut self.compressed {
            Some(streams) => &mut streams.0,
            None => &mut self.plain,
        }
    }

    /// The socket, for bytes that bypass the compression.
    pub fn socket(&self) -> &TcpStream {
        self.plain.get_ref()
    }

    /// Turns on IMAP's compression.
    pub fn compress(&mut self) -> anyhow::Result<()> {
        self.ok("COMPRESS DEFLATE")?;
        let input =
            BufReader::with_capacity(1 << 20, DeflateDecoder::new(self.socket().try_clone()?));
        let output = DeflateEncoder::new(self.socket().try_clone()?, Compression::fast());
        self.compressed = Some(Box::new((input, output)));
        Ok(())
    }

    /// One line with its end, and without its literal.
    pub fn line_bytes(&mut self) -> anyhow::Result<Vec<u8>> {
        let mut line = Vec::new();
        ensure!(self.input().read_until(b'\n', &mut line)? > 0, "the connection is closed");
        Ok(line)
    }

    /// The literal that this line announces; empty if there is none.
    pub fn literal(&mut self, line: &[u8]) -> anyhow::Result<Vec<u8>> {
        let Some(rest) = line.strip_suffix(b"}\r\n") else { return Ok(Vec::new()) };
        let size = rest.rsplit(|byte| *byte == b'{').next().context("a size")?;
        let mut literal = vec![0; str::from_utf8(size)?.parse()?];
        self.input().read_exact(&mut literal)?;
        Ok(literal)
    }

    /// Fails unless the responses to a command have these bytes.
    pub fn expect_bytes(
        &mut self,
        command: impl AsRef<[u8]>,
        wanted: impl AsRef<[u8]>,
    ) -> anyhow::Result<()> {
        let (command, wanted, mut said) = (command.as_ref(), wanted.as_ref(), Vec::new());
        self.send_bytes(&[b"t ", command].concat())?;
        loop {
            let line = self.line_bytes()?;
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

    /// Says that nothing more will be sent.
    pub fn close_half(&self) -> anyhow::Result<()> {
        Ok(self.socket().shutdown(Shutdown::Write)?)
    }

    /// A line with its literals, and without its end.
    pub fn line(&mut self) -> anyhow::Result<String> {
        let mut all = String::new();
        loop {
            ensure!(self.input().read_line(&mut all)? > 0, "the connection is closed");
            let Some((_, size)) = all.strip_suffix("}\r\n").and_then(|it| it.rsplit_once('{'))
            else {
                return Ok(all.strip_suffix("\r\n").context("a line ends in CRLF")?.to_owned());
            };
            self.input().take(size.parse()?).read_to_string(&mut all)?;
        }
    }

    /// Sends LMTP; gives the codes of so many replies.
    pub fn codes(&mut self, text: &str, count: usize) -> anyhow::Result<String> {
        self.send(text)?;
        self.read_codes(count)
    }

    /// The codes of the next replies.
    pub fn read_codes(&mut self, count: usize) -> anyhow::Result<String> {
        let mut codes = Vec::new();
        while codes.len() < count {
            codes.extend(
                self.line()?.get(..4).and_then(|it| it.strip_suffix(' ')).map(str::to_owned),
            );
        }
        Ok(codes.join(" "))
    }

    /// Delivers a mail to one recipient under a queue id.
    pub fn deliver(&mut self, id: &str, to: &str, mail: &str) -> anyhow::Result<()> {
        let codes = self.codes(
            &format!(
                "XFORWARD IDENT={id}\r\nMAIL FROM:<>\r\nRCPT TO:<{to}>\r\nBDAT {} LAST\r\n{mail}",
                mail.len() + 2
            ),
            4,
        )?;
        ensure!(codes == "250 250 250 250", "{codes}");
        Ok(())
    }

    /// The same on a new connection, when the database has just become available again. The gateway may defer the
    /// recipient until its next probe.
    pub fn deliver_after_outage(
        host: IpAddr,
        id: &str,
        to: &str,
        mail: &str,
    ) -> anyhow::Result<()> {
        wait::until(Duration::from_secs(10), || match Self::lmtp(host)?.deliver(id, to, mail) {
            Err(codes) if codes.to_string() == "250 250 451 503" => {
                wait::not_yet(codes.to_string())
            }
            result => result,
        })
    }

    /// Sends an IMAP command; gives its responses, the last one without its tag. Another implementation reads them too.
    pub fn command(&mut self, command: &str) -> anyhow::Result<Vec<String>> {
        self.send(&format!("t {command}"))?;
        let mut lines = Vec::new();
        loop {
            let line = self.line().with_context(|| format!("{command:.80}: after {lines:?}"))?;
            let is_read = matches!(
                imap_proto::Response::parse(format!("{line}\r\n").as_bytes()),
                Ok(([], _))
            );
            ensure!(
                is_read || UNKNOWN_TO_ORACLE.iter().any(|word| line.contains(word)),
                "imap-proto refuses {line:.900}"
            );
            lines.push(line.strip_prefix("t ").unwrap_or(&line).to_owned());
            if line.starts_with("t ") {
                return Ok(lines);
            }
        }
    }

    /// The same for a command that has to succeed, as one text.
    pub fn ok(&mut self, command: &str) -> anyhow::Result<String> {
        let lines = self.command(command)?;
        ensure!(lines[lines.len() - 1].starts_with("OK"), "{command:.80}: {lines:?}");
        Ok(lines.join("\n"))
    }

    /// Fails unless the responses have this text.
    pub fn expect(&mut self, command: &str, text: &str) -> anyhow::Result<()> {
        let said = self.command(command)?.join("\n");
        ensure!(said.contains(text), "{command:.80}: no `{text:.200}` in {said:.900}");
        Ok(())
    }
}

/// Text and then a literal that does not wait.
pub fn with_literal(text: &str, bytes: &[u8]) -> Vec<u8> {
    [format!("{text}{{{}+}}\r\n", bytes.len()).as_bytes(), bytes].concat()
}
