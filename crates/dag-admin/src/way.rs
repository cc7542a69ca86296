//! How a node is reached: plainly, or with TLS.

use std::future::ready;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dag_api::{Problem, REASON_HEADER, Reason};
use dag_client::tls::{Tls, Trouble};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use units::HostPort;

use crate::deadline::Deadline;
use crate::dial::{Resolver, Socket};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// How long a node may take to accept a connection and show that it runs.
pub const CONNECT: Duration = Duration::from_millis(1_500);
/// How long a name may take to resolve: enough for the resolver to pass over two dead name servers.
const RESOLVE: Duration = Duration::from_secs(12);
/// A node that falls silent during a call is pinged after the first span, and given up after the second.
const PING: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

/// What is said of a node whose connection broke during a call.
const LOST: &str = "is not responding";

/// The way to nodes.
#[derive(Debug, Clone, Default)]
pub struct Way {
    tls: Option<Tls>,
    /// The file of the key that is shown.
    key: Option<PathBuf>,
    /// Why the command is given, for the audit.
    pub reason: String,
    /// It limits every connection and every call.
    pub deadline: Deadline,
    /// The nodes were just started, so one that is silent is taken to be busy and gets the deadline's whole time.
    pub awaits_new_nodes: bool,
    /// The local address to connect from.
    pub source: Option<std::net::IpAddr>,
    resolver: Resolver,
    service: Option<Service>,
}

/// What a service needs differently from a command.
#[derive(Debug, Clone, Copy)]
pub struct Service {
    /// Adjusts the windows and pings of its connections.
    pub shape: fn(Endpoint) -> Endpoint,
    /// What to do about a problem with TLS, in place of the options of `dagctl`.
    pub tls_advice: &'static str,
}

impl Way {
    /// Uses TLS with this CA certificate, and with this client certificate and key if there are any.
    pub fn with_tls(authority: &Path, identity: Option<(&Path, &Path)>) -> Result<Self> {
        let tls = Tls::read(authority, identity)
            .map_err(|error| Failure::new(Exit::Usage, "Cannot read the TLS files.").why(error))?;
        let key = identity.map(|(_, key)| key.to_owned());
        Ok(Self { tls: Some(tls.user_agent("dagctl")), key, ..Self::default() })
    }

    /// The way of a service.
    pub fn of_service(service: Service, tls: Option<Tls>) -> Self {
        Self { tls, service: Some(service), ..Self::default() }
    }

    /// The same way, for a delegate that calls for this person. Without TLS, nodes know no names.
    pub fn on_behalf_of(self, person: &str) -> Self {
        Self { tls: self.tls.map(|tls| tls.on_behalf_of(person)), ..self }
    }

    /// Refuses where everybody may read the key that is shown.
    pub fn check_key(&self) -> Result {
        self.key.as_deref().map_or(Ok(()), check_private)
    }

    /// Certificates for a mail client.
    pub fn tls(&self) -> Option<Tls> {
        self.tls.clone()
    }

    /// An address as a URL.
    pub fn url(&self, address: impl std::fmt::Display) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// The same way, with this deadline.
    pub fn within(self, deadline: Deadline) -> Self {
        Self { deadline, ..self }
    }

    /// The same way, for the calls of a step that begins now.
    pub fn step(&self) -> Self {
        self.clone().within(self.deadline.step())
    }

    /// How long a node may be silent, where `usual` suffices for one that has been running.
    fn silence(&self, usual: Duration) -> Duration {
        if self.awaits_new_nodes { usual.max(self.deadline.span()) } else { usual }
    }

    /// The endpoint of a node. Fails if the TLS files are not valid.
    pub fn endpoint(&self, address: &HostPort) -> Result<Endpoint, Status> {
        let endpoint = Endpoint::from_shared(self.url(address))
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let endpoint = match &self.tls {
            None => endpoint,
            Some(tls) => tls.secure(endpoint).map_err(Status::invalid_argument)?,
        };
        let endpoint =
            endpoint.http2_keep_alive_interval(PING.0).keep_alive_timeout(self.silence(PING.1));
        Ok(match self.service {
            Some(service) => (service.shape)(endpoint),
            None => endpoint,
        })
    }

    /// Connects to a node that shows within `limit` that it runs. The error says how far the connection got, and
    /// what people can do about it.
    pub async fn connect(&self, address: &HostPort, limit: Duration) -> Result<Channel, Status> {
        Ok(self.open(address, limit).await?.0)
    }

