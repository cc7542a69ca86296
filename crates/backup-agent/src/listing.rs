//! The DAG's directory, kept up to date from round to round.

use std::sync::Arc;

use anyhow::Context as _;
use backup_rules::{Directory, Listing};
use bytes::Bytes;
use dag_types::{DagId, DatabaseId};
use directory::MailboxRecord;
use directory::table::{MAILBOXES, Table};
use prost::Message as _;

use crate::mirror::DirectoryRows;
use crate::source::pages::Rows;
use crate::source::{self, Opened, Overview, Preference, Source};

/// Whether a restore of the DAG fills a table gradually.
fn is_restored(table: Table) -> bool {
    match table {
        Table::Mailboxes
        | Table::Accounts
        | Table::Domains
        | Table::Forwards
        | Table::Releases
        | Table::Scripts
        | Table::Sending => true,
        Table::Moves => false,
        // These are not saved.
        Table::Addresses
        | Table::Counts
        | Table::Feed
        | Table::Stamps
        | Table::PurgedAddresses
        | Table::Histories
        | Table::Shares
        | Table::Report => false,
    }
}

/// The directory's rows as they were last read.
#[derive(Default)]
pub struct Listings {
    rows: Arc<DirectoryRows>,
    position: Option<(DagId, Bytes)>,
}

impl Listings {
    /// Reads the directory linearizably.
    pub async fn read(
        &mut self,
        source: &dyn Source,
        overview: &Overview,
    ) -> anyhow::Result<Directory> {
        let dag = overview.dag;
        let since = self.position.as_ref().filter(|(of, _)| *of == dag).map(|(_, cursor)| cursor);
        let Opened { view, changes } =
            source::open(source, dag, DatabaseId::DIRECTORY, since, Preference::Usual).await?;
        let (mut rows, mut pages) = match since.cloned().zip(changes) {
            Some((since, first)) => (self.rows.clone(), Rows::changed(&*view, since, first)),
            None => (Arc::default(), Rows::all(&*view, &[])),
        };
        while let Some(row) = pages.next().await? {
            // A copy, because a part of a response would keep all of it in memory.
            let (rows, key) = (Arc::make_mut(&mut rows), Bytes::copy_from_slice(&row.key));
            match row.value {
                Some(value) => rows.insert(key, Bytes::copy_from_slice(&value)),
                None => rows.remove(&key),
            };
        }
        let mut directory = Directory {
            dag,
            is_restoring: overview.is_restoring,
            databases: overview.databases.iter().map(|(id, (_, kind))| (*id, *kind)).collect(),
            ..Directory::default()
        };
        for (_, value) in rows.iter().filter(|(key, _)| key.first() == Some(&MAILBOXES)) {
            let record = MailboxRecord::decode(value.clone()).context("a record is corrupt")?;
            let listing = Listing { database: record.database(), is_live: record.is_live() };
            directory.mailboxes.insert(record.id(), listing);
        }
        (self.rows, self.position) = (rows, Some((dag, view.cursor())));
        Ok(directory)
    }

    /// The rows for the next restore point. A DAG that is being restored has not listed every mailbox yet, so until it
    /// has finished, the previous point's listings and accounts stay unless it replaces them.
    pub fn to_save(&self, previous: &DirectoryRows, is_restoring: bool) -> Arc<DirectoryRows> {
        let mut rows = self.rows.clone();
        let is_restored =
            |key: &Bytes| key.first().and_then(|it| Table::of(*it)).is_some_and(is_restored);
        let kept = previous.iter().filter(|(key, _)| is_restoring && is_restored(key));
        for (key, value) in kept.filter(|(key, _)| !self.rows.contains_key(*key)) {
            Arc::make_mut(&mut rows).insert(key.clone(), value.clone());
        }
        rows
    }
}
