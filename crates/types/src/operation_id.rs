//! The id of a write, and the version that orders writes to a register.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{ClientId, CommitTimestamp, NodeId, Timestamp};

/// How long after its birth a write may be retried. Later retries are rejected, so that ids need not be
/// stored forever.
pub const OPERATION_ID_LIFETIME: Duration = Duration::from_secs(600);

/// Whether a write goes through the log. A retry keeps its kind: ids of the two kinds are stored in different
/// places, so a copy of the other kind would not be recognised.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum OperationKind {
    /// Through the range's log: level strict or sequential.
    Log,
    /// Accepted by an origin as a delta: level causal or eventual.
    Local,
    /// The element with this index among those that one edit adds. No write has this kind.
    Part(u16),
}

/// The id of a write. The client chooses it once and keeps it for every retry, so that the write takes effect
/// at most once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OperationId {
    /// When the client created the operation: the cluster's clock as the client last saw it, plus the time
    /// passed on the client's own monotonic clock. Never a host's wall clock.
    pub birth: Timestamp,
    /// The client's process.
    pub client: ClientId,
    /// The client's sequence number, starting at 1.
    pub sequence: u64,
    /// Log or local.
    pub kind: OperationKind,
}

/// A tagged sequence has 16 bits of this mark, 37 bits of its request's hash, and its place in the request.
/// A client that counts its writes never reaches the mark. The layout is part of the stored format.
const TAG_MARK: u64 = 0x7a67;
const MARK_SHIFT: u32 = 48;
const PLACE_BITS: u32 = 11;

impl OperationId {
    /// The tag for a request that has a client id of its own. Its writes, at most 2,047, have the sequences after the tag.
    pub fn tag_for(request_hash: u64) -> u64 {
        (TAG_MARK << MARK_SHIFT) | ((request_hash << PLACE_BITS) % (1 << MARK_SHIFT))
    }

    /// The [tag](Self::tag_for) of the write's request, if it has one.
    pub fn tag(&self) -> Option<u64> {
        (self.sequence >> MARK_SHIFT == TAG_MARK)
            .then_some(self.sequence >> PLACE_BITS << PLACE_BITS)
    }

    /// The ids of all other requests with this client id and birth. Empty for an id without a tag.
    pub fn rivals(&self) -> impl Iterator<Item = Range<Self>> {
        let at = move |sequence| Self { sequence, ..*self };
        self.tag()
            .into_iter()
            .flat_map(move |tag| [at(0)..at(tag), at(tag + (1 << PLACE_BITS))..at(u64::MAX)])
    }

    /// The id of one element that this write adds among several. It has the write's birth and version, but can be
    /// removed on its own.
    #[must_use]
    pub fn part(&self, index: u16) -> Self {
        Self { kind: OperationKind::Part(index), ..*self }
    }

    /// The time after which the id is rejected.
    pub fn expires_at(&self) -> Timestamp {
        self.birth.plus_ms(OPERATION_ID_LIFETIME.as_millis() as u64)
    }
}

impl fmt::Display for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            OperationKind::Log => "log",
            OperationKind::Local => "local",
            OperationKind::Part(index) => &format!("part{index}"),
        };
        write!(f, "{}:{}:{}:{kind}", self.client, self.sequence, self.birth)
    }
}

impl fmt::Debug for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The writer of a value: breaks the tie between equal times.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Writer {
    /// A local write, by its client.
    Client(ClientId),
    /// A log write, by the leader that assigned its commit timestamp. Sorts above every client, so at equal
    /// times the log write wins.
    Node(NodeId),
}

/// The *version* of a value. Of two writes to a register, the one with the higher version wins.
///
/// Versions compare by `time`, then `writer`, then `sequence`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct WriteTime {
    /// The commit timestamp of a log write, or the birth (creation time) of a local write.
    pub time: Timestamp,
    /// The leader for a log write, or the client for a local write. At equal times the log write wins.
    pub writer: Writer,
    /// The index of a log write within its entry, or the client's sequence number of a local write.
    pub sequence: u64,
}

impl WriteTime {
    /// Parses the printed form: `TIME@nNODE#PLACE` for a log write, `TIME@CLIENT#SEQUENCE` for a local write.
    pub fn parse(text: &str) -> Option<Self> {
        let (time, rest) = text.split_once('@')?;
        let (writer, sequence) = rest.split_once('#')?;
        let writer = match writer.strip_prefix('n') {
            Some(node) => Writer::Node(NodeId(node.parse().ok()?)),
            None => Writer::Client(writer.parse().ok()?),
        };
        Some(Self { time: Timestamp::parse(time)?, writer, sequence: sequence.parse().ok()? })
    }

    /// Returns the version of a log write, from the commit timestamp of its entry and its index in that
    /// entry.
    pub fn of_log_write(commit_ts: CommitTimestamp, ordinal: u32) -> Self {
        Self {
            time: commit_ts.time,
            writer: Writer::Node(commit_ts.node),
            sequence: u64::from(ordinal),
        }
    }

    /// Returns the version of a local write, from its id. It is the same for all retries on all nodes.
    pub fn of_local_write(id: &OperationId) -> Self {
        Self { time: id.birth, writer: Writer::Client(id.client), sequence: id.sequence }
    }
}

impl fmt::Display for WriteTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.writer {
            Writer::Node(node) => write!(f, "{}@{node}", self.time)?,
            Writer::Client(client) => write!(f, "{}@{client}", self.time)?,
        }
        write!(f, "#{}", self.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_equal_times_the_log_wins_over_a_local_write() {
        let time = Timestamp::from_ms(7);
        let log = WriteTime::of_log_write(CommitTimestamp { time, node: NodeId(1) }, 0);
        let local =
            WriteTime { time, writer: Writer::Client(ClientId([0xff; 16])), sequence: u64::MAX };
        assert!(log > local);
    }

    #[test]
    fn a_later_place_in_the_same_entry_wins() {
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(7), node: NodeId(1) };
        assert!(WriteTime::of_log_write(commit_ts, 1) > WriteTime::of_log_write(commit_ts, 0));
    }
}
