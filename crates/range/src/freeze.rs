//! The entries with which two neighbours merge into a new range. `docs/internals/merges.md` has the protocol.
//!
//! ```text
//!   left:   Freeze ─▶ frozen ─┬─ Merge ──▶ decided: each node replaces both ranges
//!                             └─ Cancel ─▶ ended
//!   right:  Freeze ─▶ frozen ─── Cancel, only after that of the left ─▶ ended
//! ```
//!
//! A frozen base ignores every other entry, and keeps its last commit timestamp. So all nodes join the same two bases,
//! however far they have applied the logs.

use latitude_types::{Epoch, RangeId};
use serde::{Deserialize, Serialize};

use crate::entry::Body;
use crate::meta::RangeMeta;

/// Stops the changes to a base for one attempt to merge.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Freeze {
    /// The id of the new range, which also names the attempt.
    pub into: RangeId,
    /// The range with the lower keys. Its log decides the attempt.
    pub left: RangeId,
    /// Its neighbour.
    pub right: RangeId,
    /// The epoch that this range must still have.
    pub epoch: Epoch,
    /// The log index of the configuration that it must still have.
    pub members_at: u64,
    /// A version of the directory that has the reservation of both ranges.
    pub directory_version: u64,
}

/// The state of a range's latest attempt to merge.
///
/// The order of the variants is part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Merging {
    /// The base waits for the decision.
    Frozen(Freeze),
    /// The ranges merge. Only the left one gets this state.
    Decided(Freeze),
    /// No attempt up to this id can freeze the base any more.
    Ended(RangeId),
}

impl Freeze {
    /// The other range of the pair.
    pub fn partner_of(&self, range: RangeId) -> RangeId {
        if range == self.left { self.right } else { self.left }
    }
}

impl Merging {
    /// The entry that has frozen the base, unless its attempt has ended.
    pub fn freeze(self) -> Option<Freeze> {
        match self {
            Self::Frozen(freeze) | Self::Decided(freeze) => Some(freeze),
            Self::Ended(_) => None,
        }
    }

    /// Whether an attempt can no longer freeze the base or merge it.
    pub fn has_ended(self, attempt: RangeId) -> bool {
        match self {
            Self::Frozen(freeze) | Self::Decided(freeze) => attempt < freeze.into,
            Self::Ended(last) => attempt <= last,
        }
    }
}

impl RangeMeta {
    /// The entry that has frozen the base, if it is frozen.
    pub fn freeze(&self) -> Option<Freeze> {
        self.merging?.freeze()
    }

    /// Applies a `Freeze` to a base that is not frozen. One that cannot freeze it ends its attempt.
    ///
    /// After a split, the merge would hide the child from the directory. With the record of a transaction, the new range
    /// would give that vote for the keys of both halves.
    pub(crate) fn begin_freeze(&mut self, freeze: Freeze, has_records: bool) {
        let is_late = self.merging.is_some_and(|merging| merging.has_ended(freeze.into));
        if is_late || freeze.epoch != self.epoch || has_records {
            return self.end_attempt(freeze.into);
        }
        self.merging = Some(Merging::Frozen(freeze));
    }

    /// Applies a `Cancel` to a base that is not frozen, so that a late `Freeze` has no effect.
    pub(crate) fn end_attempt(&mut self, attempt: RangeId) {
        if !self.merging.is_some_and(|merging| merging.has_ended(attempt)) {
            self.merging = Some(Merging::Ended(attempt));
        }
    }

    /// Applies an entry to a frozen base. The first `Merge` or `Cancel` of its attempt decides.
    pub(crate) fn apply_frozen(&mut self, body: &Body) {
        let Some(Merging::Frozen(freeze)) = self.merging else { return };
        match *body {
            Body::Merge(attempt) if attempt == freeze.into && self.id == freeze.left => {
                self.merging = Some(Merging::Decided(freeze));
            }
            Body::Cancel(attempt) if attempt == freeze.into => {
                self.merging = Some(Merging::Ended(attempt));
            }
            _ => {}
        }
    }
}
