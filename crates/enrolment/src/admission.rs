//! The newcomer's rules: whether a token may be used on this machine. They are checked before the token is sent.

use alloc::string::String;
use alloc::vec::Vec;

use crate::layout::{Kind, Purpose};
use crate::refusal::Refusal;
use crate::token::Token;

/// What a machine remembers of a token.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Receipt {
    #[prost(bytes = "vec", tag = "1")]
    token: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pin: Vec<u8>,
    /// The name under which it joined.
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(uint64, tag = "4")]
    id: u64,
    /// What it joined as.
    #[prost(enumeration = "Kind", tag = "5")]
    pub kind: i32,
    #[prost(enumeration = "Purpose", tag = "6")]
    purpose: i32,
}

impl Receipt {
    /// The receipt for a token.
    pub fn of(token: &Token) -> Self {
        Self {
            token: token.digest().into(),
            pin: token.pin.into(),
            name: token.name.clone(),
            id: token.id,
            kind: token.kind.into(),
            purpose: token.purpose.into(),
        }
    }

    /// Whether the token is for the same machine of the same cluster.
    pub fn is_for(&self, token: &Token) -> bool {
        self.pin == token.pin
            && self.name.eq_ignore_ascii_case(&token.name)
            && (self.id, self.kind()) == (token.id, token.kind)
    }

    /// Whether it is the receipt for this very token.
    pub fn is_of(&self, token: &Token) -> bool {
        self.token == token.digest()
    }
}

/// What was found on the machine.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// The token's address is one of the machine's.
    pub has_address: bool,
    /// A node's data directory is not empty or, for an operator's token, a profile exists.
    pub has_data: bool,
    /// The last join that finished.
    pub joined: Option<Receipt>,
    /// An unfinished join that has got far enough to create the data.
    pub interrupted: Option<Receipt>,
}

/// Decides whether the machine may use the token.
pub fn admit(token: &Token, found: &Findings) -> Result<(), Refusal> {
    // An operator's address may be that of a NAT router, so only the inviter can check it.
    if token.kind != Kind::Operator && !found.has_address {
        return Err(Refusal::WrongMachine);
    }
    let joined = found.joined.as_ref().filter(|receipt| receipt.is_for(token));
    if joined.is_some_and(|receipt| receipt.is_of(token)) {
        return Err(Refusal::TokenUsed);
    }
    let interrupted = found.interrupted.as_ref().filter(|receipt| receipt.is_for(token));
    if token.purpose == Purpose::Renewal {
        return joined.or(interrupted).map(drop).ok_or(Refusal::MachineNotEnrolled);
    }
    let continues = interrupted.is_some_and(|receipt| receipt.purpose() == token.purpose);
    // A second founding token corrects the layout of a cluster that has not been created yet.
    let is_corrected = token.purpose == Purpose::Founding
        && joined.is_some_and(|receipt| receipt.purpose() == Purpose::Founding);
    let is_same_operator = token.kind == Kind::Operator && joined.is_some();
    if !found.has_data || continues || is_corrected || is_same_operator {
        Ok(())
    } else {
        Err(Refusal::MachineHasData)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::token;

    #[test]
    fn a_machine_with_data_accepts_only_tokens_that_continue_its_own_enrolment() {
        let next = |purpose| Token { secret: [9; 32], purpose, ..token() };
        let empty = Findings { has_address: true, ..Findings::default() };
        let foreign = Findings { has_data: true, ..empty.clone() };
        let joined = Findings { joined: Some(Receipt::of(&token())), ..foreign.clone() };
        let wiped = Findings { has_data: false, ..joined.clone() };
        let killed = Findings { interrupted: Some(Receipt::of(&token())), ..foreign.clone() };
        let has_data = Err(Refusal::MachineHasData);
        let not_enrolled = Err(Refusal::MachineNotEnrolled);
        for (token, found, expected) in [
            (token(), &empty, Ok(())),
            (token(), &Findings::default(), Err(Refusal::WrongMachine)),
            (Token { kind: Kind::Operator, ..token() }, &Findings::default(), Ok(())),
            (token(), &foreign, has_data),
            (token(), &joined, Err(Refusal::TokenUsed)),
            (token(), &wiped, Err(Refusal::TokenUsed)),
            (token(), &killed, Ok(())),
            (next(Purpose::Founding), &killed, Ok(())),
            (next(Purpose::Replacement), &killed, has_data),
            (next(Purpose::Founding), &joined, Ok(())),
            (Token { pin: [0; 32], ..next(Purpose::Founding) }, &joined, has_data),
            (Token { id: 3, ..next(Purpose::Founding) }, &joined, has_data),
            (next(Purpose::Addition), &joined, has_data),
            (next(Purpose::Replacement), &joined, has_data),
            (next(Purpose::Replacement), &wiped, Ok(())),
            (next(Purpose::Renewal), &joined, Ok(())),
            (next(Purpose::Renewal), &empty, not_enrolled),
            (Token { name: "n1".into(), ..next(Purpose::Renewal) }, &joined, not_enrolled),
        ] {
            assert_eq!(admit(&token, found), expected, "{token:?} on {found:?}");
        }
    }
}
