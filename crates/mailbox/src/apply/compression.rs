//! Replaces uncompressed rows of bodies with the compressed form that the proposer made of them.
//!
//! No codec runs here, so that every version writes the same rows whatever its library produces.

use super::staging;
use crate::command::CompressBodies;
use crate::keys;
use crate::records::BodyRecord;
use crate::response::{Done, Reason, Rejection};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

/// A row that was removed or compressed since the proposer read it is skipped.
pub(super) fn compress<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &CompressBodies,
) -> Result<Done, Stop<V::Error>> {
    for row in &command.rows {
        let digest = staging::check(row)?;
        if !row.compressed || row.is_gap() {
            return Err(Rejection::new(Reason::FieldInvalid).about("compressed").into());
        }
        let key = keys::body_record(&digest);
        let Some(mut body) = transaction.get::<BodyRecord>(&key)? else { continue };
        super::message::check_same_body(&body, row.size, row.crc32)?;
        if row.chunk >= body.rows()
            || body.row_bytes(row.chunk) != row.plain_bytes()
            || body.compressed_bytes(row.chunk).is_some()
        {
            continue;
        }
        transaction.remove_body(&digest, &body, row.chunk);
        transaction.insert_body(&digest, &mut body, row.chunk, row.stored());
        transaction.update(&key, &body);
    }
    Ok(Done {})
}
