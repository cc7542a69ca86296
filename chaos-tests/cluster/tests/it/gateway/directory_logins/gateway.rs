//! A gateway whose users are in the directory, and clients of its three ways to check a password.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, bail, ensure};
use base64::prelude::*;
use certificates::authority::{Authority, TlsFiles};
use cluster::ask;
use cluster::front::{IMAP, READING_ROOM, WEB, Wire};
use cluster::gateway::GatewayProcess;
use cluster::secured::CALM;
use testkit::scratch::ScratchCluster;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

/// The name in the certificate that a gateway shows to nodes with TLS.
pub const NAME: &str = "gateway";
const PASSWORD_PORT: u16 = 1443;
const SASL_PORT: u16 = 1411;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Accepted,
    Wrong,
    Unavailable,
}

pub struct Gateway {
    pub process: GatewayProcess,
    tls: Arc<ClientConfig>,
}

impl Gateway {
    /// Starts it on a node's address. Its master user is `boss`, with the password `boss's secret`.
    pub fn start(cluster: &ScratchCluster, node: &str, more: &str) -> anyhow::Result<Self> {
        let host = cluster.node(node)?.peers.ip();
        let folder = cluster.folder().join(format!("gateway-{node}"));
        fs::create_dir_all(&folder)?;
        let authority = Authority::new("mail")?;
        authority.issue("mail", &[host])?.write(&folder, "mail")?;
        let servers = cluster.nodes().iter().filter(|node| !node.witness);
        let nodes: Vec<_> = servers.map(|node| node.clients.to_string()).collect();
        let mut settings = format!(
            "nodes = {nodes:?}\ninsecure = true\nimap.proxies = ['127.0.0.0/8']\n\
             tls = {{ certificate = 'mail.pem', key = 'mail.key' }}\n\
             drift = {{ name = 'gateway-{node}', interval = '1s' }}\n\
             postfix = {{ auth = '{host}:{SASL_PORT}', from = ['127.0.0.0/8'] }}\n\
             listen.imap = '{host}:{IMAP}'\nlisten.reading_room = '{host}:{READING_ROOM}'\n\
             listen.web = '{host}:{WEB}'\n\
             auth.domain = 'example.org'\nauth.master_file = 'masters'\n\
             auth.probe_password_file = 'probe-password'\n{more}\n"
        );
        if !more.contains("passwd_file") {
            settings +=
                &format!("auth.directory = true\nlisten.password = '{host}:{PASSWORD_PORT}'\n");
        }
        if cluster.operator().is_some() {
            let TlsFiles { authority, certificate, key } = TlsFiles::of(cluster.folder(), NAME);
            settings += &format!(
                "nodes_tls = {{ authority = {authority:?}, certificate = {certificate:?}, key = {key:?} }}"
            );
        }
        fs::write(folder.join("masters"), "boss:{PLAIN}boss's secret")?;
        let roots =
            certificates::pem::roots(authority.pem().as_bytes()).map_err(anyhow::Error::msg)?;
        let tls = certificates::client::trusting(roots).with_no_client_auth();
        let mut process = GatewayProcess::prepare(cluster.bins(), &folder, host, &settings)?;
        process.start()?;
        let gateway = Self { process, tls: tls.into() };
        ask::eventually("every listener is open", CALM, || {
            Ok(gateway.log()?.contains("listening"))
        })?;
        Ok(gateway)
    }

    pub fn log(&self) -> anyhow::Result<String> {
        Ok(fs::read_to_string(self.process.folder.join("front.log"))?)
    }

    /// A connection from a new address in 10.0.0.0/8, so that the delays of failures do not grow.
    pub fn connect(&self, port: u16) -> anyhow::Result<Wire> {
        let mut wire = Wire::connect(self.process.host, port)?;
        wire.ok(&format!("ID (\"x-originating-ip\" \"{}\")", new_address()))?;
        Ok(wire)
    }

    /// A session in IDLE.
    pub fn idle(&self, user: &str, password: &str) -> anyhow::Result<Wire> {
        let mut wire = self.connect(IMAP)?;
        wire.ok(&format!("LOGIN {user} \"{password}\""))?;
        wire.ok("SELECT INBOX")?;
        wire.send("t IDLE")?;
        ensure!(wire.line()? == "+ idling");
        Ok(wire)
    }

    pub fn imap(&self, user: &str, password: &str) -> anyhow::Result<Verdict> {
        self.log_in(IMAP, &format!("LOGIN \"{user}\" \"{password}\""))
    }

    pub fn log_in(&self, port: u16, command: &str) -> anyhow::Result<Verdict> {
        let response = self.connect(port)?.command(command)?.join("\n");
        Ok(match response.as_str() {
            "NO [AUTHENTICATIONFAILED] invalid user name or password" => Verdict::Wrong,
            _ if response.starts_with("NO [UNAVAILABLE]") => Verdict::Unavailable,
            _ if response.starts_with("OK") => Verdict::Accepted,
            _ => bail!("{command}: {response}"),
        })
    }

    /// Asks as Postfix does, which takes a closed connection for a temporary failure.
    pub fn smtp(&self, user: &str, password: &str) -> anyhow::Result<Verdict> {
        let mut stream = self.dial(SASL_PORT)?;
        let message = BASE64_STANDARD.encode(format!("\0{user}\0{password}"));
        let request = format!(
            "VERSION\t1\t0\nCPID\t1\nAUTH\t1\tPLAIN\tservice=smtp\trip={}\tresp={message}\n",
            new_address()
        );
        stream.write_all(request.as_bytes())?;
        for line in BufReader::new(stream).lines() {
            match line?.split('\t').next() {
                Some("OK") => return Ok(Verdict::Accepted),
                Some("FAIL") => return Ok(Verdict::Wrong),
                _ => {}
            }
        }
        Ok(Verdict::Unavailable)
    }

    /// Returns the status and the body.
    pub fn change(&self, user: &str, old: &str, new: &str) -> anyhow::Result<(u16, String)> {
        let mut stream = self.https()?;
        stream.write_all(change_request(user, old, new).as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
        Ok((head.split(' ').nth(1).context("no status")?.parse()?, body.to_owned()))
    }

    pub fn https(&self) -> anyhow::Result<StreamOwned<ClientConnection, TcpStream>> {
        let session = ClientConnection::new(self.tls.clone(), self.process.host.into())?;
        Ok(StreamOwned::new(session, self.dial(PASSWORD_PORT)?))
    }

    fn dial(&self, port: u16) -> anyhow::Result<TcpStream> {
        let stream = TcpStream::connect((self.process.host, port))?;
        stream.set_read_timeout(Some(CALM))?;
        Ok(stream)
    }
}

pub fn change_request(user: &str, old: &str, new: &str) -> String {
    let body = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("user", user), ("curpass", old), ("newpass", new)])
        .finish();
    format!(
        "POST /password HTTP/1.1\r\nHost: mail\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn new_address() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0x0a00_0001);
    NEXT.fetch_add(1, Ordering::Relaxed).into()
}
