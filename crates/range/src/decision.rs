//! A *decision* is a delta which says that a transaction has committed. It has the transaction's id, and no value.
//!
//! ```text
//!   record (log) ─┬─ Finish, or the fold of a decision ─▶ row in the base
//!                 └─ visible decision ──────────────────▶ the same row, for one causal or eventual reader
//! ```
//!
//! The coordinator stores one for each written key, so that they follow their keys through splits like other deltas.

use latitude_crdt::Op;
use latitude_probe::InjectedBug;
use latitude_storage::{Column, View, key};
use latitude_types::{Dependencies, Timestamp, WriteTime};
use serde::{Deserialize, Serialize};

use crate::delta::Delta;
use crate::extension;
use crate::meta::RangeMeta;
use crate::record::Record;
use crate::result::ApplyError;
use crate::row::ValueRow;
use crate::staged::Staged;

/// The content of a decision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Decision {
    /// The version of the transaction's writes.
    pub version: WriteTime,
    /// The origin timestamp of the transaction's last decision. No other delta lies between its decisions.
    pub last: Timestamp,
    /// Distinguishes the transaction from another with the same id.
    pub fingerprint: Option<u64>,
}

impl Decision {
    /// Whether the record waits for this outcome.
    ///
    /// A vote that is later than the version was cast after a recovery, so the coordinator has not counted it. If the record
    /// lists a dropped keyspace, the node that settles the transaction chooses its outcome. That node checks for decisions first.
    pub(crate) fn ends(&self, record: &Record) -> bool {
        record.committed.is_none()
            && record.fingerprint == self.fingerprint
            && record.voted.time < self.version.time
            && record.dropped == 0
    }
}

impl Delta {
    /// Whether it is a decision, and no write.
    pub fn is_decision(&self) -> bool {
        matches!(self.op, Op::Transact)
    }

    /// Its content, if it is a decision.
    pub fn decision(&self) -> Option<Decision> {
        self.is_decision().then(|| extension::decision(&self.extensions))?
    }

    /// A reader needs the origin's stream up to here to use the delta. Otherwise a page could show half of a range's
    /// writes.
    pub fn usable_from(&self) -> Timestamp {
        let decision = self.decision().filter(|_| !InjectedBug::DecisionUsedAlone.is_on());
        decision.map_or(self.origin_ts, |decision| decision.last)
    }
}

/// A key of a snapshot after the write of an open transaction.
pub(crate) struct Decided<'a> {
    /// It has the commit timestamp of the vote, and no new dependency.
    pub(crate) row: ValueRow,
    /// The key's ids. The write may have spent some.
    pub(crate) staged: Staged<'a>,
}

impl<'a> Decided<'a> {
    /// Applies the write that a decision refers to. `None` unless its record is open in the snapshot, so that no write
    /// counts twice.
    pub(crate) fn new(
        delta: &Delta,
        meta: &RangeMeta,
        view: &'a dyn View,
    ) -> Result<Option<Self>, ApplyError> {
        let stored = view.get(Column::Base, &key::local::record(meta.id, &delta.id))?;
        let record = stored.as_deref().map(Record::decode).transpose()?;
        let Some((decision, mut record)) =
            delta.decision().zip(record).filter(|(decision, record)| decision.ends(record))
        else {
            return Ok(None);
        };
        record.writes.retain(|write| write.key == delta.key);
        // A row would cut a long list to a floor, which a region that is cut off may not meet.
        record.deps = Dependencies::default();
        let mut staged = Staged::new(view);
        record.write(meta, record.voted, decision.version, &mut staged)?;
        let row = staged.value_row(&key::base::value_key(meta.keyspace, &delta.key))?;
        Ok(row.map(|row| Self { row, staged }))
    }
}
