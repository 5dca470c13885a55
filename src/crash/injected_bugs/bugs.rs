//! The list of injectable bugs.

use kvorum_protocol::NodeId;

/// The node that receives the bugs that affect a single node.
pub const ODD_NODE: NodeId = NodeId(2);

/// A known implementation mistake that the simulator must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bug {
    /// A vote is sent before it is durable.
    VoteBeforeDurable,
    /// A candidate counts its own vote before it is durable.
    OwnVoteBeforeDurable,
    /// A term is adopted without being persisted.
    TermNotPersisted,
    /// A second candidate of a term gets a vote too.
    VotesTwice,
    /// Candidates' logs are compared by length alone.
    LongerLogWins,
    /// A leader counts its own entries before its sync.
    CountsOwnUnsynced,
    /// A follower reports what it has received as durable.
    AcksBeforeDurable,
    /// A leader commits entries of earlier terms by counting.
    CommitsOldTerm,
    /// The commit index is what one voter has, not what a majority has.
    CommitsWithoutQuorum,
    /// Learners count for commit.
    LearnersCount,
    /// A short or delayed Append truncates the entries after it.
    TruncatesBehindAppend,
    /// Acknowledgements of an earlier term count.
    CountsStaleAcks,
    /// A follower commits what the leader has committed, though its own entries may differ.
    CommitsUnmatched,
    /// A busy leader announces the end of its log as the commit index.
    KeepaliveCommitsEarly,
    /// After a truncation the durable mark still covers the entries that were cut.
    DurableMarkSurvivesTruncation,
    /// A follower skips the log consistency check of an Append.
    SkipsLogCheck,
    /// A new leader answers reads before an entry of its term is committed.
    ReadsBeforeNoop,
    /// A leader serves reads while committed entries wait for their slice.
    ReadsBetweenSlices,
    /// A read sees an entry that is applied in part.
    ReadsWithinEntry,
    /// A leader serves reads without confirming its leadership.
    ReadsWithoutRound,
    /// The commit of an entry that was sent before a read arrived confirms the read.
    SentEntryConfirmsRead,
    /// An uncertain voter's vote counts like any other.
    UncertainVoteCounts,
    /// At `replicated`, the confirmations of a majority commit an entry.
    ReplicatedNeedsMajority,
    /// A leader commits unsynced entries before a majority has synced the barrier.
    CommitsBeforeBarrier,
    /// A member confirms entries before its dirty flag is stored.
    ConfirmsWithoutFlag,
    /// An uncertain member clears its dirty flag, so a restart makes it certain.
    UncertaintyForgotten,
    /// A member is certain as soon as it has a leader.
    CertainWithoutTarget,
    /// A leader that may lack committed entries reuses their indexes.
    NoGapAfterLoss,
    /// Commits run any distance ahead of a majority's sync.
    UnsyncedCommitsUnbounded,
    /// A learner commits entries that no majority has synced.
    LearnerCommitsUnsynced,
    /// A learner commits them as soon as its promotion is appended.
    PromotionCommitsUnsynced,
    /// A dry run replies before its read is confirmed.
    DryRunWithoutRead,
    /// The leader and one follower count as a majority of five voters.
    FollowerCountsAmongFive,
    /// A follower counts its entries of an old term as copies of the announced ones.
    FollowerCountsInOldTerm,
    /// A follower counts the durable index that the leader of an earlier term has announced. Random
    /// schedules rarely reveal it, so a golden trace does.
    AnnouncementSurvivesTerm,
    /// A read at the leader does not wait for the entries that a follower may have committed.
    ReadMissesAnnouncedWrite,
    /// A follower's reads and dry runs have the time of its last entry.
    TimeStandsStillAtFollower,
    /// A follower reports a read as pinned, but executes it after its barrier.
    ReadNotPinned,
    /// A former leader sends a write to its successor, although it has answered its pinned reads.
    PinnedWriteResent,
    /// A read in a run does not wait for the write before it.
    ReadPassesItsRun,
    /// A leader keeps its read lease after it has sent `TimeoutNow`.
    LeaseSurvivesTransfer,
    /// A restarted voter votes although it has promised a read lease.
    RestartForgetsPromise,
    /// A read lease is measured only by a clock that stops while the machine is suspended.
    LeaseIgnoresSuspension,
    /// A refused connection to the leader releases a voter from its promise.
    RefusalEndsPromise,
    /// A leader gives a grant that is longer than the rest of its lease.
    GrantOutlastsLease,
    /// A holder that receives no entries keeps getting grants.
    LaggingHolderKeepsGrant,
    /// A leader forgets a grant while it is valid.
    LeaderEndsGrantEarly,
    /// A leader commits an entry that a holder has not received.
    CommitPassesHolder,
    /// A leader announces such an entry to another follower.
    AnnouncementPassesHolder,
    /// A member uses a grant before it has the entries that precede it.
    GrantBeforeFloor,
    /// A member takes the reply to an earlier request for that to its latest.
    OldGrantCountsAsNew,
    /// A grant is measured only by a clock that stops while the machine is suspended.
    GrantIgnoresSuspension,
    /// A holder reads a key that a received entry changes.
    LocalReadMissesWrite,
    /// A delayed release ends a later grant.
    LateReleaseEndsGrant,
    /// A leader sends `TimeoutNow` while grants are valid.
    TransferKeepsGrants,
    /// Reads of an earlier leadership are confirmed by rounds of a later one.
    ReadsSurviveLeadership,
    /// A follower serves a read without waiting for the read index.
    FollowerReadsAtOnce,
    /// A read with R = k waits for only k - 1 voters.
    ReadsOneVoterLess,
    /// Pending writes survive a loss of leadership and complete for another leader's entries.
    WaitersSurviveLeadership,
    /// A timeout is reported as a refusal.
    TimeoutMeansRefused,
    /// After a restart the whole log is applied, committed or not.
    RecoveryAppliesAll,
    /// W = N answers when a majority has the write.
    AnswersAtMajority,
    /// A write rejected by a non-leader is appended to the log anyway.
    RefusedButLogged,
    /// A follower accepts entries beyond its log capacity, which blocks its vote records.
    TakesBeyondRoom,
    /// A write that was applied is applied again when it is sent again.
    RetryRunsAgain,
    /// Only the leader records the outcomes of session writes.
    SessionsOnlyAtLeader,
    /// All sessions are lost at a restart.
    SessionsLostAtRestart,
    /// A write of an expired session is applied as if it had no session.
    ExpiredSessionWrites,
    /// A write below its session's window is applied as if it were new.
    TooOldRunsAgain,
    /// A retried write returns the version of its second entry.
    RetryTellsItself,
    /// A write of a session with W below a majority is answered before it is committed.
    SessionAnswersBeforeCommit,
    /// A leader raises the cluster version above the one that a member accepts.
    RaisesPastMember,
    /// A new cluster starts above the version that a connected member accepts.
    NewClusterIgnoresMembers,
    /// One node does not apply DELETEs.
    DeleteSkipped,
    /// One node stores values with the version of another entry.
    VersionOff,
    /// A membership change starts before the previous one is committed.
    TwoChangesInFlight,
    /// A leader changes the members before it has committed an entry of its own term.
    ChangeBeforeOwnTerm,
    /// A member list takes effect only when it is committed.
    ListInForceAtCommit,
    /// A member list stays in effect after its entry is truncated.
    TruncatedListStays,
    /// A learner is promoted although it is missing most of the log.
    PromotesBlank,
    /// A leader that is no longer a voter counts itself towards the quorum.
    RemovedLeaderCounts,
    /// A snapshot omits keys that were modified before the walk reached them.
    SnapshotMissesPreImage,
    /// A snapshot has no sessions.
    SnapshotLosesSessions,
    /// A snapshot contains sessions as of the walk, not as of the snapshot index.
    SnapshotOfUsedSessions,
    /// A snapshot claims the last log index, which is not applied yet.
    SnapshotOfLaterIndex,
    /// The log is compacted up to the commit index instead of the snapshot index.
    CompactsBeyondSnapshot,
    /// Installing a snapshot discards the vote along with the log.
    VoteLostAtInstall,
    /// A delayed snapshot replaces a newer state.
    LateSnapshotReplacesState,
    /// A node keeps its old member list after installing a snapshot.
    InstallKeepsMembers,
    /// A repaired node votes as if it had never held the lost entries.
    RepairForgetsFormerEnd,
    /// A repaired node forgets the vote in the damaged part of its log.
    RepairForgetsVote,
    /// A repaired node starts an election before it has recovered the lost entries.
    RepairedNodeStands,
    /// Log time follows the leader's clock alone.
    LeadersClockDecides,
    /// Log time follows whichever clock is ahead of the others.
    FastestClockDecides,
    /// Log time goes back to the clock that is behind the others.
    SlowestClockRewinds,
    /// Each node expires keys by its own clock.
    OwnClockEndsKeys,
    /// A read expires a key by the leader's clock, without a log entry.
    EndsWithoutEntry,
    /// A read returns an expired key until the next entry is applied.
    ShowsDueKeys,
    /// An expiry entry removes keys that were rewritten in the meantime.
    RemovesByNameAlone,
    /// A command that was applied is run again when it is sent again.
    CommandRunsAgain,
    /// A transaction takes effect though a check fails.
    ChecksIgnored,
    /// Leases expire while there is no leader to renew them.
    OutageEndsLeases,
    /// An expiry entry revokes a lease that was renewed in the meantime.
    RenewedLeaseEnds,
    /// Watchers are not notified of the gap that a snapshot installation leaves.
    HistorySurvivesInstall,
    /// A watch from a dropped entry silently resumes at a later one.
    WatchSkipsWhatIsGone,
    /// Watchers receive a second event for a retried write.
    RetryIsWatched,
    /// A member resends its writes to a new leader before it knows which are committed.
    ResendsBeforeOutcome,
    /// The leader appends forwarded writes again when their message is repeated.
    AppendsRepeatedForward,
    /// A member forwards the writes of a turn in reverse order.
    ForwardsInReverse,
    /// A read does not wait for its connection's forwarded write.
    ReadMissesForwardedWrite,
    /// A read is executed after a later write of its connection.
    ReadSeesLaterWrite,
    /// The indexes of the etcd keyspace are not rebuilt from an installed snapshot.
    EtcdIndexLostAtInstall,
    /// A linearizable read of the etcd keyspace is served from the local state.
    EtcdReadIsLocal,
    /// The leader appends a forwarded write without checking whether its user has changed.
    TrustsLaggingMember,
    /// The leader appends writes after a user change that it has not applied yet.
    WritesPassUserChange,
    /// An applied change does not wake the commands that are blocked on its key.
    WakeUpLost,
    /// A member does not notice that the disk of its log is full.
    FullDiskGoesUnnoticed,
    /// A leader with a full or stalled disk keeps its leadership.
    UnfitLeaderStays,
    /// An unfit leader transfers its leadership to a voter that is unfit too.
    LeadershipCircles,
    /// A leader that commits nothing keeps its leadership while its heartbeats are answered.
    StalledLeaderStays,
    /// The leader does not slow its writers for a member that gets a snapshot.
    OutrunsLaggingMember,
    /// A majority of voters with empty logs elects a leader.
    EmptyMajorityElects,
    /// A voter with an empty log no longer waits for all voters once it has a term.
    TermCountsAsData,
    /// The writers of a search index are not paused for its backlog.
    OutrunsIndex,
    /// A deleted key also remains among the written keys of a search index.
    DeletedKeyStaysWritten,
    /// A search index still counts the name of a key that it has read.
    PendingKeyStaysCounted,
    /// A document waits for memory although its index has it.
    DefersIndexedDocument,
    /// The leader admits as much data as its own disk holds.
    AdmitsByOwnDisk,
    /// The largest disk determines the limit of the group.
    AdmitsByLargestDisk,
    /// A cache shrinks to fit the smallest disk, however small that is.
    CacheFitsSmallestDisk,
    /// Writes are admitted without a check of the disk limit.
    NearLimitUnchecked,
    /// The reserve on the disk does not grow with the data.
    PeakNotRaised,
    /// A snapshot that has found no space is not tried again.
    ShortageNotRetried,
    /// Segments are kept for recycling beyond the share of the log.
    RecyclesBeyondShare,
    /// A member that has stopped for lack of space is left to replay the log.
    StoppedMemberGetsNoSnapshot,
    /// The owner of a slot is checked only when a write is admitted.
    OwnershipOnlyAtAdmission,
    /// The source sends `Take` before the move is committed.
    TakeWithoutGive,
    /// The target stores a piece of an earlier attempt.
    PieceOfOldAttempt,
    /// A key that has changed during a move is not sent again.
    ChangeNotResent,
    /// A retry gets `MOVED` although its first attempt was applied.
    MovedBeforeSession,
    /// The target's log does not skip past that of the source.
    VersionsNotRaised,
    /// An arriving key keeps the version that it had at the source.
    KeepsSourceVersion,
    /// A restored group serves its slots before its store is complete.
    RestoredGroupServes,
    /// A group serves its slots although the others report that it was abandoned.
    AbandonedGroupServes,
    /// A group on an old copy of its data ignores the later claims of the others.
    OldCopyServes,
    /// The members that a rebuild has removed ignore the new term of their group.
    LostMembersServe,
    /// The moves of a rebuilt group go on.
    RebuildKeepsMoves,
    /// A rebuilt group keeps the slots that its lost members have given away.
    RebuiltGroupKeepsSlots,
    /// A group that has paused the messages of others does not announce its first subscriber.
    SubscriberNotAnnounced,
    /// A paused sender drops its messages.
    PausedRelayDrops,
    /// A target forgets the keys of a possibly committed move when it gets a later one.
    ReadyArrivalDropped,
    /// Clients are sent to a node that has come back empty.
    EmptyGroupTrusted,
    /// Clients are sent to the group of another store that has the expected number.
    OtherStoreTrusted,
}

