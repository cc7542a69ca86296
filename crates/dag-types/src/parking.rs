//! The domain of the mailboxes that a merge has left without an address.
//!
//! Only a merge creates an address in it. Operators can name a mailbox by such an address, but it receives no mail and
//! is nobody's login name.

/// RFC 2606 keeps it out of the DNS.
pub const DOMAIN: &str = "parked.holdfast.invalid";

/// Whether an address is in that domain.
pub fn is_parked(address: &str) -> bool {
    address.rsplit_once('@').is_some_and(|(_, domain)| domain.eq_ignore_ascii_case(DOMAIN))
}
