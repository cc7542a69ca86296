//! Who is limited together.

use std::net::{IpAddr, Ipv6Addr};

use axum::http::HeaderMap;

/// An IPv4 address, or an IPv6 network of 64 bits, since one subscriber has all of its addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client(IpAddr);

impl Client {
    pub fn at(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V6(address) => Self(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into()),
            address => Self(address),
        }
    }

    /// Each proxy appends its peer to `X-Forwarded-For`. What precedes the last stranger is that stranger's claim.
    pub fn of_request(peer: IpAddr, headers: &HeaderMap, proxies: &[IpAddr]) -> Self {
        let lists = headers.get_all("x-forwarded-for").iter().rev();
        let mut hops = lists.flat_map(|list| list.as_bytes().rsplit(|byte| *byte == b','));
        let mut address = peer;
        while proxies.contains(&address.to_canonical())
            && let Some(hop) =
                hops.next().and_then(|it| str::from_utf8(it).ok()?.trim().parse().ok())
        {
            address = hop;
        }
        Self::at(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_configured_proxy_may_name_another_client() {
        for (peer, forwarded, meant) in [
            ("192.0.2.9", "192.0.2.7", "192.0.2.9"),
            ("::ffff:192.0.2.1", "192.0.2.6, 192.0.2.7", "192.0.2.7"),
            ("192.0.2.1", "192.0.2.6, 192.0.2.7,192.0.2.1", "192.0.2.7"),
            ("192.0.2.1", "192.0.2.6, unknown", "192.0.2.1"),
            ("2001:db8::1:2:3:4", "", "2001:db8::"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-for", forwarded.parse().unwrap());
            let client =
                Client::of_request(peer.parse().unwrap(), &headers, &[[192, 0, 2, 1].into()]);
            assert_eq!(client, Client(meant.parse().unwrap()), "{peer} {forwarded}");
        }
    }
}