    /// The same, with a reference that lives as long as the connection. A channel cannot connect a second time.
    pub(crate) async fn open(
        &self,
        address: &HostPort,
        limit: Duration,
    ) -> Result<(Channel, Weak<()>), Status> {
        let endpoint = self.endpoint(address)?;
        let unresolved = |why: &str| {
            Status::unavailable(format!("{why}; check the name, or use the node's IP address"))
        };
        let sockets = timeout(self.deadline.allows(RESOLVE), self.resolver.resolve(address))
            .await
            .map_err(|_| unresolved("its name did not resolve in time"))?
            .map_err(|why| unresolved(&format!("its name does not resolve ({why})")))?;
        let end = Instant::now() + self.deadline.allows(self.silence(limit));
        let (socket, mut heard) =
            timeout(self.deadline.allows(limit), Socket::open(&sockets, self.source))
                .await
                .map_err(|_| silent("the machine is down, or a firewall drops the connection"))?
                .map_err(|error| silent(&error.kind().to_string()))?;
        let life = Arc::downgrade(&socket.life);
        let mut socket = Some(TokioIo::new(socket));
        let connector = tower::service_fn(move |_| {
            ready(socket.take().ok_or(io::Error::from(io::ErrorKind::NotConnected)))
        });
        let mute = || silent("it accepts connections but sends nothing, as a frozen process does");
        match timeout_at(end, endpoint.connect_with_connector(connector)).await {
            Ok(Ok(channel)) => {
                timeout_at(end, heard).await.map(|_| (channel, life)).map_err(|_| mute())
            }
            Ok(Err(error)) => Err(match Trouble::of(&error) {
                Some(trouble) => self.troubled(trouble),
                None => silent("the handshake failed"),
            }),
            Err(_) if heard.try_recv().is_ok() => {
                Err(silent("it began the TLS handshake but did not finish it"))
            }
            Err(_) => Err(mute()),
        }
    }

    /// A request that tells the node why it is made, for the audit. Nodes keep 500 characters of a reason.
    pub fn request<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        if !self.reason.is_empty() {
            let reason = MetadataValue::from_bytes(format!("{:.500}", self.reason).as_bytes());
            request.metadata_mut().insert_bin(REASON_HEADER, reason);
        }
        request
    }

    /// Waits for the answer to a call, for at most `limit`.
    pub async fn answer<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        match timeout(self.deadline.allows(self.silence(limit)), call).await {
            Ok(answer) => Ok(answer.map_err(|status| self.lost(status))?.into_inner()),
            Err(_) => Err(Status::cancelled("did not respond in time")),
        }
    }

    /// What a call's failure says about the way to the node, in words. What the node itself says stays
    /// as it is.
    fn lost(&self, status: Status) -> Status {
        if Problem::from_status(&status).is_some() {
            return status;
        }
        match (Trouble::of(&status), status.code()) {
            (Some(trouble), _) => self.troubled(trouble),
            (None, Code::Unavailable) => Status::unavailable(LOST),
            (None, _) => status,
        }
    }

    /// What is wrong, and what helps.
    fn troubled(&self, trouble: Trouble) -> Status {
        let advice = self.service.map_or(advice(trouble), |service| service.tls_advice);
        Status::unavailable(format!("{trouble}; {advice}"))
    }
}

fn silent(how: &str) -> Status {
    Status::unavailable(format!("is not responding: {how}"))
}

/// Refuses a key file that everybody may read.
pub fn check_private(key: &Path) -> Result {
    let mode = std::fs::metadata(key).map_or(0, |found| found.permissions().mode() & 0o777);
    if mode & 0o004 == 0 {
        return Ok(());
    }
    let key = key.display();
    let text = format!(
        "every user on this machine can read {key} (mode {mode:03o}) and act under its name; if \
         the key may have been copied, block that name (`dagctl access whoami` shows it)"
    );
    let problem = Problem::new(Reason::KeyExposed, text).next(format!("chmod 600 {key}"));
    Err(Failure::of_problem("The key is not private.", &problem))
}

/// Whether a failure that [`Way::answer`] has put in words came after the node may have read the call, unlike a
/// rejected certificate.
pub(crate) fn was_lost(status: &Status) -> bool {
    status.code() != Code::Unavailable || status.message() == LOST
}

/// The option that helps.
fn advice(trouble: Trouble) -> &'static str {
    match trouble {
        Trouble::NodeSpeaksTls => "specify the CA certificate with --tls-authority",
        Trouble::NodeSpeaksPlainly => {
            "omit --tls-authority and unset HOLDFAST_TLS_AUTHORITY, or check the port"
        }
        Trouble::CertificateWanted | Trouble::CertificateRefused => {
            "specify a certificate from the DAG's CA with --tls-certificate and --tls-key"
        }
        Trouble::NodeOfAnotherAuthority => {
            "check --tls-authority, and that this node belongs to the intended DAG"
        }
        Trouble::NodeOfAnotherName => "use an address listed in the certificate, or reissue it",
        Trouble::NodeExpired => "reissue it (docs/tls.md)",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_new_node_gets_the_whole_time_to_show_that_it_runs() {
        let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, whole) = (mute.local_addr().unwrap().into(), Duration::from_secs(1));
        let way = Way { awaits_new_nodes: true, ..Way::default() };
        let (way, begun) = (way.within(Deadline::per_step(Some(whole))), Instant::now());
        let status = way.connect(&address, whole / 2).await.unwrap_err();
        assert!(begun.elapsed() >= whole, "{status}");
    }
}
