//! The text that a person carries from the inviter to the newcomer.
//!
//! A token is `hf1-` and one word of Base32, so that a double click selects it and its case does not matter. A
//! checksum detects every accident of copy and paste before anything is sent.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, SocketAddr};
use core::str::FromStr;

use crate::layout::{Kind, PORT_OFFSET_MAX, Port, Purpose, is_name};

/// The longest text in which a token is looked for.
pub const TEXT_MAX: usize = 4096;

const PREFIX: &str = "hf1-";
const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
const CHECKSUM: usize = 5;

/// 256 random bits.
pub type Secret = [u8; 32];
/// The digest of a CA's certificate.
pub type Pin = [u8; 32];

/// The pin of a certificate in DER.
pub fn pin(certificate: &[u8]) -> Pin {
    blake3::derive_key("holdfast enrolment 1 pin", certificate)
}

/// A token. The inviter trusts only its secret; the other fields let the newcomer refuse before it uses the token up.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Proves the invitation.
    pub secret: Secret,
    /// The CA that must have signed the inviter's certificate.
    pub pin: Pin,
    /// Where the inviter runs.
    pub inviter: IpAddr,
    /// The only address from which the token is accepted.
    pub address: IpAddr,
    /// Added to every port.
    pub port_offset: u16,
    /// When it expires by the inviter's clock.
    pub expiry: u64,
    /// What the machine is for.
    pub kind: Kind,
    /// Why it is invited.
    pub purpose: Purpose,
    /// Whether it needs Postfix.
    pub with_postfix: bool,
    /// The ID of its node.
    pub id: u64,
    /// Its name.
    pub name: String,
}

/// Why a text is not a token. No variant repeats the text, which may contain most of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is empty.
    #[error("no token was given")]
    Empty,
    /// The text exceeds [`TEXT_MAX`].
    #[error("the text is too long to be a token")]
    TooLong,
    /// The prefix is missing.
    #[error("a token starts with {PREFIX}")]
    NoPrefix,
    /// The prefix has another number.
    #[error("the token comes from another version of dagctl; install the same version here")]
    OtherVersion,
    /// A character is outside the alphabet.
    #[error("the token contains {0:?}, which no token does")]
    Character(char),
    /// The checksum or the content is wrong.
    #[error("the token is incomplete, or some of its characters were changed")]
    Damaged,
}

impl Token {
    /// Where the inviter listens.
    pub fn endpoint(&self) -> SocketAddr {
        Port::Enrolment.on(self.inviter, self.port_offset)
    }

    /// Identifies the token without revealing it.
    pub fn digest(&self) -> [u8; 32] {
        blake3::derive_key("holdfast enrolment 1 token", &self.secret)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend(self.secret);
        bytes.extend(self.pin);
        for address in [self.inviter, self.address] {
            match address {
                IpAddr::V4(address) => bytes.extend([4].into_iter().chain(address.octets())),
                IpAddr::V6(address) => bytes.extend([6].into_iter().chain(address.octets())),
            }
        }
        for number in [self.port_offset.into(), self.expiry, self.id] {
            prost::encoding::encode_varint(number, &mut bytes);
        }
        bytes.extend([self.kind as u8, self.purpose as u8, self.with_postfix.into()]);
        bytes.extend(self.name.bytes());
        bytes
    }

    fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let token = Self {
            secret: take(rest)?,
            pin: take(rest)?,
            inviter: take_address(rest)?,
            address: take_address(rest)?,
            port_offset: prost::encoding::decode_varint(rest).ok()?.try_into().ok()?,
            expiry: prost::encoding::decode_varint(rest).ok()?,
            id: prost::encoding::decode_varint(rest).ok()?,
            kind: i32::from(take::<1>(rest)?[0]).try_into().ok()?,
            purpose: i32::from(take::<1>(rest)?[0]).try_into().ok()?,
            with_postfix: take::<1>(rest)? != [0],
            name: core::str::from_utf8(rest).ok()?.into(),
        };
        (is_name(&token.name) && token.port_offset <= PORT_OFFSET_MAX).then_some(token)
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, others) = rest.split_first_chunk()?;
    *rest = others;
    Some(*first)
}

fn take_address(rest: &mut &[u8]) -> Option<IpAddr> {
    match take(rest)? {
        [4] => take::<4>(rest).map(IpAddr::from),
        [6] => take::<16>(rest).map(IpAddr::from),
        _ => None,
    }
}

