//! What the proposer of a message stored about its parts and line ends.

use std::ops::Range;

use dag_api::mailbox::v1::BodyPart;
use mailbox::query::Email;
use prost::Message as _;

/// Stored behind the tree of parts, under numbers that `BodyPart` reserves.
#[derive(prost::Message)]
pub struct Appendix {
    /// The revision of the parser; 0 in the first releases.
    #[prost(uint32, tag = "30")]
    pub revision: u32,
    /// How many lines end in LF without CR.
    #[prost(uint64, optional, tag = "31")]
    pub bare: Option<u64>,
}

/// How many lines end in LF without CR; not known of messages that the first release took.
pub fn bare_line_feeds(email: &Email) -> Option<u64> {
    Appendix::decode(&email.body_structure[..]).ok()?.bare
}

/// The tree of parts that was stored.
pub fn structure(email: &Email) -> Option<BodyPart> {
    let stored = !email.body_structure.is_empty();
    stored.then(|| BodyPart::decode(email.body_structure.clone()).unwrap_or_default())
}

/// How many CRs the conversion of line ends adds, if the record shows that. Binary parts are not converted.
pub fn added_returns(email: &Email) -> Option<u64> {
    let is_text = || structure(email).is_some_and(|tree| !mail_mime::may_have_binary(&tree));
    bare_line_feeds(email).filter(|bare| *bare == 0 || is_text())
}

/// The stored tree, unless the parser of this release may find another. An earlier one can have missed a
/// boundary or a parameter, of which its tree shows nothing.
pub fn current_structure(email: &Email) -> Option<BodyPart> {
    is_current(email).then(|| structure(email)).flatten()
}

/// The stored tree, if this release's parser has made it or [confirms](mail_mime::confirms) it with the headers that
/// `read` takes from the message. The first parser also missed boundaries that no header shows.
pub fn confirmed_structure<B: AsRef<[u8]>, E>(
    email: &Email,
    read: &mut dyn FnMut(Range<u64>) -> Result<B, E>,
) -> Result<Option<BodyPart>, E> {
    let Some(tree) = structure(email) else { return Ok(None) };
    let is_right = is_current(email)
        || ((revision(email) > 0 || tree.parts.is_empty()) && mail_mime::confirms(&tree, read)?);
    Ok(is_right.then_some(tree))
}

/// Whether the parser of this release, or a later one, has read the message.
pub fn is_current(email: &Email) -> bool {
    revision(email) >= mail_mime::REVISION
}

fn revision(email: &Email) -> u32 {
    Appendix::decode(&email.body_structure[..]).map_or(0, |it| it.revision)
}
