//! A blocking HTTP client for the console. It follows no redirect, and sends whatever headers a test gives it.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use certificates::authority::TlsFiles;
use certificates::pem;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use crate::ask;
use crate::secured::CALM;

/// How the console's own markup looks if a template escapes it. No test types any of this as a user's text.
const ESCAPED: [&str; 7] =
    [" class=&#34;", " href=&#34;", "&#60;/div", "&#60;/p&", "&#60;/td", "&#60;/li", "&#60;/bdi"];

/// A connection, with TLS or without.
pub trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// Makes each request on a new connection. Paths start at the console's root.
#[derive(Debug, Clone)]
pub struct Browser {
    address: SocketAddr,
    root: String,
    authority: Option<PathBuf>,
    identity: Option<TlsFiles>,
    headers: Vec<(String, String)>,
}

impl Browser {
    /// Uses TLS if it has a CA to trust.
    pub fn new(address: SocketAddr, root: &str, authority: Option<PathBuf>) -> Self {
        let headers = vec![("Host".into(), address.to_string())];
        Self { address, root: root.into(), authority, identity: None, headers }
    }

    /// The same, presenting this client certificate.
    pub fn showing(&self, files: &TlsFiles) -> anyhow::Result<Self> {
        ensure!(files.certificate.exists(), "{} is missing", files.certificate.display());
        Ok(Self { identity: Some(files.clone()), ..self.clone() })
    }

    /// The same with this header, in place of any other with exactly this spelling.
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        let mut browser = self.clone();
        browser.headers.retain(|(other, _)| other != name);
        browser.headers.push((name.into(), value.into()));
        browser
    }

    /// Requests a page.
    pub fn get(&self, path: &str) -> anyhow::Result<Page> {
        self.send("GET", path, "")
    }

    /// Posts a form.
    pub fn post(&self, path: &str, fields: &[(&str, &str)]) -> anyhow::Result<Page> {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        self.with_header("Content-Type", "application/x-www-form-urlencoded")
            .send("POST", path, &form)
    }

    /// Requests a page, and again for as long as it says that it is working.
    pub fn open(&self, path: &str) -> anyhow::Result<Page> {
        self.until(&format!("{path} has its result"), |it| it.get(path), |it| it.status != 202)
    }

    /// Posts a form, and opens the page to which it leads, if any.
    pub fn submit(&self, path: &str, fields: &[(&str, &str)]) -> anyhow::Result<Page> {
        let page = self.post(path, fields)?;
        page.location().map(|next| self.open(next)).unwrap_or(Ok(page))
    }

    /// Makes any request.
    pub fn send(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Page> {
        let mut stream = self.connect()?;
        stream.write_all(self.request(method, path, body).as_bytes())?;
        stream.flush()?;
        Page::read(stream, &self.root).with_context(|| format!("{method} {path}"))
    }

    /// Requests a page until it shows this text.
    pub fn wait_for(&self, path: &str, text: &str) -> anyhow::Result<Page> {
        let what = format!("{path} shows {text:?}");
        self.until(&what, |browser| browser.open(path), |page| page.text().contains(text))
    }

    /// Repeats a request until its response is as wanted.
    pub fn until(
        &self,
        what: &str,
        request: impl Fn(&Self) -> anyhow::Result<Page>,
        is_wanted: impl Fn(&Page) -> bool,
    ) -> anyhow::Result<Page> {
        let mut last = Page::default();
        let waited = ask::eventually(what, CALM, || {
            last = request(self)?;
            Ok(is_wanted(&last))
        });
        waited.with_context(|| format!("the last response: {} {}", last.status, last.text()))?;
        Ok(last)
    }

    /// The text of a request.
    pub fn request(&self, method: &str, path: &str, body: &str) -> String {
        let headers: String =
            self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let (root, length) = (&self.root, body.len());
        format!("{method} {root}{path} HTTP/1.1\r\n{headers}Content-Length: {length}\r\n\r\n{body}")
    }

    /// Opens a connection.
    pub fn connect(&self) -> anyhow::Result<Box<dyn Stream>> {
        let socket = TcpStream::connect_timeout(&self.address, CALM)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(CALM))?;
        socket.set_write_timeout(Some(CALM))?;
        let Some(authority) = &self.authority else { return Ok(Box::new(socket)) };
        let config = certificates::client::trusting(read(authority, pem::roots)?);
        let config = match &self.identity {
            Some(TlsFiles { certificate, key, .. }) => config
                .with_client_auth_cert(read(certificate, pem::chain)?, read(key, pem::key)?)?,
            None => config.with_no_client_auth(),
        };
        let session = ClientConnection::new(Arc::new(config), self.address.ip().into())?;
        Ok(Box::new(StreamOwned::new(session, socket)))
    }
}

