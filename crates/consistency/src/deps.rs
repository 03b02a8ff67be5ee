//! Computes the log entries that a replica of one range needs to satisfy a set of dependencies.

use latitude_types::{CommitTimestamp, Dependencies, KeyspaceId, RangeId};

/// The log entries that a replica must have before data with these dependencies becomes visible.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RequiredEntries {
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
pub fn required_entries(
    deps: &Dependencies,
    keyspace: KeyspaceId,
    range: RangeId,
    shares_keys: impl Fn(RangeId) -> Option<bool>,
) -> RequiredEntries {
    let mut demand =
        RequiredEntries { own: CommitTimestamp::ZERO, floor: deps.floors.of(keyspace) };
    for entry in &deps.log {
        if entry.range == range {
            demand.own = entry.commit_ts;
        } else if shares_keys(entry.range) != Some(false) {
            demand.floor = demand.floor.max(entry.commit_ts);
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

    fn commit_ts(time: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp(time), node: NodeId(1) }
    }

    fn deps(entries: &[(RangeId, u32, u64)]) -> Dependencies {
        let mut deps = Dependencies::default();
        for (range, epoch, time) in entries {
            deps.add_log(*range, Epoch(*epoch), commit_ts(*time));
        }
        deps
    }

    /// Pitfall B11: the right range has split off the left one, whose replica here has not applied that yet.
    #[test]
    fn b11_an_entry_of_an_unknown_range_counts_for_every_range() {
        for shares_keys in [None, Some(true)] {
            let needed =
                required_entries(&deps(&[(RIGHT, 2, 310)]), KeyspaceId::DEFAULT, LEFT, |_| {
                    shares_keys
                });
            assert_eq!(
                needed,
                RequiredEntries { own: CommitTimestamp::ZERO, floor: commit_ts(310) }
            );
        }
    }

    #[test]
    fn an_entry_of_a_range_that_shares_no_key_is_not_waited_for() {
        let deps = deps(&[(LEFT, 2, 310), (RIGHT, 1, 200)]);
        let needed = required_entries(&deps, KeyspaceId::DEFAULT, RIGHT, |_| Some(false));
        assert_eq!(needed, RequiredEntries { own: commit_ts(200), floor: CommitTimestamp::ZERO });
    }
}
