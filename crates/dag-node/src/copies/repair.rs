//! Repairs the bad bodies of this node's copies with the bytes of other copies.
//!
//! ```text
//!  any reader ─► the state notes the row ─► ledger ─► examine ─► ask the copies, then old copies and snapshots
//!                                             ▲                       │
//!                                             └── awaiting, lost ◄────┴─► verified by its hash ─► stored here
//! ```
//! A repair is local. It needs no log entry, changes no digest, and works on any copy while that copy serves and votes.

pub mod census;
mod draft;
pub mod ledger;
mod sources;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use active_manager::damage::{self, BodyVerdict};
use bytes::Bytes;
use dag_api::Problem;
use dag_types::{DatabaseId, Millis, NodeId, gap};
use mailbox::keys::{self, BodyDigest};
use replication::OpenCopy;
use storage::state::StateError;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::draft::{Draft, Examined};
use self::sources::Depth;
use crate::copies::CopyNode;
use crate::request::status;
use crate::store::machine::ReadFault;

const LOOK: Duration = Duration::from_millis(500);
/// The bodies that are repaired together. A client's read may have to wait for one batch.
const BATCH_BODIES: usize = 64;
const BATCH_BYTES: u64 = 8 << 20;
/// The other nodes are not asked about the same body more often than this.
const ASK_AGAIN: Millis = Millis(5_000);
/// The same if nothing suggests that their answer has changed.
const ASK_AGAIN_IDLY: Millis = Millis(600_000);
/// The bodies that are still bad, in the node's root.
const FILE: &str = "bad-bodies";

/// The verdict on each body.
pub type Verdicts = BTreeMap<BodyDigest, BodyVerdict>;

/// Who waits for a repair.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    Reader,
    Background,
}

/// Repairs what the readers of all copies have found, until the node is stopped.
pub async fn run(node: Arc<CopyNode>) {
    match node.store.read_record(FILE) {
        Ok(saved) => node.bad_bodies.restore(saved.unwrap_or_default()),
        Err(error) => tracing::warn!(%error, "cannot read the list of damaged bodies"),
    }
    let mut pause = Duration::ZERO;
    while node.pause(pause).await {
        pause = node.paced(LOOK);
        for (database, copy) in node.store.copies() {
            collect(&node, database, &copy);
            drop(copy);
            let due = node.bad_bodies.due(database, node.boottime(), BATCH_BODIES);
            if !due.is_empty() {
                match repair(&node, database, due, Urgency::Background).await {
                    Ok(_) if node.bad_bodies.unexamined(database) > 0 => pause = Duration::ZERO,
                    Ok(_) => {}
                    Err(problem) => {
                        tracing::warn!(db = %database, %problem, "failed to repair message bodies");
                    }
                }
            }
            if node.bad_bodies.take_unflushed(database) {
                node.store.flush(database, Box::new(drop));
            }
        }
        save(&node).await;
    }
}

/// Moves what the readers of a copy have found into the ledger.
pub(super) fn collect(node: &CopyNode, database: DatabaseId, copy: &OpenCopy) {
    let Ok(group) = node.group(database) else { return };
    let found = copy.state().take_damage();
    node.bad_bodies.note(database, found.rows);
    if found.has_cut_file {
        node.scrubs.built(group.replica());
    }
}

/// After a failure, the next scrub finds the bodies again.
async fn save(node: &Arc<CopyNode>) {
    let has_copy = |database| {
        let holds = |record: &active_manager::control::DatabaseRecord| {
            record.replica_on(node.id()).is_some()
        };
        node.control().is_none_or(|state| state.database(database).is_some_and(holds))
    };
    let Some(saved) = node.bad_bodies.take_unsaved(has_copy) else { return };
    let saving = node.clone();
    if let Some(Err(error)) = node.blocking(move || saving.store.write_record(FILE, &saved)).await {
        tracing::warn!(%error, "failed to save the list of damaged bodies");
    }
}

