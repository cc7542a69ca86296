//! Up to when the copies here surely have everything that was acknowledged. `active_manager::mark` says why that
//! is so; here stand the questions and the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::mark::{self, Mark, Questions, Whole, confirmed_ago};
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, Generation, LogId, Millis, NodeId};
use prost::Message as _;
use replication::{GroupStatus, Role};
use storage::disk::{Disk, read_whole};
use storage::log::CopyLog;
use tokio::time::Instant;

use crate::cluster::Member;
use crate::copies::CopyNode;
use crate::store::Store;

const FILE: &str = "marks";

#[derive(Clone, PartialEq, prost::Message)]
struct SavedMarks {
    #[prost(message, repeated, tag = "1")]
    marks: Vec<api::CopyMark>,
}

fn read(mark: &api::CopyMark) -> Option<(DatabaseId, Mark)> {
    let (asked, end) = (Millis(mark.asked_ms), mark.end?.into());
    Some((DatabaseId(mark.database_id), Mark { asked, end }))
}

fn written(database: DatabaseId, Mark { asked, end }: Mark) -> api::CopyMark {
    api::CopyMark { database_id: database.0, asked_ms: asked.0, end: Some(end.into()) }
}

/// What is known of the copies here, and what others asked.
#[derive(Debug, Default)]
pub struct Marks(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    questions: Questions,
    copies: BTreeMap<DatabaseId, Whole>,
    /// The groups that were led here, and until when that list is used. One that is missing only gives no mark.
    led: (Vec<DatabaseId>, Millis),
    /// As on the disk, by the wall clock: what counts after a start, until a leader is heard.
    saved: BTreeMap<DatabaseId, Mark>,
    /// As last written to the disk. A copy that is closed keeps its mark here.
    written: BTreeMap<DatabaseId, Mark>,
}

impl Marks {
    /// What a node knew before this start. Where that cannot be read, nothing is known.
    pub fn of(store: &Store) -> Self {
        let file = store.read_record::<SavedMarks>(FILE).ok().flatten().unwrap_or_default();
        let saved: BTreeMap<DatabaseId, Mark> = file.marks.iter().filter_map(read).collect();
        Self(Mutex::new(Known { written: saved.clone(), saved, ..Known::default() }))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().expect("no panic while it is held")
    }
}

/// The time before which a stopped node's copy has every acknowledged change, by the marks in its data directory.
pub fn saved_whole_until(
    disk: &dyn Disk,
    root: &Path,
    database: DatabaseId,
    log: &CopyLog,
) -> Option<Millis> {
    let framed = read_whole(disk, &root.join(FILE)).ok()?.into();
    let payload = dag_format::value::payload(FILE.as_bytes(), &framed).ok()?;
    let saved = SavedMarks::decode(payload).ok()?;
    let (_, mark) = saved.marks.iter().filter_map(read).find(|(id, _)| *id == database)?;
    has(log)(mark.end).then_some(mark.asked)
}

/// Whether an entry is durable in a log, or all that was agreed to up to there.
fn has(log: &CopyLog) -> impl Fn(LogId) -> bool + Copy + '_ {
    |entry| {
        let index = |at: Option<LogId>| at.map(|at| at.index);
        let (durable, committed) = (index(log.bounds().durable), index(log.committed()));
        // Another generation has other entries under the same index.
        let generation = |id: LogId| Generation::of_term(id.term);
        log.bounds().last.map(generation) == Some(generation(entry))
            && mark::has(entry, log.id_at(entry.index), durable, committed)
    }
}

/// When a majority surely followed this leader last, by its node's clock.
fn confirmed(status: &GroupStatus, now: Millis) -> Option<Millis> {
    if status.role != Role::Leader || status.joint || status.fenced {
        return None;
    }
    let voters = status.members.iter().filter(|member| member.voter);
    let silent = voters.map(|voter| match voter.replica == status.replica {
        true => Some(Millis(0)),
        false => {
            let known = status.followers.iter().find(|known| known.replica == voter.replica);
            known.and_then(|known| known.silent_ms).map(Millis)
        }
    });
    // The clock of Raft counts whole milliseconds, too.
    confirmed_ago(silent).map(|ago| now.saturating_sub(ago + Millis(1)))
}

/// How often leaders are asked: what a lost site can have taken with it is counted from there.
const INTERVAL: Duration = Duration::from_millis(250);

/// Asks the nodes that lead copies of this one's groups, until the node is stopped.
pub async fn collect(node: Arc<CopyNode>) {
    let (mut leaders, mut next_scan) = (BTreeSet::new(), Instant::now());
    while node.pause(INTERVAL).await {
        let Ok(member) = node.member() else { continue };
        if Instant::now() >= next_scan {
            (leaders, next_scan) =
                (other_leaders(&node, member), Instant::now() + node.paced(INTERVAL));
        }
        let asking = leaders.iter().map(|&leader| {
            let request = api::ListCopiesRequest {
                asking_node: node.id().0,
                sent_ms: node.boottime().0,
                only_marks: true,
                ..api::ListCopiesRequest::default()
            };
            node.ask(leader, request, INTERVAL)
        });
        for word in futures::future::join_all(asking).await.into_iter().flatten() {
            node.hear_marks(&word.answer.marks);
        }
    }
}

