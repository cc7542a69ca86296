//! The connection between a newcomer and its inviter.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use certificates::authority::Authority;
use certificates::{client, pem, provider};
use enrolment::message::{RESPONSE_MAX, Request, Response, frame, frame_length};
use enrolment::refusal::Refusal;
use enrolment::token::{Pin, Token, pin};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{self, CertificateError, RootCertStore, ServerConfig, version};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{date, now, refused};
use crate::failure::{Failure, Result};

/// Only an inviter's certificate lists this name, so a node's certificate from the same CA is not accepted.
const INVITER: &str = "inviter.holdfast.invalid";
/// For a handshake, and for sending a request or a response.
pub const STEP: Duration = Duration::from_secs(10);
/// For a response, before which the inviter may have to grant roles.
const RESPONSE: Duration = Duration::from_secs(60);

/// Accepts newcomers, with a key that exists only in this process.
pub fn acceptor(authority: &Authority, end: SystemTime) -> anyhow::Result<TlsAcceptor> {
    let own = authority.issue_for_server("inviter", vec![INVITER.into()], end)?;
    let chain = own.certificate + authority.pem();
    let chain = pem::chain(chain.as_bytes()).map_err(anyhow::Error::msg)?;
    let key = pem::key(own.key.as_bytes()).map_err(anyhow::Error::msg)?;
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    Ok(Arc::new(config).into())
}

/// The pin of a CA's certificate in PEM.
pub fn pin_of(authority: &str) -> anyhow::Result<Pin> {
    Ok(pin(&pem::chain(authority.as_bytes()).map_err(anyhow::Error::msg)?[0]))
}

/// Reads one frame.
pub async fn receive(stream: &mut (impl AsyncRead + Unpin), limit: usize) -> io::Result<Vec<u8>> {
    let mut header = [0; 4];
    stream.read_exact(&mut header).await?;
    let length = frame_length(header, limit).ok_or(ErrorKind::InvalidData)?;
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Writes one frame.
pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl prost::Message,
) -> io::Result<()> {
    stream.write_all(&frame(message)).await?;
    stream.flush().await
}

/// A connection to an inviter that has proved that it holds the pinned CA.
pub struct Connection<'a> {
    stream: TlsStream<TcpStream>,
    token: &'a Token,
}

impl<'a> Connection<'a> {
    /// Connects, from the token's address if this machine has it. Nothing secret is sent.
    pub async fn open(token: &'a Token) -> Result<Self> {
        let pinned = token.pin;
        let config = client::checking(&[&version::TLS13], move |leaf, chain, name| {
            verify(pinned, leaf, chain, name)
        });
        let name = ServerName::try_from(INVITER).map_err(anyhow::Error::from)?;
        let connect = async {
            let socket =
                if token.inviter.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            // Behind NAT, the address is not local. The inviter checks it in any case.
            let _ = socket.bind(SocketAddr::new(token.address, 0));
            let stream = socket.connect(token.endpoint()).await?;
            TlsConnector::from(Arc::new(config)).connect(name, stream).await
        };
        match timeout(STEP, connect).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(stream) => Ok(Self { stream, token }),
            Err(error) if error.get_ref().is_some_and(|it| it.is::<rustls::Error>()) => {
                let what = format!("The program at {} did not issue this token.", token.endpoint());
                Err(refused(Refusal::InviterUntrusted, what)
                    .why(format!("it does not have the CA that the token pins: {error}"))
                    .why("the token was not sent")
                    .next(
                        "use the token that the running `dagctl init` or `dagctl invite` printed",
                    ))
            }
            Err(error) => Err(unreachable(token, &error)),
        }
    }

    /// Sends the request and returns the response.
    pub async fn ask(mut self, request: &Request) -> Result<Response> {
        let exchange = async {
            send(&mut self.stream, request).await?;
            let body = receive(&mut self.stream, RESPONSE_MAX).await?;
            Response::decode(&body[..]).map_err(io::Error::other)
        };
        let response = timeout(RESPONSE, exchange).await.unwrap_or_else(|late| Err(late.into()));
        response.map_err(|error| unreachable(self.token, &error))
    }
}

fn unreachable(token: &Token, error: &io::Error) -> Failure {
    let cause = format!("{} does not respond: {error}", token.endpoint());
    if now() >= token.expiry {
        return refused(
            Refusal::TokenExpired,
            format!("The token expired at {}.", date(token.expiry)),
        )
        .why(cause)
        .next("run `dagctl init` or `dagctl invite` again, and use the token that it prints");
    }
    refused(Refusal::InviterUnavailable, "Cannot reach the machine that issued the token.")
        .why(cause)
        .why("a token works only while the command that printed it is running, and only once")
        .next("check that the command is running and that no firewall blocks the port, then retry")
}

/// Trusts the one certificate in the server's chain that has the pin.
fn verify(
    pinned: Pin,
    leaf: &CertificateDer<'_>,
    chain: &[CertificateDer<'_>],
    name: &ServerName<'_>,
) -> Result<(), rustls::Error> {
    let authority = chain.iter().find(|certificate| pin(certificate) == pinned);
    let mut roots = RootCertStore::empty();
    roots.add(authority.ok_or(CertificateError::UnknownIssuer)?.clone())?;
    client::verify(roots, leaf, &[], name, UnixTime::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_inviter_of_the_pinned_authority_is_trusted() {
        let ours = Authority::new("CA").unwrap();
        let theirs = Authority::new("CA").unwrap();
        let pinned = pin_of(ours.pem()).unwrap();
        let is_trusted = |signer: &Authority, host: &str, shown: &Authority| {
            let leaf = signer.issue_for_server("x", vec![host.into()], ours.end().unwrap());
            let chain = pem::chain((leaf.unwrap().certificate + shown.pem()).as_bytes()).unwrap();
            let name = ServerName::try_from(INVITER).unwrap();
            verify(pinned, &chain[0], &chain[1..], &name).is_ok()
        };
        assert!(is_trusted(&ours, INVITER, &ours));
        assert!(!is_trusted(&theirs, INVITER, &theirs));
        assert!(!is_trusted(&theirs, INVITER, &ours), "the CA's certificate is public");
        assert!(!is_trusted(&ours, "192.0.2.3", &ours), "a node is not an inviter");
    }
}
