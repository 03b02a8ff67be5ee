//! Caches the latest rows of this node's own stream, so that up-to-date subscribers are served without
//! reading the store.

use std::collections::VecDeque;

use bytes::Bytes;
use latitude_types::Timestamp;

const BYTES_MAX: usize = 1 << 20;

/// A suffix of the stream, without gaps.
#[derive(Default)]
pub(super) struct Tail {
    rows: VecDeque<(Timestamp, Bytes)>,
    bytes: usize,
}

impl Tail {
    /// Adds the next row of the stream.
    pub(super) fn push(&mut self, origin_ts: Timestamp, row: Bytes) {
        self.bytes += row.len();
        self.rows.push_back((origin_ts, row));
        while let Some((_, old)) = self.rows.pop_front_if(|_| self.bytes > BYTES_MAX) {
            self.bytes -= old.len();
        }
    }

    /// Returns the rows in (`from`, `to`], or `None` if some may be only in the store.
    pub(super) fn between(
        &self,
        from: Timestamp,
        to: Timestamp,
    ) -> Option<Vec<(Timestamp, Bytes)>> {
        let first = self.rows.partition_point(|(origin_ts, _)| *origin_ts <= from);
        let rows = self.rows.range(first..).take_while(|(origin_ts, _)| *origin_ts <= to);
        (first > 0).then(|| rows.cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_serves_only_intervals_that_it_has_completely() {
        let mut tail = Tail::default();
        let between = |tail: &Tail, from, to| {
            let rows = tail.between(Timestamp(from), Timestamp(to))?;
            Some(rows.iter().map(|(origin_ts, _)| origin_ts.0).collect::<Vec<_>>())
        };
        for origin_ts in [10, 20, 30, 40, 50] {
            tail.push(Timestamp(origin_ts), vec![0; BYTES_MAX / 4].into());
        }
        assert_eq!(between(&tail, 5, 50), None);
        assert_eq!(between(&tail, 20, 40), Some(vec![30, 40]));
        assert_eq!(between(&tail, 50, 55), Some(vec![]));
        tail.push(Timestamp(60), vec![0; BYTES_MAX + 1].into());
        assert_eq!(between(&tail, 50, 60), None);
    }
}
