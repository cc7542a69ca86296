//! What a group does by itself: tell of its role, mount when it leads or hand over, let the log be
//! purged.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dag_format::envelope::{Body, Envelope};
use dag_format::links;
use dag_types::Candidacy;
use openraft::AsyncRuntime;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::time::Instant;

use super::{Instance, RaftGroup, Serving, TransferError};
use crate::event::{Event, Role};
use crate::types::{Reply, Types, log_id};

/// How long a mount that was not possible is not tried again.
const MOUNT_PAUSE: Duration = Duration::from_millis(10);

/// How long a hand-over that was not possible is not tried again.
pub(super) const HAND_OVER_PAUSE: Duration = Duration::from_millis(200);
/// How long another copy may take to get what it lacks before the next one is asked.
pub(super) const LEVEL: Duration = Duration::from_secs(1);

/// Between the steps of a purge that somebody waits for.
const URGENT_PURGE_PAUSE: Duration = Duration::from_millis(20);

/// What was told last.
struct Told {
    role: (Role, u64),
    serving: Option<Serving>,
    /// The term of the last mount.
    mounted_in: u64,
}

pub(super) async fn run<R: AsyncRuntime>(group: RaftGroup<R>) {
    let stop = group.inner.stop.clone();
    let mut told = Told { role: (Role::Stopped, 0), serving: None, mounted_in: 0 };
    let mut purge_at = Instant::now();
    let mut watched = Watched(None);
    loop {
        watched.follow(&group);
        group.look(&mut told).await;
        let is_urgent = group.must_purge().is_some();
        if is_urgent || Instant::now() >= purge_at {
            group.let_purge().await;
            group.inner.copy.expire_kept();
            let pause =
                if is_urgent { URGENT_PURGE_PAUSE } else { group.inner.options.purge.interval };
            // The timers of all groups fire together, so that an idle node wakes once.
            let (now, epoch) = (Instant::now(), group.inner.link.peers.epoch);
            let begun = (now - epoch).as_nanos() % pause.as_nanos();
            purge_at = now + pause - Duration::from_nanos(begun as u64);
        }
        tokio::select! {
            () = stop.cancelled() => break,
            () = watched.changed(&group) => {}
            () = group.inner.wake.notified() => {}
            () = tokio::time::sleep_until(purge_at) => {}
        }
    }
    if told.serving.is_some() {
        group.tell(Event::Dismounted { why: "its group is stopped" });
    }
}

/// What openraft publishes of the instance that runs now.
///
/// The receiver is kept from one look to the next: it remembers what it has seen, and a fresh one
/// would find something new at once and for ever.
struct Watched<R: AsyncRuntime>(Option<Watch<R>>);

struct Watch<R: AsyncRuntime> {
    instance: Arc<Instance<R>>,
    metrics: ServerMetrics<R>,
    seen: RaftServerMetrics<Types<R>>,
}

type ServerMetrics<R> = WatchReceiverOf<Types<R>, RaftServerMetrics<Types<R>>>;

/// The metrics without the time of the leader's last request, which changes with every entry.
fn role_and_members<R: AsyncRuntime>(metrics: &ServerMetrics<R>) -> RaftServerMetrics<Types<R>> {
    let mut metrics = metrics.borrow_watched().clone();
    metrics.last_leader_contact = None;
    metrics
}

impl<R: AsyncRuntime> Watched<R> {
    /// Turns to the instance that runs now.
    fn follow(&mut self, group: &RaftGroup<R>) {
        let runs = group.instance();
        let same = match (&self.0, &runs) {
            (Some(watch), Some(runs)) => Arc::ptr_eq(&watch.instance, runs),
            (None, None) => true,
            _ => false,
        };
        if !same {
            self.0 = runs.map(|instance| {
                let metrics = instance.raft.server_metrics();
                Watch { instance, seen: role_and_members(&metrics), metrics }
            });
        }
    }

    /// Resolves when role, term or members changed. Cancel-safe.
    async fn changed(&mut self, group: &RaftGroup<R>) {
        if let Some(Watch { metrics, seen, .. }) = &mut self.0 {
            while metrics.changed().await.is_ok() {
                let latest = role_and_members(metrics);
                if latest != *seen {
                    *seen = latest;
                    return;
                }
            }
        }
        // There is no instance, or it ended by itself: a fault, which is noted once.
        group.note_fatal();
        std::future::pending().await
    }
}

