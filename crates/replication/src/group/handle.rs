//! The group as others hold it: a plain type, whatever runtime its Raft runs on.
//!
//! openraft is generic over its runtime, and what is generic is compiled once more in every crate
//! that makes use of it. So the type of the runtime ends here, behind a table of functions: openraft
//! is compiled once for tokio in this crate, and once where a simulation brings its own runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use dag_types::fitness::DiskCondition;
use dag_types::pairing::{Order, Policy};
use dag_types::{CampaignOrder, Candidacy, LogId, ReplicaId};
use futures::future::BoxFuture;
use openraft::AsyncRuntime;
use storage::state::StateRead;
use tokio::time::Instant;

use super::{
    Committed, Confirmed, GroupSpec, GroupStatus, InitializeError, LeaderHint, MembersError,
    NotActive, ProposeError, RaftGroup, ReadError, Serving, StartError, TransferError, Unconfirmed,
    WitnessStatus,
};
use crate::command::Command;
use crate::event::Role;
use crate::machine::MachineFault;
use crate::pinned::{PinnedView, PinnedViews};
use crate::state_machine::DigestAt;
use crate::types::Member;

/// A handle to a copy's group. Clones are the same group.
///
/// Its [calls](GroupCalls) may be made from any task of the runtime that the [`Registry`](crate::Registry) was
/// made for.
#[derive(Clone)]
pub struct Group(Arc<dyn GroupCalls>);

type Members = BTreeMap<ReplicaId, Member>;
type Replicas = BTreeSet<ReplicaId>;
type Future<'a, T, E> = BoxFuture<'a, Result<T, E>>;

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Group").field(&self.spec()).finish()
    }
}

impl Group {
    /// The copy's id.
    pub fn replica(&self) -> ReplicaId {
        self.spec().replica
    }

    /// Proposes a command, and waits until it is applied.
    ///
    /// `Ok` means: committed, applied, in two sites if [the policy](GroupCalls::set_pairing) demands it, and this copy still serves under what it served before.
    pub async fn propose(
        &self,
        command: impl Into<Command>,
        deadline: Instant,
    ) -> Result<Committed, ProposeError> {
        self.propose_command(command.into(), deadline).await
    }

    /// Waits until a read from [`GroupCalls::view`] is linearizable; gives the position that the view
    /// will at least have.
    pub async fn read_barrier(&self, deadline: Instant) -> Result<LogId, ReadError> {
        self.confirm_read(deadline).await.map(|read| read.at)
    }

    /// The same for an answer that leaves later: what is given is shown to [`GroupCalls::still_read`]
    /// right before.
    pub async fn confirm_read(&self, deadline: Instant) -> Result<Confirmed, ReadError> {
        self.finish_read(self.begin_read(deadline).await?).await
    }

    /// Sets the whole membership: who is not in `members` leaves, the `voters` among them vote.
    /// Copies that are new join as learners; call again with them as voters when they caught up.
    pub async fn change_members(
        &self,
        members: &Members,
        voters: &Replicas,
        deadline: Instant,
    ) -> Result<(), MembersError> {
        self.add_learners(members, deadline).await?;
        self.change_voters(voters, deadline).await?;
        let leaves = |replica: &ReplicaId| !members.contains_key(replica);
        let status = self.status();
        let gone: Replicas =
            status.members.iter().map(|member| member.replica).filter(leaves).collect();
        if gone.is_empty() { Ok(()) } else { self.remove_learners(&gone, deadline).await }
    }
}

impl Deref for Group {
    type Target = dyn GroupCalls;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl<R: AsyncRuntime> From<RaftGroup<R>> for Group {
    fn from(group: RaftGroup<R>) -> Self {
        Self(Arc::new(group))
    }
}

/// The calls of a [`Group`], without the type of its runtime.
pub trait GroupCalls: Send + Sync {
    /// Which copy this is.
    fn spec(&self) -> GroupSpec;

    /// The end of this copy's log, durable or not.
    fn last(&self) -> Option<LogId>;

    /// The state as it is now, unchanged by what is applied later. Linearizable after
    /// [`Group::read_barrier`], else as old as this copy is behind. A view that is taken while a
    /// snapshot replaces the state gives errors; it never happens on a copy that serves. Views are
    /// held briefly, because a snapshot waits for them.
    fn view(&self) -> Arc<dyn StateRead>;

    /// Like [`GroupCalls::view`], but each read sees what has been applied by then. Use it to read single rows on
    /// the path of a write: a view moves the pending rows into the engine, which undoes the batching of writes.
    fn latest(&self) -> Arc<dyn StateRead>;

