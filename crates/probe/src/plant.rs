//! Bugs that can be injected, each at a place where it could really have been made.

macro_rules! plants {
    ($($(#[doc = $meaning:literal])+ $plant:ident = $name:literal,)+) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum InjectedBug {
            $($(#[doc = $meaning])+ $plant,)+
        }

        impl InjectedBug {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$plant,)+];

            /// Its name, as the environment variable `PLANT` has it.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$plant => $name,)+
                }
            }

            /// What the bug does wrong, in a sentence.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$plant => concat!($($meaning,)+).trim(),)+
                }
            }
        }
    };
}

plants! {
    /// A follower answers a strict read from what it has applied.
    FollowerAnswersStrict = "follower-answers-strict",
    /// A leader answers a strict read without asking a quorum whether it still leads.
    NoReadIndex = "no-read-index",
    /// A strict read takes part in a round of questions that had begun before the read came.
    JoinsRoundUnderWay = "joins-round-under-way",
    /// A write counts as durable before the sync that makes it so.
    AckBeforeSync = "ack-before-sync",
    /// A snapshot is sent without the ids of the writes in it.
    SnapshotWithoutIds = "snapshot-without-ids",
    /// A write gets its commit timestamp on arrival, outside the section that orders entries and closed timestamps.
    StampOutsideSection = "stamp-outside-section",
    /// A leader closes a timestamp before a quorum has confirmed its leadership.
    ClosedWithoutQuorum = "closed-without-quorum",
    /// A learner's acknowledgement counts for the quorum that confirms a leader.
    LearnerCounted = "learner-counted",
    /// An answer that names a higher vote counts as an acknowledgement of the leader that is asking.
    AckWithoutVote = "acknowledged-without-vote",
    /// A peer's clock is checked but not merged.
    PeerNotMerged = "peer-not-merged",
    /// The clock's bound is raised without being written.
    BoundNotPersisted = "bound-not-persisted",
    /// A snapshot's installation first removes what there was, with no note of what it is about to do.
    SnapshotWipesFirst = "snapshot-wipes-first",
    /// A replica answers a sequential read without looking at where the session stands.
    SessionIgnored = "session-ignored",
    /// A sequential read takes the value from one snapshot of the store and its place in the log from a later one.
    TwoSnapshots = "two-snapshots",
    /// A local write's origin timestamp counts as durable as soon as it is given.
    PublishedEarly = "position-published-early",
    /// A subscription begins where the furthest range is, and a stretch behind a gap lifts the watermark all the same.
    LiftOverGap = "lift-over-gap",
    /// Another node's delta becomes visible before its dependencies.
    CausesIgnored = "causes-ignored",
    /// A causal read is answered without a look at what its session has seen.
    SeenIgnored = "seen-ignored",
    /// A strict or sequential operation does without its session's own local writes.
    OwnIgnored = "own-ignored",
    /// A log write carries no dependencies.
    LogPastDropped = "log-past-dropped",
    /// A leader continues above a failed fold, and replicas apply a fold that begins after a gap.
    FoldGap = "fold-gap",
    /// A leader ignores folds in flight when it proposes the next, and replicas fold the overlap again.
    FoldTwice = "fold-twice",
    /// An overlay drops what has been proposed for folding, before it is folded.
    OverlayDropped = "overlay-dropped",
    /// Folding an element into the base forgets the id under which others end it.
    LiveIdsDropped = "live-ids-dropped",
    /// A copy of a local write that is known is skipped, and what it alone names is not ended.
    RemoveSkipped = "retried-remove-skipped",
    /// The record of a deleted key is dropped at once.
    TombstoneEarly = "tombstone-early",
    /// A session's own writes count as in the base once they are shown.
    OwnCut = "own-cut",
    /// A node that has dropped part of a stream sends the rest as if it were all.
    RelayForgets = "relay-forgets",
    /// A snapshot that is installed wipes local writes as well.
    InstallWipes = "install-wipes-overlay",
    /// A node accepts local writes of a range after it has reported its last one.
    SealIgnored = "seal-ignored",
    /// A local write that was sent again to another node counts again.
    CountedTwice = "retry-counted-twice",
}

impl InjectedBug {
    /// Whether this bug is active: the constant `false` in every build without the feature `planted`.
    #[cfg(not(feature = "planted"))]
    #[inline(always)]
    pub const fn is_on(self) -> bool {
        false
    }

    /// Whether this bug is active: the one named by the environment variable `PLANT`; without it, none.
    ///
    /// # Panics
    /// It names no bug.
    #[cfg(feature = "planted")]
    pub fn is_on(self) -> bool {
        static PICKED: std::sync::OnceLock<Option<InjectedBug>> = std::sync::OnceLock::new();
        *PICKED.get_or_init(|| {
            let name = std::env::var("PLANT").unwrap_or_default();
            if name.is_empty() {
                return None;
            }
            let names: Vec<_> = Self::ALL.iter().map(|plant| plant.name()).collect();
            let named = Self::named(&name);
            assert!(named.is_some(), "PLANT={name} is none of {}", names.join(", "));
            named
        }) == Some(self)
    }

    /// The bug of that name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|plant| plant.name() == name)
    }
}