impl<R: AsyncRuntime> RaftGroup<R> {
    fn note_fatal(&self) {
        let Some(instance) = self.instance() else { return };
        let state = instance.metrics.borrow_watched().running_state.clone();
        if let Err(fatal) = state {
            self.inner.fault.note(&fatal.to_string());
        }
    }

    /// Tells what changed, and mounts where that is due.
    async fn look(&self, told: &mut Told) {
        self.note_fatal();
        if self.inner.fault.reason().is_some() {
            // A Failed copy neither votes nor leads nor counts.
            let _turn = self.inner.replacing.lock().await;
            self.stop_instance().await;
        }
        self.tell_role(told);
        self.tell_serving(told);
        if self.spec().log_only {
            return self.pass_on().await;
        }
        let Some(term) = self.mount_due() else { return };
        let stays = self.was_mounted_in(term)
            || match self.inner.link.is_candidate() {
                true => !self.handed_to_nearer().await,
                false => self.is_left_alone().await,
            };
        if stays {
            self.mount(term).await;
            self.tell_serving(told);
        }
    }

    /// Hands a database over that this copy won in another site than that of the lost one, because its log was
    /// greater, where a copy of that site answers. It does so at once or not at all: clients wait.
    async fn handed_to_nearer(&self) -> bool {
        let now = Instant::now();
        let Some(lost) = self.inner.copy.mounted() else { return false };
        let nearer: Vec<_> = {
            let standing = self.inner.link.standing();
            if standing.chosen_by(self.inner.link.now()).is_some() {
                return false;
            }
            standing.order().nearer(self.inner.node, lost.node).collect()
        };
        let patience = Duration::from_millis(self.inner.link.timeouts.get().election_min);
        for follower in self.status().followers {
            if !nearer.contains(&follower.node) {
                continue;
            }
            let replica = follower.replica;
            match self.transfer(replica, now + patience).await {
                Ok(()) => {
                    tracing::info!(db = %self.spec().database, %replica, "handed over: it is in the site of the lost copy");
                    return true;
                }
                Err(TransferError::NotLeader(_) | TransferError::Repaired { .. }) => return true,
                Err(error) => {
                    tracing::debug!(db = %self.spec().database, %replica, %error, "not handed over");
                }
            }
        }
        false
    }

    /// It was mounted in this term already, and keeps what it has when policies or the lineage change.
    fn was_mounted_in(&self, term: u64) -> bool {
        let mounted = self.inner.copy.mounted();
        mounted.is_some_and(|it| it.at.term == term && it.node == self.inner.node)
    }

    /// Hands over what this copy leads only for others. True where it is to be mounted itself: nobody
    /// else may lead, and it stands in need.
    async fn is_left_alone(&self) -> bool {
        let status = self.status();
        let mut others: Vec<_> =
            status.followers.iter().map(|it| (it.matched, it.replica)).collect();
        others.sort_unstable_by(|one, next| next.cmp(one));
        for (_, other) in others {
            match self.transfer(other, Instant::now() + LEVEL).await {
                Ok(()) => {
                    tracing::info!(db = %status.database, replica = %other, "handed over: this copy must not be active");
                    return false;
                }
                Err(TransferError::NotLeader(_) | TransferError::Repaired { .. }) => return false,
                Err(error) => {
                    tracing::debug!(db = %status.database, replica = %other, %error, "not handed over");
                }
            }
        }
        let alone = self.inner.link.standing().candidacy() == Candidacy::InNeed;
        if !alone {
            self.wake_after(HAND_OVER_PAUSE);
        }
        alone
    }

    fn tell_role(&self, told: &mut Told) {
        let now = self.role();
        if told.role != now {
            if let (Role::Leader, term) = std::mem::replace(&mut told.role, now) {
                self.inner.link.followers.fail_reads(term);
            }
            self.tell(Event::Role { role: now.0, term: now.1 });
        }
    }

    fn tell_serving(&self, told: &mut Told) {
        let now = self.serves();
        if told.serving == now {
            return;
        }
        if told.serving.is_some() {
            self.tell(Event::Dismounted { why: self.why_dismounted() });
        }
        told.serving = now;
        if let (Some(_), Some(mounted)) = (now, self.inner.copy.mounted()) {
            self.tell(Event::Mounted(mounted));
            if told.mounted_in != mounted.at.term {
                let (db, lineage) = (self.inner.spec.database, mounted.lineage);
                let (term, index) = (mounted.at.term, mounted.at.index);
                tracing::info!(%db, term, index, %lineage, "mounted");
                told.mounted_in = term;
                self.tell_failover(term);
            }
        }
    }