/// The text for these bytes, with their checksum.
pub(crate) fn encode(content: &[u8]) -> String {
    let checksum = blake3::hash(content);
    let mut text = String::from(PREFIX);
    let mut buffer = 0_usize;
    let mut bits = 0;
    for byte in content.iter().chain(&checksum.as_bytes()[..CHECKSUM]) {
        buffer = (buffer & 0xff) << 8 | usize::from(*byte);
        bits += 8;
        while bits >= 5 {
            bits -= 5;
            text.push(ALPHABET[buffer >> bits & 31].into());
        }
    }
    if bits > 0 {
        text.push(ALPHABET[buffer << (5 - bits) & 31].into());
    }
    text
}

fn decode(word: &str) -> Result<Vec<u8>, TokenError> {
    let mut bytes = Vec::new();
    let mut buffer = 0_usize;
    let mut bits = 0;
    for letter in word.chars() {
        let value = ALPHABET.iter().position(|it| char::from(*it) == letter);
        buffer = (buffer & 0xff) << 5 | value.ok_or(TokenError::Character(letter))?;
        bits += 5;
        if bits >= 8 {
            bits -= 8;
            bytes.push((buffer >> bits) as u8);
        }
    }
    bytes.truncate(bytes.len().saturating_sub(CHECKSUM));
    if encode(&bytes).strip_prefix(PREFIX) == Some(word) {
        Ok(bytes)
    } else {
        Err(TokenError::Damaged)
    }
}

/// What terminals, editors and mail programs add to a copied word.
fn is_padding(letter: char) -> bool {
    letter.is_whitespace() || "\"'`\\<>\u{ad}\u{200b}\u{feff}‘’“”".contains(letter)
}

impl FromStr for Token {
    type Err = TokenError;

    /// Accepts the token alone or the whole line that the inviter printed, wrapped or quoted.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        if text.len() > TEXT_MAX {
            return Err(TokenError::TooLong);
        }
        let letters = text.chars().filter(|letter| !is_padding(*letter));
        let text: String = letters.map(|letter| letter.to_ascii_lowercase()).collect();
        let Some((_, word)) = text.rsplit_once(PREFIX) else {
            return Err(match text.as_bytes() {
                [] => TokenError::Empty,
                [b'h', b'f', b'2'..=b'9', b'-', ..] => TokenError::OtherVersion,
                _ => TokenError::NoPrefix,
            });
        };
        Self::from_bytes(&decode(word.trim_end_matches('.'))?).ok_or(TokenError::Damaged)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encode(&self.to_bytes()))
    }
}

/// Leaves the secret out.
impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({:?} of {} at {})", self.purpose, self.name, self.address)
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString as _;

    use super::*;
    use crate::samples::token;

    #[test]
    fn a_token_survives_the_usual_ways_of_copying_it() {
        let sixth = Token { address: "2001:db8::2".parse().unwrap(), ..token() };
        for token in [token(), sixth] {
            let text = token.to_string();
            let (start, end) = text.split_at(70);
            for copied in [
                text.clone(),
                text.to_uppercase(),
                format!("\u{feff}  {text}\r\n"),
                format!("On n2: dagctl join {text}"),
                format!("“{text}”."),
                format!("> {start}\r\n> {end}"),
                format!("{start}\\\n   {end}"),
            ] {
                assert_eq!(copied.parse(), Ok(token.clone()), "{copied}");
            }
        }
    }

    #[test]
    fn every_lost_added_or_changed_character_is_detected() {
        let text = token().to_string();
        for at in PREFIX.len()..text.len() {
            let (start, end) = text.split_at(at);
            let other = if end.starts_with('a') { 'b' } else { 'a' };
            for mangled in [
                start.to_string(),
                format!("{start}{}", &end[1..]),
                format!("{start}{other}{end}"),
                format!("{start}{other}{}", &end[1..]),
            ] {
                assert_eq!(mangled.parse::<Token>(), Err(TokenError::Damaged), "{mangled}");
            }
        }
    }

    #[test]
    fn other_texts_are_rejected_with_the_cause() {
        for (text, error) in [
            (" \n", TokenError::Empty),
            ("K10abc::server:x", TokenError::NoPrefix),
            ("hf2-abc", TokenError::OtherVersion),
            ("hf1-abc…", TokenError::Character('…')),
            (&"a".repeat(TEXT_MAX + 1), TokenError::TooLong),
        ] {
            assert_eq!(text.parse::<Token>(), Err(error));
        }
    }
}
