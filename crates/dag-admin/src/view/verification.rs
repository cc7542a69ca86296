//! The result of comparing the copies of a database. A copy that was not compared is neither equal nor different.

use dag_api::admin::v1::{CopyDigest, DigestState, GetStatusResponse, VerifyDatabaseResponse};
use serde::Serialize;

use crate::names::Names;
use crate::words::{hex, state_name};

/// How a copy compares with the others. The greatest counts for the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Comparison {
    Equal,
    NotCompared,
    Different,
}

impl Comparison {
    /// For people.
    pub fn words(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::NotCompared => "not compared",
            Self::Different => "DIFFERENT",
        }
    }
}

/// One copy's line.
#[derive(Debug, Serialize)]
pub struct DigestLine {
    pub node: String,
    pub node_id: u64,
    /// The copy's Raft id.
    pub replica_id: u64,
    /// KNOWN, PENDING, UNREACHABLE, FAILED or FORGOTTEN.
    pub state: &'static str,
    /// The digest of its content; null where it is not known.
    pub digest: Option<String>,
    /// Its log up to the mark; null where it is not known.
    pub chain: Option<String>,
    /// How far it has applied.
    pub applied_index: u64,
    /// More, for people.
    pub message: String,
    pub comparison: Comparison,
}

/// The result for one database.
#[derive(Debug, Serialize)]
pub struct Verification {
    pub database: String,
    /// Where in the log the copies were compared; 0 if they were not.
    pub mark_index: u64,
    /// All copies reached the mark and have the same content.
    pub equal: bool,
    pub comparison: Comparison,
    /// Copy by copy.
    pub copies: Vec<DigestLine>,
}

impl Verification {
    /// From the response of the active copy's node.
    pub fn of(database: &str, response: &VerifyDatabaseResponse, names: &Names) -> Self {
        let is_known = |copy: &&CopyDigest| copy.state() == DigestState::Known;
        let known: Vec<&CopyDigest> = response.copies.iter().filter(is_known).collect();
        let compare = |copy: &CopyDigest| {
            let same = known.iter().filter(|other| other.digest == copy.digest).count();
            match copy.state() {
                DigestState::Known if response.equal => Comparison::Equal,
                DigestState::Known if known.len() == 1 => Comparison::NotCompared,
                // Without a majority for one content, no copy can be called the right one.
                DigestState::Known if 2 * same > known.len() => Comparison::Equal,
                DigestState::Known => Comparison::Different,
                _ => Comparison::NotCompared,
            }
        };
        let line = |copy: &CopyDigest| DigestLine {
            node: names.name(copy.node_id),
            node_id: copy.node_id,
            replica_id: copy.replica_id,
            state: state_name(copy.state().as_str_name(), "DIGEST_STATE_"),
            digest: is_known(&copy).then(|| hex(&copy.digest)),
            chain: is_known(&copy).then(|| hex(&copy.chain)),
            applied_index: copy.applied_index,
            message: copy.message.clone(),
            comparison: compare(copy),
        };
        let copies: Vec<DigestLine> = response.copies.iter().map(line).collect();
        let at_least = if response.equal { Comparison::Equal } else { Comparison::NotCompared };
        Self {
            database: database.to_owned(),
            mark_index: response.mark_index,
            equal: response.equal,
            comparison: copies.iter().map(|copy| copy.comparison).fold(at_least, Ord::max),
            copies,
        }
    }

    /// The result for a database that cannot write a mark until an operator acts; none for any other.
    pub fn of_stopped(database: &str, status: &GetStatusResponse) -> Option<Self> {
        let copies =
            status.copies.iter().filter(|it| it.database_name.eq_ignore_ascii_case(database));
        let id = copies.clone().next()?.database_id;
        let stops = |code: &str| matches!(code, "DATABASE_MAJORITY_LOST" | "ACTIVATION_BLOCKED");
        status.warnings.iter().find(|it| it.database_id == id && stops(&it.code))?;
        let copies = copies.map(|copy| CopyDigest {
            node_id: copy.node_id,
            replica_id: copy.replica_id,
            state: DigestState::Pending.into(),
            applied_index: copy.applied_index,
            message: "the database has no active copy".into(),
            ..CopyDigest::default()
        });
        let response = VerifyDatabaseResponse { copies: copies.collect(), ..Default::default() };
        Some(Self::of(database, &response, &Names::of(status)))
    }

    /// Such as `3 equal, 1 not compared`.
    pub fn counts(&self) -> String {
        let counted =
            [Comparison::Equal, Comparison::Different, Comparison::NotCompared].map(|kind| {
                let count = self.copies.iter().filter(|copy| copy.comparison == kind).count();
                (count > 0).then(|| format!("{count} {}", kind.words().to_lowercase()))
            });
        counted.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_equal_different_or_not_compared() {
        use Comparison::{Different, Equal, NotCompared};
        // One letter for each copy's content, and `-` for a copy that did not respond.
        for (contents, comparison, counts) in [
            ("a", Equal, "1 equal"),
            ("aaa", Equal, "3 equal"),
            ("aaa-", NotCompared, "3 equal, 1 not compared"),
            ("a-", NotCompared, "2 not compared"),
            ("aab", Different, "2 equal, 1 different"),
            ("ab-", Different, "2 different, 1 not compared"),
        ] {
            let copy = |content: u8| CopyDigest {
                state: if content == b'-' { DigestState::Unreachable } else { DigestState::Known }
                    .into(),
                digest: vec![content].into(),
                ..CopyDigest::default()
            };
            let response = VerifyDatabaseResponse {
                copies: contents.bytes().map(copy).collect(),
                equal: contents.bytes().all(|content| content == b'a'),
                ..VerifyDatabaseResponse::default()
            };
            let found = Verification::of("DB1", &response, &Names::default());
            assert_eq!((found.comparison, &*found.counts()), (comparison, counts), "{contents}");
        }
    }
}
