//! The form of [`Dependencies`] in rows, deltas and log entries.
//!
//! ```text
//!   seen │ count │ entries without a keyspace │ heading, its entries │ heading, its entries … │ common floor
//! ```
//!
//! An entry is (range, epoch, commit timestamp). A heading has the same layout: (0, keyspace, its floor).

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Dependencies, LogDependency, OriginTimestamps};
use crate::{CommitTimestamp, Epoch, KeyspaceId, RangeId};

/// No range has this id.
pub(super) const HEADING: RangeId = RangeId(0);

type Item = (RangeId, u32, CommitTimestamp);

impl Serialize for Dependencies {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries_in = |keyspace| {
            let entries = self.log.iter().filter(move |entry| entry.keyspace == keyspace);
            entries.map(|entry| (entry.range, entry.epoch.0, entry.commit_ts))
        };
        let mut keyspaces = BTreeSet::new();
        keyspaces.extend(self.floors.by_keyspace().iter().map(|(keyspace, _)| *keyspace));
        keyspaces.extend(self.log.iter().filter_map(|entry| entry.keyspace));
        let mut items: Vec<Item> = Vec::with_capacity(self.log.len() + keyspaces.len());
        items.extend(entries_in(None));
        for keyspace in keyspaces {
            let own = self.floors.by_keyspace().iter().find(|(listed, _)| *listed == keyspace);
            items.push((HEADING, keyspace.0, own.map(|(_, floor)| *floor).unwrap_or_default()));
            items.extend(entries_in(Some(keyspace)));
        }
        (&self.seen, items, self.floors.common()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Dependencies {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (seen, items, common) =
            <(OriginTimestamps, Vec<Item>, CommitTimestamp)>::deserialize(deserializer)?;
        let mut deps = Self { seen, log: Vec::with_capacity(items.len()), ..Self::default() };
        deps.floors.raise_common(common);
        let mut keyspace = None;
        for (range, number, commit_ts) in items {
            if range == HEADING {
                keyspace = Some(KeyspaceId(number));
                deps.floors.raise(KeyspaceId(number), commit_ts);
            } else {
                deps.log.push(LogDependency { range, epoch: Epoch(number), commit_ts, keyspace });
            }
        }
        deps.log.sort_unstable_by_key(|entry| {
            (entry.range, entry.commit_ts, entry.epoch, entry.keyspace)
        });
        Ok(deps)
    }
}
