//! How this node connects to others: with TLS and its own certificate, or plainly.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use tonic::transport::Endpoint;

use super::Tls;

/// Makes endpoints of other nodes' addresses.
#[derive(Clone, Default)]
pub struct Dial {
    tls: Option<Arc<Tls>>,
}

impl Dial {
    /// With TLS where there is TLS.
    pub fn new(tls: Option<Arc<Tls>>) -> Self {
        Self { tls }
    }

    /// An address with the scheme that it is reached by.
    pub fn url(&self, address: &str) -> String {
        format!("{}{address}", self.scheme())
    }

    fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https://" } else { "http://" }
    }

    /// Where the certificates are of another generation, channels have to be made anew.
    pub fn generation(&self) -> u64 {
        self.tls.as_ref().map_or(0, |tls| tls.current().generation)
    }

    /// What connects to a URL. A node with TLS never falls back to none because somebody named a
    /// URL without it.
    pub fn endpoint(&self, url: &str) -> Result<Endpoint, String> {
        if !url.starts_with(self.scheme()) {
            return Err(format!(
                "{url} does not start with {}: either all nodes of a DAG use TLS, or none does",
                self.scheme()
            ));
        }
        let endpoint = Endpoint::from_shared(url.to_owned());
        let endpoint =
            endpoint.map_err(|error| format!("{url} is not a valid endpoint: {error}"))?;
        let Some(tls) = &self.tls else { return Ok(endpoint) };
        let current = tls.current();
        let target = url[self.scheme().len()..].parse::<SocketAddr>().ok();
        let routed = target.filter(|it| !it.ip().is_loopback()).map(routed_source);
        let source = routed.and_then(|routed| tls.places.source(&current.files, routed));
        let with_tls = endpoint.local_address(source).tls_config(current.outward.clone());
        with_tls.map_err(|error| format!("cannot use TLS for {url}: {error}"))
    }
}

/// The address from which the kernel would connect now, or the unspecified one without a route. It sends nothing.
fn routed_source(target: SocketAddr) -> SocketAddr {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let routed = UdpSocket::bind((any, 0)).and_then(|it| it.connect(target).and(it.local_addr()));
    routed.unwrap_or((any, 0).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_of_the_other_scheme_is_refused() {
        let plain = Dial::default();
        assert_eq!(plain.url("127.0.0.1:1"), "http://127.0.0.1:1");
        assert!(plain.endpoint("http://127.0.0.1:1").is_ok());
        let refused = plain.endpoint("https://127.0.0.1:1").unwrap_err();
        assert!(refused.contains("does not start with http://"), "{refused}");
    }
}
