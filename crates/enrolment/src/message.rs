//! The requests and responses. A connection carries one of each, preceded by its length in four bytes.

use alloc::string::String;
use alloc::vec::Vec;

use crate::layout::{Kind, Terms};
use crate::refusal::Refusal;
use crate::token::Token;

/// The largest request.
pub const REQUEST_MAX: usize = 1 << 10;
/// The largest response.
pub const RESPONSE_MAX: usize = 1 << 20;

/// A message with its length.
pub fn frame(message: &impl prost::Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX);
    length.to_be_bytes().into_iter().chain(message.encode_to_vec()).collect()
}

/// The length that a frame announces, if it is within the limit.
pub fn frame_length(header: [u8; 4], limit: usize) -> Option<usize> {
    usize::try_from(u32::from_be_bytes(header)).ok().filter(|length| *length <= limit)
}

/// A claim if it has keys, and otherwise a confirmation.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Request {
    /// From the token.
    #[prost(bytes = "vec", tag = "1")]
    pub secret: Vec<u8>,
    /// 32 random bytes that only this newcomer knows. They identify it when it retries.
    #[prost(bytes = "vec", tag = "2")]
    pub nonce: Vec<u8>,
    /// The keys to certify.
    #[prost(message, optional, tag = "3")]
    pub keys: Option<PublicKeys>,
}

/// Uncompressed P-256 points. The inviter certifies only those that the machine's kind needs.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PublicKeys {
    /// For the node.
    #[prost(bytes = "vec", tag = "1")]
    pub node: Vec<u8>,
    /// For the gateway's connections to the nodes.
    #[prost(bytes = "vec", tag = "2")]
    pub gateway: Vec<u8>,
    /// For the saved profile.
    #[prost(bytes = "vec", tag = "3")]
    pub operator: Vec<u8>,
    /// For a provisional mail certificate.
    #[prost(bytes = "vec", tag = "4")]
    pub mail: Vec<u8>,
}

impl PublicKeys {
    pub(crate) fn are_points(&self) -> bool {
        let keys = [&self.node, &self.gateway, &self.operator, &self.mail];
        keys.iter().all(|key| key.len() == 65 && key[0] == 4)
    }
}

/// The inviter's response.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Response {
    /// The response to a claim.
    #[prost(message, optional, tag = "1")]
    pub welcome: Option<Welcome>,
    /// The response to a confirmation.
    #[prost(bool, tag = "2")]
    pub is_confirmed: bool,
    /// Why it has neither.
    #[prost(enumeration = "Refusal", tag = "3")]
    pub refusal: i32,
    /// The same in words.
    #[prost(string, tag = "4")]
    pub detail: String,
}

impl Response {
    /// A refusal.
    pub fn refused(refusal: Refusal, detail: String) -> Self {
        Self { refusal: refusal.into(), detail, ..Self::default() }
    }
}

/// Everything that a newcomer installs, in PEM. What its kind does not need is empty.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Welcome {
    /// Who it is.
    #[prost(message, required, tag = "1")]
    pub terms: Terms,
    /// The certificate of the cluster's CA.
    #[prost(string, tag = "2")]
    pub authority: String,
    /// The certificate of the front ends' CA.
    #[prost(string, tag = "3")]
    pub clients_authority: String,
    /// The node's certificate.
    #[prost(string, tag = "4")]
    pub node: String,
    /// The gateway's certificate for the nodes.
    #[prost(string, tag = "5")]
    pub gateway: String,
    /// The certificate of the saved profile.
    #[prost(string, tag = "6")]
    pub operator: String,
    /// The certificate chain for mail clients.
    #[prost(string, tag = "7")]
    pub mail: String,
    /// Its key. It is empty for a provisional certificate, whose key the newcomer has.
    #[prost(string, tag = "8")]
    pub mail_key: String,
    /// The key of the cluster's CA, if the terms include it.
    #[prost(string, tag = "9")]
    pub authority_key: String,
    /// The key of the front ends' CA, likewise.
    #[prost(string, tag = "10")]
    pub clients_authority_key: String,
    /// For a console, whose certificate for browsers is in `mail`.
    #[prost(string, tag = "11")]
    pub probe_password: String,
    /// For a server: the encoded shared files that would otherwise restart its gateway once they arrive.
    #[prost(bytes = "vec", repeated, tag = "12")]
    pub shared_files: Vec<Vec<u8>>,
}

impl Welcome {
    /// Whether it is complete, and for the machine that the newcomer has checked against this token.
    pub fn answers(&self, token: &Token) -> bool {
        let Terms { machine, layout, with_ca, .. } = &self.terms;
        let is_server = token.kind == Kind::Server;
        let parts = [
            (&self.authority, true),
            (&self.clients_authority, true),
            (&self.node, token.kind.is_node()),
            (&self.gateway, is_server),
            (&self.mail, is_server || token.kind == Kind::Console),
            (&self.probe_password, token.kind == Kind::Console),
            (&self.operator, token.kind != Kind::Witness),
            (&self.authority_key, *with_ca),
            (&self.clients_authority_key, *with_ca),
        ];
        (&machine.name, machine.id, machine.kind()) == (&token.name, token.id, token.kind)
            && (machine.ip(), layout.offset()) == (token.address, token.port_offset)
            && self.terms.purpose() == token.purpose
            && parts.iter().all(|(text, is_needed)| text.is_empty() != *is_needed)
    }
}

/// Implements `Debug` without the content, for messages that contain secrets.
macro_rules! opaque_debug {
    ($($message:ident),*) => {$(
        impl core::fmt::Debug for $message {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.write_str(stringify!($message))
            }
        }
    )*};
}
pub(crate) use opaque_debug;

opaque_debug!(Request, Response, Welcome);