impl CopyNode {
    /// Asks the other nodes again for every body that this copy has found bad.
    pub async fn repair_all_bodies(
        self: &Arc<Self>,
        database: DatabaseId,
        deadline: Instant,
    ) -> Result<Verdicts, Problem> {
        collect(self, database, &*copy_of(self, database)?);
        self.bad_bodies.expire_verdicts(database);
        let rows = self.bad_bodies.all(database).into_iter().map(|digest| keys::body(&digest, 0));
        self.repair_bodies(database, rows, deadline).await
    }

    /// Repairs the bodies to which these rows belong. Every view of the copy can then read those that are
    /// [`BodyVerdict::Whole`]. The work continues after the deadline, so that a retry finds it done.
    pub async fn repair_bodies(
        self: &Arc<Self>,
        database: DatabaseId,
        rows: impl IntoIterator<Item = Bytes>,
        deadline: Instant,
    ) -> Result<Verdicts, Problem> {
        let digests: BTreeSet<_> = rows.into_iter().filter_map(|it| keys::body_of(&it)).collect();
        let (node, (done, verdicts)) = (self.clone(), oneshot::channel());
        self.spawn(async move {
            let digests = digests.into_iter().collect();
            drop(done.send(repair(&node, database, digests, Urgency::Reader).await));
        });
        match tokio::time::timeout_at(deadline, verdicts).await {
            Ok(verdicts) => verdicts.unwrap_or_else(|_| Err(status::shutting_down())),
            Err(_) => Err(status::repairing(database)),
        }
    }
}

