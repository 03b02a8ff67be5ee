//! The rules that keep sessions from going back or blocking while members change. A test leaves out one at a time.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rule {
    /// Members are those of the configuration that a node has applied, not those of a directory.
    MembersByTheLog,
    /// While a replica is not open, nothing is stable at its node.
    OpenFirst,
    /// A node becomes an origin after every other member has applied the configuration that includes it
    /// (pitfall M13).
    WaitBeforeAdmission,
    /// Writes that became stable without a new node are folded before it becomes an origin (pitfall M13).
    FoldBeforeAdmission,
    /// Only an active origin serves causal operations (pitfall M14).
    SealedServesNothing,
    /// A node reports its last origin timestamp after it has applied its seal.
    StopBeforeReport,
    /// A sealed origin is removed after every other member has applied its seal (pitfall M15).
    WaitBeforeRemoval,
    /// The watermark of a removed origin is dropped (pitfall M16).
    WatermarkDroppedWithOrigin,
    /// A leader that was never an origin folds everything before a write that removes the writes its session
    /// saw.
    NonOriginFoldsAll,
    /// Tokens keep their dependencies on a log-only range, because every replica serves causal reads there.
    LogOnlyStaysInTokens,
    /// A member follows the stream of a newcomer before it confirms the configuration (pitfall M40).
    FollowNewcomers,
    /// Dependencies from before that time do not wait for this stream.
    WaiveEarlierDependencies,
}

impl Rule {
    pub(crate) const ALL: [Self; 12] = [
        Self::MembersByTheLog,
        Self::OpenFirst,
        Self::WaitBeforeAdmission,
        Self::FoldBeforeAdmission,
        Self::SealedServesNothing,
        Self::StopBeforeReport,
        Self::WaitBeforeRemoval,
        Self::WatermarkDroppedWithOrigin,
        Self::NonOriginFoldsAll,
        Self::LogOnlyStaysInTokens,
        Self::FollowNewcomers,
        Self::WaiveEarlierDependencies,
    ];

    /// Whether sessions only block without the rule, and do not go back.
    pub(crate) fn is_for_availability(self) -> bool {
        matches!(self, Self::FollowNewcomers | Self::WaiveEarlierDependencies)
    }
}
