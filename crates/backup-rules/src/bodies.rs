//! Which message bodies a segment must contain.

use mailbox::backup::{BodyReference, Damage, body_of};
use mailbox::keys::BodyDigest;

/// The body that must be saved with a changed row, if there is one.
///
/// `was_referenced` tells whether this mailbox references a body in the mirror. Only then is the body certain to be in
/// the mailbox's base or in a later segment. Any other copy in the repository, of another mailbox or of an earlier state
/// of this one, may expire while this row is still needed.
pub fn body_to_save<E: From<Damage>>(
    key: &[u8],
    value: &[u8],
    was_referenced: impl FnOnce(&BodyDigest) -> Result<bool, E>,
) -> Result<Option<BodyReference>, E> {
    match body_of(key, value)? {
        Some(body) if !was_referenced(&body.digest)? => Ok(Some(body)),
        _ => Ok(None),
    }
}
