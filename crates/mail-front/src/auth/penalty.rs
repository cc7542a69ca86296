//! A failed login is answered the later, the more its address had. Right passwords never wait: many people may share
//! an address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const MEMORY: Duration = Duration::from_secs(900);
const ADDRESSES_MAX: usize = 100_000;
const LONGEST: Duration = Duration::from_secs(16);

#[derive(Default)]
pub struct Penalties(Mutex<HashMap<IpAddr, (Duration, Instant)>>);

impl Penalties {
    /// Notes a failure, and gives its delay.
    pub fn next(&self, address: IpAddr) -> Duration {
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