impl Bug {
    /// All bugs.
    pub const ALL: [Bug; 80] = [
        Bug::VoteBeforeDurable,
        Bug::OwnVoteBeforeDurable,
        Bug::TermNotPersisted,
        Bug::VotesTwice,
        Bug::LongerLogWins,
        Bug::CountsOwnUnsynced,
        Bug::AcksBeforeDurable,
        Bug::CommitsOldTerm,
        Bug::CommitsWithoutQuorum,
        Bug::LearnersCount,
        Bug::TruncatesBehindAppend,
        Bug::CountsStaleAcks,
        Bug::CommitsUnmatched,
        Bug::KeepaliveCommitsEarly,
        Bug::DurableMarkSurvivesTruncation,
        Bug::SkipsLogCheck,
        Bug::ReadsBeforeNoop,
        Bug::ReadsBetweenSlices,
        Bug::ReadsWithinEntry,
        Bug::ReadsWithoutRound,
        Bug::ReadsSurviveLeadership,
        Bug::FollowerReadsAtOnce,
        Bug::ReadsOneVoterLess,
        Bug::WaitersSurviveLeadership,
        Bug::TimeoutMeansRefused,
        Bug::RecoveryAppliesAll,
        Bug::AnswersAtMajority,
        Bug::RefusedButLogged,
        Bug::TakesBeyondRoom,
        Bug::RetryRunsAgain,
        Bug::SessionsOnlyAtLeader,
        Bug::SessionsLostAtRestart,
        Bug::ExpiredSessionWrites,
        Bug::TooOldRunsAgain,
        Bug::RetryTellsItself,
        Bug::SessionAnswersBeforeCommit,
        Bug::RaisesPastMember,
        Bug::NewClusterIgnoresMembers,
        Bug::DeleteSkipped,
        Bug::VersionOff,
        Bug::TwoChangesInFlight,
        Bug::ChangeBeforeOwnTerm,
        Bug::ListInForceAtCommit,
        Bug::TruncatedListStays,
        Bug::PromotesBlank,
        Bug::RemovedLeaderCounts,
        Bug::SnapshotMissesPreImage,
        Bug::SnapshotLosesSessions,
        Bug::SnapshotOfUsedSessions,
        Bug::SnapshotOfLaterIndex,
        Bug::CompactsBeyondSnapshot,
        Bug::VoteLostAtInstall,
        Bug::LateSnapshotReplacesState,
        Bug::InstallKeepsMembers,
        Bug::RepairForgetsFormerEnd,
        Bug::RepairForgetsVote,
        Bug::RepairedNodeStands,
        Bug::LeadersClockDecides,
        Bug::FastestClockDecides,
        Bug::OwnClockEndsKeys,
        Bug::EndsWithoutEntry,
        Bug::ShowsDueKeys,
        Bug::RemovesByNameAlone,
        Bug::CommandRunsAgain,
        Bug::ChecksIgnored,
        Bug::OutageEndsLeases,
        Bug::RenewedLeaseEnds,
        Bug::HistorySurvivesInstall,
        Bug::WatchSkipsWhatIsGone,
        Bug::RetryIsWatched,
        Bug::ResendsBeforeOutcome,
        Bug::AppendsRepeatedForward,
        Bug::ForwardsInReverse,
        Bug::ReadMissesForwardedWrite,
        Bug::ReadSeesLaterWrite,
        Bug::EtcdIndexLostAtInstall,
        Bug::EtcdReadIsLocal,
        Bug::TrustsLaggingMember,
        Bug::WritesPassUserChange,
        Bug::WakeUpLost,
    ];

