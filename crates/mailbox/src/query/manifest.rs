//! The rows from which the manifest of an export is made.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;
use dag_types::kinds::Export;

use super::Page;
use crate::keys::{self, Table};
use crate::view::{MailboxView, Row};

const PAGE_ROWS: usize = 1_000;
const PAGE_BYTES: usize = 1 << 20;

/// A page of a mailbox's rows in the tables that are declared with [`Export::Manifest`], in the order of their keys.
/// `after` is empty for the first page.
pub fn manifest_rows<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    after: &[u8],
) -> Result<Page<Row, Bytes>, V::Error> {
    let (mut items, mut bytes, first) = (Vec::new(), 0, keys::after(after));
    for table in Table::ALL.into_iter().filter(|it| it.declaration().export == Export::Manifest) {
        let prefix = keys::of_mailbox(table as u8, mailbox);
        let end = keys::end_of(&prefix);
        if first >= end {
            continue;
        }
        for (key, value) in view.scan((&prefix).max(&first), &end, PAGE_ROWS - items.len())? {
            bytes += key.len() + value.len();
            items.push((key.clone(), value));
            if items.len() == PAGE_ROWS || bytes >= PAGE_BYTES {
                return Ok(Page { items, next: Some(key) });
            }
        }
    }
    Ok(Page { items, next: None })
}