fn other_leaders(node: &CopyNode, member: &Member) -> BTreeSet<NodeId> {
    let groups = member.registry.groups().into_iter();
    let mail = groups.filter(|it| it.spec().database != DatabaseId::CONTROL && !it.spec().log_only);
    mail.filter_map(|group| Some(group.leader()?.node)).filter(|it| *it != node.id()).collect()
}

impl CopyNode {
    /// What the active copies here can say to the copies of a node that asks; `sent`: when it did, by its clock.
    pub fn marks_for(&self, member: &Member, asking: NodeId, sent: Millis) -> Vec<api::CopyMark> {
        if sent == Millis(0) {
            return Vec::new();
        }
        let now = self.boottime();
        let mut known = self.marks.known();
        known.questions.hear(asking, now, sent);
        if now >= known.led.1 {
            let led = member.registry.groups().into_iter().filter(|it| it.role().0 == Role::Leader);
            let kept = Millis((self.paced(INTERVAL) - INTERVAL).as_millis() as u64);
            known.led = (led.map(|group| group.spec().database).collect(), now + kept);
        }
        let led = known.led.0.iter().filter_map(|database| member.registry.get(*database));
        let mark = |status: GroupStatus| {
            status.members.iter().find(|member| member.node == asking)?;
            let asked = known.questions.confirmed(asking, confirmed(&status, now)?)?;
            Some(written(status.database, Mark { asked, end: status.last? }))
        };
        led.map(|group| group.status()).filter_map(mark).collect()
    }

    /// Takes in what the leaders on another node say to the copies here.
    pub fn hear_marks(&self, marks: &[api::CopyMark]) {
        for (database, mark) in marks.iter().filter_map(read) {
            let Some(copy) = self.store.copy(database) else { continue };
            self.marks.known().copies.entry(database).or_default().hear(mark, has(copy.log()));
        }
    }

    /// Up to when the copy of a database here surely has everything that was acknowledged: by the wall clock as
    /// it goes now, with the entry that this rests on.
    pub fn whole_until(&self, status: &GroupStatus, log: &CopyLog) -> Option<api::WholeUntil> {
        let now = self.boottime();
        let led = confirmed(status, now).zip(status.last);
        let led = led.map(|(asked, end)| Mark { asked, end });
        let mut known = self.marks.known();
        let saved = known.saved.get(&status.database).copied().filter(|saved| has(log)(saved.end));
        let whole = known.copies.entry(status.database).or_default();
        // It still counts when this copy leads no more.
        led.into_iter().for_each(|led| whole.hear(led, has(log)));
        let newest = [led, whole.known(has(log))].into_iter().flatten().max_by_key(|it| it.asked);
        let (end, ago) = match (newest, saved) {
            (Some(mark), _) => (mark.end, now.saturating_sub(mark.asked)),
            (None, saved) => {
                (saved?.end, self.wall().saturating_sub(saved?.asked).max(self.running()))
            }
        };
        let time_ms = self.wall().saturating_sub(ago).0;
        Some(api::WholeUntil { time_ms, entry: Some(end.into()), ago_ms: ago.0 })
    }

    /// The Unix time before which a closed copy has everything that its generation acknowledged.
    pub fn closed_whole_until(&self, database: DatabaseId, log: &CopyLog) -> Option<Millis> {
        let known = self.marks.known();
        let heard = known.copies.get(&database).and_then(|whole| whole.known(has(log)));
        let ago = heard.map(|mark| self.boottime().saturating_sub(mark.asked));
        let written = known.written.get(&database).filter(|mark| has(log)(mark.end));
        ago.map(|ago| self.wall().saturating_sub(ago)).or(written.map(|mark| mark.asked))
    }

    /// The Unix time at which this node's copy of a generation was last known to be whole, even if it has failed since.
    pub fn last_whole_at(&self, database: DatabaseId, generation: Generation) -> Option<Millis> {
        let mark = *self.marks.known().written.get(&database)?;
        (Generation::of_term(mark.end.term) == generation).then_some(mark.asked)
    }

    /// Writes down up to when the copies here are whole, where other nodes could be lost; blocks.
    pub fn save_marks(&self) -> std::io::Result<()> {
        let state = self.control().filter(|state| state.nodes.len() > 1);
        let (Some(state), Ok(member)) = (state, self.member()) else { return Ok(()) };
        let mut marks = self.marks.known().written.clone();
        marks.extend(member.registry.status().iter().filter_map(|status| {
            let whole = self.whole_until(status, self.store.copy(status.database)?.log())?;
            Some((status.database, Mark { asked: Millis(whole.time_ms), end: whole.entry?.into() }))
        }));
        marks.retain(|id, _| *id != DatabaseId::CONTROL && state.database(*id).is_some());
        if marks.is_empty() {
            return Ok(());
        }
        self.marks.known().written.clone_from(&marks);
        let marks = marks.into_iter().map(|(database, mark)| written(database, mark)).collect();
        self.store.write_record(FILE, &SavedMarks { marks })
    }
}
