//! Receipts, which report how a request was served.

use std::fmt;
use std::time::Duration;

use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Epoch, KeyspaceId, Level, NodeId, RangeId, Result, Timestamp, WriteTime};

/// How much detail a [`Receipt`] has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReceiptDetail {
    /// No receipt.
    None,
    /// Level, node, region, role, range, version and [`Receipt::not_closed`].
    #[default]
    Short,
    /// All fields.
    Full,
}

impl ReceiptDetail {
    pub(crate) fn to_wire(self) -> i32 {
        (match self {
            Self::None => v1::ReceiptDetail::None,
            Self::Short => v1::ReceiptDetail::Short,
            Self::Full => v1::ReceiptDetail::Full,
        }) as i32
    }
}

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$word_doc:meta])* $word:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name { $($(#[$word_doc])* $word,)* }

        impl $name {
            /// `None` if the value is unspecified or unknown to this version.
            fn from_wire(wire: v1::$name) -> Option<Self> {
                match wire { v1::$name::Unspecified => None, $(v1::$name::$word => Some(Self::$word),)* }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(match self { $(Self::$word => $text,)* })
            }
        }
    };
}

words! {
    /// The Raft role of the replica that served a request.
    Role {
        /// The leader of the range.
        Leader = "leader",
        /// A voter that is not the leader.
        Follower = "follower",
        /// A non-voting replica.
        Learner = "learner",
    }
}

words! {
    /// The mechanism that guaranteed the consistency level of a reply.
    Proof {
        /// The entry was committed by a quorum and applied.
        Committed = "committed",
        /// A quorum confirmed the leader after the request arrived.
        ReadIndex = "read index",
        /// The leader's lease covered the read.
        Lease = "lease",
        /// The replica's closed timestamp covered the session timestamp.
        ClosedTime = "closed time",
        /// The replica's watermarks covered the session's dependencies.
        Watermarks = "watermarks",
        /// The node that accepted the local write has persisted it.
        Durable = "durable",
    }
}

words! {
    /// Whether the server recognized a write as a retry.
    Duplicate {
        /// This attempt applied the write.
        No = "no",
        /// An earlier attempt applied the write, and the reply has that attempt's result.
        Yes = "yes",
        /// The server could not determine it.
        Unknown = "unknown",
    }
}

/// Reports how a request was served: at which level, by which replica, and with which guarantees.
///
/// The fields from [`log`](Self::log) on are set only with [`ReceiptDetail::Full`], except for
/// [`not_closed`](Self::not_closed). For the time of each stage, use [`Stages`](crate::Stages).
#[derive(Debug, Clone, PartialEq)]
pub struct Receipt {
    /// The requested level, or the keyspace's default if the request had none.
    pub level_asked: Option<Level>,
    /// The level at which the request was served.
    pub level_given: Option<Level>,
    /// After a fallback to a weaker level, the name of the [`Reason`](crate::Reason) why the requested level
    /// failed.
    pub fallback: Option<String>,
    /// The node that served the request.
    pub node: NodeId,
    /// The region of that node.
    pub region: String,
    /// The Raft role of its replica.
    pub role: Option<Role>,
    /// The range that holds the key.
    pub range: RangeId,
    /// The range's epoch.
    pub epoch: Epoch,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The version of the value read or written.
    pub version: Option<WriteTime>,

    /// The Raft term and index of a write's log entry. For a read, those of the last applied entry.
    pub log: Option<(u64, u64)>,
    /// The commit timestamp of that entry.
    pub as_of: Option<Timestamp>,
    /// For a sequential read, the replica's closed timestamp: it had every entry of the range up to this
    /// time.
    pub closed: Option<Timestamp>,
    /// The mechanism that guaranteed the level.
    pub proof: Option<Proof>,
    /// For a write, whether an earlier attempt had already applied it.
    pub duplicate: Option<Duplicate>,
    /// The nodes that are known to have persisted the write.
    pub durable_on: Vec<NodeId>,
    /// Whether every node would recognize a retry of the write.
    pub retry_safe: bool,
    /// An upper bound on the staleness of a read. `None` if the replica could not prove one.
    pub staleness: Option<Duration>,
    /// Whether the result reflects all dependencies of the session.
    pub covers_session: bool,
    /// True if a causal scan, aggregate or read of several keys may show a write without its dependencies. A causal
    /// scan of several pages or ranges has it on every page.
    pub not_closed: bool,
    /// The local writes that the result includes and that were not in the replica's Raft log yet, by origin.
    pub unfolded: Vec<Unfolded>,
    /// True if the write was accepted but is known to lose to a write with a higher timestamp. No read will
    /// return it. For a causal or eventual remove, true if it has left an element that was added after the remove's id
    /// was created. A short receipt reports that too.
    pub superseded: bool,
    /// The sealed origins of the range, each with the last origin timestamp that it accepted there. The
    /// request did not wait for the session's later dependencies on these nodes, which belong to other
    /// ranges.
    pub capped: Vec<(NodeId, Timestamp)>,
    /// The time that the server spent on the request.
    pub server_time: Duration,
}

impl Receipt {
    /// Whether a [near cache](crate::Keyspace::cached) served the read. The receipt then names no node or range.
    pub fn is_cached(&self) -> bool {
        self.node == NodeId(0) && self.level_given.is_some()
    }

    pub(crate) fn of_cache(keyspace: KeyspaceId) -> Self {
        let empty = Self::from_wire(v1::Receipt::default()).expect("an empty receipt is valid");
        Self { keyspace, ..empty }
    }

    /// Merges the receipt of a scan's next part into this one. The node and log position come from the last
    /// part. The guarantees are those that hold for all parts.
    pub(crate) fn with_part(self, last: Self) -> Self {
        let mut unfolded = self.unfolded;
        for of in last.unfolded {
            match unfolded.iter_mut().find(|known| known.node == of.node) {
                Some(known) => {
                    known.count = known.count.saturating_add(of.count);
                    known.highest = known.highest.max(of.highest);
                }
                None => unfolded.push(of),
            }
        }
        let mut capped = self.capped;
        capped.extend(last.capped);
        capped.sort_unstable();
        capped.dedup();
        let is_causal = [self.level_given, last.level_given].contains(&Some(Level::Causal));
        Self {
            // Weaker levels compare greater.
            level_given: self.level_given.max(last.level_given),
            fallback: self.fallback.or(last.fallback),
            staleness: self.staleness.zip(last.staleness).map(|(one, other)| one.max(other)),
            covers_session: self.covers_session && last.covers_session,
            // Each part covers only the dependencies within its own range.
            not_closed: self.not_closed || last.not_closed || is_causal,
            unfolded,
            capped,
            server_time: self.server_time + last.server_time,
            ..last
        }
    }
}

/// The local (causal or eventual) writes of one origin that are not in the Raft log yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfolded {
    /// The origin: the node that accepted the writes.
    pub node: NodeId,
    /// The number of writes.
    pub count: u64,
    /// The origin timestamp of the latest write.
    pub highest: Timestamp,
}

