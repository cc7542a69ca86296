//! The mailboxes that applied commands have changed, until the indexer takes them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use dag_types::{DatabaseId, MailboxId, Write};
use mailbox::keys::table;
use tokio::sync::Notify;

/// The changes of all copies of a node.
#[derive(Debug, Default)]
pub struct Changes {
    databases: Mutex<BTreeMap<DatabaseId, Pending>>,
    /// The email rows that were written since the start.
    written: AtomicU64,
    pub(crate) wake: Notify,
}

#[derive(Debug, Default)]
struct Pending {
    /// Changed by batches that are not in the store yet, each with whether an email row was written.
    storing: Vec<(MailboxId, bool)>,
    stored: Changed,
}

/// What has changed in one copy.
#[derive(Debug, Default)]
pub(crate) struct Changed {
    /// Each with the number of email rows that were written.
    pub mailboxes: BTreeMap<MailboxId, u64>,
    /// The sum of these numbers.
    pub emails: u64,
    /// The whole state was replaced.
    pub is_replaced: bool,
}

impl Changes {
    /// Notes the writes of a batch that is about to be stored. Every change writes its mailbox's record.
    pub(crate) fn touch(&self, database: DatabaseId, writes: &[Write]) {
        let changed = |write: &Write| {
            let key = write.key();
            let is_email = match *key.first()? {
                table::MAILBOX => false,
                table::EMAIL if matches!(write, Write::Put { .. }) => true,
                _ => return None,
            };
            Some((MailboxId::from_slice(key.get(1..17)?)?, is_email))
        };
        self.databases()
            .entry(database)
            .or_default()
            .storing
            .extend(writes.iter().filter_map(changed));
    }

    /// What was noted is in the store now.
    pub(crate) fn applied(&self, database: DatabaseId) {
        let mut databases = self.databases();
        let Some(Pending { storing, stored }) = databases.get_mut(&database) else { return };
        let (was_empty, before) = (stored.mailboxes.is_empty(), stored.emails);
        for (mailbox, is_email) in std::mem::take(storing) {
            *stored.mailboxes.entry(mailbox).or_default() += u64::from(is_email);
            stored.emails += u64::from(is_email);
        }
        self.written.fetch_add(stored.emails - before, Ordering::Relaxed);
        if was_empty && !stored.mailboxes.is_empty() {
            self.wake.notify_one();
        }
    }

    /// The state was replaced without commands, so any mailbox may have changed.
    pub(crate) fn replaced(&self, database: DatabaseId) {
        if database >= DatabaseId::FIRST_MAILBOX_DATABASE {
            self.databases().entry(database).or_default().stored.is_replaced = true;
            self.wake.notify_one();
        }
    }

    pub(crate) fn take(&self, database: DatabaseId) -> Changed {
        self.databases()
            .get_mut(&database)
            .map(|it| std::mem::take(&mut it.stored))
            .unwrap_or_default()
    }

    pub(crate) fn has_any(&self, database: DatabaseId) -> bool {
        let is_changed = |it: &Pending| it.stored.is_replaced || !it.stored.mailboxes.is_empty();
        self.databases().get(&database).is_some_and(is_changed)
    }

    /// How many emails the changes that were not taken yet can have added. `None` if that is unknown.
    pub(crate) fn emails(&self, database: DatabaseId) -> Option<u64> {
        match self.databases().get(&database) {
            Some(Pending { stored, .. }) => (!stored.is_replaced).then_some(stored.emails),
            None => Some(0),
        }
    }

    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    fn databases(&self) -> MutexGuard<'_, BTreeMap<DatabaseId, Pending>> {
        self.databases.lock().expect("no holder of this lock panics")
    }
}
