//! Deliberate bugs, each at a place where the mistake is plausible.

use std::env;
use std::sync::LazyLock;

use crate::PLANTED;

macro_rules! bugs {
    ($($(#[doc = $meaning:literal])+ $bug:ident = $name:literal,)+) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum InjectedBug {
            $($(#[doc = $meaning])+ $bug,)+
        }

        impl InjectedBug {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$bug,)+];

            /// The name that selects the bug in the environment variable `PLANT`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)+
                }
            }

            /// A sentence that describes the bug.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$bug => concat!($($meaning,)+).trim(),)+
                }
            }
        }
    };
}

bugs! {
    /// A follower serves a strict read from its applied state.
    FollowerAnswersStrict = "follower-answers-strict",
    /// A leader serves a strict read without confirming its leadership with a quorum.
    NoReadIndex = "no-read-index",
    /// A strict read joins a confirmation round that started before the read arrived.
    JoinsRoundInFlight = "joins-round-in-flight",
    /// A write counts as durable before it is synced.
    AckBeforeSync = "ack-before-sync",
    /// A snapshot is sent without the ids of the writes in it.
    SnapshotWithoutIds = "snapshot-without-ids",
    /// A write gets its commit timestamp on arrival, outside the barrier that orders entries and closed
    /// timestamps.
    TimestampOutsideBarrier = "timestamp-outside-barrier",
    /// A leader closes a timestamp before a quorum has confirmed its leadership.
    ClosedWithoutQuorum = "closed-without-quorum",
    /// A learner's acknowledgement counts for the quorum that confirms a leader.
    LearnerCounted = "learner-counted",
    /// A response with a higher vote counts as an acknowledgement of the leader.
    AckWithoutVote = "acknowledged-without-vote",
    /// A peer's clock is checked but not merged.
    PeerNotMerged = "peer-not-merged",
    /// The clock's upper bound is raised without being persisted.
    BoundNotPersisted = "bound-not-persisted",
    /// A node that cannot measure its downtime assumes that the clock has not jumped.
    DowntimeTrusted = "downtime-trusted",
    /// The holder's renewal of a lock drops the time that a jump of the clock has skipped.
    RenewalHidesJump = "renewal-hides-jump",
    /// Installing a snapshot deletes the old data first, without recording the pending installation.
    SnapshotWipesFirst = "snapshot-wipes-first",
    /// A replica serves a sequential read without checking the session timestamp.
    SessionIgnored = "session-ignored",
    /// A sequential read takes its value from one snapshot of the store and its log position from a later
    /// one.
    TwoSnapshots = "two-snapshots",
    /// A local write's origin timestamp counts as durable as soon as it is assigned.
    PublishedEarly = "position-published-early",
    /// A subscription starts at its most advanced range, and a stretch after a gap still advances the
    /// watermark.
    AdvanceOverGap = "advance-over-gap",
    /// Another node's delta becomes visible before its dependencies.
    CausesIgnored = "causes-ignored",
    /// A causal read ignores the dependencies of its session.
    SeenIgnored = "seen-ignored",
    /// A strict or sequential operation ignores its session's own local writes.
    OwnIgnored = "own-ignored",
    /// A log write carries no dependencies.
    LogDepsDropped = "log-deps-dropped",
    /// A leader continues above a failed fold, and replicas apply a fold that begins after a gap.
    FoldGap = "fold-gap",
    /// A leader ignores folds in flight when it proposes the next, and replicas fold the overlap again.
    FoldTwice = "fold-twice",
    /// An overlay drops deltas when their fold is proposed, before it is applied.
    OverlayDropped = "overlay-dropped",
    /// Folding an element into the base drops the id that later removes refer to.
    LiveIdsDropped = "live-ids-dropped",
    /// A retry of a known local write is skipped, so the ids that only the retry removes stay live.
    RemoveSkipped = "retried-remove-skipped",
    /// The record of a deleted key is dropped at once.
    TombstoneEarly = "tombstone-early",
    /// A session's own writes count as folded as soon as they are visible.
    OwnCut = "own-cut",
    /// A local read does not record the unfolded writes that it shows.
    ReadUnrecorded = "read-unrecorded",
    /// A node adds its own local writes only to requests without a session.
    NodeWritesIgnored = "node-writes-ignored",
    /// A log write has its folds proposed first, but its entry does not require them.
    FoldNotEnforced = "fold-not-enforced",
    /// A strict read or a condition ignores the causes that its token lists.
    ListedCausesIgnored = "listed-causes-ignored",
    /// A strict read or a condition ignores the stable causes, which its token omits.
    StableCausesIgnored = "stable-causes-ignored",
    /// A request stops waiting for a cause when its origin is unreachable, although another replica has it.
    RelaysIgnored = "relays-ignored",
    /// A node that has dropped part of a stream relays the rest as if it were complete.
    RelayForgets = "relay-forgets",
    /// Installing a snapshot also deletes the local writes.
    InstallWipes = "install-wipes-overlay",
    /// A node accepts local writes of a range after it has reported its last one.
    SealIgnored = "seal-ignored",
    /// A local write that is retried on another node is applied twice.
    CountedTwice = "retry-counted-twice",
    /// The tombstone of an expired key gets the time of the expiry as its version.
    ExpiryBumpsVersion = "expiry-bumps-version",
    /// An expired key is removed without a tombstone.
    ExpiryWithoutTombstone = "expiry-without-tombstone",
    /// A fold skips a delta that has expired.
    ExpiredFoldSkipped = "expired-fold-skipped",
    /// A fold leaves an expired register in the base.
    ExpiredFoldShown = "expired-fold-shown",
    /// Reads return a due key of another type than register until every origin is folded up to its expiry.
    DueLifeServed = "due-life-served",
    /// A write after the expiry of a set or a counter continues the expired value.
    EndedLifeContinued = "ended-life-continued",
    /// The first write after the expiry of a set or a counter drops the hidden content.
    EarlierLifeDropped = "earlier-life-dropped",
    /// A delete, a remove or a reset leaves the hidden content of an expired key.
    HiddenContentKept = "hidden-content-kept",
    /// The hidden content of an expired key is dropped without a wait for the origins.
    HiddenLifeDroppedEarly = "hidden-life-dropped-early",
    /// A client counts the time of a lock from the reply, not from its first request.
    GuardFromReply = "guard-from-reply",
    /// A watch catches up without a reset, although tombstones after its mark were dropped.
    ResetIgnored = "reset-ignored",
    /// An expiry keeps the commit timestamp of the key's last change.
    ExpiryNotAChange = "expiry-not-a-change",
    /// After a split, the parent's marks still cover the keys of the child.
    MarkPastSplit = "mark-past-split",
    /// A change buffer continues after a snapshot has replaced the base.
    BufferKeptOverSnapshot = "buffer-kept-over-snapshot",
    /// A replica that is behind a watch's mark moves the mark back.
    MarkIgnored = "mark-ignored",
    /// A long read takes its pin while earlier transactions still lock its keys.
    PinSkipsLocks = "pin-skips-locks",
    /// A page shows the snapshot of its pin, with the changes after the moment.
    PinNotRewound = "pin-not-rewound",
    /// A read of several ranges returns their rows without checking that they stand at one moment.
    MomentUnchecked = "moment-unchecked",
    /// A node reports its clock for a cut, and goes on proposing as if there were none.
    CutWithoutPause = "cut-without-pause",
    /// The time of a cut is the driver's clock before it asks the other nodes.
    CutAtDriversClock = "cut-at-drivers-clock",
    /// A cut names a node that has proposed after its pause timed out.
    BrokenPauseNamed = "broken-pause-named",
    /// A read shares a cut that began before it arrived.
    EarlierCutShared = "earlier-cut-shared",
    /// A range is in a cut although its leader was elected after it.
    LaterLeaderInCut = "later-leader-in-cut",
    /// A range is in a cut although no quorum has confirmed its leader since.
    CutWithoutQuorum = "cut-without-quorum",
    /// A strict get does not wait for the entries that were proposed before a cut.
    GetIgnoresCut = "get-ignores-cut",
    /// A read at a moment does not wait for the locks from before that moment.
    EarlierLockIgnored = "earlier-lock-ignored",
    /// A read accepts a key that was locked at its cut, whatever the transaction's other ranges are.
    TransactionOutsideCut = "transaction-outside-cut",
    /// A read of several ranges takes a key whose tombstone was dropped for one that was never written.
    DroppedTombstoneIgnored = "dropped-tombstone-ignored",
    /// A transaction replies at its votes, and stores no decision.
    DecisionOmitted = "decision-omitted",
    /// A reader shows a decided write without depending on the decision.
    DecisionNotInherited = "decision-not-inherited",
    /// A session depends on a decision as on any local write, so it needs the coordinator's stream.
    DecisionNeedsStream = "decision-needs-stream",
    /// A dependency on a decision does not raise the session timestamp.
    SessionBelowDecision = "session-below-decision",
    /// A reader uses a decision before the last one of its transaction is visible.
    DecisionUsedAlone = "decision-used-alone",
    /// A local remove does not depend on the decision that it has seen.
    RemoveForgetsDecision = "remove-forgets-decision",
    /// A node aborts a transaction with a dropped keyspace without asking its coordinator for a decision.
    DecisionUnasked = "decision-unasked",
    /// A coordinator that is gone is sealed while one of its transactions is open.
    OpenCoordinatorSealed = "open-coordinator-sealed",
    /// A coordinator refuses an outdated condition, although an earlier attempt may have committed.
    RefusalIgnoresVote = "refusal-ignores-vote",
    /// Two ranges merge although they have folded an origin to different timestamps.
    MergeUnequalFolds = "merge-unequal-folds",
    /// A member confirms a freeze although it has received more of a stream in one range than in the other.
    MergeUnequalStreams = "merge-unequal-streams",
    /// The leader of a frozen range serves strict reads under its lease.
    FrozenLease = "frozen-lease",
    /// An origin's writes in a merged range report only the earlier admission of the two halves.
    MergeKeepsAdmission = "merge-keeps-admission",
    /// A reader of every change passes the changes that a sweep has dropped, without a reset.
    DroppedChangesIgnored = "dropped-changes-ignored",
    /// A replica serves kept changes before it has indexed those of a snapshot.
    IndexTrustedAfterSnapshot = "index-trusted-after-snapshot",
    /// A purge drops a tombstone and the ids of its key while a late copy of a write can still arrive.
    PurgeIgnoresHorizon = "purge-ignores-horizon",
}

impl InjectedBug {
    /// Whether the environment variable `PLANT` selects this bug. The constant `false` in a release build.
    ///
    /// An unknown name selects no bug, because an application that links the SDK may have its own `PLANT`.
    #[inline(always)]
    pub fn is_on(self) -> bool {
        static SELECTED: LazyLock<Option<InjectedBug>> =
            LazyLock::new(|| InjectedBug::named(&env::var("PLANT").ok()?));
        PLANTED && *SELECTED == Some(self)
    }

    /// Looks up a bug by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}