fn read<T>(path: &Path, parse: fn(&[u8]) -> Result<T, String>) -> anyhow::Result<T> {
    pem::load("the client", path, parse).map(|(_, parsed)| parsed).map_err(|why| anyhow!(why))
}

/// A response.
#[derive(Debug, Clone, Default)]
pub struct Page {
    /// The status code.
    pub status: u16,
    /// The body as text.
    pub body: String,
    /// The body as it was sent.
    pub bytes: Vec<u8>,
    headers: Vec<(String, String)>,
    root: String,
}

impl Page {
    /// Reads one response from a connection to the console with this root. Fails if it has escaped markup.
    pub fn read(stream: impl Read, root: &str) -> anyhow::Result<Self> {
        let mut stream = BufReader::new(stream);
        let mut lines = stream.by_ref().lines();
        let first = lines.next().context("the connection was closed")??;
        let status = first.split(' ').nth(1).context("a response has a status")?.parse()?;
        let mut page = Self { status, root: root.into(), ..Self::default() };
        for line in lines {
            let line = line?;
            let Some((name, value)) = line.split_once(": ") else { break };
            page.headers.push((name.into(), value.into()));
        }
        let length = page.header("content-length").filter(|_| status != 304);
        page.bytes = vec![0; length.unwrap_or("0").parse()?];
        stream.read_exact(&mut page.bytes)?;
        page.body = String::from_utf8_lossy(&page.bytes).into_owned();
        let escaped = ESCAPED.iter().find(|it| page.body.contains(**it));
        ensure!(escaped.is_none(), "the page shows its own markup as text: {}", page.text());
        Ok(page)
    }

    /// Whether the status is 200.
    pub fn is_ok(&self) -> bool {
        self.status == 200
    }

    /// The first header of this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    /// Where a redirect leads, from the console's root.
    pub fn location(&self) -> Option<&str> {
        self.header("location")?.strip_prefix(&self.root)
    }

    /// What a reader sees, on one line. Tags other than those within a sentence count as a space.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for (at, piece) in self.body.split('<').enumerate() {
            let (tag, rest) = piece.split_once('>').filter(|_| at > 0).unwrap_or(("", piece));
            let name = tag.trim_start_matches('/').split(' ').next().unwrap_or_default();
            if !["a", "b", "bdi", "code", "em", "strong", "time"].contains(&name) {
                text.push(' ');
            }
            text.push_str(rest);
        }
        unescape(&text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// The value of the first input with this name.
    pub fn field(&self, name: &str) -> Option<String> {
        let mut inputs = self.body.split("<input").skip(1).filter_map(|it| it.split('>').next());
        let input = inputs.find(|input| input.contains(&format!("name=\"{name}\"")))?;
        between(input, "value=\"", '"').map(unescape)
    }

    /// The stable code of a refusal, whether that is a page, JSON or plain text.
    pub fn code(&self) -> Option<&str> {
        let forms = [("data-code=\"", '"'), ("\"code\":\"", '"'), ("\nCode: ", '\n')];
        forms.into_iter().find_map(|(start, end)| between(&self.body, start, end))
    }
}

fn between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

fn unescape(text: &str) -> String {
    let entities =
        [("&#60;", "<"), ("&#62;", ">"), ("&#34;", "\""), ("&#39;", "'"), ("&#38;", "&")];
    entities.iter().fold(text.to_owned(), |text, (entity, letter)| text.replace(entity, letter))
}