    /// The bugs that need lasting faults of disks.
    pub const OF_HEALTH: [Bug; 3] =
        [Bug::FullDiskGoesUnnoticed, Bug::UnfitLeaderStays, Bug::LeadershipCircles];

    /// The bugs that need a read lease, or the partitions of its seeds.
    pub const OF_READ_LEASES: [Bug; 5] = [
        Bug::SentEntryConfirmsRead,
        Bug::LeaseSurvivesTransfer,
        Bug::RestartForgetsPromise,
        Bug::LeaseIgnoresSuspension,
        Bug::RefusalEndsPromise,
    ];

    /// The bugs of the grants, with at least one for each of their rules.
    pub const OF_GRANTS: [Bug; 11] = [
        Bug::GrantOutlastsLease,
        Bug::LaggingHolderKeepsGrant,
        Bug::LeaderEndsGrantEarly,
        Bug::CommitPassesHolder,
        Bug::AnnouncementPassesHolder,
        Bug::GrantBeforeFloor,
        Bug::OldGrantCountsAsNew,
        Bug::GrantIgnoresSuspension,
        Bug::LocalReadMissesWrite,
        Bug::LateReleaseEndsGrant,
        Bug::TransferKeepsGrants,
    ];

    /// The bugs of the paths that save a request a wait.
    pub const OF_SHORTCUTS: [Bug; 8] = [
        Bug::DryRunWithoutRead,
        Bug::FollowerCountsAmongFive,
        Bug::FollowerCountsInOldTerm,
        Bug::ReadMissesAnnouncedWrite,
        Bug::TimeStandsStillAtFollower,
        Bug::ReadNotPinned,
        Bug::PinnedWriteResent,
        Bug::ReadPassesItsRun,
    ];

