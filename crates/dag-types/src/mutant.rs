//! Planted faults, to prove that the harness would notice the real ones.
//!
//! In the quick profile, with its debug assertions, a test chooses one by name at run time. In what is
//! built for release [`Mutant::planted`] is the constant `false`, and the faulty branches are not
//! compiled in. So one build serves the tests, the simulation and daily work.

/// A rule that is left out on purpose while it is planted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Mutant {
    /// An append is acknowledged to Raft before its fsync.
    AckBeforeFsync = 1,
    /// A vote is answered before it is durable.
    VoteNotDurable,
    /// A broken chain is not noticed at open.
    ChainNotChecked,
    /// A log that ends before its durable tail is not noticed at open.
    TailNotChecked,
    /// The log is purged beyond what the state has flushed.
    PurgePastFlushed,
    /// A linearizable read trusts the leader's lease.
    LeaseRead,
    /// A follower answers a heartbeat without comparing its vote with the leader's.
    HeartbeatIgnoresVote,
    /// A request id that was seen before is carried out again.
    RequestIdIgnored,
    /// A UID comes from a counter that is not written in the same batch.
    UidOutsideBatch,
    /// An entry of an unknown type is passed over.
    UnknownEntrySkipped,
    /// A frame of another generation is accepted.
    WrongGenerationAccepted,
    /// A gate is open when its node starts.
    GateOpenAtBoot,
    /// A lease counts from the arrival of the grant.
    LeaseFromReceipt,
    /// A lease counts from the latest request, whichever request the grant answers.
    LatestSendingTime,
    /// A takeover waits one lease time and nothing for clocks that run apart.
    NoDriftMargin,
    /// A gate opens because a peer says that its own is open.
    PeerOpensGate,
    /// A control leader grants without having heard of a grant or of half of each started site.
    ColdStartUnconfirmed,
    /// What a control leader heard once confirms it for ever.
    ConfirmationNeverLapses,
    /// The lineage with the greater numbers is taken for the newer one.
    LineageByNumber,
    /// An entry that was proposed under an older mount is applied.
    OlderLineageApplied,
    /// A node carries out a step that an older control leader sent.
    StaleStepAccepted,
    /// What arrives of a seed is taken for what was sent.
    SeedUnchecked,
    /// One sync counts for all files of a disk, also where each has records of its own.
    OneSyncForAll,
    /// After a loss numbers go on where the copy that is left has them.
    LostNumbersGivenAgain,
    /// A copy whose disk was turned back votes as if it had never acknowledged more.
    TurnedBackDiskVotes,
    /// A leader says up to when a copy has everything, and no quorum has confirmed it since.
    MarkUnconfirmed,
    /// A copy takes another entry of the same index for the one that a leader named.
    MarkByIndex,
    /// A node forgets at a start that it promised to take part in a takeover.
    PromiseNotDurable,
    /// A node promises a second node that would form the control group.
    TwoFormers,
    /// Two sites that go on apart count on from the same numbers.
    NumbersGivenTwice,
    /// A node runs its old copy of the control group though it knows of a newer group.
    OldControlGoesOn,
    /// Log and state point to a body that is not durable.
    PointerBeforeBody,
    /// A body file is emptied while a snapshot has it.
    BodyFreedUnderSnapshot,
    /// All commands of a round have one position.
    RoundSharesPosition,
    /// The witness is sent no bodies although a server is away.
    BodyReleasedEarly,
    /// A witness gives its empty state to a copy that is behind its log.
    EmptyStateSent,
    /// A witness serves while it leads.
    WitnessServes,
    /// Voters change before the new ones have what the witness lacks.
    VoteBeforeLevel,
    /// A witness hands over to the copy with the shortest log, at once.
    HandOverToShorter,
    /// A method of which no roles are known lets everybody in.
    MethodWithoutRole,
    /// A header that claims a name is believed.
    HeaderBelieved,
    /// A name is the same, whichever authority signed it.
    AuthorityForgotten,
    /// A stream stays open when its caller is blocked.
    StreamOutlivesBlock,
    /// The last operator can be revoked.
    LastOperatorRevoked,
    /// A node stamps and expires by its own wall clock.
    ExpiryByOneClock,
    /// A leader keeps its office although it makes no progress and another copy could serve.
    SickLeaderStays,
    /// The branch that is chosen after a fork does not jump above the numbers of the other one.
    ChosenBranchStaysBelow,
    /// A delegate's own roles admit a call, whichever person it names.
    PersonNotChecked,
    /// A search skips the messages that no word segment covers yet.
    TailNotScanned,
    /// A repair stores whatever another copy sends.
    RepairNotVerified,
    /// A move leaves the subscribed names of a mailbox behind.
    MoveSkipsTable,
    /// A merge leaves out the subscriptions of folders.
    MergeSkipsProperty,
    /// While the timeouts change, a takeover waits only for the shorter lease.
    ShorterLeaseAwaited,
    /// A call into another user's mailbox is carried out without its actor.
    NoActor,
    /// The copy that a reform has chosen does not know that the reform is lossless.
    ChoiceForgotten,
    /// A retried request for a path move is planned again.
    PathMovePlannedAgain,
    /// A response stops waiting for the other site before the control log says that the database runs alone.
    EarlyResponse,
    /// A database is recorded as paired before the other site has what was acknowledged without it.
    EarlyPaired,
    /// A delayed `Paired` ends a later period of running alone.
    LatePaired,
    /// A response that writes no entry does not wait for the other site.
    RetryDoesNotWait,
    /// A database still counts as paired after a copy that has confirmed changes was removed.
    RemovalKeepsPaired,
    /// A lone voter acknowledges new mail without an operator's consent.
    OneDiskAcknowledges,
    /// Mailboxes are moved and purged while the sites are apart, as below DAG version 5. Tests of the merge plant it to
    /// create such a history.
    ChangesWhileApart,
}