    /// What keeps it from serving as it did.
    fn why_dismounted(&self) -> &'static str {
        let inner = &*self.inner;
        if inner.fault.reason().is_some() {
            "the copy has failed"
        } else if !self.gate_is_open() {
            "the node's gate is closed"
        } else if self.leading().is_none() {
            "it is no longer the leader"
        } else if !inner.may_mount.load(Ordering::SeqCst) {
            "it may not be mounted here"
        } else {
            "its mount is of an older term or lineage"
        }
    }

    /// The term to mount in: this copy leads in it, may serve, and does not yet.
    fn mount_due(&self) -> Option<u64> {
        let inner = &*self.inner;
        let allowed = inner.may_mount.load(Ordering::SeqCst) && self.gate_is_open();
        if !inner.needs_mount || !allowed {
            return None;
        }
        self.leading().filter(|term| self.mounted_in(*term).is_none())
    }

    /// Proposes the mount of this term. Where it cannot be done now, the next look tries again.
    async fn mount(&self, term: u64) {
        let inner = &*self.inner;
        let chain = inner.registry.chain();
        let (lineage, links) = (chain.last(), links::beside(&chain));
        let envelope = Envelope { lineage, body: Body::Mount { node: inner.node, term, links } };
        let patience = Duration::from_millis(inner.link.timeouts.get().election_max);
        let write = async {
            let _ = tokio::time::timeout(patience, self.await_first_response(term)).await;
            self.write(envelope.encode(), term, Instant::now() + patience).await
        };
        let proposed = tokio::select! {
            () = inner.stop.cancelled() => return,
            proposed = write => proposed,
        };
        match proposed {
            // It is logged when the copy begins to serve, which can also be after this call has timed out.
            Ok((_, Reply::Mounted(_))) => {}
            Ok((at, reply)) => {
                let (term, index) = (at.term, at.index);
                tracing::warn!(db = %inner.spec.database, term, index, ?reply, "not mounted");
                self.wake_after(MOUNT_PAUSE);
            }
            Err(error) => {
                tracing::debug!(db = %inner.spec.database, %error, "not mounted yet");
                self.wake_after(Duration::from_millis(inner.link.timeouts.get().heartbeat));
            }
        }
    }

    /// openraft accepts no write before a majority has responded to a new leader.
    async fn await_first_response(&self, term: u64) {
        let Some(mut metrics) = self.instance().map(|it| it.raft.metrics()) else { return };
        while metrics.borrow_watched().last_quorum_acked.is_none() {
            if self.leading() != Some(term) || metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Tells that this copy took over from another one that was lost or sick.
    fn tell_failover(&self, term: u64) {
        let Some(lost) = self.inner.copy.mounted_before().map(|lost| lost.node) else { return };
        let now = Instant::now();
        let (chosen_by, silence) = {
            let standing = self.inner.link.standing();
            (standing.chosen_by(self.inner.link.now()), standing.silence(now))
        };
        let ailment = self.complaint_of(lost);
        if lost != self.inner.node && (chosen_by != Some(lost) || ailment.is_some()) {
            self.tell(Event::TookOver { from: lost, term, silence, ailment });
        }
    }

    pub(super) fn wake_after(&self, pause: Duration) {
        let wake = self.inner.wake.clone();
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            wake.notify_one();
        });
    }

    /// Lets openraft purge what is on disk in the state and no follower needs.
    ///
    /// Two steps, each when the one before has arrived: openraft is told which position is on disk
    /// (a "snapshot"), then up to where to purge.
    async fn let_purge(&self) {
        let Some(instance) = self.instance() else { return };
        let unreadable = self.inner.fault.unreadable();
        if unreadable > self.inner.copy.flushed().map(|at| at.index) {
            self.flush_now().await;
        }
        let upto =
            if self.spec().log_only { self.flush_released().await } else { self.purge_upto() };
        let Some(upto) = upto else { return };
        let metrics = instance.raft.metrics().borrow_watched().clone();
        let index = |at: &Option<_>| at.as_ref().map(|at| log_id(at).index);
        if index(&metrics.purged) >= Some(upto) {
            return;
        }
        let told = if index(&metrics.snapshot) < Some(upto) {
            instance.raft.trigger().snapshot().await
        } else {
            instance.raft.trigger().purge_log(upto).await
        };
        if let Err(fatal) = told {
            tracing::debug!(%fatal, "the instance ended");
        }
    }
}
