//! Calls to a console service. It identifies the caller by the certificate, and needs no node for that.

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use anyhow::anyhow;
use certificates::{client, pem};
use daemon::http::header::{ACCEPT, CONTENT_TYPE};
use daemon::http::{Connection, Method, Request, StatusCode, Uri};
use dag_admin::console::Rejection;
use dag_admin::deadline::Deadline;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_rustls::rustls::ClientConfig;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::target::TargetArgs;
use crate::way::{self, Way};

const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Which console a command speaks to.
#[derive(Debug, clap::Args)]
pub struct ConsoleAt {
    /// URL of the console service to use
    #[arg(long, value_name = "URL", env = "HOLDFAST_CONSOLE", global = true)]
    at: Option<Service>,
}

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

/// A console service, and the way to it.
pub struct Caller<'a> {
    pub service: Service,
    way: Way,
    deadline: &'a Deadline,
}

impl<'a> Caller<'a> {
    pub fn new(at: &ConsoleAt, target: &TargetArgs, deadline: &'a Deadline) -> Result<Self> {
        let service = at.at.clone().ok_or_else(|| {
            Failure::new(
                Exit::Usage,
                "This command needs a console service, and none was specified.",
            )
            .next("add --at https://HOST:PORT, or set HOLDFAST_CONSOLE")
        })?;
        Self::to(service, target, deadline)
    }

    pub fn to(service: Service, target: &TargetArgs, deadline: &'a Deadline) -> Result<Self> {
        Ok(Self {
            service,
            way: way::find(&target.tls_files()?, Some(&target.folder()))?,
            deadline,
        })
    }

    /// Reads JSON. `what` says what could not be done if it fails.
    pub async fn get<T: DeserializeOwned>(
        &self,
        what: impl AsRef<str>,
        path: impl AsRef<str>,
    ) -> Result<T> {
        self.call(what.as_ref(), Method::GET, path.as_ref(), Vec::new()).await
    }

    /// Sends and reads JSON. The outcome is unknown if the request was sent and no response came.
    pub async fn post<T: DeserializeOwned>(
        &self,
        what: impl AsRef<str>,
        path: impl AsRef<str>,
        body: &impl Serialize,
    ) -> Result<T> {
        let body = serde_json::to_vec(body).map_err(anyhow::Error::from)?;
        self.call(what.as_ref(), Method::POST, path.as_ref(), body).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        what: &str,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T> {
        let config = self.config().map_err(|failure| Failure { what: what.into(), ..failure })?;
        let may_change = method == Method::POST;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            .body(body.into())
            .map_err(anyhow::Error::from)?;
        let mut is_sent = false;
        let exchange = async {
            let connection =
                Connection::open(self.service.to_string(), Some(Arc::new(config))).await?;
            is_sent = true;
            connection.send(request, RESPONSE_BYTES_MAX).await
        };
        // The deadline of the whole command would end it with a message about nodes.
        let response = tokio::time::timeout(self.deadline.left().mul_f32(0.9), exchange).await;
        let response = response.unwrap_or_else(|_| Err(anyhow!("it did not respond in time")));
        let (status, body) = response.map_err(|error| {
            let exit = if is_sent && may_change { Exit::Unknown } else { Exit::Unreachable };
            Failure::new(exit, what)
                .why(format!("{error:#}"))
                .next("try again, or use the console of another site")
        })?;
        read(status, &body).map_err(|failure| Failure { what: what.into(), ..failure })
    }

    fn config(&self) -> Result<ClientConfig> {
        let tls = self.way.tls();
        let files = tls.as_ref().and_then(|tls| tls.authority_file().zip(tls.identity_files()));
        let Some((authority, identity)) = files else {
            return Err(Failure::new(Exit::Usage, "")
                .why("the console identifies you by your certificate, and none was specified")
                .next(
                    "set HOLDFAST_TLS_AUTHORITY, HOLDFAST_TLS_CERTIFICATE and HOLDFAST_TLS_KEY, or the \
                     options --tls-authority, --tls-certificate and --tls-key",
                ));
        };
        config(authority, identity).map_err(|why| Failure::new(Exit::Usage, "").why(why))
    }
}

/// Trusts the DAG's CA and the system's, because a console may have a separate certificate for browsers.
fn config(authority: &Path, (certificate, key): (&Path, &Path)) -> Result<ClientConfig, String> {
    let mut roots = client::system_roots();
    roots.add_parsable_certificates(pem::load("--tls-authority", authority, pem::chain)?.1);
    let chain = pem::load("--tls-certificate", certificate, pem::chain)?.1;
    let key = pem::load("--tls-key", key, pem::key)?.1;
    client::trusting(roots)
        .with_client_auth_cert(chain, key)
        .map_err(|error| format!("cannot use the certificate: {error}"))
}

fn read<T: DeserializeOwned>(status: StatusCode, body: &[u8]) -> Result<T> {
    if let Some(answer) = serde_json::from_slice(body).ok().filter(|_| status.is_success()) {
        return Ok(answer);
    }
    let failure = Failure::new(Exit::Failed, "");
    Err(match serde_json::from_slice::<Rejection>(body) {
        Ok(Rejection { error, code, why, next }) => {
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
    fn only_a_consoles_success_is_an_answer() {
        let read = read::<serde_json::Value>;
        let link = br#"{"url":"https://c/x","name":"ann","expires_in_seconds":600}"#;
        assert_eq!(read(StatusCode::OK, link).unwrap()["url"], "https://c/x");
        assert!(read(StatusCode::FORBIDDEN, link).is_err());
        assert!(read(StatusCode::OK, b"<html>").unwrap_err().why[0].contains("200 OK"));
        let refusal = br#"{"error":"No.","why":["blocked"],"next":null,"code":"name-blocked"}"#;
        let failure = read(StatusCode::FORBIDDEN, refusal).unwrap_err();
        assert_eq!(failure.why, ["No. (name-blocked)", "blocked"]);
    }
}
