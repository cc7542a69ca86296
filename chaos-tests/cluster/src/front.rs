//! A `holdfast-front` before a cluster, and plain clients of IMAP and LMTP.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use testkit::scratch::{Scratch, ScratchCluster};

use crate::ask;
use crate::gateway::GatewayProcess;

/// The port of IMAP.
pub const IMAP: u16 = 1143;
/// The port of the reading room.
pub const READING_ROOM: u16 = 2143;
/// The port of `/readyz`.
pub const WEB: u16 = 1080;
const LMTP: u16 = 1024;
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
    /// With further settings, as dotted keys.
    pub async fn up(settings: &str) -> anyhow::Result<Self> {
        let cluster = Scratch::shape("two-servers").formed().await?;
        cluster.dagctl(["db", "create", "DB1"])?;
        ask::wait_healthy(&cluster, Duration::from_secs(60))?;
        Self::before(cluster, settings)
    }

    /// The same before a cluster that runs already.
    pub fn before(cluster: ScratchCluster, settings: &str) -> anyhow::Result<Self> {
        let last = cluster.nodes().last().context("a cluster has nodes")?;
        let (folder, host) = (cluster.folder(), last.peers.ip());
        let servers = cluster.nodes().iter().filter(|node| node.name != "w");
        let nodes: Vec<String> = servers.map(|node| node.clients.to_string()).collect();
        let settings = format!(
            "nodes = {nodes:?}\ninsecure = true\nimap.create_mailboxes = true\n{settings}\n\
             [auth]\npasswd_file = 'users'\nmaster_file = 'masters'\ndomain = 'example.org'\n\
             probe_password_file = 'probe-password'\n\
             [listen]\nlmtp = '{host}:{LMTP}'\nimap = '{host}:{IMAP}'\nreading_room = '{host}:{READING_ROOM}'\nweb = '{host}:{WEB}'"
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

    /// A session that has logged in.
    pub fn login(&self, user: &str) -> anyhow::Result<Wire> {
        self.process.login(user)
    }
}

/// A connection behind its greeting.
pub struct Wire(BufReader<TcpStream>);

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
        let mut wire = Self(BufReader::new(stream));
        wire.line().map(|_| wire)
    }

    /// To LMTP, behind LHLO.
    pub fn lmtp(host: IpAddr) -> anyhow::Result<Self> {
        let mut wire = Self::connect(host, LMTP)?;
        wire.codes("LHLO mx.example.org", 1).map(|_| wire)
    }

    /// Sends text and a line end.
    pub fn send(&mut self, text: &str) -> anyhow::Result<()> {
        Ok(self.0.get_mut().write_all(format!("{text}\r\n").as_bytes())?)
    }

    /// Says that nothing more will be sent.
    pub fn close_half(&self) -> anyhow::Result<()> {
        Ok(self.0.get_ref().shutdown(Shutdown::Write)?)
    }

    /// A line with its literals, and without its end.
    pub fn line(&mut self) -> anyhow::Result<String> {
        let mut all = String::new();
        loop {
            ensure!(self.0.read_line(&mut all)? > 0, "the connection is closed");
            let Some((_, size)) = all.strip_suffix("}\r\n").and_then(|it| it.rsplit_once('{'))
            else {
                return Ok(all.strip_suffix("\r\n").context("a line ends in CRLF")?.to_owned());
            };
            (&mut self.0).take(size.parse()?).read_to_string(&mut all)?;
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
        let end = Instant::now() + Duration::from_secs(10);
        loop {
            match Self::lmtp(host)?.deliver(id, to, mail) {
                Err(codes) if codes.to_string() == "250 250 451 503" && Instant::now() < end => {
                    std::thread::sleep(Duration::from_millis(200));
                }
                result => return result,
            }
        }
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
