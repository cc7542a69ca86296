//! What the directory says of databases, by this node's own copy of it.

use std::collections::BTreeSet;

use active_manager::control::ControlState;
use bytes::Bytes;
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use directory::{moves, query};

use crate::mailboxes::MailboxNode;
use crate::store::machine::View;

/// Mailboxes that the directory has in a database, each with whether it is ordered back, and what is in the way
/// of one.
pub fn mailboxes_in(
    node: &MailboxNode,
    database: DatabaseId,
) -> Result<(Vec<(Bytes, bool)>, String), Problem> {
    const PAGE: usize = 1_000;
    let view = node.group(DatabaseId::DIRECTORY)?.view();
    let unreadable =
        |fault: &dyn std::fmt::Display| Problem::new(Reason::RecordCorrupt, fault.to_string());
    let moves = moves::all(&View(&*view)).map_err(|fault| unreadable(&fault))?;
    let (mut waiting, mut after, mut trouble) = (Vec::new(), String::new(), String::new());
    let mut seen = BTreeSet::new();
    loop {
        let page = query::page(&View(&*view), &after, PAGE).map_err(|fault| unreadable(&fault))?;
        for (address, record) in &page {
            after.clone_from(address);
            // A mailbox with several addresses is met once for each.
            let is_there = record.database() == database && record.is_live();
            if is_there && seen.insert(record.mailbox.clone()) {
                let coming = moves.iter().find(|moving| moving.mailbox == record.mailbox);
                let coming = coming.filter(|moving| !moving.snapshot.is_empty());
                coming.iter().for_each(|moving| trouble.clone_from(&moving.trouble));
                waiting.push((record.mailbox.clone(), coming.is_some()));
            }
        }
        if page.len() < PAGE {
            return Ok((waiting, trouble));
        }
    }
}

impl MailboxNode {
    /// Whether every mailbox of a fenced database has been restored elsewhere, by this node's copy of the directory.
    pub fn is_emptied(&self, state: &ControlState, database: DatabaseId) -> Result<bool, Problem> {
        let rows = self.group(DatabaseId::DIRECTORY)?.view();
        let is_listed = !directory::query::count(&View(&*rows), database).is_ok_and(|it| it == 0);
        // A restore from the backup takes the deleted mailboxes last.
        let is_pending = is_listed && state.databases.iter().any(|it| it.holding);
        Ok(!is_pending && mailboxes_in(self, database)?.0.is_empty())
    }
}