    /// The state as it was where the mark at this index was applied. Copies keep it for a while at a
    /// mark whose number ends with [`KEEP_STATE`](crate::KEEP_STATE).
    fn kept_view(&self, index: u64) -> Option<Arc<dyn StateRead>>;

    /// Pins the state as it is now, for a reader that finds it again by this id. May wait for the disk.
    fn pin_view(&self, id: u64) -> Result<Arc<PinnedView>, MachineFault>;

    /// The views that are pinned.
    fn pinned_views(&self) -> &PinnedViews;

    /// The digests at the last marks, to be compared with those of other copies.
    fn digest_marks(&self) -> Result<Vec<DigestAt>, MachineFault>;

    /// Whether a copy votes, in any set of the membership that this copy uses.
    fn is_voter(&self, replica: ReplicaId) -> bool;

    /// Who leads, as far as this copy knows.
    fn leader(&self) -> Option<LeaderHint>;

    /// How this copy stands.
    fn status(&self) -> GroupStatus;

    /// Whether this copy may ask for votes now.
    fn may_campaign(&self) -> bool;

    /// How far it strives for leadership from now on. A leadership that is there does not end by it, nor
    /// a mount: see [`GroupCalls::demote`].
    fn stand(&self, candidacy: Candidacy);

    /// Says which copies campaign before this one when the active copy is lost.
    fn order_campaigns(&self, order: CampaignOrder);

    /// Tells this copy the condition of its disk. A leader whose disk rejects writes gives way to a copy that has room.
    fn note_disk(&self, disk: DiskCondition);

    /// Opens or closes the way to serving; closing ends it at once on this node.
    fn allow_mount(&self, allowed: bool);

    /// Says how much log to keep for the other copies.
    fn retain(&self, retention: super::Retention);

    /// Call it before the last stop, so that the next start has little log to read. Returns false if another
    /// call may release more, once the other copies have reported their positions.
    fn release_tail(&self) -> bool;

    /// Has the log purged through this entry as soon as the state has flushed it, whichever copy still needs it. A
    /// witness still keeps what the servers have not released. `None` withdraws the request.
    fn purge_through(&self, index: Option<u64>);

    /// Deletes what an interrupted state transfer left on the disk. Returns false while one is in progress. Blocks.
    fn discard_unfinished_state(&self) -> Result<bool, storage::state::StateError>;

    /// Lets this copy neither vote nor campaign before its log has an entry that it acknowledged once, as
    /// another node remembers: its disk was turned back to an older state.
    fn owe(&self, entry: LogId);

    /// Notes an entry that another copy knows to be committed. For a while after its start, this copy rejects
    /// candidates that lack it. Only a rolled-back disk can give such a candidate a majority.
    fn hear_committed(&self, entry: LogId);

    /// Whether it has no entry and has voted in no election. An interrupted [`Self::initialize`] leaves it blank.
    fn is_blank(&self) -> bool;

    /// Ends a leadership: closes the way to it and replaces the Raft instance, because openraft
    /// has no step-down. The other voters elect another leader after their timeout.
    fn demote(&self) -> Future<'_, (), StartError>;

    /// Ends a leadership, where there is one, and leaves the way to it as it is.
    fn step_down(&self) -> Future<'_, (), StartError>;

    /// The same, and lets the others go first: it campaigns again when they had time to elect a leader.
    fn give_way(&self) -> Future<'_, (), StartError>;

    /// Its role and term, by what it knows. Never a proof.
    fn role(&self) -> (Role, u64);

    /// Under what this copy serves now, by what it knows. Never a proof alone.
    fn serving(&self) -> Result<Serving, NotActive>;

    /// [`Group::propose`] for a command that has already been converted.
    fn propose_command(&self, command: Command, by: Instant)
    -> Future<'_, Committed, ProposeError>;

    /// The same for a command that may take longer than a permit lasts. Each permit is replaced while it still
    /// holds, so the gate is open throughout. The result is therefore not bound to one attempt of a client.
    fn propose_renewing(
        &self,
        command: Command,
        by: Instant,
    ) -> Future<'_, Committed, ProposeError>;

    /// Says for which sites responses wait. Call it before the copy may mount, and after each change of the control log.
    fn set_pairing(&self, policy: Option<Policy>);

    /// The order that the control log needs from this copy, if it serves. Call it several times a second.
    fn pairing_order(&self) -> Option<Order>;

