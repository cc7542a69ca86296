//! The tree of parts from which a front end writes BODYSTRUCTURE.

use std::ops::Range;

use dag_api::mailbox::v1::BodyPart;
use mailbox::query::Email;
use prost::Message as _;

use crate::store::parsed;

/// A larger tree is reduced to its root.
const TREE_BYTES_MAX: usize = 1 << 20;
/// Bytes of `BodyPart::envelope_fields` for one message.
const ENVELOPE_FIELDS_BYTES: usize = 512 << 10;

/// The result of [`described_parts`], if the email's record has all of it.
pub fn recorded_parts(email: &Email) -> Option<BodyPart> {
    if parsed::bare_line_feeds(email) != Some(0) {
        return None;
    }
    let tree = parsed::current_structure(email).filter(|tree| !tree.truncated)?;
    described_parts(tree, &mut |_| Err::<&[u8], ()>(())).ok()
}

/// Bounds a tree and adds the header fields of embedded messages, which `read` takes from the message.
pub fn described_parts<B: AsRef<[u8]>, E>(
    mut tree: BodyPart,
    read: &mut dyn FnMut(Range<u64>) -> Result<B, E>,
) -> Result<BodyPart, E> {
    if tree.encoded_len() > TREE_BYTES_MAX {
        (tree.parts, tree.truncated) = (Vec::new(), true);
    }
    let mut room = ENVELOPE_FIELDS_BYTES;
    add_envelope_fields(&mut tree, read, &mut room)?;
    Ok(tree)
}

fn add_envelope_fields<B: AsRef<[u8]>, E>(
    part: &mut BodyPart,
    read: &mut dyn FnMut(Range<u64>) -> Result<B, E>,
    room: &mut usize,
) -> Result<(), E> {
    let header = part.parts.first().map(|inner| inner.header_offset..inner.body_offset);
    let is_affordable = |it: &Range<u64>| it.end - it.start <= *room as u64;
    if let Some(header) = header.filter(|it| part.envelope.is_some() && is_affordable(it)) {
        let names = mail_mime::ENVELOPE_FIELDS.map(String::from);
        let fields = mail_mime::fields::choose(read(header)?.as_ref(), &names, false);
        *room -= fields.len();
        part.envelope_fields = Some(fields.into());
    }
    part.parts.iter_mut().try_for_each(|inner| add_envelope_fields(inner, read, room))
}
