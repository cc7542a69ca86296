//! A failed login is answered the later, the more its address had. Right passwords never wait: many people may share
//! an address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

const MEMORY: Duration = Duration::from_secs(900);
const ADDRESSES_MAX: usize = 100_000;
const LONGEST: Duration = Duration::from_secs(16);

/// What penalties and connection limits count: an IPv4 address, or an IPv6 /48, which one customer often has.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Origin(IpAddr);

impl From<IpAddr> for Origin {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V6(address) => Self(Ipv6Addr::from_bits(address.to_bits() >> 80 << 80).into()),
            address => Self(address),
        }
    }
}

#[derive(Default)]
pub struct Penalties(Mutex<HashMap<Origin, (Duration, Instant)>>);

impl Penalties {
    /// Notes a failure, and gives its delay.
    pub fn next(&self, address: IpAddr) -> Duration {
        let address = Origin::from(address);
        let mut all = self.0.lock().expect("no panic while held");
        if all.len() >= ADDRESSES_MAX {
            return LONGEST;
        }
        let delay =
            all.get(&address).map_or(Duration::from_secs(1), |(last, _)| LONGEST.min(*last * 2));
        all.insert(address, (delay, Instant::now()));
        delay
    }

    pub fn forget_old(&self) {
        self.0.lock().expect("no panic while held").retain(|_, (_, at)| at.elapsed() < MEMORY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_by_ipv4_address_and_by_ipv6_prefix() {
        let penalties = Penalties::default();
        for (address, seconds) in [
            ("2001:db8:1::1", 1),
            ("2001:db8:1::2", 2),
            ("2001:db8:1:ffff::3", 4),
            ("2001:db8:2::1", 1),
            ("192.0.2.1", 1),
            ("::ffff:192.0.2.1", 2),
            ("::ffff:192.0.2.2", 1),
        ] {
            assert_eq!(penalties.next(address.parse().unwrap()).as_secs(), seconds, "{address}");
        }
    }
}
