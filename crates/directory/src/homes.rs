//! The homes of key prefixes. All homes of a keyspace are in one row, so that they change atomically.
//!
//! The homes of a keyspace that stay within the same region share a *scope*: an id that takes the place of the
//! keyspace's in causal floors. Rows keep their floors forever, so the keys of a scope never change. Each version of
//! the row has new scopes, and a scope that the directory lacks covers all keys.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{KeySpan, KeyspaceId, NodeId, RangeId};
use serde::{Deserialize, Serialize};

use crate::{Directory, RangeRecord, RecordError, key};

const VERSION: u8 = 1;
/// Distinguishes a scope from a keyspace, also for a node that knows neither.
const SCOPE_BIT: u32 = 1 << 31;

/// The region of the keys with one prefix.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Home {
    /// The prefix. The home of a longer one overrides this home.
    pub prefix: Vec<u8>,
    /// The region of the leaders.
    pub region: String,
    /// Whether other regions have voters too. Otherwise all replicas stay in the region.
    pub survives_region: bool,
}

/// The row with the homes of a keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Homes {
    /// The first of the ids that this version has taken from the counter of keyspaces, one for each scope.
    pub first_scope: u32,
    /// Sorted by prefix.
    pub homes: Vec<Home>,
}

impl Homes {
    /// The regions that have a scope, in the order of their ids.
    pub fn scoped_regions(homes: &[Home]) -> BTreeSet<&str> {
        homes.iter().filter(|home| !home.survives_region).map(|home| &*home.region).collect()
    }

    /// Encodes the record as a value of the meta range.
    pub fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, vec![VERSION]).expect("our records serialize")
    }

    fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let fail = |message: String| RecordError { what: "homes", message };
        match bytes {
            [VERSION, rest @ ..] => {
                postcard::from_bytes(rest).map_err(|error| fail(error.to_string()))
            }
            _ => Err(fail(format!("this build of Latitude supports only version {VERSION}"))),
        }
    }
}

/// Whether the id of a floor is a scope of homes, and not a keyspace.
pub fn is_home_scope(id: KeyspaceId) -> bool {
    id.0 & SCOPE_BIT != 0
}

/// The homes of all active keyspaces, prepared for lookups.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct HomeIndex {
    rows: BTreeMap<KeyspaceId, Homes>,
    /// For each range with a home: the position of that home in its row, and the id of the range's floors.
    ranges: BTreeMap<RangeId, (usize, KeyspaceId)>,
    /// For each scope: its keyspace, and its spans, which are sorted and disjoint.
    scopes: BTreeMap<KeyspaceId, (KeyspaceId, Vec<KeySpan>)>,
}

impl HomeIndex {
    pub(crate) fn read(
        directory: &Directory,
        rows: &BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> Result<Self, RecordError> {
        let mut index = Self::default();
        for keyspace in directory.keyspaces() {
            if let Some(row) = rows.get(key::homes(keyspace.id).as_bytes()) {
                index.add(directory, keyspace.id, Homes::decode(row)?);
            }
        }
        Ok(index)
    }

    fn add(&mut self, directory: &Directory, keyspace: KeyspaceId, row: Homes) {
        let regions = Homes::scoped_regions(&row.homes);
        // A longer prefix comes later, and so wins.
        for (position, home) in row.homes.iter().enumerate() {
            let span = KeySpan::prefix(&home.prefix);
            let offset =
                regions.iter().position(|region| !home.survives_region && *region == home.region);
            let scope = offset
                .map(|offset| KeyspaceId(SCOPE_BIT | row.first_scope.wrapping_add(offset as u32)));
            let merged = directory.merged_ranges().filter(|range| range.keyspace == keyspace);
            for range in directory.ranges_in(keyspace, &span).map(|range| &**range).chain(merged) {
                if span.intersection(&range.span).as_ref() == Some(&range.span) {
                    self.ranges.insert(range.id, (position, scope.unwrap_or(keyspace)));
                }
            }
            if let Some(scope) = scope {
                let (_, spans) = self.scopes.entry(scope).or_insert((keyspace, Vec::new()));
                if spans.last().is_none_or(|outer| !outer.contains(&home.prefix)) {
                    spans.push(span);
                }
            }
        }
        self.rows.insert(keyspace, row);
    }
}

impl Directory {
    /// The row with the homes of a keyspace, if it has ever had one.
    pub fn homes_row(&self, keyspace: KeyspaceId) -> Option<&Homes> {
        self.homes.rows.get(&keyspace)
    }

    /// The homes of a keyspace, sorted by prefix.
    pub fn homes(&self, keyspace: KeyspaceId) -> &[Home] {
        self.homes_row(keyspace).map(|row| row.homes.as_slice()).unwrap_or_default()
    }

    /// The home with the longest prefix that all keys of a range have.
    pub fn home_of(&self, range: &RangeRecord) -> Option<&Home> {
        self.homes(range.keyspace).get(self.homes.ranges.get(&range.id)?.0)
    }

    /// Whether any keys must stay within a region.
    pub fn confines_keys(&self) -> bool {
        !self.homes.scopes.is_empty()
    }