/// Replaces the unreadable rows of lost bodies with gaps, so that an erasure can delete the files that they are in.
pub(super) async fn abandon_lost(
    node: &Arc<CopyNode>,
    database: DatabaseId,
) -> Result<(), Problem> {
    collect(node, database, &*copy_of(node, database)?);
    let verdicts = repair(node, database, node.bad_bodies.all(database), Urgency::Reader).await?;
    for (digest, _) in verdicts.into_iter().filter(|(_, it)| *it == BodyVerdict::Lost) {
        on_copy(node, database, move |copy| {
            let state = copy.state();
            if let Examined::Bad(draft) = Draft::examine(&*state.snapshot(), digest)? {
                for key in draft.unreadable_rows() {
                    state.mend_body(key.clone(), gap::value(key))?;
                }
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn repair(
    node: &Arc<CopyNode>,
    database: DatabaseId,
    digests: Vec<BodyDigest>,
    urgency: Urgency,
) -> Result<Verdicts, Problem> {
    let (mut waiting, mut verdicts) = (VecDeque::from(digests), Verdicts::new());
    while !waiting.is_empty() {
        let turn = node.bad_bodies.turn(database);
        let _turn = turn.lock().await;
        let examined;
        (examined, waiting) = on_copy(node, database, |copy| examine(copy, waiting)).await?;
        let (mut drafts, now) = (Vec::new(), node.boottime());
        for (digest, found) in examined {
            let verdict = match found {
                Examined::Settled(verdict) => {
                    node.bad_bodies.forget(database, &digest);
                    verdict
                }
                Examined::Incomplete => {
                    node.bad_bodies.postpone(database, digest, now);
                    BodyVerdict::Awaiting(Vec::new())
                }
                Examined::Bad(draft) => {
                    let disk = node.store.device_of(database);
                    let last = node.bad_bodies.confirm(database, disk, &draft, now);
                    let is_current = |(verdict, asked): &(BodyVerdict, Millis)| {
                        now.saturating_sub(*asked) < patience(node, database, verdict, urgency)
                    };
                    let Some((verdict, _)) = last.filter(is_current) else {
                        drafts.push(draft);
                        continue;
                    };
                    verdict
                }
            };
            verdicts.insert(digest, verdict);
        }
        verdicts.extend(fetch(node, database, drafts).await?);
    }
    Ok(verdicts)
}

type Examination = (Vec<(BodyDigest, Examined)>, VecDeque<BodyDigest>);

/// Reads the first batch of these bodies, and returns the others too.
fn examine(copy: &OpenCopy, mut waiting: VecDeque<BodyDigest>) -> Result<Examination, ReadFault> {
    let (view, mut examined, mut bytes) = (copy.state().snapshot(), Vec::new(), 0);
    while examined.len() < BATCH_BODIES
        && bytes < BATCH_BYTES
        && let Some(digest) = waiting.pop_front()
    {
        let found = Draft::examine(&*view, digest)?;
        if let Examined::Bad(draft) = &found {
            bytes += draft.body.record.size;
        }
        examined.push((digest, found));
    }
    Ok((examined, waiting))
}

/// How long a verdict stands before the other nodes are asked again.
fn patience(
    node: &CopyNode,
    database: DatabaseId,
    verdict: &BodyVerdict,
    urgency: Urgency,
) -> Millis {
    let holders = node.control().map(|state| damage::holders(&state, database));
    let has_changed = |awaited: &NodeId| {
        sources::responds(node, *awaited) || holders.iter().any(|it| !it.contains(awaited))
    };
    match verdict {
        BodyVerdict::Awaiting(nodes) if nodes.iter().any(has_changed) => ASK_AGAIN,
        _ if urgency == Urgency::Reader => ASK_AGAIN,
        _ => ASK_AGAIN_IDLY,
    }
}

/// Asks one node after the other, so that a body normally crosses the network once.
async fn fetch(
    node: &Arc<CopyNode>,
    database: DatabaseId,
    mut drafts: Vec<Draft>,
) -> Result<Verdicts, Problem> {
    let (mut verdicts, mut answered) = (Verdicts::new(), BTreeSet::new());
    let state = node.control_state()?;
    for (source, depth) in sources::in_order(node, &state, database) {
        if drafts.is_empty() {
            break;
        }
        let keys = drafts.iter().flat_map(Draft::wanted_rows).collect();
        let answer = sources::ask(node, source, database, keys, depth).await;
        if answer.is_final && depth == Depth::Everything {
            answered.insert(source);
        }
        let bytes = answer.rows.values().map(|value| value.len() as u64).sum();
        node.bad_bodies.count_fetched(database, if source == node.id() { 0 } else { bytes });
        let stored;
        (stored, drafts) = on_copy(node, database, |copy| store(copy, drafts, answer.rows)).await?;
        for (digest, detail) in stored {
            tracing::warn!(db = %database, peer = %source, detail, "repaired a damaged message body");
            node.bad_bodies.repaired(database, digest);
            verdicts.insert(digest, BodyVerdict::Whole);
        }
    }
    let verdict = damage::without_source(&state, database, &answered);
    for Draft { body, detail, .. } in drafts {
        if node.bad_bodies.decide(database, body.digest, &verdict, node.boottime()) {
            tracing::error!(db = %database, ?verdict, detail, "cannot repair a message body");
        }
        verdicts.insert(body.digest, verdict.clone());
    }
    Ok(verdicts)
}

type Stored = (Vec<(BodyDigest, String)>, Vec<Draft>);

/// Stores the bodies that these rows complete. Returns them with what was wrong, and the others.
fn store(
    copy: &OpenCopy,
    drafts: Vec<Draft>,
    rows: BTreeMap<Bytes, Bytes>,
) -> Result<Stored, ReadFault> {
    let (state, mut stored, mut open) = (copy.state(), Vec::new(), Vec::new());
    for mut draft in drafts {
        let Some(verified) = draft.complete_with(&rows) else {
            open.push(draft);
            continue;
        };
        for (key, value) in verified {
            state.mend_body(key, value)?;
        }
        stored.push((draft.body.digest, draft.detail));
    }
    Ok((stored, open))
}

fn copy_of(node: &CopyNode, database: DatabaseId) -> Result<Arc<OpenCopy>, Problem> {
    node.store.copy(database).ok_or_else(|| status::not_active(database, node.hint(database)))
}

/// Works on a thread that may wait for the disk. Damaged rows fail the copy, as they do for any reader.
async fn on_copy<T: Send + 'static>(
    node: &Arc<CopyNode>,
    database: DatabaseId,
    work: impl FnOnce(&OpenCopy) -> Result<T, ReadFault> + Send + 'static,
) -> Result<T, Problem> {
    let copy = copy_of(node, database)?;
    node.blocking(move || work(&copy)).await.ok_or_else(status::shutting_down)?.map_err(|fault| {
        if let ReadFault::Store(StateError::Damaged { .. }) = &fault {
            node.fail_copy(database, &fault.to_string());
        }
        status::fault(&fault, database)
    })
}