    /// The bugs that need a majority of wrong clocks.
    pub const OF_CLOCKS: [Bug; 1] = [Bug::SlowestClockRewinds];

    /// The bugs of commits before a sync, which need power failures.
    pub const OF_DURABILITY: [Bug; 10] = [
        Bug::UncertainVoteCounts,
        Bug::ReplicatedNeedsMajority,
        Bug::CommitsBeforeBarrier,
        Bug::ConfirmsWithoutFlag,
        Bug::UncertaintyForgotten,
        Bug::CertainWithoutTarget,
        Bug::NoGapAfterLoss,
        Bug::UnsyncedCommitsUnbounded,
        Bug::LearnerCommitsUnsynced,
        Bug::PromotionCommitsUnsynced,
    ];

    /// The bugs that need links which are slow, or drop large messages.
    pub const OF_LINKS: [Bug; 2] = [Bug::StalledLeaderStays, Bug::OutrunsLaggingMember];

    /// The bugs that need voters with empty disks.
    pub const OF_FORMATION: [Bug; 2] = [Bug::EmptyMajorityElects, Bug::TermCountsAsData];

    /// The bugs that need a search index.
    pub const OF_SEARCH: [Bug; 4] = [
        Bug::OutrunsIndex,
        Bug::DeletedKeyStaysWritten,
        Bug::PendingKeyStaysCounted,
        Bug::DefersIndexedDocument,
    ];

