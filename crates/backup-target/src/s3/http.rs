//! One HTTP exchange with deadlines. It follows no redirect, and uses only the proxy in the settings.
//!
//! A signed URL is a credential, so no error contains one.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use certificates::{client, pem};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::HeaderValue;
use hyper::{HeaderMap, StatusCode, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use jiff::Timestamp;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_rustls::rustls::{self, RootCertStore};

use crate::ErrorKind;
use crate::error::Cause;

/// A transfer below this many bytes per second counts as stalled.
const SLOWEST: u64 = 16 * 1024;
/// How much of an upload may be in buffers while the upload looks stalled from here.
const BUFFERED: u64 = 2 << 20;
const CHUNK: usize = 64 * 1024;

/// A complete response.
#[derive(Debug)]
pub(super) struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The server's time.
    pub fn date(&self) -> Option<Timestamp> {
        self.time("date")
    }

    /// The time in a header.
    pub fn time(&self, name: &str) -> Option<Timestamp> {
        jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(self.header(name)?).ok()
    }
}

/// An HTTP proxy. It only opens a tunnel, so it sees no request.
pub(super) struct Proxy {
    url: Uri,
    authorization: Option<HeaderValue>,
}

impl Proxy {
    /// `login` is `USER:PASSWORD`.
    pub fn new(url: &str, login: Option<&str>) -> Result<Self, String> {
        let is_plain = |it: &Uri| it.scheme_str() == Some("http") && it.path() == "/";
        let parsed = url.trim().parse().ok().filter(|it| is_plain(it) && !url.contains('@'));
        // The text is not quoted, because it may contain a password.
        let url = parsed.ok_or(
            "the `proxy` must be a URL such as http://proxy.example.org:3128; put a password in \
             the credentials file, as proxy_login = \"USER:PASSWORD\"",
        )?;
        let basic = login.map(|login| format!("Basic {}", BASE64.encode(login)).parse());
        let authorization = basic.transpose().map_err(|_| "the `proxy_login` is invalid")?;
        Ok(Self { url, authorization })
    }
}

#[derive(Debug, Clone)]
enum Pool {
    Direct(legacy::Client<HttpsConnector<HttpConnector>, Upload>),
    Proxied(legacy::Client<HttpsConnector<Tunnel<HttpConnector>>, Upload>),
}

/// A pool of connections.
#[derive(Debug, Clone)]
pub(super) struct Client {
    pool: Pool,
    /// How long an exchange may make no progress.
    pub patience: Duration,
}

impl Client {
    pub fn new(
        is_https: bool,
        ca: Option<&Path>,
        proxy: Option<Proxy>,
        patience: Duration,
    ) -> Result<Self, String> {
        let roots = if is_https { roots(ca)? } else { RootCertStore::empty() };
        let tls = client::trusting(roots).with_no_client_auth();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(patience / 2));
        let https =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(Duration::from_secs(15));
        let pool = match proxy {
            None => Pool::Direct(builder.build(https.wrap_connector(tcp))),
            Some(Proxy { url, authorization }) => {
                let tunnel =
                    authorization.into_iter().fold(Tunnel::new(url, tcp), Tunnel::with_auth);
                Pool::Proxied(builder.build(https.wrap_connector(tunnel)))
            }
        };
        Ok(Self { pool, patience })
    }

    /// Sends a request, and reads a response of at most `limit` bytes.
    pub async fn exchange(
        &self,
        request: hyper::Request<Bytes>,
        limit: u64,
    ) -> Result<Response, Cause> {
        let unseen = transfer_time((request.body().len() as u64).min(BUFFERED));
        let progress = Arc::new(Notify::new());
        let request = request.map(|rest| Upload { rest, progress: progress.clone() });
        let (responding, way) = match &self.pool {
            Pool::Direct(pool) => (pool.request(request), "connection"),
            Pool::Proxied(pool) => (pool.request(request), "connection through the proxy"),
        };
        let mut responding = pin!(responding);
        let response = loop {
            tokio::select! {
                response = &mut responding => break response.map_err(|error| broken(way, &error))?,
                sent = timeout(self.patience + unseen, progress.notified()) => {
                    sent.map_err(|_| stalled("the server did not respond", self.patience + unseen))?;
                }
            }
        };

        let (head, mut incoming) = response.into_parts();
        let too_long = || {
            Cause::new(ErrorKind::BadResponse, format!("the response is longer than {limit} bytes"))
        };
        let announced = incoming.size_hint().lower();
        if announced > limit {
            return Err(too_long());
        }
        let (mut body, started) = (Vec::with_capacity(announced as usize), Instant::now());
        loop {
            let allowed = self.patience + transfer_time(body.len() as u64);
            let wait = self.patience.min(allowed.saturating_sub(started.elapsed()));
            let frame = timeout(wait, incoming.frame()).await;
            let frame =
                frame.map_err(|_| stalled("the response did not end", started.elapsed()))?;
            let Some(frame) = frame else { break };
            if let Some(data) = frame.map_err(|error| broken(way, &error))?.data_ref() {
                if (body.len() + data.len()) as u64 > limit {
                    return Err(too_long());
                }
                body.extend_from_slice(data);
            }
        }
        Ok(Response { status: head.status, headers: head.headers, body: body.into() })
    }
}

fn transfer_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes * 1_000 / SLOWEST)
}

fn stalled(what: &str, after: Duration) -> Cause {
    Cause::new(ErrorKind::TimedOut, format!("{what} within {:.0} s", after.as_secs_f64()))
}

/// The outer errors only name the layer, so the innermost one is the detail.
fn broken(way: &str, mut error: &(dyn Error + 'static)) -> Cause {
    // The `source` of an I/O error skips the error that it wraps.
    while let Some(inner) = match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|it| it as &(dyn Error + 'static)),
        None => error.source(),
    } {
        error = inner;
    }
    let text = error.to_string();
    if let Some(rustls::Error::InvalidCertificate(_)) = error.downcast_ref() {
        let detail =
            format!("the server's certificate is not trusted ({text}); see the setting `ca`");
        return Cause::new(ErrorKind::Invalid, detail);
    }
    // The type of a tunnel's error is not public.
    if text.contains("proxy authorization required") {
        let detail = "the proxy requires a login; check `proxy_login` in the credentials file";
        return Cause::new(ErrorKind::Invalid, detail);
    }
    Cause::new(ErrorKind::Unavailable, format!("the {way} failed: {text}"))
}

fn roots(ca: Option<&Path>) -> Result<RootCertStore, String> {
    let (roots, none) = match ca {
        Some(ca) => (
            client::usable_roots(pem::load("ca", ca, pem::chain)?.1),
            format!("ca: {} contains no usable CA certificate", ca.display()),
        ),
        None => (
            client::system_roots(),
            "this machine has no CA certificates; install ca-certificates, or set `ca`".to_owned(),
        ),
    };
    if roots.is_empty() { Err(none) } else { Ok(roots) }
}

/// A request's body, which reports each piece that the connection takes.
#[derive(Debug)]
struct Upload {
    rest: Bytes,
    progress: Arc<Notify>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.progress.notify_one();
        let length = self.rest.len().min(CHUNK);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
