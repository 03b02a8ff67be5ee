//! The record of a transaction for which a range has voted yes. It is a row of the base.

use latitude_crdt::WritePosition;
use latitude_types::{CommitTimestamp, Dependencies, Key, KeySpan, OperationId, WriteTime, Writer};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::command::TransactionWrite;
use crate::merge::MergeContext;
use crate::meta::RangeMeta;
use crate::result::ApplyError;
use crate::row::FINISHED;
use crate::span_set::SpanSet;
use crate::staged::Staged;
use crate::step::{Attempt, Outcome, Reads, Vote};

const VERSION: u8 = 1;
/// The fields of version 1, and then the [`Reads`] and the locked spans.
const VERSION_WITH_READS: u8 = 2;
/// The size of a key or an id in addition to its bytes. Votes depend on it, so it is part of the format.
const ITEM_LEN: usize = 64;

/// A yes vote, with all that is needed to finish the transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The transaction's id.
    pub id: OperationId,
    /// Distinguishes it from another transaction with the same id.
    pub fingerprint: Option<u64>,
    /// The attempt whose Prepare arrived first.
    pub attempt: Attempt,
    /// The commit timestamp of the vote.
    pub voted: CommitTimestamp,
    /// The version of the writes, once they are applied. The record then has no writes and no locks. It stays until
    /// Forget, because another range may ask for the outcome after the id has expired.
    pub committed: Option<WriteTime>,
    /// The highest [number of dropped keyspaces](crate::Prepare::dropped) among its steps.
    pub dropped: u64,
    /// The writes in this range. Their keys have exclusive locks.
    pub writes: Vec<TransactionWrite>,
    /// The keys in this range that have only conditions. They have shared locks.
    pub shared: Vec<Key>,
    /// The pieces of its spans in this range. Each of their keys, present or not, has a shared lock.
    #[serde(skip)]
    pub spans: SpanSet,
    /// The dependencies of the session and of the rows that were read; after a commit, in all ranges. Not compared
    /// between replicas.
    pub deps: Dependencies,
}

impl Record {
    /// Encodes a row of the base.
    pub fn encode(&self) -> Vec<u8> {
        match self.attempt.reads == Reads::default() {
            true => codec::encode(VERSION, self),
            false => codec::encode(VERSION_WITH_READS, &(self, &self.attempt.reads, &self.spans)),
        }
    }

    /// Decodes a row of the base.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let what = "transaction record";
        if bytes.starts_with(&[VERSION]) {
            return codec::decode(what, VERSION, bytes);
        }
        let (record, reads, spans): (Self, _, _) = codec::decode(what, VERSION_WITH_READS, bytes)?;
        Ok(Self { attempt: Attempt { reads, ..record.attempt }, spans, ..record })
    }

    /// The range's vote.
    pub fn vote(&self) -> Vote {
        match self.committed {
            Some(version) => Vote::Decided(Outcome::Committed(version)),
            None => Vote::Yes(self.voted),
        }
    }

    /// The part of the record that belongs to a range. `None` if the range has no key or span of the transaction.
    pub fn within(&self, meta: &RangeMeta) -> Option<Self> {
        let has_key = self.attempt.keys_in(meta).next().is_some();
        (has_key || !self.attempt.spans_in(meta).is_empty()).then(|| {
            let mut part = Self { spans: self.spans.within(&meta.span), ..self.clone() };
            part.writes.retain(|write| meta.span.contains(write.key.as_bytes()));
            part.shared.retain(|key| meta.span.contains(key.as_bytes()));
            part
        })
    }

    /// Applies the writes with this version, in the entry with this commit timestamp.
    pub(crate) fn write(
        &self,
        meta: &RangeMeta,
        commit_ts: CommitTimestamp,
        version: WriteTime,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let node = match version.writer {
            Writer::Node(node) => node,
            Writer::Client(_) => commit_ts.node,
        };
        let decided = WritePosition {
            commit_ts: CommitTimestamp { time: version.time, node },
            ordinal: version.sequence as u32,
        };
        staged.note_finish(self, commit_ts.time);
        let context = MergeContext::new(meta, commit_ts, FINISHED);
        context.write_all(&self.id, &self.writes, decided, &self.deps, staged)
    }

    /// The locked keys, and whether each lock is exclusive.
    pub(crate) fn locked_keys(&self) -> impl Iterator<Item = (&Key, bool)> {
        let written = self.writes.iter().map(|write| (&write.key, true));
        written.chain(self.shared.iter().map(|key| (key, false)))
    }

    /// Its approximate size in bytes. It omits the dependencies, so it is the same on every replica.
    pub fn size(&self) -> usize {
        let all = self.attempt.keys.iter().map(|(_, key)| key);
        let keys = all.chain(self.locked_keys().map(|(key, _)| key));
        let data = |write: &TransactionWrite| {
            write.op.traits().data_len + write.removed_ids.len() * ITEM_LEN
        };
        let spans = self.attempt.reads.spans.iter().map(|(_, span)| span).chain(self.spans.iter());
        let bounds = |span: &KeySpan| span.start().len() + span.end().map_or(0, <[u8]>::len);
        let items = keys.map(|key| key.as_bytes().len()).chain(spans.map(bounds));
        items.map(|length| ITEM_LEN + length).chain(self.writes.iter().map(data)).sum()
    }
}
