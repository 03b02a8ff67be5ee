//! Computes the log entries that a replica of one range needs to satisfy a set of dependencies.

use latitude_types::{CommitTimestamp, Dependencies, RangeId};

/// The log entries that a replica must have before data with these dependencies becomes visible.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Demand {
    /// The replica must have applied its own range's entries up to this commit timestamp.
    pub own: CommitTimestamp,
    /// The replica's closed timestamp must have reached this: it may be an entry of any range.
    pub floor: CommitTimestamp,
}

/// Returns the log entries that `deps` requires of a replica of `range`.
///
/// An entry of another range matters only if the replica still holds that range's keys, because it has not
/// applied the split yet. `shares_keys` reports that, or returns `None` for a range that this node does not
/// know. In both cases the entry counts as a floor (pitfall B11).
pub fn demand(
    past: &Dependencies,
    range: RangeId,
    shares_keys: impl Fn(RangeId) -> Option<bool>,
) -> Demand {
    let mut demand = Demand { own: CommitTimestamp::ZERO, floor: past.log_floor };
    for (of, _, stamp) in &past.log {
        if *of == range {
            demand.own = *stamp;
        } else if shares_keys(*of) != Some(false) {
            demand.floor = demand.floor.max(*stamp);
        }
    }
    demand
}

#[cfg(test)]
mod tests {
    use latitude_types::{Epoch, NodeId, Timestamp};

    use super::*;

    const LEFT: RangeId = RangeId(4);
    const RIGHT: RangeId = RangeId(5);

    fn stamp(time: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp(time), node: NodeId(1) }
    }

    fn past(entries: &[(RangeId, u32, u64)]) -> Dependencies {
        let mut past = Dependencies::default();
        for (range, epoch, time) in entries {
            past.add_log(*range, Epoch(*epoch), stamp(*time));
        }
        past
    }

    /// Pitfall B11: the right range has split off the left one, whose replica here has not applied that yet.
    #[test]
    fn b11_an_entry_of_a_range_as_it_is_not_known_here_counts_for_every_range() {
        for shares_keys in [None, Some(true)] {
            let needed = demand(&past(&[(RIGHT, 2, 310)]), LEFT, |_| shares_keys);
            assert_eq!(needed, Demand { own: CommitTimestamp::ZERO, floor: stamp(310) });
        }
    }

    #[test]
    fn an_entry_of_a_range_that_shares_no_key_is_not_waited_for() {
        let past = past(&[(LEFT, 2, 310), (RIGHT, 1, 200)]);
        let needed = demand(&past, RIGHT, |_| Some(false));
        assert_eq!(needed, Demand { own: stamp(200), floor: CommitTimestamp::ZERO });
    }
}
