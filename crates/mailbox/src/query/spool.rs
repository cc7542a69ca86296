//! The queues and shadows of the spool.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{Body, Page, need, read};
use crate::keys::{self, BodyDigest, SpoolId, table};
use crate::limits;
use crate::records::{QueueRecord, ShadowRecord};
use crate::transaction::decode;
use crate::view::MailboxView;

/// A page of shadows ends before the row with which it would exceed this length, unless that is its first.
const PAGE_BYTES: usize = 128 << 10;
const ROWS_PER_SCAN: usize = 64;

/// A shadow, or a ceded entry.
#[derive(Debug, Clone, PartialEq)]
pub struct Shadow {
    pub id: SpoolId,
    pub is_ceded: bool,
    pub record: ShadowRecord,
}

pub fn list_queues<V: MailboxView>(view: &V) -> Result<Vec<(SpoolId, QueueRecord)>, V::Error> {
    let rows = view.scan(&[table::QUEUE], &[table::QUEUE + 1], limits::QUEUES.max as usize)?;
    let queue = |(key, value): (Bytes, Bytes)| {
        Ok((need(&key, SpoolId::try_from(&key[1..]).ok())?, decode(&key, &value)?))
    };
    rows.into_iter().map(queue).collect()
}

/// The shadows of a queue and then its ceded entries. `after` is empty for the first page.
pub fn list_shadows<V: MailboxView>(
    view: &V,
    queue: &SpoolId,
    after: &[u8],
) -> Result<Page<Shadow, Bytes>, V::Error> {
    let ceded = keys::shadows(queue, true);
    let end = keys::end_of(&ceded);
    let mut from = keys::shadows(queue, false).max(keys::after(after));
    let mut page = Page { items: Vec::new(), next: None };
    let mut bytes = 0;
    while from < end {
        let rows = view.scan(&from, &end, ROWS_PER_SCAN)?;
        from = rows.get(ROWS_PER_SCAN - 1).map_or_else(|| end.clone(), |(key, _)| keys::after(key));
        for (key, value) in rows {
            bytes += key.len() + value.len();
            if bytes > PAGE_BYTES && page.next.is_some() {
                return Ok(page);
            }
            let id = *need(&key, key.last_chunk())?;
            let record = decode(&key, &value)?;
            page.items.push(Shadow { id, is_ceded: key.starts_with(&ceded), record });
            page.next = Some(key);
        }
    }
    Ok(Page { next: None, ..page })
}

/// The content of a shadow, unless that is gone or ceded.
pub fn shadow_body<V: MailboxView>(
    view: &V,
    queue: &SpoolId,
    shadow: &SpoolId,
) -> Result<Option<Body>, V::Error> {
    let key = keys::shadow(queue, false, shadow);
    let Some(shadow) = read::<ShadowRecord, V>(view, &key)? else { return Ok(None) };
    Body::of(view, need(&key, BodyDigest::try_from(&shadow.blake3[..]).ok())?).map(Some)
}