    /// The bugs that need small, unequal disks.
    pub const OF_LIMITS: [Bug; 8] = [
        Bug::AdmitsByOwnDisk,
        Bug::AdmitsByLargestDisk,
        Bug::CacheFitsSmallestDisk,
        Bug::NearLimitUnchecked,
        Bug::PeakNotRaised,
        Bug::ShortageNotRetried,
        Bug::RecyclesBeyondShare,
        Bug::StoppedMemberGetsNoSnapshot,
    ];

    /// The bugs that need a store of several groups.
    pub const OF_SHARDS: [Bug; 7] = [
        Bug::OwnershipOnlyAtAdmission,
        Bug::TakeWithoutGive,
        Bug::PieceOfOldAttempt,
        Bug::ChangeNotResent,
        Bug::MovedBeforeSession,
        Bug::VersionsNotRaised,
        Bug::KeepsSourceVersion,
    ];

    /// The bugs that need a group to fail as a whole.
    pub const OF_DISASTERS: [Bug; 6] = [
        Bug::RestoredGroupServes,
        Bug::AbandonedGroupServes,
        Bug::OldCopyServes,
        Bug::ReadyArrivalDropped,
        Bug::EmptyGroupTrusted,
        Bug::OtherStoreTrusted,
    ];

    /// The bugs that need a group to lose its majority.
    pub const OF_REBUILDS: [Bug; 3] =
        [Bug::LostMembersServe, Bug::RebuildKeepsMoves, Bug::RebuiltGroupKeepsSlots];

    /// Whether the bug affects only [`ODD_NODE`].
    #[must_use]
    pub fn is_of_one_node(self) -> bool {
        matches!(self, Bug::DeleteSkipped | Bug::VersionOff)
    }
}
