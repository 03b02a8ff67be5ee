//! Makes the base of a merged range from two frozen ones. No row of a key changes.
//!
//! Every node does this on its own, so it is a format like the effect of an entry (INV-9).

use std::sync::Arc;

use latitude_probe::InjectedBug;
use latitude_storage::View;
use latitude_types::{EXACT_RANGES_MAX, Epoch, KeySpan, NodeId, RangeId};

use super::Range;
use crate::kept::sources::Keeping;
use crate::meta::{Origin, OriginState, RangeMeta, Rules};
use crate::result::ApplyError;
use crate::sweep_times::SweepTimes;

/// Why two bases cannot become one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JoinError {
    /// They are not frozen for the same attempt, or are no neighbours.
    #[error("the two ranges are not frozen together")]
    NotFrozen,
    /// One range has an origin that the other lacks, or that is not active.
    #[error("they do not accept causal and eventual writes at the same nodes")]
    Origins,
    /// One range would fold this origin's writes twice, or the other would lose some.
    #[error("they have not folded the local writes of {0} equally far")]
    Folds(NodeId),
    /// A retry would get the result of the wrong range.
    #[error("they store different results for one write id, for up to ten minutes")]
    Results,
    /// The merged range would undo a change of the setting in one half.
    #[error("only one of them has the current --keep-changes")]
    KeptChanges,
    /// A base cannot be read.
    #[error(transparent)]
    Unreadable(#[from] ApplyError),
}

impl Range {
    /// The range that replaces two frozen neighbours in `view`. Its rows are not staged yet: see [`Range::stage`].
    pub fn join(left: RangeId, right: RangeId, view: &dyn View) -> Result<Self, JoinError> {
        let (left, right) = (Self::open(left, view)?, Self::open(right, view)?);
        let meta = join_meta(&left.meta, &right.meta)?;
        let ids = left.ids.join(right.ids, meta.last_commit_ts.time).ok_or(JoinError::Results)?;
        let sweep_times =
            SweepTimes::of(&left.meta, view)?.join(SweepTimes::of(&right.meta, view)?);
        let keeping = match [Keeping::of(left.meta.id, view)?, Keeping::of(right.meta.id, view)?] {
            [None, None] => None,
            halves => Some(
                Keeping::join(halves.map(Option::unwrap_or_default), &meta)
                    .ok_or(JoinError::KeptChanges)?,
            ),
        };
        Ok(Self::unstaged(meta, ids, Arc::default(), Some(sweep_times), keeping))
    }
}

fn join_meta(left: &RangeMeta, right: &RangeMeta) -> Result<RangeMeta, JoinError> {
    let freezes = left.freeze().zip(right.freeze());
    let (freeze, _) = freezes.filter(|(a, b)| a.into == b.into).ok_or(JoinError::NotFrozen)?;
    let span = KeySpan::new(left.span.start(), right.span.end())
        .filter(|_| left.keyspace == right.keyspace && left.span.end() == Some(right.span.start()));
    // Every session that has seen an entry of either half is covered by the new base.
    let floor = left.last_commit_ts.max(right.last_commit_ts);
    let mut gc_deps = left.gc_deps.clone();
    gc_deps.join(&right.gc_deps);
    gc_deps.limit(EXACT_RANGES_MAX);
    Ok(RangeMeta {
        id: freeze.into,
        epoch: Epoch(left.epoch.max(right.epoch).0.saturating_add(1)),
        span: span.ok_or(JoinError::NotFrozen)?,
        last_commit_ts: floor,
        floor,
        merging: None,
        origins: join_origins(&left.origins, &right.origins)?,
        gc_commit_ts: left.gc_commit_ts.max(right.gc_commit_ts),
        gc_deps,
        rules: Rules {
            version: left.rules.version.max(right.rules.version),
            folds_replace_deps: left.rules.folds_replace_deps || right.rules.folds_replace_deps,
            has_lives: left.rules.has_lives || right.rules.has_lives,
            keeps_changes: left.rules.keeps_changes,
        },
        ..left.clone()
    })
}

/// The origins of the merged range.
///
/// Each keeps its earlier admission. A node skips the part of a stream in which the origin has used only older admissions,
/// and with the later one it would skip writes to the other half.
fn join_origins(left: &[Origin], right: &[Origin]) -> Result<Vec<Origin>, JoinError> {
    if left.len() != right.len() {
        return Err(JoinError::Origins);
    }
    let join = |(left, right): (&Origin, &Origin)| {
        if left.node != right.node || left.state.max(right.state) != OriginState::Active {
            return Err(JoinError::Origins);
        }
        if left.folded != right.folded && !InjectedBug::MergeUnequalFolds.is_on() {
            return Err(JoinError::Folds(left.node));
        }
        Ok(Origin { admitted: left.admitted.min(right.admitted), ..left.clone() })
    };
    left.iter().zip(right).map(join).collect()
}
