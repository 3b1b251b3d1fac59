//! Seeded bugs: tests switch one on to check that they would find it. Only tests are built with the feature
//! `seeded-bugs`. In the library the check is a constant.

/// A seeded bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeededBug {
    /// Answers to read-index probes of an earlier leadership count.
    OldLabels,
    /// A read joins the round that is under way.
    JoinedRound,
    /// The refusal of a read-index probe is passed to raft-rs.
    SteppedLabel,
    /// Acknowledgements of nodes before raft 0.17.1 count at once.
    NoHandshake,
    /// Appends to C nodes may end before the first entry of the leader's term.
    ShortAppends,
    /// Acknowledgements count for more than was sent.
    UncappedMatch,
    /// A configuration is in force once it is committed.
    LateConfiguration,
    /// Votes are sent before they are durable, and the node does not check that.
    EarlyVotes,
    /// The same, but the node checks its invariant.
    CheckedEarlyVotes,
    /// The first of several committed entries is not handed out.
    SkippedEntry,
    /// A transaction is proposed twice.
    RepeatedProposal,
    /// Snapshots carry the configuration in force.
    UncommittedSnapshot,
    /// The log is compacted while a peer that installs a snapshot needs it.
    ForgottenTail,
    /// A pause between snapshots never expires if the leadership ends during it.
    #[cfg(test)]
    LastingPause,
    /// A follower that receives a leader's message counts as up to date, whatever it has applied.
    FreshByHearing,
    /// A promised node grants a vote that has the disrupt flag.
    DisruptWhilePromised,
    /// A promised node obeys an order to take over.
    TakeOverWhilePromised,
    /// A node votes right after its start.
    NoWaitAfterStart,
    /// The lease counts from the arrival of an echo.
    LeaseFromReceipt,
    /// Ticks that are made up for after a pause shorten a promise.
    PromiseByTicks,
    /// The leader measures its lease in ticks, which stand still during a pause.
    LeaseByTicks,
    /// A tag of another leader or term counts.
    UncheckedTag,
    /// A follower takes the length of its promise from its own settings, not from the tag.
    OwnPromiseLength,
    /// A release counts although the log has grown since.
    LateRelease,
    /// The leader keeps relying on promises that it has released.
    LeaseDuringTransfer,
    /// After a failed transfer the lease resumes without a new entry.
    NoBarrierAfterTransfer,
    /// Answers without an echo count as promises.
    AnswersAsPromises,
    /// The refusal of an append of an earlier term has an echo.
    EchoOfOldTerm,
    /// The lease holds during a change of members.
    LeaseDuringChange,
    /// The lease is checked before a statement runs, and not after it.
    EarlyLeaseCheck,
    /// An echo goes into the answers to other appends, too.
    EchoInOtherAnswers,
    /// The end of a transaction does not wait for the version on which its writes have found their rows.
    ProvisionalEnd,
    /// Under the write lock, rows and failures do not wait until their version is committed.
    ProvisionalAnswers,
    /// Under the write lock, rows and failures do not wait until the leadership is confirmed.
    UnconfirmedUnderLock,
    /// A reply that is to wait for its version is passed on for sending.
    UnheldReply,
    /// A confirmation counts for later transactions of the connection, too.
    LastingConfirmation,
    /// A transaction continues without revalidating its reads after another one has committed.
    UncheckedReads,
    /// A leader counts itself towards a majority before its own sync.
    UnsyncedLeaderCounts,
    /// A node with an empty log grants votes.
    EmptyLogVotes,
    /// An only voter takes no notice of a leader with a later configuration.
    OnlyVoterLeadsOn,
    /// Entries with the same index and term count as equal.
    UncomparedHistories,
    /// A node takes messages that are meant for another one.
    UncheckedReceiver,
    /// A node treats any difference from a leader's log as a write that the leader lacks.
    BarriersCountAsWrites,
    /// A node drops writes for another history's leader without a copy.
    DroppedWithoutCopy,
    /// A node treats the log of a lone node with another ID as its own.
    InheritedLogIsOwn,
    /// Only terms and entries show a recovery, and not the ID of the leader's history.
    UnnamedHistories,
    /// A reader in the leader's process does not compare the lease with the clock.
    LocalLeaseWithoutClock,
    /// A reader in a follower's process takes what is applied when the leader answers.
    LocalReadWithoutWait,
    /// A witness confirms a read whatever its term.
    WitnessOfAnyTerm,
    /// Any witness counts as a majority, also a stand-by or one of five voters.
    WitnessIsMajority,
    /// A reader names a witness that it has seen before its read began.
    #[cfg(test)]
    RememberedWitness,
    /// A read lease counts from the arrival of its grant.
    ReadLeaseFromGrant,
    /// A read lease outlasts the leader's lease.
    ReadLeaseBeyondLeaders,
    /// A leader may vote while its read leases hold.
    GrantorVotes,
    /// Commits do not wait for the holders of read leases.
    CommitWithoutHolders,
    /// A read lease is usable without the entries from before its grant.
    GrantWithoutIndex,
    /// A holder's reads do not wait for the entries that it has acknowledged.
    LeasedReadWithoutWait,
    /// A holder can apply an entry before its leader does.
    HolderAheadOfLeader,
    /// Promises are released while read leases hold.
    ReleaseWithReadLeases,
    /// A change of members revokes no read lease.
    ReadLeaseDuringChange,
    /// A holder that delays commits keeps its read lease.
    SlowHolderKeepsLease,
    /// A follower is silent while it waits for its disk.
    SilentWhileStoring,
    /// A leader whose disk stalls leaves, although the other disks stall too.
    LeavesWithoutSuccessor,
    /// The election timeout runs while votes are being stored.
    FixedElectionTimeout,
    /// A stalled leader takes every voter that it does not hear for dead.
    SilentVotersAreDead,
    /// A leader whose own disk works stays as long as a majority answers.
    AnswersAreProgress,
    /// A leader of the C library gets receipts that it reads as rejections.
    ReceiptsAsRejections,
    /// A follower does not report the progress of its disk within a log write or a snapshot.
    UnreportedSyncs,
    /// A voter counts as hung for as long as the commit has waited, whatever progress it has made meanwhile.
    HungSinceLastCommit,
    /// A peer that takes no transactions in parts is sent their entries.
    PartsForAll,
    /// A snapshot may lie between the parts of a transaction.
    SnapshotBetweenParts,
}