    /// Whether a key must stay within a region, and the node is neither in that region nor has a replica of it.
    pub fn withholds(&self, keyspace: KeyspaceId, key: &[u8], node: NodeId) -> bool {
        let Some(range) = self.range_at(keyspace, key) else { return false };
        self.home_of(range).is_some_and(|home| {
            !home.survives_region
                && range.held().all(|replica| replica.node != node)
                && self.node(node).is_none_or(|node| node.region != home.region)
        })
    }

    /// The id of the floor that may replace a dependency on a range: the scope of its home, or its keyspace.
    pub fn floor_id(&self, range: RangeId) -> Option<KeyspaceId> {
        let scope = self.homes.ranges.get(&range).map(|(_, scope)| *scope);
        scope.or_else(|| Some(self.lineage(range)?.keyspace))
    }

    /// Whether the floor of a scope applies to a replica with these keys.
    pub fn scope_covers(&self, scope: KeyspaceId, keyspace: KeyspaceId, keys: &KeySpan) -> bool {
        let Some((own, spans)) = self.homes.scopes.get(&scope) else {
            return keyspace != KeyspaceId::META;
        };
        let first = spans.partition_point(|span| span.end().is_some_and(|end| end <= keys.start()));
        *own == keyspace && spans.get(first).is_some_and(|span| span.intersection(keys).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyspaceRecord;
    use crate::change::tests::record;
    use crate::format::tests::keyspace;

    const THINGS: KeyspaceId = KeyspaceId(16);
    const STARTS: [&str; 7] = ["", "a", "ab", "ac", "b", "c", "d"];

    fn home(prefix: &str, region: &str, survives_region: bool) -> Home {
        Home { prefix: prefix.into(), region: region.into(), survives_region }
    }

    /// The ranges r10 to r16 begin at [`STARTS`].
    fn directory(first_scope: u32) -> Directory {
        let homes = vec![
            home("a", "eu", false),
            home("ab", "us", false),
            home("b", "ap", true),
            home("c", "eu", false),
        ];
        let things = KeyspaceRecord { ranges: (10..17).map(RangeId).collect(), ..keyspace() };
        let mut rows = vec![
            (key::homes(THINGS), Homes { first_scope, homes }.encode()),
            (key::keyspace("things"), things.encode()),
        ];
        for (at, id) in things.ranges.into_iter().enumerate() {
            let end = STARTS.get(at + 1).map(|end| end.as_bytes());
            let span = KeySpan::new(STARTS[at].as_bytes(), end).unwrap();
            let range = RangeRecord { id, span, keyspace: THINGS, ..record(&[(1, 1)]) };
            rows.push((key::range(id), range.encode()));
        }
        let meta =
            RangeRecord { id: RangeId::META, keyspace: KeyspaceId::META, ..record(&[(1, 1)]) };
        Directory::from_rows(1, meta, rows.iter().map(|(key, row)| (key.as_bytes(), &row[..])))
            .unwrap()
    }

    #[test]
    fn the_stored_form_of_homes_is_fixed() {
        let row = Homes { first_scope: 17, homes: vec![home("a/", "eu", true)] };
        assert_eq!(key::homes(THINGS).as_bytes(), b"next/homes/0000000016");
        assert_eq!(hex::encode(row.encode()), "01110102612f02657501");
        assert_eq!(Homes::decode(&row.encode()), Ok(row));
        assert!(Homes::decode(&[2, 0, 0]).is_err());
    }

    #[test]
    fn only_the_keys_of_a_home_within_a_region_are_withheld_from_a_former_replica() {
        let withheld =
            |node| [b"0", b"a", b"b"].map(|key| directory(17).withholds(THINGS, key, NodeId(node)));
        assert_eq!((withheld(1), withheld(2)), ([false; 3], [false, true, false]));
    }

    #[test]
    fn the_longest_prefix_wins() {
        let directory = directory(17);
        let homes = directory.ranges().skip(1).map(|range| directory.home_of(range));
        let regions: Vec<_> = homes.map(|home| home.map_or("", |home| &home.region)).collect();
        assert_eq!(regions, ["", "eu", "us", "eu", "ap", "eu", ""]);
    }

    #[test]
    fn a_scope_covers_the_homes_of_its_region_and_an_unknown_one_covers_all() {
        let (known, changed) = (directory(17), directory(19));
        let scope = known.floor_id(RangeId(11)).unwrap();
        let covered = |directory: &Directory| -> Vec<u64> {
            let ranges = directory
                .ranges()
                .filter(|range| directory.scope_covers(scope, range.keyspace, &range.span));
            ranges.map(|range| range.id.0).collect()
        };
        assert_eq!(covered(&known), [11, 12, 13, 15]);
        assert_eq!(covered(&changed), [10, 11, 12, 13, 14, 15, 16]);
        assert!(known.scope_covers(scope, THINGS, &KeySpan::all()), "a replica before the splits");
        assert_eq!(known.floor_id(RangeId(14)), Some(THINGS));
    }
}
