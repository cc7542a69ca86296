//! The inviter's state machine.
//!
//! ```text
//! Open ──claim──► Claimed ──confirm──► Confirmed
//!  ▲               │ ▲ the same claim again
//!  └───reissue─────┘ (with a new secret)
//! ```
//!
//! The caller stores the ledger after every change and before it responds.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use prost::Message as _;

use crate::layout::Terms;
use crate::message::{PublicKeys, Request, opaque_debug};
use crate::refusal::Refusal;
use crate::token::{Pin, Secret, Token};

/// For this many seconds after its claim, a newcomer may finish even if its token has expired.
pub const GRACE: u64 = 300;

/// How far an invitation has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Stage {
    /// Its token has not been presented.
    Open = 0,
    /// One newcomer has been given its certificates.
    Claimed = 1,
    /// That newcomer has installed them.
    Confirmed = 2,
}

/// The invitation of one machine.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Invitation {
    /// What it promises.
    #[prost(message, required, tag = "1")]
    pub terms: Terms,
    /// How far it has come.
    #[prost(enumeration = "Stage", tag = "2")]
    stage: i32,
    #[prost(bytes = "vec", tag = "3")]
    secret: Vec<u8>,
    #[prost(uint64, tag = "4")]
    expiry: u64,
    #[prost(uint64, tag = "5")]
    claimed_at: u64,
    #[prost(bytes = "vec", tag = "6")]
    nonce: Vec<u8>,
    #[prost(message, optional, tag = "7")]
    keys: Option<PublicKeys>,
}

opaque_debug!(Invitation);

impl Invitation {
    fn new(terms: Terms, secret: Secret, expiry: u64) -> Self {
        Self { terms, secret: secret.into(), expiry, ..Self::default() }
    }

    /// The machine's name.
    pub fn name(&self) -> &str {
        &self.terms.machine.name
    }

    /// Whether the machine has joined.
    pub fn is_confirmed(&self) -> bool {
        self.stage() == Stage::Confirmed
    }

    /// Whether the machine has not joined in time.
    pub fn has_lapsed(&self, now: u64) -> bool {
        match self.stage() {
            Stage::Open => now >= self.expiry,
            Stage::Claimed => now >= self.expiry.max(self.claimed_at.saturating_add(GRACE)),
            Stage::Confirmed => false,
        }
    }

    /// Its token, for an inviter at this address and with this CA.
    pub fn token(&self, inviter: IpAddr, pin: Pin) -> Token {
        let Terms { machine, layout, .. } = &self.terms;
        Token {
            secret: self.secret.as_slice().try_into().unwrap_or_default(),
            pin,
            inviter,
            address: machine.ip(),
            port_offset: layout.offset(),
            expiry: self.expiry,
            kind: machine.kind(),
            purpose: self.terms.purpose(),
            with_postfix: self.terms.with_postfix(),
            id: machine.id,
            name: machine.name.clone(),
        }
    }

    fn claim(&mut self, nonce: &[u8], keys: &PublicKeys, now: u64) -> Result<(), Refusal> {
        let is_retry = is_same(nonce, &self.nonce) && self.keys.as_ref() == Some(keys);
        match self.stage() {
            Stage::Confirmed => Err(Refusal::TokenUsed),
            Stage::Claimed if !is_retry => Err(Refusal::TokenUsed),
            _ if self.has_lapsed(now) => Err(Refusal::TokenExpired),
            Stage::Claimed => Ok(()),
            Stage::Open => {
                self.set_stage(Stage::Claimed);
                self.claimed_at = now;
                self.nonce = nonce.into();
                self.keys = Some(keys.clone());
                Ok(())
            }
        }
    }

    /// A confirmation gives nothing away, so it is never too late.
    fn confirm(&mut self, nonce: &[u8]) -> Result<(), Refusal> {
        if self.stage() == Stage::Open {
            return Err(Refusal::Malformed);
        }
        if !is_same(nonce, &self.nonce) {
            return Err(Refusal::TokenUsed);
        }
        self.set_stage(Stage::Confirmed);
        Ok(())
    }
}

