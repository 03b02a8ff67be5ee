//! Rows of the node itself, in the column `Node`.

use std::ops::RangeInclusive;

use latitude_types::{Epoch, Key, KeyspaceId, NodeId, RangeId, Timestamp};

use super::base::ChangeId;
use super::{Span, done, take};

const IDENT: u8 = 1;
const CLOCK_BOUND: u8 = 2;
const REPLICA: u8 = 3;
const VISIBLE: u8 = 4;
const INSTALLING: u8 = 5;
const LEASE: u8 = 6;
const WATERMARKS: u8 = 7;
const APPLIED: u8 = 8;
const DIRECTORY: u8 = 9;
const INCARNATION: u8 = 10;
const MADE_AT: u8 = 11;
const PEER: u8 = 12;
const CLUSTER: u8 = 13;
const GAP: u8 = 14;
const GARBAGE: u8 = 15;
const EXPIRY: u8 = 16;
const UNHINTED: u8 = 17;
const CLOSED: u8 = 18;
const HINTS_CHECKED: u8 = 19;
const CLOCK_JUMPS: u8 = 20;
const PERMISSIONS_CONFIRMED: u8 = 21;
const ADDRESS_CLAIM: u8 = 22;
const CHANGE: u8 = 23;

/// The node's identity: its id, cluster, store.
pub fn ident() -> Vec<u8> {
    vec![IDENT]
}

/// An upper bound on the node's clock. It is raised before the clock may pass it.
pub fn clock_bound() -> Vec<u8> {
    vec![CLOCK_BOUND]
}

/// The periods that the cluster's clock has skipped. It is written with [`clock_bound`].
pub fn clock_jumps() -> Vec<u8> {
    vec![CLOCK_JUMPS]
}

/// The time at which a quorum last confirmed the node's users and roles.
pub fn permissions_confirmed() -> Vec<u8> {
    vec![PERMISSIONS_CONFIRMED]
}

/// The length of the lease that the node promises to leaders, which it must honour after a restart too.
pub fn lease() -> Vec<u8> {
    vec![LEASE]
}

/// The replica of a range on this node.
pub fn replica(range: RangeId) -> Vec<u8> {
    of_range(REPLICA, range)
}

/// All replicas on this node.
pub fn replicas() -> Span {
    Span { start: vec![REPLICA], end: vec![REPLICA + 1] }
}

/// The directory version that last changed the node's replicas.
pub fn directory() -> Vec<u8> {
    vec![DIRECTORY]
}

/// Another cluster's claim to the address of a single node.
pub fn address_claim() -> Vec<u8> {
    vec![ADDRESS_CLAIM]
}

/// The last known location of the meta range and of the other nodes.
pub fn cluster() -> Vec<u8> {
    vec![CLUSTER]
}

/// The incarnation that began with a start of the node.
pub fn incarnation(start: u32) -> Vec<u8> {
    let mut out = vec![INCARNATION];
    out.extend_from_slice(&start.to_be_bytes());
    out
}

/// When the files of the store were created.
pub fn created_at() -> Vec<u8> {
    vec![MADE_AT]
}

/// The last known state of another node's store.
pub fn peer(node: NodeId) -> Vec<u8> {
    of_node(PEER, node)
}

/// All [`peer`] rows.
pub fn peers() -> Span {
    Span { start: vec![PEER], end: vec![PEER + 1] }
}

/// Decodes the key of a [`peer`] row. `None` for any other row.
pub fn decode_peer(row: &[u8]) -> Option<NodeId> {
    decode_of_node(PEER, row)
}

/// The watermark up to which the node last reported an origin's stream as visible.
pub fn visible(origin: NodeId) -> Vec<u8> {
    of_node(VISIBLE, origin)
}

/// All [`visible`] rows.
pub fn visibles() -> Span {
    Span { start: vec![VISIBLE], end: vec![VISIBLE + 1] }
}

/// The watermarks up to which the node holds the streams of a range's origins.
pub fn watermarks(range: RangeId) -> Vec<u8> {
    of_range(WATERMARKS, range)
}

/// All [`watermarks`] rows.
pub fn all_watermarks() -> Span {
    Span { start: vec![WATERMARKS], end: vec![WATERMARKS + 1] }
}

