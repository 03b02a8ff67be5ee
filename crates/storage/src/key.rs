//! The key encoding: every kind of row key, in sort order.
//!
//! Integers are big-endian. `‹key›` is the user's key, escaped and terminated (see below). The kind byte
//! after it allows several rows for one user key. The numbers in brackets are kind bytes.
//!
//! ```text
//! column   key                                                        content
//! ───────  ─────────────────────────────────────────────────────────  ──────────────────────────────
//! Log      range u64, generation u32, [1]                             vote of a replica
//!          range u64, generation u32, [2]                             state of its log (purged, …)
//!          range u64, generation u32, [3], index u64                  entry
//! Base     0 u32, range u64, [1]                                      metadata of a range
//!          0 u32, range u64, [2]                                      applied position of its log
//!          0 u32, range u64, [3], client 16 B                         replies to log writes, by client
//!          0 u32, range u64, [4], birth u64, client 16 B,             record of a transaction
//!              sequence u64
//!          0 u32, range u64, [5]                                      dropped tombstones of a merged range
//!          0 u32, range u64, [6]                                      setting and sources of kept changes
//!          keyspace u32, ‹key›, [1]                                   value
//!          keyspace u32, ‹key›, [2], birth u64, client 16 B,          result of a local write, or the
//!              sequence u64, [1 log | 2 local]                        mark of a spent id
//!          keyspace u32, ‹key›, [3] [4] [5]                           reserved: version stamp, lock, index
//!          keyspace u32, ‹key›, [6], time u64, index u32, range u64   kept change
//! Overlay  no rows
//! Stream   origin u32, origin timestamp u64                           delta
//! Node     [1]                                                        identity of the node
//!          [2]                                                        bound of its clock
//!          [3], range u64                                             replica on this node
//!          [4], origin u32                                            visible watermark reported for an origin
//!          [5], range u64                                             snapshot being installed
//!          [6]                                                        length of the lease promised to leaders
//!          [7], range u64                                             watermarks of the range's origins
//!          [8], range u64                                             applied position reported to other nodes
//!          [9]                                                        directory version that last changed its replicas
//!          [10], start u32                                            incarnation that began with that start
//!          [11]                                                       creation time of the store's files
//!          [12], node u32                                             last known incarnation of another node's store
//!          [13]                                                       last known location of the meta range and nodes
//!          [14], keyspace u32, first key                              keys that a split left without a replica
//!          [15], range u64                                            keys of a replica that may have garbage
//!          [16], expiry u64, keyspace u32, key                        hint that a key may expire at that time
//!          [17], range u64, epoch u32                                 keys from a snapshot that have no hints yet
//!          [18], range u64                                            closed timestamp that a replica has reached
//!          [23], range u64, time u64, index u32                       keyspace and key of a kept change
//! ```
//!
//! Data keys contain no range id, so a split moves no rows. A range's own rows are in keyspace 0
//! ([`KeyspaceId::LOCAL`](latitude_types::KeyspaceId::LOCAL)), which has no user keys. Log keys contain the
//! replica's generation, so leftover rows of an earlier replica of the range are never read as those of a
//! later one.
//!
//! **Escaping.** In `‹key›` a byte 00 becomes `00 ff`, and `00 01` ends the key. So
//! - order is kept: `‹a› < ‹b›` exactly if `a < b` (the end is less than any byte that could follow);
//! - no `‹a›` is a prefix of a `‹b›`, so all rows of `a` are adjacent, and below all rows of any greater key;
//! - for the bound of a span of keys, `‹bound›` divides rows as the bound divides keys.

pub mod base;
mod escape;
#[cfg(test)]
mod fuzz;
pub mod local;
pub mod log;
pub mod node;
pub mod stream;

use crate::Scan;

/// The rows from `start` (included) to `end` (excluded).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The lower bound, included.
    pub start: Vec<u8>,
    /// The upper bound, excluded.
    pub end: Vec<u8>,
}

impl Span {
    /// Whether the span contains a row key.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    /// An ascending scan of the span.
    pub fn scan(self) -> Scan {
        Scan { start: self.start, end: Some(self.end), reverse: false }
    }

    /// All keys that consist of `prefix` and a kind byte. Every kind byte is below ff.
    fn of_kinds(prefix: Vec<u8>) -> Self {
        let mut end = prefix.clone();
        end.push(0xff);
        Self { start: prefix, end }
    }
}

impl From<Span> for Scan {
    fn from(span: Span) -> Self {
        span.scan()
    }
}

/// Splits a big-endian integer or other fixed array off the front.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (head, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*head)
}

/// Returns `value` if the whole key has been decoded.
fn done<T>(rest: &[u8], value: T) -> Option<T> {
    rest.is_empty().then_some(value)
}
