//! Holds: the positions of backups and consumers, after which sweeps keep tombstones.
//!
//! A watch resets if its range has dropped a tombstone that is newer than its mark. A hold only avoids such resets, so
//! no guarantee depends on it. It may be some minutes out of date, because positions only advance, and every tombstone
//! stays for ten minutes.

use std::collections::BTreeMap;

use latitude_types::{KeySpan, KeyspaceId, Timestamp};

use super::Replicas;

/// No hold keeps a tombstone for longer.
pub(crate) const HOLD_MAX_MS: u64 = 3 * 86_400_000;
/// Covers the time from the proposal of a sweep to its commit timestamp.
const MARGIN_MS: u64 = 60_000;

#[derive(Default)]
pub(crate) struct Holds {
    /// The deletions in each span after its time are needed.
    pub(crate) marks: BTreeMap<KeyspaceId, Vec<(KeySpan, Timestamp)>>,
    /// The consumers have been unreadable since this time, so a new one may need any later deletion.
    pub(crate) unknown_since: Option<Timestamp>,
}

impl Holds {
    /// The oldest hold on a range. `is_intact` returns whether it has dropped no tombstone of some keys after a time.
    pub(crate) fn oldest(
        &self,
        keyspace: KeyspaceId,
        range: &KeySpan,
        is_intact: impl Fn(&KeySpan, Timestamp) -> bool,
    ) -> Option<Timestamp> {
        let marks = self.marks.get(&keyspace).into_iter().flatten();
        // An older mark gets a reset anyway. So an abandoned position holds nothing once it has reached the limit.
        let useful = marks
            .filter(|(span, mark)| span.intersection(range).is_some() && is_intact(span, *mark));
        useful.map(|(_, mark)| *mark).chain(self.unknown_since).min()
    }
}

/// How long a sweep that is proposed now must keep tombstones for a hold.
pub(crate) fn keep_ms(hold: Timestamp, now: Timestamp) -> u64 {
    HOLD_MAX_MS.min(now.ms().saturating_sub(hold.ms()) + MARGIN_MS)
}

/// Whether this node ignores all holds, because it is close to its floor for writes or another node has reached it.
pub(crate) fn are_suspended(replicas: &Replicas) -> bool {
    let Replicas { host, cluster, .. } = replicas;
    let is_full = |node| cluster.is_live(node) && cluster.peers.state(node).is_disk_full;
    host.engine.free_space().is_ok_and(|free| free / 2 < host.free_space_floor())
        || cluster.other_nodes().into_iter().any(is_full)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_counts_only_in_its_ranges_and_until_it_is_broken() {
        let marks = vec![(KeySpan::prefix(b"a"), Timestamp(3)), (KeySpan::all(), Timestamp(7))];
        let mut holds = Holds { marks: [(KeyspaceId(16), marks)].into(), unknown_since: None };
        for (keyspace, prefix, dropped, oldest) in [
            (16, b"a", 3, Some(3)),
            (16, b"a", 4, Some(7)),
            (16, b"b", 0, Some(7)),
            (16, b"a", 8, None),
            (17, b"a", 0, None),
        ] {
            let found = holds.oldest(KeyspaceId(keyspace), &KeySpan::prefix(prefix), |_, mark| {
                mark >= Timestamp(dropped)
            });
            assert_eq!(found, oldest.map(Timestamp), "{keyspace} {prefix:?} {dropped}");
        }
        holds.unknown_since = Some(Timestamp(1));
        assert_eq!(holds.oldest(KeyspaceId(17), &KeySpan::all(), |_, _| false), Some(Timestamp(1)));
    }
}
