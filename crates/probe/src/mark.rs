//! Coverage counters for rare branches.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! marks {
    ($($(#[doc = $meaning:literal])+ $mark:ident = $name:literal,)+) => {
        /// A rare branch that a run should take.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Mark {
            $($(#[doc = $meaning])+ $mark,)+
        }

        impl Mark {
            /// All marks.
            pub const ALL: &[Self] = &[$(Self::$mark,)+];

            /// The name of the mark in reports.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$mark => $name,)+
                }
            }

            /// A sentence that describes the branch.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$mark => concat!($($meaning,)+).trim(),)+
                }
            }
        }
    };
}

marks! {
    /// A retried write gets the stored result of its first attempt and is not applied again.
    DuplicateAnswered = "duplicate-answered",
    /// A copy of a write arrives after its client has received the reply, and is rejected.
    IdRetired = "id-retired",
    /// Several entries are applied in one batch.
    BatchApplied = "batch-applied",
    /// A leader merges two appends for a follower that its quorum does not need.
    AppendsGathered = "appends-gathered",
    /// A leader on a busy node sends a spare follower the entries of its rest.
    FollowerRested = "follower-rested",
    /// A leader sends no commit notice, because a shared heartbeat carries the commit index.
    CommitHeldBack = "commit-held-back",
    /// A former leader's uncommitted entries are truncated.
    LogTruncated = "log-truncated",
    /// A leader without recent contact with a quorum rejects a proposal.
    ProposalWithoutQuorum = "proposal-without-quorum",
    /// Another leader takes over while an entry is in flight, so its outcome is unknown.
    ProposalLost = "proposal-lost",
    /// A strict read fails because too few voters respond.
    RoundWithoutQuorum = "round-without-quorum",
    /// A leader cannot use its lease, because a quorum's acknowledgements are too old.
    LeaseTooOld = "lease-too-old",
    /// A node that has just started refuses to vote, because its previous incarnation may have granted a lease.
    SilentVoteRefused = "silent-vote-refused",
    /// A replica may campaign again, one lease duration after its node started.
    SilenceEnded = "silence-ended",
    /// Log compaction keeps entries that a follower still needs.
    LogCutWaits = "log-cut-waits",
    /// A replica applies a split.
    SplitApplied = "split-applied",
    /// A replica installs a snapshot from after a split that it has not applied.
    SplitSkipped = "split-skipped",
    /// A request for a range that has split continues at the child.
    RequestFollowsSplit = "request-follows-split",
    /// A leader that closes a timestamp waits for its earlier entries.
    BarrierWaits = "barrier-waits",
    /// A session is ahead of the applied state, and the lease serves its read once earlier entries are
    /// resolved.
    LeaseAfterSettling = "lease-after-settling",
    /// A strict read's session is ahead of the applied state, and the leader closes a timestamp for it.
    SessionClosesTime = "session-closes-time",
    /// A read has its read index and waits for the replica to apply it.
    ReadWaitsForApply = "read-waits-for-apply",
    /// The maximum number of read rounds is in flight, so a read waits to start the next.
    RoundsFull = "rounds-full",
    /// A round finishes before an earlier one, and completes the reads of both.
    RoundOvertaken = "round-overtaken",
    /// A sequential read's session is ahead of the replica, which requests a closed timestamp from the
    /// leader.
    ClosedOnDemand = "closed-on-demand",
    /// A leader's closed timestamp is too old for a sequential read, so it serves a strict read.
    LeaderReadsStrictly = "leader-reads-strictly",
    /// A replica does not catch up with a session in time, and the read moves to another replica.
    ReadMovedOn = "read-moved-on",
    /// A replica has received a closed timestamp and has not applied its log entry yet.
    ClosedNotReached = "closed-not-reached",
    /// The clock has reached its durable bound, and a request for a timestamp waits for the disk.
    BoundRaisedOnDemand = "bound-raised-on-demand",
    /// A client's timestamp is slightly too far ahead, and the node waits for its clock to catch up.
    ClientTimeWaitedFor = "client-time-waited-for",
    /// A client's timestamp exceeds the maximum clock offset, and is rejected.
    ClientTimeRefused = "client-time-refused",
    /// A peer's message is rejected, because its physical clock is too far ahead.
    PeerRefused = "peer-refused",
    /// A starting node waits for physical time to catch up with its hybrid clock.
    ClockSettles = "clock-settles",
    /// A node's clock disagrees with the majority, and the node gives up its leaderships.
    NodeFenced = "node-fenced",
    /// A node's clock agrees with the majority again.
    NodeUnfenced = "node-unfenced",
    /// The wall clock and the monotonic clock diverge, which invalidates all acknowledgements for leases.
    ClocksDiverged = "clocks-diverged",
    /// A voter has a new incarnation, so the promises of its previous one no longer count.
    VoterRestarted = "voter-restarted",
    /// A leader that serves lease reads transfers its leadership.
    TransferUnderLease = "transfer-under-lease",
    /// A leadership transfer is rejected, because the target has not caught up.
    TransferRefused = "transfer-refused",
    /// Most voters have lost their leader, and one of them campaigns before the lease ends.
    LeaderSucceeded = "leader-succeeded",
    /// A node whose clock disagrees with the majority rejects a write.
    FencedWriteRefused = "fenced-write-refused",
    /// A node forwards a command to the leader.
    Forwarded = "forwarded",
    /// A follower completes the quorum of a write, and replies before the leader.
    WrittenAtFollower = "written-at-follower",
    /// A follower serves a strict read.
    StrictReadAtFollower = "strict-read-at-follower",
    /// A forwarded command gets no reply.
    ForwardUnanswered = "forward-unanswered",
    /// A write is rejected because the disk is nearly full.
    DiskFull = "disk-full",
    /// A sync fails, and the node stops.
    SyncFailed = "sync-failed",
    /// A peer connection is closed, because a response is overdue.
    ConnectionSilent = "connection-silent",
    /// A client follows a leader hint.
    HintFollowed = "hint-followed",
    /// A client cannot reach the hinted leader, and lets another node forward its command.
    HintToSuspect = "hint-to-suspect",
    /// A client retries a write of unknown outcome with the same id.
    RetriedUnknown = "retried-unknown",
    /// No replica has served a client, and the client refreshes its routes.
    ReplicasAllTried = "replicas-all-tried",
    /// A node receives a pull for a part of a stream that it does not hold.
    StreamRefused = "stream-refused",
    /// A node relays the stream of another origin.
    StreamRelayed = "stream-relayed",
    /// Local writes arrive that the base has already, and are stored to be relayed.
    StreamBehindLog = "stream-behind-log",
    /// A follower restores a thin entry from the deltas that it holds.
    FoldRestored = "fold-restored",
    /// A follower lacks a delta that a thin entry refers to.
    FoldRefused = "fold-refused",
    /// A stream resumes after a gap that its sender has dropped and the base includes.
    StreamResumesAfterGap = "stream-resumes-after-gap",
    /// Local writes have arrived, and stay invisible until their dependencies arrive.
    HeldAndNotVisible = "held-and-not-visible",
    /// A fold overlaps an earlier one, and only its new part is applied.
    SegmentFoldedInPart = "segment-folded-in-part",
    /// The base records the removal of a local write before the write itself is folded.
    IdSpent = "id-spent",
    /// A request lacks a cause whose origin is unreachable, and asks the other replicas for it.
    CauseSurveyed = "cause-surveyed",
    /// A strict read first folds local writes that it must see.
    FoldedForRead = "folded-for-read",
    /// A log write first folds local writes that it must see.
    FoldedForWrite = "folded-for-write",
    /// A causal request waits for local writes that its session depends on.
    WaitsForStream = "waits-for-stream",
    /// A causal request waits for log entries that its session depends on.
    WaitsForLogs = "waits-for-logs",
    /// An origin that is sealed or sealing rejects a local write.
    SealedOriginRefuses = "sealed-origin-refuses",
    /// A local write is delayed, because its range is near the quota of unfolded writes.
    QuotaSlowed = "quota-slowed",
    /// A local write is rejected, because its range has reached the quota of unfolded writes.
    QuotaRefused = "quota-refused",
}

/// The hits of each mark since the process started.
static COUNTS: [AtomicU64; Mark::ALL.len()] = [const { AtomicU64::new(0) }; Mark::ALL.len()];

impl Mark {
    /// Counts one hit.
    #[inline]
    pub fn hit(self) {
        COUNTS[self as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// The number of hits since the process started.
    pub fn count(self) -> u64 {
        COUNTS[self as usize].load(Ordering::Relaxed)
    }
}

/// A snapshot of the counts of all marks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Marks(Vec<u64>);

impl Marks {
    /// The current counts. They cover the whole process, including all clusters that it simulates.
    pub fn now() -> Self {
        Self(Mark::ALL.iter().map(|mark| mark.count()).collect())
    }

    /// How often each mark was hit since an earlier moment, in the order of [`Mark::ALL`].
    pub fn since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = (Mark, u64)> + 'a {
        let counts = self.0.iter().zip(&earlier.0);
        Mark::ALL.iter().zip(counts).map(|(mark, (now, before))| (*mark, now - before))
    }
}
