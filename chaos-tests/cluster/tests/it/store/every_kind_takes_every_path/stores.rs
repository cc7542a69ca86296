//! Reads the rows and files of nodes directly.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::ensure;
use dag_types::DatabaseId;
use dag_types::kinds::Expiry;
use mailbox::keys::table::{QUEUE, SHADOW};
use mailbox::keys::{Due, Table, parse_due};
use mailbox::properties::Property;
use mailbox::records::{DeliveryRecord, MailboxRecord};
use prost::Message as _;
use storage::state::rocks::{SharedResources, StateBudget};
use storage::state::{Row, StateEngine as _};
use testkit::scratch::ScratchCluster;

use crate::store::scanner::scan;

/// Lower first bytes belong to the replication of a copy, and not to its database.
const FIRST_TABLE: u8 = 0x10;
/// The content digest and the remembered requests, which the directory has in common with the control group.
const BOOKKEEPING: [u8; 3] = [0x1f, 0xc0, 0xc1];

/// All rows of one node.
#[derive(Default)]
pub struct Rows {
    mailboxes: Vec<Row>,
    directory: Vec<Row>,
}

impl Rows {
    /// Stops a node, adds its rows, and starts it again.
    pub async fn add(&mut self, cluster: &mut ScratchCluster, node: &str) -> anyhow::Result<()> {
        ensure!(cluster.stop(node)?, "{node} had to be killed");
        for database in fs::read_dir(cluster.node(node)?.folder.join("copies"))? {
            let database = database?;
            let rows = match database.file_name().to_string_lossy().parse().map(DatabaseId)? {
                DatabaseId::DIRECTORY => &mut self.directory,
                id if id >= DatabaseId::FIRST_MAILBOX_DATABASE => &mut self.mailboxes,
                _ => continue,
            };
            for copy in fs::read_dir(database.path())? {
                let copy = copy?;
                if copy.file_name().to_string_lossy().starts_with("gen-") {
                    let engine = SharedResources::new(StateBudget::default())?;
                    let state = engine.open_read_only(&copy.path().join("state"))?;
                    rows.extend(state.scan(&[FIRST_TABLE], &[0xff; 2], usize::MAX)?);
                }
            }
        }
        cluster.restart(&[node.to_owned()]).await
    }

    /// The tables and kinds of properties that are stored but not declared, or the reverse.
    pub fn differences(&self) -> Vec<String> {
        let tables = |rows: &[Row]| rows.iter().map(|(key, _)| key[0]).collect::<BTreeSet<_>>();
        // The kind follows the table, the mailbox and the folder.
        let properties = self.mailboxes.iter().filter(|(key, _)| key[0] == Table::Property as u8);
        let directory = &tables(&self.directory) - &BOOKKEEPING.into();
        let of_mailbox_databases =
            Table::BYTES.into_iter().filter(|it| ![QUEUE, SHADOW].contains(it));
        let lists: [(_, _, &[u8]); 3] = [
            ("table", tables(&self.mailboxes), &Vec::from_iter(of_mailbox_databases)),
            ("property", properties.map(|(key, _)| key[21]).collect(), &Property::BYTES),
            ("directory table", directory, &directory::table::Table::BYTES),
        ];
        let mut differences = Vec::new();
        for (name, found, declared) in lists {
            for byte in found.symmetric_difference(&declared.iter().copied().collect()) {
                let state = if found.contains(byte) { "is not declared" } else { "has no row" };
                differences.push(format!("{name} {byte:#x} {state}"));
            }
        }
        differences
    }

    /// The tables that have rows which time alone removes.
    pub fn expiring(&self) -> anyhow::Result<BTreeSet<Table>> {
        let keys: BTreeSet<&[u8]> = self.mailboxes.iter().map(|(key, _)| &key[..]).collect();
        let scheduled = keys.iter().filter_map(|key| match parse_due(key)?.1 {
            Due::Delivery(mailbox, id) => Some([mailbox.0, id].concat()),
            _ => None,
        });
        let scheduled: BTreeSet<_> = scheduled.collect();
        let (mut tables, mut held) = (BTreeSet::new(), BTreeSet::new());
        for (key, value) in &self.mailboxes {
            let Some(table) = Table::of(key[0]) else { continue };
            let expires = match table {
                Table::Mailbox => {
                    let record = MailboxRecord::decode(value.clone())?;
                    held.extend(record.settings().litigation_hold.then_some(&key[1..17]));
                    record.deleted_ms.is_some()
                }
                // Most of these rows last as long as their messages.
                Table::Change | Table::Body | Table::BodyRecord => false,
                Table::Item => !held.contains(&key[1..17]),
                // Its period starts only when its message has expired.
                Table::Delivery if scheduled.contains(&key[1..]) => false,
                Table::Delivery => {
                    let email = DeliveryRecord::decode(value.clone())?.email.to_be_bytes();
                    !keys.contains(&[&[Table::Email as u8], &key[1..17], &email].concat()[..])
                }
                _ => table.declaration().expiry != Expiry::Never,
            };
            tables.extend(expires.then_some(table));
        }
        Ok(tables)
    }
}

/// The words of the cases in the files below a directory.
pub fn words(directory: &Path) -> anyhow::Result<BTreeSet<String>> {
    Ok(scan(directory)?.into_iter().map(|finding| finding.word).collect())
}