impl Mutant {
    /// Those of the disk, the log and the machines, in the order of their numbers: what a simulation
    /// of real groups hunts.
    pub const ALL: [Self; 16] = [
        Self::AckBeforeFsync,
        Self::VoteNotDurable,
        Self::ChainNotChecked,
        Self::TailNotChecked,
        Self::PurgePastFlushed,
        Self::LeaseRead,
        Self::HeartbeatIgnoresVote,
        Self::RequestIdIgnored,
        Self::UidOutsideBatch,
        Self::UnknownEntrySkipped,
        Self::WrongGenerationAccepted,
        Self::OneSyncForAll,
        Self::PointerBeforeBody,
        Self::BodyFreedUnderSnapshot,
        Self::RoundSharesPosition,
        Self::SickLeaderStays,
    ];

    /// Those of the gate, the lineage and Active Manager: what an exploration of the protocol hunts.
    pub const PROTOCOL: [Self; 11] = [
        Self::GateOpenAtBoot,
        Self::LeaseFromReceipt,
        Self::LatestSendingTime,
        Self::NoDriftMargin,
        Self::PeerOpensGate,
        Self::ColdStartUnconfirmed,
        Self::ConfirmationNeverLapses,
        Self::LineageByNumber,
        Self::OlderLineageApplied,
        Self::StaleStepAccepted,
        Self::ShorterLeaseAwaited,
    ];

    /// Those of a witness that votes in databases.
    pub const WITNESS: [Self; 5] = [
        Self::BodyReleasedEarly,
        Self::EmptyStateSent,
        Self::WitnessServes,
        Self::VoteBeforeLevel,
        Self::HandOverToShorter,
    ];

    /// Those of names and roles: what tests with real processes hunt.
    pub const ACCESS: [Self; 6] = [
        Self::MethodWithoutRole,
        Self::HeaderBelieved,
        Self::AuthorityForgotten,
        Self::StreamOutlivesBlock,
        Self::LastOperatorRevoked,
        Self::PersonNotChecked,
    ];

    /// Those of the paths that each kind of data takes: also for tests with real processes.
    pub const PATHS: [Self; 2] = [Self::MoveSkipsTable, Self::MergeSkipsProperty];

    /// Those of copies that are built from others: what a simulation with seeds hunts.
    pub const SEEDS: [Self; 1] = [Self::SeedUnchecked];

    /// Those of what a copy says of itself when its site is all that is left: also for the exploration.
    pub const MARKS: [Self; 2] = [Self::MarkUnconfirmed, Self::MarkByIndex];

    /// Those of the wait for the other site. The model checker finds them.
    pub const PAIRING: [Self; 5] = [
        Self::EarlyResponse,
        Self::EarlyPaired,
        Self::LatePaired,
        Self::RetryDoesNotWait,
        Self::RemovalKeepsPaired,
    ];

    /// Those of a control group that is formed anew: also for the exploration.
    pub const TAKEOVER: [Self; 4] = [
        Self::PromiseNotDurable,
        Self::TwoFormers,
        Self::NumbersGivenTwice,
        Self::OldControlGoesOn,
    ];

    /// Whether this fault is planted in this process.
    #[cfg(debug_assertions)]
    pub fn planted(self) -> bool {
        PLANTED.0.load(core::sync::atomic::Ordering::Relaxed) == self as u8
    }

    /// Whether this fault is planted: never, in what is built for release.
    #[cfg(not(debug_assertions))]
    #[inline(always)]
    pub const fn planted(self) -> bool {
        false
    }

    /// Plants a fault for the rest of the process, or none.
    #[cfg(debug_assertions)]
    pub fn plant(mutant: Option<Self>) {
        let number = mutant.map_or(0, |mutant| mutant as u8);
        PLANTED.0.store(number, core::sync::atomic::Ordering::Relaxed);
    }

    /// Plants nothing: what is built for release has no faults to plant.
    #[cfg(not(debug_assertions))]
    pub fn plant(mutant: Option<Self>) {
        assert!(mutant.is_none(), "faults can be planted only without --release");
    }
}

/// Which fault is planted, and the mark by which a binary with planted faults is known: `make dist`
/// refuses a program that has it, and `make test` looks for it in this crate as release builds it. Both
/// stand in one static, so that no binary has one without the other.
#[cfg(debug_assertions)]
#[used]
static PLANTED: (core::sync::atomic::AtomicU8, [u8; 38]) =
    (core::sync::atomic::AtomicU8::new(0), *b"holdfast: planted faults are in here!!");
