//! Finds the restored counters that may have lost a part of their sum.
//!
//! A backup reads a sum as any client does, clamped to 64 bits. So it cannot distinguish the limit from a sum beyond it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::message::excerpt;

/// The keys are part of the restore's progress, which must fit in one value.
const NAMED_MAX: usize = 32;

/// The counters of one keyspace that are at a limit.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Saturated {
    pub(super) keys: BTreeSet<Vec<u8>>,
    has_more: bool,
}

impl Saturated {
    /// Records a restored counter, if its sum is at a limit.
    pub(super) fn check(&mut self, key: &[u8], sum: i64) {
        match sum {
            i64::MIN | i64::MAX if self.keys.len() == NAMED_MAX => self.has_more = true,
            i64::MIN | i64::MAX => _ = self.keys.insert(key.to_vec()),
            _ => {}
        }
    }

    pub(super) fn warnings(&self, keyspace: &str) -> Vec<String> {
        let named = self.keys.iter().map(|key| {
            let key = excerpt(key);
            format!("the counter {key} in {keyspace} is at the 64-bit limit: any amount beyond it is lost")
        });
        let more = || format!("more counters in {keyspace} may be at the 64-bit limit");
        named.chain(self.has_more.then(more)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_named_counters_is_bounded() {
        let mut saturated = Saturated::default();
        for count in 1..NAMED_MAX + 5 {
            saturated.check(&count.to_be_bytes(), i64::MAX);
            assert_eq!(saturated.warnings("likes").len(), count.min(NAMED_MAX + 1));
        }
    }
}