/// Decodes the key of a [`watermarks`] row. `None` for any other row.
pub fn decode_watermarks(row: &[u8]) -> Option<RangeId> {
    decode_of_range(WATERMARKS, row)
}

/// The applied position that the node has reported for a range.
pub fn applied(range: RangeId) -> Vec<u8> {
    of_range(APPLIED, range)
}

/// All [`applied`] rows.
pub fn all_applied() -> Span {
    Span { start: vec![APPLIED], end: vec![APPLIED + 1] }
}

/// Decodes the key of an [`applied`] row. `None` for any other row.
pub fn decode_applied(row: &[u8]) -> Option<RangeId> {
    decode_of_range(APPLIED, row)
}

/// The closed timestamp that a range's replica has reached.
pub fn closed(range: RangeId) -> Vec<u8> {
    of_range(CLOSED, range)
}

/// The snapshot that is being installed in a range's replica.
pub fn installing(range: RangeId) -> Vec<u8> {
    of_range(INSTALLING, range)
}

/// All [`installing`] rows.
pub fn installings() -> Span {
    Span { start: vec![INSTALLING], end: vec![INSTALLING + 1] }
}

/// The keys of a range's replica that may have garbage.
pub fn garbage(range: RangeId) -> Vec<u8> {
    of_range(GARBAGE, range)
}

/// A hint that a key may expire at this time.
pub fn expiry(expires: Timestamp, keyspace: KeyspaceId, key: &Key) -> Vec<u8> {
    [&expiries_from(expires).start, &keyspace.0.to_be_bytes()[..], key.as_bytes()].concat()
}

/// The [`expiry`] rows at or after a time.
pub fn expiries_from(expires: Timestamp) -> Span {
    Span { start: [&[EXPIRY][..], &expires.0.to_be_bytes()].concat(), end: vec![EXPIRY + 1] }
}

/// Decodes the key of an [`expiry`] row. `None` for any other row.
pub fn decode_expiry(mut row: &[u8]) -> Option<(Timestamp, KeyspaceId, Key)> {
    if take(&mut row)? != [EXPIRY] {
        return None;
    }
    let expires = Timestamp(u64::from_be_bytes(take(&mut row)?));
    let keyspace = KeyspaceId(u32::from_be_bytes(take(&mut row)?));
    Some((expires, keyspace, Key::new(row).ok()?))
}

/// The index row of a kept change. Its content is a [`changed_key`].
pub fn change(ChangeId { time, index, range }: ChangeId) -> Vec<u8> {
    [&of_range(CHANGE, range)[..], &time.0.to_be_bytes(), &index.to_be_bytes()].concat()
}

/// The content of a [`change`] row.
pub fn changed_key(keyspace: KeyspaceId, key: &Key) -> Vec<u8> {
    [&keyspace.0.to_be_bytes()[..], key.as_bytes()].concat()
}

/// The [`change`] rows of a range's entries with these times.
pub fn changes_of(range: RangeId, times: RangeInclusive<Timestamp>) -> Span {
    let start = change(ChangeId { time: *times.start(), index: 0, range });
    Span { start, end: change(ChangeId { time: *times.end(), index: u32::MAX, range }) }
}

/// All [`change`] rows.
pub fn all_changes() -> Span {
    Span { start: vec![CHANGE], end: vec![CHANGE + 1] }
}

/// Decodes a [`change`] row and its content. `None` for any other row.
pub fn decode_change(mut row: &[u8], mut content: &[u8]) -> Option<(ChangeId, KeyspaceId, Key)> {
    if take(&mut row)? != [CHANGE] {
        return None;
    }
    let range = RangeId(u64::from_be_bytes(take(&mut row)?));
    let time = Timestamp(u64::from_be_bytes(take(&mut row)?));
    let id = ChangeId { time, index: u32::from_be_bytes(take(&mut row)?), range };
    let keyspace = KeyspaceId(u32::from_be_bytes(take(&mut content)?));
    done(row, (id, keyspace, Key::new(content).ok()?))
}

/// An empty marker: no [`expiry`] or [`change`] row is left from a deleted or replaced base.
pub fn hints_checked() -> Vec<u8> {
    vec![HINTS_CHECKED]
}

/// The keys that arrived in the last snapshot of a range in this epoch, while they have no [`expiry`] and [`change`] rows.
pub fn unhinted(range: RangeId, epoch: Epoch) -> Vec<u8> {
    [of_range(UNHINTED, range), epoch.0.to_be_bytes().to_vec()].concat()
}

