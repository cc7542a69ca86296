//! The rate limit of lookups.

use alloc::collections::BTreeMap;

const WINDOW_SECONDS: u64 = 60;

/// Lookups in one minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Of one client.
    pub each: u32,
    /// Of all clients together.
    pub total: u32,
}

/// The lookups of the current minute. It remembers only clients that it admitted, so a flood cannot make it
/// larger than [`Limits::total`], and one client's flood does not use up the lookups of the others.
#[derive(Debug)]
pub struct Allowance<Client> {
    limits: Limits,
    ends: u64,
    total: u32,
    clients: BTreeMap<Client, u32>,
}

impl<Client: Ord> Allowance<Client> {
    /// Its first minute starts with the first lookup.
    pub fn new(limits: Limits) -> Self {
        Self { limits, ends: 0, total: 0, clients: BTreeMap::new() }
    }

    /// Counts a lookup, or returns the seconds to wait. `now` is in seconds of a clock that never goes back.
    pub fn take(&mut self, client: Client, now: u64) -> Result<(), u64> {
        if now >= self.ends {
            *self = Self { ends: now + WINDOW_SECONDS, ..Self::new(self.limits) };
        }
        let used = self.clients.get(&client).copied().unwrap_or(0);
        if used >= self.limits.each || self.total >= self.limits.total {
            return Err(self.ends - now);
        }
        self.clients.insert(client, used + 1);
        self.total += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_from_one_client_leaves_room_for_others_and_one_from_many_stays_small() {
        let mut allowance = Allowance::new(Limits { each: 3, total: 10 });
        assert_eq!((0..1_000).filter(|_| allowance.take(0, 100).is_ok()).count(), 3);
        assert_eq!((1..1_000).filter(|client| allowance.take(*client, 110).is_ok()).count(), 7);
        assert_eq!(allowance.clients.len(), 8);
        assert_eq!(allowance.take(0, 159), Err(1));
        assert_eq!(allowance.take(0, 160), Ok(()));
    }
}
