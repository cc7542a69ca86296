//! The head of an entry's payload: what the entry is, and in which lineage it was proposed.
//!
//! ```text
//! type u8 | version u8 | epoch u64 | activation id 16 bytes | body
//! round: count u32 | length u32 of each command | the commands
//! mount: node u64 | term u64, and in version 2 the links behind the lineage
//! seal key: 32 bytes
//! ```
//! An entry of an unknown type or version fails the copy that meets it: a copy that passed over an
//! entry would be another database than its siblings without anybody noticing.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{ActivationId, Lineage, Mutant, NodeId};

use crate::FormatError;
use crate::cursor::Cursor;
use crate::record::check_version;

/// Commands that a leader puts into one entry at most.
pub const ROUND_COMMANDS_MAX: usize = 256;

const VERSION: u8 = 1;
/// Of a mount that carries a chain of more than one link.
const MOUNT_WITH_LINKS: u8 = 2;
const WHAT: &str = "an entry";
const HEAD_BYTES: usize = 26;
const MOUNT_BYTES: usize = HEAD_BYTES + 16;
const COMMAND: u8 = 1;
const MOUNT: u8 = 2;
const DIGEST_MARK: u8 = 3;
const ROUND: u8 = 4;
const SEAL_KEY: u8 = 5;

/// An entry's payload, taken apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The lineage it was proposed in.
    pub lineage: Lineage,
    /// What it is.
    pub body: Body,
}

/// What an entry is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// A command of the group's machine, which alone can read it.
    Command(Bytes),
    /// Several of them, which are applied in order, each by itself.
    Round(Vec<Bytes>),
    /// From here on this node serves the database, in this lineage and this term.
    Mount {
        /// The node that mounts.
        node: NodeId,
        /// The Raft term it leads in.
        term: u64,
        /// The chain behind the lineage, as [`crate::links::beside`] makes it: copies decide from
        /// the log alone which of two mounts is newer.
        links: Bytes,
    },
    /// All copies note the digest of their content at this entry; equal marks must be equal.
    DigestMark {
        /// Which comparison it belongs to.
        mark: u64,
    },
    /// The key that seals what a witness holds of this group. The first one counts.
    SealKey([u8; 32]),
}

impl Body {
    /// The commands that it holds.
    pub fn commands(&self) -> &[Bytes] {
        match self {
            Self::Command(command) => core::slice::from_ref(command),
            Self::Round(commands) => commands,
            Self::Mount { .. } | Self::DigestMark { .. } | Self::SealKey(_) => &[],
        }
    }
}

impl Envelope {
    /// The payload of an entry.
    pub fn encode(&self) -> Bytes {
        let out = match &self.body {
            Body::Command(_) | Body::Round(_) => {
                let commands = self.body.commands();
                let lengths: Vec<usize> = commands.iter().map(Bytes::len).collect();
                let mut out = begin_commands(self.lineage, &lengths);
                commands.iter().for_each(|command| out.extend_from_slice(command));
                out
            }
            Body::Mount { node, term, links } => {
                let version = if links.is_empty() { VERSION } else { MOUNT_WITH_LINKS };
                let mut out = head([MOUNT, version], self.lineage, 16 + links.len());
                out.extend_from_slice(&node.0.to_le_bytes());
                out.extend_from_slice(&term.to_le_bytes());
                out.extend_from_slice(links);
                out
            }
            Body::SealKey(key) => {
                let mut out = head([SEAL_KEY, VERSION], self.lineage, key.len());
                out.extend_from_slice(key);
                out
            }
            Body::DigestMark { mark } => {
                let mut out = head([DIGEST_MARK, VERSION], self.lineage, 8);
                out.extend_from_slice(&mark.to_le_bytes());
                out
            }
        };
        out.into()
    }

    /// Reads a payload; a command's bytes are shared, not copied.
    pub fn decode(payload: &Bytes) -> Result<Self, FormatError> {
        let mut cursor = Cursor::new(WHAT, payload);
        let (kind, version) = (cursor.u8()?, cursor.u8()?);
        if !(COMMAND..=SEAL_KEY).contains(&kind) {
            return unknown(kind);
        }
        check_version(WHAT, version, if kind == MOUNT { MOUNT_WITH_LINKS } else { VERSION })?;
        let lineage = Lineage { epoch: cursor.u64()?, activation: ActivationId(cursor.array()?) };
        let body = match kind {
            COMMAND => Body::Command(payload.slice(HEAD_BYTES..)),
            ROUND => Body::Round(round(payload, cursor)?),
            MOUNT => {
                let (node, term) = (NodeId(cursor.u64()?), cursor.u64()?);
                let links = payload.slice(MOUNT_BYTES..);
                if version == VERSION {
                    cursor.end()?;
                }
                Body::Mount { node, term, links }
            }
            SEAL_KEY => {
                let body = Body::SealKey(cursor.array()?);
                cursor.end()?;
                body
            }
            _ => {
                let body = Body::DigestMark { mark: cursor.u64()? };
                cursor.end()?;
                body
            }
        };
        Ok(Self { lineage, body })
    }
}

/// Begins the payload for commands of these lengths, with room for them: they are encoded straight behind it.
pub fn begin_commands(lineage: Lineage, lengths: &[usize]) -> Vec<u8> {
    if let [length] = lengths {
        return head([COMMAND, VERSION], lineage, *length);
    }
    let bytes = 4 + lengths.iter().map(|length| 4 + length).sum::<usize>();
    let mut out = head([ROUND, VERSION], lineage, bytes);
    out.extend([lengths.len()].iter().chain(lengths).flat_map(|it| (*it as u32).to_le_bytes()));
    out
}

fn head(type_and_version: [u8; 2], lineage: Lineage, body_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEAD_BYTES + body_bytes);
    out.extend_from_slice(&type_and_version);
    out.extend_from_slice(&lineage.epoch.to_le_bytes());
    out.extend_from_slice(&lineage.activation.0);
    out
}

/// For how many entries a payload counts: a round for as many as it has commands.
pub fn weight(payload: &[u8]) -> u32 {
    let count =
        payload.get(HEAD_BYTES..).and_then(<[u8]>::first_chunk).filter(|_| payload[0] == ROUND);
    count.map_or(1, |count| u32::from_le_bytes(*count).clamp(1, ROUND_COMMANDS_MAX as u32))
}

fn round(payload: &Bytes, mut cursor: Cursor<'_>) -> Result<Vec<Bytes>, FormatError> {
    let lengths = (0..cursor.u32()?).map(|_| cursor.u32()).collect::<Result<Vec<_>, _>>()?;
    let mut rest = payload.slice_ref(cursor.rest());
    if lengths.len() < 2 || lengths.iter().copied().map(u64::from).sum::<u64>() != rest.len() as u64
    {
        return Err(FormatError::Malformed { what: WHAT, why: "its commands have other lengths" });
    }
    Ok(lengths.into_iter().map(|length| rest.split_to(length as usize)).collect())
}

/// An entry that this version does not know fails the copy.
fn unknown(found: u8) -> Result<Envelope, FormatError> {
    if Mutant::UnknownEntrySkipped.planted() {
        return Ok(Envelope { lineage: Lineage::default(), body: Body::Command(Bytes::new()) });
    }
    Err(FormatError::UnknownType { what: WHAT, found })
}