/// Compares in constant time.
fn is_same(given: &[u8], stored: &[u8]) -> bool {
    blake3::hash(given) == blake3::hash(stored)
}

/// How far the cluster's creation has come. A ledger of `dagctl invite` stays in the first phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Phase {
    /// Machines are joining, and the layout can still be corrected.
    Inviting = 0,
    /// The nodes may have been told about each other, so the layout is fixed.
    Creating = 1,
    /// The cluster is complete.
    Finished = 2,
}

/// What the inviter does for a request that it accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Certify these keys under these terms.
    Welcome(Box<Terms>, PublicKeys),
    /// Acknowledge that the machine of this name has joined.
    Acknowledge(String),
}

/// A request that was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// Why.
    pub refusal: Refusal,
    /// Whose token was presented, if it is known.
    pub name: Option<String>,
}

/// The invitations of one `dagctl init` or `dagctl invite`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Ledger {
    #[prost(message, repeated, tag = "1")]
    invitations: Vec<Invitation>,
    /// How far the cluster's creation has come.
    #[prost(enumeration = "Phase", tag = "2")]
    phase: i32,
}

impl Ledger {
    /// Its invitations, in the order in which they were asked for.
    pub fn invitations(&self) -> &[Invitation] {
        &self.invitations
    }

    /// Whether it invites exactly these machines under these terms.
    pub fn has_terms(&self, wanted: &[Terms]) -> bool {
        self.invitations.iter().map(|it| &it.terms).eq(wanted)
    }

    /// Makes it invite exactly these machines. An invitation keeps its token and its stage unless its terms have
    /// changed, it has lapsed, or `reissue` names its machine.
    pub fn invite(
        &mut self,
        wanted: &[Terms],
        reissue: &[String],
        now: u64,
        validity: u64,
        mut random: impl FnMut() -> Secret,
    ) -> Result<(), Refusal> {
        if self.phase() != Phase::Inviting && !self.has_terms(wanted) {
            return Err(Refusal::LayoutFixed);
        }
        if self.phase() == Phase::Finished {
            return Ok(());
        }
        let invitation = |terms: &Terms| {
            let is_named = reissue.iter().any(|it| it.eq_ignore_ascii_case(&terms.machine.name));
            let earlier = self.invitations.iter().find(|it| it.terms == *terms);
            let kept = earlier.filter(|it| !is_named && !it.has_lapsed(now)).cloned();
            let expiry = now.saturating_add(validity);
            kept.unwrap_or_else(|| Invitation::new(terms.clone(), random(), expiry))
        };
        self.invitations = wanted.iter().map(invitation).collect();
        Ok(())
    }