impl SeededBug {
    /// Gives this bug, or none, to the nodes that start on this thread from now on.
    #[cfg(feature = "seeded-bugs")]
    pub fn seed(bug: Option<Self>) {
        SEEDED.set(bug);
    }
}

#[cfg(feature = "seeded-bugs")]
std::thread_local! {
    /// The bug for nodes that start on this thread. Tests of whole processes name one in the environment.
    pub(super) static SEEDED: std::cell::Cell<Option<SeededBug>> = std::cell::Cell::new(
        [
            ("LIBDQLITE_TEST_UNCHECKED_READS", SeededBug::UncheckedReads),
            ("LIBDQLITE_TEST_PROVISIONAL_ANSWERS", SeededBug::ProvisionalAnswers),
            ("LIBDQLITE_TEST_UNCONFIRMED_UNDER_LOCK", SeededBug::UnconfirmedUnderLock),
            ("LIBDQLITE_TEST_LOCAL_LEASE", SeededBug::LocalLeaseWithoutClock),
            ("LIBDQLITE_TEST_LOCAL_WAIT", SeededBug::LocalReadWithoutWait),
            ("LIBDQLITE_TEST_LEASED_WAIT", SeededBug::LeasedReadWithoutWait),
        ]
        .into_iter()
        .find_map(|(name, bug)| std::env::var_os(name).map(|_| bug)),
    );
}

/// The bug that a test has seeded in one node. Empty in the library.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bugs {
    #[cfg(feature = "seeded-bugs")]
    seeded: Option<SeededBug>,
}

#[cfg(feature = "seeded-bugs")]
impl Bugs {
    pub(super) fn of_this_thread() -> Self {
        Self { seeded: SEEDED.get() }
    }

    pub(super) fn has(self, bug: SeededBug) -> bool {
        self.seeded == Some(bug)
    }

    #[cfg(test)]
    pub(super) fn seeded(self) -> Option<SeededBug> {
        self.seeded
    }
}

#[cfg(not(feature = "seeded-bugs"))]
impl Bugs {
    pub(super) const fn of_this_thread() -> Self {
        Self {}
    }

    pub(super) const fn has(self, _bug: SeededBug) -> bool {
        false
    }
}
