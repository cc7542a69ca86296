//! Finds the messages whose bodies are lost, so that a copy's report can name them without reading anything.
//!
//! That takes a scan of all email rows. It is repeated only when other bodies are lost, or other emails share them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use active_manager::damage::BodyVerdict;
use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, MailboxId};
use mailbox::keys::BodyDigest;
use mailbox::query;

use super::ledger::{DamageSummary, LostMessages};
use crate::copies::CopyNode;
use crate::store::machine::{ReadFault, View};

const LOOK: Duration = Duration::from_secs(1);
/// The pause after each page of a scan.
const BREATH: Duration = Duration::from_millis(10);
/// Each lost body or message lengthens the pause between two looks by this much.
const LOOK_EACH: Duration = Duration::from_millis(2);
/// The email rows of one page.
pub const PAGE_ROWS: usize = 2_000;
/// The messages that a report names, and the characters of each folder's path.
const NAMED: usize = 3;
const PATH_CHARS: usize = 80;

/// The search in one copy.
#[derive(Default)]
struct Census {
    /// The lost bodies, and how many emails had each when the scan began.
    bodies: BTreeMap<BodyDigest, u64>,
    emails: Vec<(MailboxId, u64)>,
    after: Option<Bytes>,
    is_complete: bool,
}

/// Keeps the lost messages of all copies up to date, until the node is stopped.
pub async fn run(node: Arc<CopyNode>) {
    let (mut running, mut pause) = (BTreeMap::<DatabaseId, Census>::new(), LOOK);
    while node.pause(pause).await {
        let mut earlier = std::mem::take(&mut running);
        for database in node.store.copies().into_keys() {
            let verdicts = node.bad_bodies.verdicts(database).into_iter();
            let lost =
                verdicts.filter(|(_, it)| *it == BodyVerdict::Lost).map(|(digest, _)| digest);
            let (lost, census) = (Vec::from_iter(lost), earlier.remove(&database));
            if lost.is_empty() {
                if census.is_some() {
                    node.bad_bodies.set_lost_messages(database, None);
                }
                continue;
            }
            let Some(copy) = node.store.copy(database) else { continue };
            let mut census = census.unwrap_or_default();
            let step = move || (census.step(View(&*copy.state().snapshot()), &lost), census);
            let Some((found, census)) = node.background(step).await else { return };
            match found {
                Ok(found) => {
                    node.bad_bodies.set_lost_messages(database, found);
                    running.insert(database, census);
                }
                Err(fault) => {
                    node.bad_bodies.set_lost_messages(database, None);
                    tracing::warn!(db = %database, %fault, "cannot find the messages with lost bodies");
                }
            }
        }
        let count: usize = running.values().map(|it| it.bodies.len() + it.emails.len()).sum();
        pause = match running.values().all(|census| census.is_complete) {
            true => node.paced(LOOK) + LOOK_EACH * count as u32,
            false => BREATH,
        };
    }
}

impl Census {
    /// Scans one page, or describes the emails that the scan has found as they are now.
    fn step(
        &mut self,
        view: View<'_>,
        lost: &[BodyDigest],
    ) -> Result<Option<LostMessages>, ReadFault> {
        if self.after.is_none() {
            let mut bodies = BTreeMap::new();
            for digest in lost {
                let body = query::get_body(&view, *digest)?;
                bodies.insert(*digest, body.map_or(0, |body| body.record.references));
            }
            if bodies != self.bodies {
                *self = Self { bodies, ..Self::default() };
            }
        }
        if self.is_complete {
            return self.describe(view).map(Some);
        }
        let is_lost = |digest: &BodyDigest| self.bodies.contains_key(digest);
        let page = query::emails_with_bodies(&view, is_lost, self.after.as_deref(), PAGE_ROWS)?;
        self.emails.extend(page.items);
        (self.is_complete, self.after) = (page.next.is_none(), page.next);
        self.is_complete.then(|| self.describe(view)).transpose()
    }

    fn describe(&self, view: View<'_>) -> Result<LostMessages, ReadFault> {
        let mut found = LostMessages::default();
        for email in &self.emails {
            let Some(owner) = query::body_owner(&view, *email)? else { continue };
            found.count += owner.places.len() as u64;
            let name = |(path, uid): &(String, u32)| {
                let path =
                    path.chars().take(PATH_CHARS).map(|it| if it.is_control() { '?' } else { it });
                format!("{} ({}, UID {uid})", owner.address, String::from_iter(path))
            };
            found.names.extend(owner.places.iter().take(NAMED - found.names.len()).map(name));
        }
        Ok(found)
    }
}

impl CopyNode {
    /// What this node's copy reports about its bodies; none if it has had no bad one, and its disk is sound.
    pub fn copy_damage(&self, database: DatabaseId) -> Option<api::CopyDamage> {
        let summary = self.bad_bodies.summary(database);
        let disk_failing = self.bad_bodies.has_disk_faults()
            && self.bad_bodies.is_failing(self.store.device_of(database), self.boottime());
        if summary == DamageSummary::default() && !disk_failing {
            return None;
        }
        let found = match summary.lost {
            0 => Some(LostMessages::default()),
            _ => self.bad_bodies.lost_messages(database),
        };
        Some(api::CopyDamage {
            unrepaired_bodies: summary.unrepaired,
            awaited_bodies: summary.awaited,
            lost_bodies: summary.lost,
            lost_messages: found.as_ref().map(|it| it.count),
            lost_names: found.unwrap_or_default().names,
            repairs: summary.repairs,
            fetched_bytes: summary.fetched_bytes,
            disk_failing,
        })
    }
}
