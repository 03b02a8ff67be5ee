//! The calls of a 0.6.0 node for a page, and their encoding.

use std::sync::Arc;

use bytes::Bytes;
use latitude_range::Change;
use latitude_rpc::pb::v1;
use latitude_types::{Dependencies, Epoch, Key, KeySpan, RangeId, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::kv::read::{rest_of_span, size_of_rows};

/// The body of a request. The body of its reply is a `Result`.
#[derive(Serialize, Deserialize)]
pub(super) struct Message {
    /// The scan, with its keyspace, level, session and timeout.
    #[serde(with = "protobuf")]
    pub(super) command: v1::Command,
    pub(super) call: Call,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// Returns at least one [`Draft`].
    Draft { wanted: Wanted, ranges_max: usize },
    /// Returns [`Confirmed`].
    Confirm(Confirm),
    /// To a leader. Returns the time of the entry that a follower must apply to pass the barrier too.
    Barrier(Barrier),
}

/// The keys and the room that a page has left.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Wanted {
    pub(super) span: KeySpan,
    pub(super) rows_max: usize,
    pub(super) bytes_max: usize,
}

/// Rows from one snapshot of a replica, which may be stale.
#[derive(Serialize, Deserialize)]
pub(super) struct Draft {
    pub(super) range: RangeId,
    pub(super) epoch: Epoch,
    /// The keys that were read, present or not.
    pub(super) span: KeySpan,
    /// The snapshot's last entry.
    pub(super) mark: Timestamp,
    #[serde(with = "protobuf")]
    pub(super) page: v1::ScanResult,
    /// Whether the scan continues in the next range.
    pub(super) ends_at_bound: bool,
    pub(super) deps: Dependencies,
}

/// Requires all entries up to a moment, the folds of the session's writes, and the removal of due keys.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Barrier {
    pub(super) range: RangeId,
    pub(super) moment: Timestamp,
    pub(super) due: Vec<Key>,
}

/// Requests the changes of a span after its mark, once the replica has passed a barrier.
#[derive(Serialize, Deserialize)]
pub(super) struct Confirm {
    pub(super) barrier: Barrier,
    pub(super) epoch: Epoch,
    pub(super) span: KeySpan,
    pub(super) mark: Timestamp,
    /// Whether they must also include all writes that a strict read would see.
    pub(super) is_fresh: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Confirmed {
    #[serde(with = "with_times")]
    pub(super) changes: Vec<Arc<Change>>,
    pub(super) mark: Timestamp,
    /// The log position, the proof and the capped origins.
    #[serde(with = "protobuf")]
    pub(super) evidence: Box<v1::Receipt>,
}

impl Wanted {
    /// The rest after a draft. `None`: the scan is complete, or the page is full.
    pub(super) fn after(&self, draft: &Draft, reverse: bool) -> Option<Self> {
        let resume = draft.page.resume.as_deref().filter(|_| draft.ends_at_bound)?;
        let left = |budget: usize, used: usize| budget.checked_sub(used).filter(|left| *left > 0);
        Some(Self {
            span: rest_of_span(&self.span, resume, reverse)?,
            rows_max: left(self.rows_max, draft.page.rows.len())?,
            bytes_max: left(self.bytes_max, size_of_rows(&draft.page.rows))?,
        })
    }
}

pub(super) fn encode(body: &impl Serialize) -> Bytes {
    latitude_range::encode_between(&[], body, 0).into()
}

mod protobuf {
    use super::{Bytes, Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        message: &impl prost::Message,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&message.encode_to_vec())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>, M: prost::Message + Default>(
        deserializer: D,
    ) -> Result<M, D::Error> {
        M::decode(Bytes::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// The encoding of a change lacks the time at which it takes effect.
mod with_times {
    use super::{Arc, Change, Deserialize, Deserializer, Serializer, Timestamp};

    pub(super) fn serialize<S: Serializer>(
        changes: &[Arc<Change>],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(changes.iter().map(|change| (change.changed, change)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<Arc<Change>>, D::Error> {
        let timed = Vec::<(Timestamp, Change)>::deserialize(deserializer)?.into_iter();
        Ok(timed.map(|(changed, change)| Arc::new(Change { changed, ..change })).collect())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use latitude_range::{Cause, Content};
    use latitude_types::{CommitTimestamp, NodeId, WriteTime};

    use super::*;

    pub(crate) fn change(time: u64) -> Arc<Change> {
        let commit_ts = CommitTimestamp { time: Timestamp(time), node: NodeId(1) };
        Arc::new(Change {
            key: Key::new(b"k").unwrap(),
            commit_ts,
            changed: commit_ts.time,
            version: WriteTime::of_log_write(commit_ts, 0),
            content: Content::Deleted,
            expires: None,
            cause: Cause::Written,
            deps: Dependencies::default(),
        })
    }

    #[test]
    fn the_calls_and_their_results_keep_their_encoding() {
        let (range, epoch, mark) = (RangeId(2), Epoch(3), Timestamp(4));
        let span = || KeySpan::prefix(b"k");
        let barrier = Barrier { range, moment: Timestamp(5), due: vec![Key::new(b"k").unwrap()] };
        let wanted = Wanted { span: span(), rows_max: 6, bytes_max: 7 };
        let command = || v1::Command { keyspace: "s".into(), ..Default::default() };
        let messages = [
            Call::Draft { wanted, ranges_max: 8 },
            Call::Barrier(barrier.clone()),
            Call::Confirm(Confirm { barrier, epoch, span: span(), mark, is_fresh: true }),
        ]
        .map(|call| Message { command: command(), call });
        let page = v1::ScanResult { resume: Some("l".into()), ..Default::default() };
        let deps = Dependencies::default();
        let draft = Draft { range, epoch, span: span(), mark, page, ends_at_bound: true, deps };
        let confirmed = Confirmed { changes: vec![change(9)], mark, evidence: Box::default() };
        let bytes = encode(&(messages, draft, confirmed));
        let (_, _, decoded): ([Message; 3], Draft, Confirmed) =
            postcard::from_bytes(&bytes).unwrap();
        assert_eq!(decoded.changes, [change(9)]);
        let sample = "0312017300016b01016c0607080312017302020501016b0312017301020501016b03016b01016c0401\
                      0203016b01016c040312016c0100000000000109016b09010901010000000000000000000400";
        assert_eq!(format!("{bytes:x}"), sample);
    }
}
