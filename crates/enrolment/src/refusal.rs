//! Why a machine cannot join.

/// A reason with a stable code. The numbers are part of the exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Refusal {
    /// One side did not understand the other.
    Malformed = 0,
    /// The text is not a complete token.
    TokenInvalid = 1,
    /// The inviter has no such token, or has replaced it.
    TokenUnknown = 2,
    /// The token was presented too late.
    TokenExpired = 3,
    /// The token has been used.
    TokenUsed = 4,
    /// The token belongs to another address.
    WrongMachine = 5,
    /// The machine has a node's data, or a profile for another cluster.
    MachineHasData = 6,
    /// A renewal was presented on a machine that has not joined under that name.
    MachineNotEnrolled = 7,
    /// The machine lacks a package, a permission or a free port.
    MachineNotReady = 8,
    /// Another command is running on this machine.
    Busy = 9,
    /// The inviter does not respond, or cannot serve the request now.
    InviterUnavailable = 10,
    /// The responder does not have the CA that the token pins.
    InviterUntrusted = 11,
    /// The cluster is already being created with another layout.
    LayoutFixed = 12,
    /// This machine does not have the keys of the CAs.
    AuthorityMissing = 13,
}

impl Refusal {
    /// The stable code, for scripts and the manual.
    pub fn code(self) -> &'static str {
        match self {
            Self::Malformed => "ENROLMENT_MALFORMED",
            Self::TokenInvalid => "TOKEN_INVALID",
            Self::TokenUnknown => "TOKEN_UNKNOWN",
            Self::TokenExpired => "TOKEN_EXPIRED",
            Self::TokenUsed => "TOKEN_USED",
            Self::WrongMachine => "WRONG_MACHINE",
            Self::MachineHasData => "MACHINE_HAS_DATA",
            Self::MachineNotEnrolled => "MACHINE_NOT_ENROLLED",
            Self::MachineNotReady => "MACHINE_NOT_READY",
            Self::Busy => "ENROLMENT_BUSY",
            Self::InviterUnavailable => "INVITER_UNAVAILABLE",
            Self::InviterUntrusted => "INVITER_UNTRUSTED",
            Self::LayoutFixed => "LAYOUT_FIXED",
            Self::AuthorityMissing => "CA_KEY_MISSING",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_explains_every_code() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/enrolment.md");
        let page = std::fs::read_to_string(path).unwrap();
        for refusal in (0..).map_while(|number| Refusal::try_from(number).ok()) {
            assert!(page.contains(&alloc::format!("| `{}` |", refusal.code())), "{refusal:?}");
        }
    }
}
