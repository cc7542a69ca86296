//! Compares what a copy finds through its index with what it finds by reading every message.
//!
//! | rule | what must hold |
//! | --- | --- |
//! | X1 | On the same view, a search has the same result with the index as without it. |

use std::cell::Cell;
use std::time::Duration;

use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::query::Condition;
use dag_node::mailboxes::search::{Plan, Search};
use dag_node::node::Node;
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId};
use mailbox::records::MailboxRecord;
use mailbox::{backup, keys, query};
use prost::Message;

use crate::server::INBOX;
use crate::world::World;

/// Among what was done in a run: a search read fewer messages because of the index.
pub const INDEX_HELPED: &str = "SearchedByIndex";

/// The outcome of one way to search.
#[derive(Debug, Default)]
pub struct Found {
    /// The matches, ascending.
    pub uids: Vec<u32>,
    /// How many messages had to be read.
    pub read: u64,
}

/// One query, evaluated both ways.
#[derive(Debug)]
pub struct Comparison {
    /// With the copy's index.
    pub indexed: Found,
    /// Without it.
    pub scanned: Found,
}

/// A query with one condition.
pub fn query_for(condition: Condition) -> api::Query {
    api::Query { condition: Some(condition) }
}

/// Evaluates the queries both ways in the inbox of a node's copy, active or not, and notes where the results
/// differ. Fails if the copy cannot be read. Empty if the node has no such copy or mailbox.
pub fn compare(
    world: &mut World,
    node: u64,
    (database, mailbox): (DatabaseId, MailboxId),
    queries: &[api::Query],
) -> Result<Vec<Comparison>, String> {
    let asked = queries.to_vec();
    let compared = world.ask(node, 1_000, |running| async move {
        both_ways(&running, database, mailbox, asked).map_err(|fault| fault.to_string())
    });
    let comparisons = compared.unwrap_or(Ok(Vec::new()))?;
    for (query, Comparison { indexed, scanned }) in queries.iter().zip(&comparisons) {
        world.trace.note("search", &[node, indexed.uids.len() as u64, indexed.read, scanned.read]);
        if indexed.uids != scanned.uids {
            let only = |one: &Found, other: &Found| -> Vec<u32> {
                one.uids.iter().filter(|uid| !other.uids.contains(uid)).copied().collect()
            };
            let (missed, added) = (only(scanned, indexed), only(indexed, scanned));
            world.find(format!(
                "X1: node {node} database {database}: the index misses the UIDs {missed:?} and \
                 adds {added:?} for {query:?}"
            ));
        }
    }
    Ok(comparisons)
}

fn both_ways(
    node: &Node,
    database: DatabaseId,
    mailbox: MailboxId,
    queries: Vec<api::Query>,
) -> Result<Vec<Comparison>, ReadFault> {
    let Ok(group) = node.group(database) else { return Ok(Vec::new()) };
    let rows = group.view();
    let view = View(&*rows);
    let record = rows.get(&keys::mailbox(mailbox))?;
    let record = record.and_then(|bytes| MailboxRecord::decode(bytes).ok());
    // A mailbox that is arriving or being purged lacks some of its rows, and no request reads it.
    if !record.is_some_and(|record| backup::state_of(&record).is_complete()) {
        return Ok(Vec::new());
    }
    let Some(folder) = query::get_folder(&view, mailbox, INBOX)? else { return Ok(Vec::new()) };
    let handle = node.index_of(database, group.spec().generation);
    let check = || Ok(());
    let search = |index| Search { view, mailbox, folder: &folder, index, check: &check };
    let compare = |query| {
        let plan = Plan::new(query).expect("a valid query");
        let indexed = all_pages(&search(handle.as_ref()), &plan)?;
        Ok(Comparison { indexed, scanned: all_pages(&search(None), &plan)? })
    };
    queries.into_iter().map(compare).collect()
}

fn all_pages(search: &Search<'_>, plan: &Plan) -> Result<Found, ReadFault> {
    let (mut found, mut after_uid) = (Found::default(), 0);
    loop {
        // Time passes with each look at the clock, so that long searches have several pages.
        let elapsed = Cell::new(Duration::ZERO);
        let clock = || elapsed.replace(elapsed.get() + Duration::from_millis(2));
        let page = search.page(plan, after_uid, &clock)?;
        let ranges = page.uids.iter().flat_map(|set| &set.ranges);
        found.uids.extend(ranges.flat_map(|range| range.first..=range.last));
        found.read += u64::from(page.messages_read);
        after_uid = page.next_after_uid;
        if after_uid == 0 {
            return Ok(found);
        }
    }
}