impl FromWire<v1::Receipt> for Receipt {
    fn from_wire(wire: v1::Receipt) -> Result<Self> {
        Ok(Self {
            level_asked: Option::<Level>::from_wire(wire.level_asked)?,
            level_given: Option::<Level>::from_wire(wire.level_given)?,
            fallback: Some(wire.fallback_reason.clone()).filter(|reason| !reason.is_empty()),
            node: NodeId(wire.node),
            role: Role::from_wire(wire.role()),
            proof: Proof::from_wire(wire.proof()),
            duplicate: Duplicate::from_wire(wire.duplicate()),
            region: wire.region,
            range: RangeId(wire.range_id),
            epoch: Epoch(wire.range_epoch),
            keyspace: KeyspaceId(wire.keyspace_id),
            version: wire.version.as_ref().map(WriteTime::from_wire).transpose()?,
            log: wire.log.map(|position| (position.term, position.index)),
            as_of: (wire.as_of != 0).then_some(Timestamp(wire.as_of)),
            closed: (wire.closed != 0).then_some(Timestamp(wire.closed)),
            durable_on: wire.durable_on.into_iter().map(NodeId).collect(),
            retry_safe: wire.retry_safe,
            staleness: wire.staleness_ms.map(Duration::from_millis),
            covers_session: wire.covers_session,
            not_closed: wire.not_closed,
            superseded: wire.superseded,
            unfolded: wire
                .unfolded
                .into_iter()
                .map(|of| Unfolded {
                    node: NodeId(of.node),
                    count: of.count,
                    highest: Timestamp(of.highest),
                })
                .collect(),
            capped: wire
                .capped
                .into_iter()
                .map(|of| (NodeId(of.node), Timestamp(of.last)))
                .collect(),
            server_time: Duration::from_micros(wire.server_us),
        })
    }
}

/// Formats a one-line summary, such as `strict by leader n1 (eu), range r7e2, read index`.
impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.level_given {
            Some(level) => write!(f, "{level}")?,
            None => f.write_str("level not named")?,
        }
        if self.is_cached() {
            return f.write_str(" by the cache");
        }
        f.write_str(" by ")?;
        if let Some(role) = self.role {
            write!(f, "{role} ")?;
        }
        write!(f, "{} ({}), range {}{}", self.node, self.region, self.range, self.epoch)?;
        if let Some(proof) = self.proof {
            write!(f, ", {proof}")?;
        }
        if self.duplicate == Some(Duplicate::Yes) {
            f.write_str(", by an earlier attempt")?;
        }
        let unfolded = self.unfolded.iter().fold(0u64, |sum, of| sum.saturating_add(of.count));
        if unfolded > 0 {
            write!(f, ", {unfolded} not in the log yet")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A faulty server may send such counts, and the client must not panic.
    #[test]
    fn huge_counts_saturate() {
        let unfolded = |node| v1::Unfolded { node, count: u64::MAX, highest: 9 };
        let wire = v1::Receipt { unfolded: vec![unfolded(1), unfolded(2)], ..Default::default() };
        let receipt = Receipt::from_wire(wire).unwrap();
        let both = receipt.clone().with_part(receipt);
        assert!(both.to_string().ends_with(&format!("{} not in the log yet", u64::MAX)), "{both}");
    }
}