    /// Decides on the encoded request that came from `peer`. A denial leaves the ledger as it was.
    pub fn handle(&mut self, request: &[u8], peer: IpAddr, now: u64) -> Result<Action, Denial> {
        let anonymous = |refusal| Denial { refusal, name: None };
        let is_complete = |it: &Request| {
            it.secret.len() == 32
                && it.nonce.len() == 32
                && it.keys.as_ref().is_none_or(PublicKeys::are_points)
        };
        let request = Request::decode(request).ok().filter(is_complete);
        let Request { secret, nonce, keys } = request.ok_or(anonymous(Refusal::Malformed))?;
        let found = self.invitations.iter_mut().find(|it| is_same(&secret, &it.secret));
        let invitation = found.ok_or(anonymous(Refusal::TokenUnknown))?;
        let name = String::from(invitation.name());
        let action = match keys {
            _ if peer.to_canonical() != invitation.terms.machine.ip() => Err(Refusal::WrongMachine),
            Some(keys) => invitation
                .claim(&nonce, &keys, now)
                .map(|()| Action::Welcome(invitation.terms.clone().into(), keys)),
            None => invitation.confirm(&nonce).map(|()| Action::Acknowledge(name.clone())),
        };
        action.map_err(|refusal| Denial { refusal, name: Some(name) })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::layout::Purpose;
    use crate::samples::{NOW, VALIDITY, claim, confirmation, layout, ledger, terms};

    const N2: [u8; 4] = [192, 0, 2, 2];

    /// The outcome of a request from n2's address.
    fn send(ledger: &mut Ledger, request: Request, now: u64) -> Result<(), Refusal> {
        let action = ledger.handle(&request.encode_to_vec(), N2.into(), now);
        action.map(drop).map_err(|denial| denial.refusal)
    }

    fn secrets(ledger: &Ledger) -> Vec<u8> {
        ledger.invitations.iter().map(|it| it.secret[0]).collect()
    }

    #[test]
    fn a_token_serves_one_newcomer_which_may_retry_until_it_has_confirmed() {
        let mut ledger = ledger();
        assert_eq!(send(&mut ledger, confirmation(2, 7), NOW), Err(Refusal::Malformed));
        assert_eq!(send(&mut ledger, claim(2, 7), NOW), Ok(()));
        let mut ledger = Ledger::decode(&ledger.encode_to_vec()[..]).unwrap();
        assert_eq!(send(&mut ledger, claim(2, 7), NOW), Ok(()));
        let other_keys = Request { keys: claim(2, 8).keys, ..claim(2, 7) };
        let other_nonce = Request { nonce: vec![8; 32], ..claim(2, 7) };
        for request in [other_keys, other_nonce, confirmation(2, 8)] {
            assert_eq!(send(&mut ledger, request, NOW), Err(Refusal::TokenUsed));
        }
        assert_eq!(send(&mut ledger, confirmation(2, 7), NOW), Ok(()));
        assert_eq!(send(&mut ledger, confirmation(2, 7), NOW), Ok(()));
        assert_eq!(send(&mut ledger, claim(2, 7), NOW), Err(Refusal::TokenUsed));
    }

    #[test]
    fn a_token_that_is_late_foreign_or_unknown_changes_nothing() {
        let mut ledger = ledger();
        let before = ledger.clone();
        assert_eq!(send(&mut ledger, claim(2, 7), NOW + VALIDITY), Err(Refusal::TokenExpired));
        assert_eq!(send(&mut ledger, claim(3, 7), NOW), Err(Refusal::WrongMachine));
        assert_eq!(send(&mut ledger, claim(9, 7), NOW), Err(Refusal::TokenUnknown));
        assert_eq!(ledger, before);
    }

    #[test]
    fn a_claim_in_the_last_second_has_time_to_finish_but_retries_do_not_extend_it() {
        let mut ledger = ledger();
        let last = NOW + VALIDITY - 1;
        assert_eq!(send(&mut ledger, claim(2, 7), last), Ok(()));
        assert_eq!(send(&mut ledger, claim(2, 7), last + GRACE - 1), Ok(()));
        assert_eq!(send(&mut ledger, claim(2, 7), last + GRACE), Err(Refusal::TokenExpired));
    }

    #[test]
    fn running_again_replaces_only_lapsed_named_and_changed_invitations() {
        let mut ledger = ledger();
        send(&mut ledger, claim(2, 7), NOW).unwrap();
        send(&mut ledger, confirmation(2, 7), NOW).unwrap();
        let again = |wanted: &[Terms], reissue: &[String], now| {
            let mut ledger = ledger.clone();
            ledger.invite(wanted, reissue, now, VALIDITY, || [9; 32]).map(|()| secrets(&ledger))
        };
        assert_eq!(again(&terms(), &[], NOW + 1), Ok(vec![1, 2, 3]));
        assert_eq!(again(&terms(), &[], NOW + VALIDITY), Ok(vec![9, 2, 9]));
        assert_eq!(again(&terms(), &["N2".into()], NOW), Ok(vec![1, 9, 3]));
        let mut moved = layout();
        moved.nodes[0].address = "192.0.2.9".into();
        let moved = moved.nodes.iter().map(|it| moved.terms(it, Purpose::Founding, false));
        let moved: Vec<Terms> = moved.collect();
        assert_eq!(again(&moved, &[], NOW), Ok(vec![9, 9, 3]));

        ledger.set_phase(Phase::Creating);
        assert_eq!(ledger.invite(&moved, &[], NOW, 1, || [9; 32]), Err(Refusal::LayoutFixed));
    }
}