    /// Waits as a proposal does until the other site has what is applied now. A response that reports a change as done
    /// without having written it needs this, and so does a person's order in the control group.
    fn pair_applied(&self, by: Instant) -> Future<'_, (), ProposeError>;

    /// The node has stopped uncleanly, so this copy may lack entries that it has acknowledged. For a limited time, it
    /// helps to elect only a candidate that has as much as every other voter.
    fn inquire(&self);

    /// The commands in an entry from any log of this database. `None` if it cannot be read.
    fn commands_in(&self, entry: &storage::log::LogEntry) -> Option<Vec<bytes::Bytes>>;

    /// Whether the key for a witness's entries exists; see [`Self::ensure_seal_key`].
    fn has_seal_key(&self) -> bool;

    /// Lets all copies note the digest of their content at one entry.
    fn mark_digest(&self, mark: u64, by: Instant) -> Future<'_, DigestAt, ProposeError>;

    /// The first half of [`Group::confirm_read`]: the view may now be read, while the voters are asked.
    fn begin_read(&self, by: Instant) -> Future<'_, Unconfirmed, ReadError>;

    /// The second half: waits until the voters have confirmed that what was read may be answered.
    fn finish_read(&self, read: Unconfirmed) -> Future<'_, Confirmed, ReadError>;

    /// Whether a confirmed read may still be answered.
    fn still_read(&self, read: &Confirmed) -> Result<(), ReadError>;

    /// Makes this copy the first of a new group, with these voters.
    ///
    /// The first entry has the smallest term of the generation, so that every later term, and
    /// every vote, carries it.
    fn initialize<'a>(&'a self, voters: &'a Members) -> Future<'a, (), InitializeError>;

    /// Gives the group this key to seal entries with, unless it has one. No witness can be added before.
    fn ensure_seal_key(&self, key: [u8; 32], by: Instant) -> Future<'_, (), ProposeError>;

    /// What a witness holds for the servers.
    fn witness_status(&self) -> WitnessStatus;

    /// Adds copies that receive the log and do not vote.
    fn add_learners<'a>(&'a self, who: &'a Members, by: Instant) -> Future<'a, (), MembersError>;

    /// Makes exactly these members the voters, in one joint change; former voters stay learners.
    ///
    /// It is refused unless a majority of them responds, because the group could neither finish nor undo it.
    /// In a group with a witness it is also refused unless a majority of them, without the witness, has the whole log.
    fn change_voters<'a>(&'a self, to: &'a Replicas, by: Instant) -> Future<'a, (), MembersError>;

    /// Takes learners out of the group. Voters are made learners first.
    fn remove_learners<'a>(
        &'a self,
        who: &'a Replicas,
        by: Instant,
    ) -> Future<'a, (), MembersError>;

    /// Hands leadership to another voter. Proposals are refused meanwhile; they go on here where
    /// it fails.
    fn transfer(&self, to: ReplicaId, by: Instant) -> Future<'_, (), TransferError>;
}

/// Most calls go to the method of the same name. A future is boxed once per call.
impl<R: AsyncRuntime> GroupCalls for RaftGroup<R> {
    fn spec(&self) -> GroupSpec {
        Self::spec(self)
    }

    fn last(&self) -> Option<LogId> {
        Self::last(self)
    }

    fn view(&self) -> Arc<dyn StateRead> {
        Self::view(self)
    }

    fn latest(&self) -> Arc<dyn StateRead> {
        self.inner.copy.latest()
    }

    fn kept_view(&self, index: u64) -> Option<Arc<dyn StateRead>> {
        self.inner.copy.kept_view(index)
    }

    fn pin_view(&self, id: u64) -> Result<Arc<PinnedView>, MachineFault> {
        self.inner.copy.pin_view(id)
    }

    fn pinned_views(&self) -> &PinnedViews {
        &self.inner.copy.pinned
    }

    fn digest_marks(&self) -> Result<Vec<DigestAt>, MachineFault> {
        self.inner.copy.digest_marks()
    }

    fn is_voter(&self, replica: ReplicaId) -> bool {
        Self::is_voter(self, replica)
    }

    fn leader(&self) -> Option<LeaderHint> {
        Self::leader(self)
    }

    fn status(&self) -> GroupStatus {
        Self::status(self)
    }

    fn may_campaign(&self) -> bool {
        Self::may_campaign(self)
    }

    fn stand(&self, candidacy: Candidacy) {
        Self::stand(self, candidacy);
    }