/// All [`unhinted`] rows.
pub fn all_unhinted() -> Span {
    Span { start: vec![UNHINTED], end: vec![UNHINTED + 1] }
}

/// A gap: keys from `start` on that a replica in this store lost in a split, and that no replica here has
/// taken over.
pub fn gap(keyspace: KeyspaceId, start: &[u8]) -> Vec<u8> {
    [&[GAP][..], &keyspace.0.to_be_bytes(), start].concat()
}

/// All [`gap`] rows.
pub fn gaps() -> Span {
    Span { start: vec![GAP], end: vec![GAP + 1] }
}

/// Decodes the key of a [`replica`] row. `None` for any other row.
pub fn decode_replica(row: &[u8]) -> Option<RangeId> {
    decode_of_range(REPLICA, row)
}

/// Decodes the key of a [`visible`] row. `None` for any other row.
pub fn decode_visible(row: &[u8]) -> Option<NodeId> {
    decode_of_node(VISIBLE, row)
}

/// A row that exists once for each node.
fn of_node(kind: u8, node: NodeId) -> Vec<u8> {
    let mut out = vec![kind];
    out.extend_from_slice(&node.0.to_be_bytes());
    out
}

fn decode_of_node(kind: u8, mut row: &[u8]) -> Option<NodeId> {
    if take(&mut row)? != [kind] {
        return None;
    }
    let node = NodeId(u32::from_be_bytes(take(&mut row)?));
    done(row, node)
}

/// A row that exists once for each range.
fn of_range(kind: u8, range: RangeId) -> Vec<u8> {
    let mut out = vec![kind];
    out.extend_from_slice(&range.0.to_be_bytes());
    out
}

fn decode_of_range(kind: u8, mut row: &[u8]) -> Option<RangeId> {
    if take(&mut row)? != [kind] {
        return None;
    }
    let range = RangeId(u64::from_be_bytes(take(&mut row)?));
    done(row, range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marker_for_checked_hints_keeps_its_stored_key() {
        assert_eq!(hints_checked(), [19]);
        assert_eq!(clock_jumps(), [20]);
        assert_eq!(permissions_confirmed(), [21]);
    }

    #[test]
    fn replicas_and_origins_decode_and_lie_in_their_spans_only() {
        let (replica, visible) = (replica(RangeId(u64::MAX)), visible(NodeId(u32::MAX)));
        assert_eq!(decode_replica(&replica), Some(RangeId(u64::MAX)));
        assert_eq!(decode_visible(&visible), Some(NodeId(u32::MAX)));
        assert_eq!((decode_replica(&visible), decode_visible(&replica)), (None, None));
        assert!(replicas().contains(&replica) && visibles().contains(&visible));
        let marks = watermarks(RangeId(u64::MAX));
        assert_eq!(decode_watermarks(&marks), Some(RangeId(u64::MAX)));
        assert_eq!((decode_watermarks(&visible), decode_visible(&marks)), (None, None));
        assert!(all_watermarks().contains(&marks) && !visibles().contains(&marks));
        let applied = applied(RangeId(u64::MAX));
        assert_eq!(decode_applied(&applied), Some(RangeId(u64::MAX)));
        assert_eq!((decode_applied(&marks), decode_watermarks(&applied)), (None, None));
        assert!(all_applied().contains(&applied) && !all_watermarks().contains(&applied));
        let installing = installing(RangeId(u64::MAX));
        assert!(installings().contains(&installing) && !installings().contains(&visible));
        let peer = peer(NodeId(u32::MAX));
        assert_eq!(decode_peer(&peer), Some(NodeId(u32::MAX)));
        assert_eq!((decode_peer(&visible), decode_visible(&peer)), (None, None));
        assert!(peers().contains(&peer) && !visibles().contains(&peer));
        let single = [
            ident(),
            clock_bound(),
            clock_jumps(),
            permissions_confirmed(),
            lease(),
            address_claim(),
            directory(),
            cluster(),
            created_at(),
            hints_checked(),
            incarnation(u32::MAX),
        ];
        for row in single.into_iter().chain([visible, installing, peer]) {
            assert!(!replicas().contains(&row));
        }
    }
}
