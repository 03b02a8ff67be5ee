//! The report of a leader's [walk](crate::span_walk), which a step carries. The order of its
//! fields is part of the stored format.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{CommitTimestamp, Dependencies, Key, Timestamp};
use serde::{Deserialize, Serialize};

use crate::step::Abort;

/// The state of a step's spans in a snapshot, and the keys that may have changed since. Apply reads only those keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SpanReport {
    /// The index of the first condition on a span that failed, and the reason.
    pub(crate) failure: Option<(u32, Abort)>,
    /// The earliest expiry in each condition's span. A key becomes due without any entry.
    pub(crate) expiries: BTreeMap<u32, Timestamp>,
    /// The keys that the snapshot had locked for a write, and those that later proposals write.
    pub(crate) keys: BTreeSet<Key>,
    /// The latest entry that changed one of the rows.
    pub(crate) last_change: CommitTimestamp,
    /// The dependencies of the rows.
    pub(crate) deps: Dependencies,
}