    fn order_campaigns(&self, order: CampaignOrder) {
        self.inner.link.standing().set_order(order);
    }

    fn note_disk(&self, disk: DiskCondition) {
        Self::note_disk(self, disk);
    }

    fn allow_mount(&self, allowed: bool) {
        Self::allow_mount(self, allowed);
    }

    fn retain(&self, retention: super::Retention) {
        Self::retain(self, retention);
    }

    fn release_tail(&self) -> bool {
        Self::release_tail(self)
    }

    fn purge_through(&self, index: Option<u64>) {
        Self::purge_through(self, index);
    }

    fn discard_unfinished_state(&self) -> Result<bool, storage::state::StateError> {
        let Ok(_turn) = self.inner.snapshot_turn.try_lock() else { return Ok(false) };
        self.store().discard_unfinished().map(|()| true)
    }

    fn owe(&self, entry: LogId) {
        Self::owe(self, entry);
    }

    fn hear_committed(&self, entry: LogId) {
        Self::hear_committed(self, entry);
    }

    fn is_blank(&self) -> bool {
        Self::is_blank(self)
    }

    fn serving(&self) -> Result<Serving, NotActive> {
        Self::serving(self)
    }

    fn demote(&self) -> Future<'_, (), StartError> {
        Box::pin(Self::demote(self))
    }

    fn step_down(&self) -> Future<'_, (), StartError> {
        Box::pin(Self::step_down(self))
    }

    fn give_way(&self) -> Future<'_, (), StartError> {
        Box::pin(Self::give_way(self))
    }

    fn role(&self) -> (Role, u64) {
        Self::role(self)
    }

    fn propose_command(
        &self,
        command: Command,
        by: Instant,
    ) -> Future<'_, Committed, ProposeError> {
        Box::pin(Self::propose(self, command, by))
    }

    fn propose_renewing(
        &self,
        command: Command,
        by: Instant,
    ) -> Future<'_, Committed, ProposeError> {
        Box::pin(Self::propose_renewing(self, command, by))
    }

    fn set_pairing(&self, policy: Option<Policy>) {
        Self::set_pairing(self, policy);
    }

    fn inquire(&self) {
        Self::inquire(self);
    }

    fn commands_in(&self, entry: &storage::log::LogEntry) -> Option<Vec<bytes::Bytes>> {
        Self::commands_in(self, entry)
    }

    fn has_seal_key(&self) -> bool {
        Self::has_seal_key(self)
    }

    fn pairing_order(&self) -> Option<Order> {
        Self::pairing_order(self)
    }

    fn pair_applied(&self, by: Instant) -> Future<'_, (), ProposeError> {
        Box::pin(Self::pair_applied(self, by))
    }

    fn mark_digest(&self, mark: u64, by: Instant) -> Future<'_, DigestAt, ProposeError> {
        Box::pin(Self::mark_digest(self, mark, by))
    }

    fn begin_read(&self, by: Instant) -> Future<'_, Unconfirmed, ReadError> {
        Box::pin(Self::begin_read(self, by))
    }

    fn finish_read(&self, read: Unconfirmed) -> Future<'_, Confirmed, ReadError> {
        Box::pin(Self::finish_read(self, read))
    }

    fn still_read(&self, read: &Confirmed) -> Result<(), ReadError> {
        Self::still_read(self, read)
    }

    fn initialize<'a>(&'a self, voters: &'a Members) -> Future<'a, (), InitializeError> {
        Box::pin(Self::initialize(self, voters))
    }

    fn add_learners<'a>(&'a self, who: &'a Members, by: Instant) -> Future<'a, (), MembersError> {
        Box::pin(Self::add_learners(self, who, by))
    }

    fn change_voters<'a>(&'a self, to: &'a Replicas, by: Instant) -> Future<'a, (), MembersError> {
        Box::pin(Self::change_voters(self, to, by))
    }

    fn remove_learners<'a>(
        &'a self,
        who: &'a Replicas,
        by: Instant,
    ) -> Future<'a, (), MembersError> {
        Box::pin(Self::remove_learners(self, who, by))
    }

    fn transfer(&self, to: ReplicaId, by: Instant) -> Future<'_, (), TransferError> {
        Box::pin(Self::transfer(self, to, by))
    }

    fn ensure_seal_key(&self, key: [u8; 32], by: Instant) -> Future<'_, (), ProposeError> {
        Box::pin(Self::ensure_seal_key(self, key, by))
    }

    fn witness_status(&self) -> WitnessStatus {
        Self::witness_status(self)
    }
}
