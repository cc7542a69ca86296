//! What the index needs from the rows of a view.

use std::ops::RangeInclusive;

use dag_types::{Generation, MailboxId, probe};
use mailbox::keys::{self, table};
use mailbox::records::{FolderRecord, MailboxRecord};
use storage::state;

use super::name::Kind;
use crate::store::machine::{ReadFault, View};

/// The id of every mailbox's first folder.
const INBOX: u32 = 1;
const ROWS_PER_SCAN: usize = 256;

/// A live mailbox in one view.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MailboxFacts {
    /// A hash of what distinguishes this life of the mailbox from others with the same id.
    pub origin: u64,
    /// The log index of the view.
    pub position: u64,
    pub last_email: u64,
    /// Messages and recoverable items. Several of them can share an email.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
}

impl MailboxFacts {
    /// `None` if the mailbox has no index: it is absent, deleted, still arriving, or belongs to the probes.
    pub fn read(
        view: View<'_>,
        generation: Generation,
        mailbox: MailboxId,
    ) -> Result<Option<Self>, ReadFault> {
        let record = record_at::<MailboxRecord>(view, &keys::mailbox(mailbox))?;
        let is_indexed = |it: &MailboxRecord| {
            it.deleted_ms.is_none() && !it.is_arriving && !probe::is_mailbox(&mailbox.0)
        };
        let Some(record) = record.filter(is_indexed) else { return Ok(None) };
        let inbox = record_at::<FolderRecord>(view, &keys::folder(mailbox, INBOX))?;
        let uid_validity = inbox.map_or(0, |inbox| inbox.uid_validity);
        let origin = [generation.0.into(), record.move_id, record.created_ms, uid_validity.into()];
        Ok(Some(Self {
            origin: hash(&origin),
            position: state::applied(view.0)?.map_or(0, |(at, _)| at.index),
            last_email: record.last_email,
            messages: record.messages.saturating_add(record.items),
            bytes: record.size_bytes.saturating_add(record.items_bytes),
        }))
    }

    /// While this number stays the same, an email id keeps its content, and no email appears below `last_email`.
    ///
    /// A generation has one history of committed entries, which crashes and transfers of the state only replay or
    /// skip. In that history, ids are assigned in ascending order and never twice, unless the mailbox is removed and
    /// comes back. A move or a restore then gives it another `move_id`. A mailbox that is created again has another
    /// creation time and, even if the clock stands still, another UIDVALIDITY.
    pub fn incarnation(&self, kind: Kind) -> u64 {
        hash(&[self.origin, kind.rule().into()])
    }
}

fn hash(numbers: &[u64]) -> u64 {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    u64::from_le_bytes(*blake3::hash(&bytes).as_bytes().first_chunk().expect("32 bytes"))
}

fn record_at<R: prost::Message + Default>(
    view: View<'_>,
    key: &[u8],
) -> Result<Option<R>, ReadFault> {
    let damaged = |error: prost::DecodeError| {
        let key = key.iter().fold(String::new(), |text, byte| text + &format!("{byte:02x}"));
        mailbox::Fault::DamagedRecord { key, detail: error.to_string() }
    };
    Ok(view.0.get(key)?.map(R::decode).transpose().map_err(damaged)?)
}

/// The first `limit` ids in a range, including those of emails that are only recoverable.
pub(crate) fn email_ids(
    view: View<'_>,
    mailbox: MailboxId,
    range: RangeInclusive<u64>,
    limit: usize,
) -> Result<Vec<u64>, ReadFault> {
    let to = after(&keys::email(mailbox, *range.end()));
    let id = |key: &[u8]| key.last_chunk().copied().map(u64::from_be_bytes);
    scan_keys(view, keys::email(mailbox, *range.start()).to_vec(), &to, limit, id)
}

/// The ids of all mailboxes.
pub(crate) fn mailbox_ids(view: View<'_>) -> Result<Vec<MailboxId>, ReadFault> {
    let id = |key: &[u8]| MailboxId::from_slice(&key[1..]);
    scan_keys(view, vec![table::MAILBOX], &[table::MAILBOX + 1], usize::MAX, id)
}

fn scan_keys<T>(
    view: View<'_>,
    mut from: Vec<u8>,
    to: &[u8],
    limit: usize,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>, ReadFault> {
    let mut found = Vec::new();
    while found.len() < limit && from.as_slice() < to {
        let page = ROWS_PER_SCAN.min(limit - found.len());
        let rows = view.0.scan_once(&from, to, page)?;
        found.extend(rows.iter().filter_map(|(key, _)| parse(key)));
        let Some((last, _)) = rows.last().filter(|_| rows.len() == page) else { break };
        from = after(last);
    }
    Ok(found)
}

fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
