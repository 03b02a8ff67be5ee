//! The keys in a step's spans that its leader proposes to write during and after the [walk](crate::span_walk).
//!
//! A needless note costs apply one read. A missing one would hide a change from every replica, and so from audits.

use std::collections::BTreeSet;

use latitude_crdt::Op;
use latitude_types::Key;

use crate::delta::Delta;
use crate::entry::{Body, Operation, SegmentDelta};
use crate::extension::Extension;
use crate::span_report::SpanReport;
use crate::span_set::SpanSet;
use crate::span_walk::Walked;
use crate::step::Abort;

/// The most keys in a report. Apply reads each of them.
pub const NOTED_KEYS_MAX: usize = 1024;
/// The most bytes in those keys.
pub const NOTED_BYTES_MAX: usize = 256 << 10;

/// The notes for one step.
#[derive(Clone, Debug)]
pub struct SpanNotes {
    spans: SpanSet,
    /// `None` if there are too many, or if a proposal could not be decoded.
    keys: Option<BTreeSet<Key>>,
    bytes: usize,
}

impl SpanNotes {
    /// Starts without notes.
    pub fn new(spans: SpanSet) -> Self {
        Self { spans, keys: Some(BTreeSet::new()), bytes: 0 }
    }

    /// Notes a whole entry.
    pub fn note(&mut self, body: &Body) {
        self.note_before(body, usize::MAX);
    }

    /// The extension for the step that has this ordinal in `body`. All earlier entries must be noted. `None`: apply
    /// reads the spans itself.
    pub fn report(&self, walked: &Walked, body: &Body, ordinal: usize) -> Option<Extension> {
        let mut notes = self.clone();
        notes.note_before(body, ordinal);
        walked.report.keys.iter().for_each(|locked| notes.note_key(locked.as_bytes()));
        let report = match notes.keys {
            Some(keys) => SpanReport { keys, ..walked.report.clone() },
            None if walked.fits_apply => return None,
            // So many writes have almost certainly changed a row, and a no is always safe.
            None => {
                let index = walked.first_condition;
                let failure = Some((index, Abort::Condition(index)));
                SpanReport { failure, ..SpanReport::default() }
            }
        };
        Some(Extension::span_report(&report))
    }

    /// Notes the part of an entry that is applied before the operation with this ordinal.
    fn note_before(&mut self, body: &Body, ordinal: usize) {
        match body {
            Body::Write(write) => {
                let deltas = write.segments.iter().flat_map(|segment| &segment.deltas);
                deltas.for_each(|delta| self.note_fold(delta));
                let earlier = write.operations.iter().take(ordinal);
                earlier.for_each(|operation| self.note_operation(operation));
            }
            Body::Expire(expire) => {
                expire.keys.iter().for_each(|key| self.note_key(key.as_bytes()));
            }
            // Apply fails a mark below a swept tombstone, and refuses a span that has left the range.
            Body::Sweep(_) | Body::Purge(_) | Body::Split(_) => {}
            // These change no row.
            Body::Admit(_)
            | Body::AdmitAgain(_)
            | Body::Seal(_)
            | Body::Sealed(..)
            | Body::Audit(_)
            | Body::Freeze(_)
            | Body::Merge(_)
            | Body::Cancel(_)
            | Body::KeepChanges(_)
            | Body::RaiseRules(_)
            | Body::ReplaceDeps => {}
        }
    }

    fn note_fold(&mut self, delta: &SegmentDelta) {
        if let SegmentDelta::Whole(bytes) = delta
            && let Some(key) = Delta::unverified_key_of(bytes)
        {
            self.note_key(key);
        } else {
            self.keys = None;
        }
    }

    /// A Finish needs no note, because its Prepare is noted or has locks in the snapshot. Neither does a condition: it
    /// removes only a due key, which fails the step anyway.
    fn note_operation(&mut self, operation: &Operation) {
        if !matches!(operation.op, Op::Transact) {
            self.note_key(operation.key.as_bytes());
        } else if let Ok(part) = operation.checked_part() {
            let writes = part.iter().flat_map(|part| &part.writes);
            writes.for_each(|write| self.note_key(write.key.as_bytes()));
        } else {
            self.keys = None;
        }
    }

    fn note_key(&mut self, key: &[u8]) {
        let Some(keys) = &mut self.keys else { return };
        if !self.spans.contains(key) || keys.contains(key) {
            return;
        }
        keys.extend(Key::new(key).ok());
        self.bytes += key.len();
        if keys.len() > NOTED_KEYS_MAX || self.bytes > NOTED_BYTES_MAX {
            self.keys = None;
        }
    }
}
