//! Finds the counters that a restore cannot write exactly, because their sum is beyond 64 bits.

use std::collections::{BTreeMap, BTreeSet};

use latitude_backup::Record;
use serde::{Deserialize, Serialize};

use crate::message::excerpt;

/// The keys are part of the restore's progress, which must fit in one value.
const NAMED_MAX: usize = 32;

/// The counters of one keyspace that have got the nearest limit instead of their sum.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Saturated {
    keys: BTreeSet<Vec<u8>>,
    /// The true sum of each key for which the backup has one, by the key in hexadecimal.
    #[serde(default)]
    sums: BTreeMap<String, String>,
    has_more: bool,
}

impl Saturated {
    /// Notes a restored record, if it is such a counter.
    pub(super) fn check(&mut self, record: &Record) {
        if !record.is_clamped() {
            return;
        }
        if self.keys.len() == NAMED_MAX {
            self.has_more = true;
            return;
        }
        self.keys.insert(record.key.to_vec());
        let sum = record.exact_sum.as_ref().map(|sum| excerpt(sum.as_bytes()));
        self.sums.extend(sum.map(|sum| (hex::encode(&record.key), sum)));
    }

    /// Forgets the keys that a later file replaces.
    pub(super) fn forget(&mut self, is_replaced: impl Fn(&[u8]) -> bool) {
        for key in self.keys.extract_if(.., |key| is_replaced(key)) {
            self.sums.remove(&hex::encode(key));
        }
    }

    /// Each key with its keyspace.
    pub(super) fn names(&self, keyspace: &str) -> impl Iterator<Item = String> {
        self.keys.iter().map(move |key| format!("{} in {keyspace}", excerpt(key)))
    }

    pub(super) fn errors(&self, keyspace: &str) -> Vec<String> {
        let named = self.keys.iter().zip(self.names(keyspace)).map(|(key, name)| {
            match self.sums.get(&hex::encode(key)) {
                Some(sum) => format!("the counter {name} had the sum {sum}, and has the nearest 64-bit limit now"),
                None => format!(
                    "the counter {name} is at the 64-bit limit, and the backup does not show whether its sum was beyond it"
                ),
            }
        });
        let more =
            || format!("more counters in {keyspace} may have had a sum beyond the 64-bit limit");
        named.chain(self.has_more.then(more)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counter(key: usize, sum: i128) -> Record {
        Record { key: key.to_string().into(), ..Record::default() }.with_sum(sum)
    }

    #[test]
    fn the_number_of_named_counters_is_bounded() {
        let mut saturated = Saturated::default();
        for count in 1..NAMED_MAX + 5 {
            saturated.check(&counter(count, i128::MAX));
            assert_eq!(saturated.errors("likes").len(), count.min(NAMED_MAX + 1));
        }
    }

    #[test]
    fn a_sum_at_the_limit_is_named_unless_the_backup_shows_that_it_is_exact() {
        let (mut saturated, exact) = (Saturated::default(), counter(1, i64::MIN.into()));
        saturated.check(&exact);
        assert_eq!(saturated.errors("likes"), [""; 0]);
        saturated.check(&Record { exact_sum: None, ..exact });
        assert!(saturated.errors("likes")[0].contains("1 in likes is at the 64-bit limit"));
    }
}
