//! Asks a console service for a one-time sign-in link. The caller's certificate says whom it is for.

use std::error::Error;
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dag_admin::words::span;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONTENT_LENGTH, HOST};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use server_tls::pem;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::way::Way;

const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The address of a console service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// An IPv6 address has its brackets.
    host: String,
    port: u16,
}

impl FromStr for Service {
    type Err = String;

    /// Accepts the address of any page, as it is copied from a browser, and a bare `HOST:PORT`.
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "expected https://HOST or https://HOST:PORT".to_owned();
        let uri: Uri = text.trim().parse().map_err(|_| wrong())?;
        let is_secure = uri.scheme_str().is_none_or(|scheme| scheme == "https");
        let authority = uri.authority().filter(|_| is_secure).ok_or_else(wrong)?;
        let port = match authority.as_str().strip_prefix(authority.host()) {
            Some("") => Some(443),
            Some(_) => authority.port_u16(),
            None => None,
        };
        Ok(Self { host: authority.host().to_ascii_lowercase(), port: port.ok_or_else(wrong)? })
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Link {
    url: String,
    name: String,
    expires_in_seconds: u64,
}

#[derive(Debug, Deserialize)]
struct Refusal {
    error: String,
    code: String,
    #[serde(default)]
    why: Vec<String>,
    next: Option<String>,
}

/// Prints the link alone on standard output.
pub async fn print(service: &Service, way: &Way, limit: Duration, form: Form) -> Result {
    let what = format!("Cannot get a sign-in link from {service}.");
    let tls = way.tls();
    let files = tls.as_ref().and_then(|tls| tls.authority_file().zip(tls.identity_files()));
    let Some((authority, identity)) = files else {
        return Err(Failure::new(Exit::Usage, what)
            .why("the console identifies you by your certificate, and none was specified")
            .next(
                "set HOLDFAST_TLS_AUTHORITY, HOLDFAST_TLS_CERTIFICATE and HOLDFAST_TLS_KEY, or the \
                 options --tls-authority, --tls-certificate and --tls-key",
            ));
    };
    let config =
        config(authority, identity).map_err(|why| Failure::new(Exit::Usage, &what).why(why))?;
    // The deadline of the whole command would end it with a message about nodes.
    let response = tokio::time::timeout(limit.mul_f32(0.9), post(service, config)).await;
    let response = response.unwrap_or_else(|_| Err("it did not respond in time".into()));
    let (status, body) = response.map_err(|error| {
        let causes = std::iter::successors(Some(&*error as &dyn Error), |cause| (*cause).source());
        Failure::new(Exit::Unreachable, &what)
            .why(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
            .next("try the console of another site, or start a personal one without --at")
    })?;
    let link = read(status, &body).map_err(|failure| Failure { what, ..failure })?;
    form.say(format!(
        "This link signs in as {}. It works once, within {}.",
        link.name,
        span(link.expires_in_seconds.saturating_mul(1_000))
    ));
    form.print(&link, |link| link.url.clone())
}

/// Trusts the DAG's CA and the system's, because a console may have a separate certificate for browsers.
fn config(authority: &Path, (certificate, key): (&Path, &Path)) -> Result<ClientConfig, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(pem::load("--tls-authority", authority, pem::chain)?.1);
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let chain = pem::load("--tls-certificate", certificate, pem::chain)?.1;
    let key = pem::load("--tls-key", key, pem::key)?.1;
    ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|it| it.with_root_certificates(roots).with_client_auth_cert(chain, key))
        .map_err(|error| format!("cannot use the certificate: {error}"))
}

async fn post(
    service: &Service,
    config: ClientConfig,
) -> Result<(StatusCode, Bytes), Box<dyn Error + Send + Sync>> {
    let host = service.host.trim_matches(['[', ']']);
    let socket = TcpStream::connect((host, service.port)).await?;
    let name = ServerName::try_from(host.to_owned())?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = Request::post("/sign-in/links")
        .header(HOST, service.to_string())
        .header(ACCEPT, "application/json")
        .header(CONTENT_LENGTH, "0")
        .body(Empty::<Bytes>::new())?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok((head.status, Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes()))
}

fn read(status: StatusCode, body: &[u8]) -> Result<Link> {
    if let Some(link) = serde_json::from_slice(body).ok().filter(|_| status.is_success()) {
        return Ok(link);
    }
    let failure = Failure::new(Exit::Failed, "");
    Err(match serde_json::from_slice::<Refusal>(body) {
        Ok(Refusal { error, code, why, next }) => {
            let why = std::iter::once(format!("{error} ({code})")).chain(why).collect();
            Failure { why, next, ..failure }
        }
        Err(_) => failure
            .why(format!("it responded with {status}, but not as a Holdfast console does"))
            .next("use the console's own address; a proxy does not pass your certificate on"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_taken_as_people_copy_it() {
        for (typed, meant) in [
            ("https://Console.example.org", "console.example.org:443"),
            (" https://c:7407/databases?page=2 ", "c:7407"),
            ("c:7407", "c:7407"),
            ("https://[::1]:7407/", "[::1]:7407"),
        ] {
            assert_eq!(typed.parse::<Service>().unwrap().to_string(), meant);
        }
        for typed in ["", "http://c", "/x", "https://u@c", "https://c:70000"] {
            assert!(typed.parse::<Service>().is_err(), "{typed}");
        }
    }

    #[test]
    fn only_a_consoles_success_is_a_link() {
        let link = br#"{"url":"https://c/x","name":"ann","expires_in_seconds":600}"#;
        assert_eq!(read(StatusCode::OK, link).unwrap().url, "https://c/x");
        assert!(read(StatusCode::FORBIDDEN, link).is_err());
        assert!(read(StatusCode::OK, b"<html>").unwrap_err().why[0].contains("200 OK"));
        let refusal = br#"{"error":"No.","why":["blocked"],"next":null,"code":"name-blocked"}"#;
        let failure = read(StatusCode::FORBIDDEN, refusal).unwrap_err();
        assert_eq!(failure.why, ["No. (name-blocked)", "blocked"]);
    }
}
