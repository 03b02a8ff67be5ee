//! Decides whether a save can omit the stuck transactions that its barriers have passed.
//!
//! A save must have all of a transaction's writes to its keyspaces, or none. It has none if both hold:
//!
//! 1. The barriers find all those keys still locked. So no earlier record is from the transaction. Nor was it
//!    acknowledged, because its reply waits until every range has unlocked its keys.
//! 2. The moment precedes each record that has arrived during the barriers. The transaction may have finished in one
//!    range meanwhile, with a commit timestamp from long ago.

use std::collections::{BTreeMap, BTreeSet};

use latitude_client::wire::PassedTransaction;
use latitude_client::{Error, Reason, Timestamp};

use crate::format::Undecided;

/// The findings of one barrier in every keyspace.
#[derive(Default)]
pub(super) struct Findings {
    by_id: BTreeMap<String, Found>,
    oldest_change: Option<Timestamp>,
}

#[derive(Default)]
struct Found {
    /// The keyspace of each key that was not found locked, by the key's index.
    unconfirmed: BTreeMap<u32, u32>,
    /// The saved keyspaces that it writes to.
    written: BTreeSet<u32>,
}

impl Findings {
    pub(super) fn add_passed(&mut self, keyspace: u32, passed: PassedTransaction) {
        let found = self.by_id.entry(passed.id).or_insert_with(|| Found {
            unconfirmed: (0..).zip(passed.keyspace_ids).collect(),
            ..Found::default()
        });
        found.unconfirmed.retain(|index, _| !passed.locked.contains(index));
        found.written.extend(passed.writes.then_some(keyspace));
    }

    pub(super) fn add_change(&mut self, changed: Timestamp) {
        self.oldest_change = Some(self.oldest_change.map_or(changed, |oldest| oldest.min(changed)));
    }

    /// Rule 1: returns the transactions to omit, or the reason to wait. A save also waits for a transaction whose
    /// keyspaces it all needs anyway.
    pub(super) fn omitted(&self, is_saved: impl Fn(u32) -> bool) -> Result<Vec<Undecided>, Error> {
        let mut omitted = Vec::new();
        for (id, Found { unconfirmed, written }) in self.writers() {
            if unconfirmed.is_empty() || unconfirmed.values().any(|keyspace| is_saved(*keyspace)) {
                let message = format!(
                    "the backup waits for the open transaction {id}, which it cannot omit: see `latitude admin \
                     transactions`"
                );
                return Err(Error::new(Reason::DeadlineExceeded, message));
            }
            omitted
                .push(Undecided { id: id.clone(), keyspaces: written.iter().copied().collect() });
        }
        Ok(omitted)
    }

    /// Rule 2: the last moment, if the barriers are complete up to `complete_to`.
    pub(super) fn moment(&self, complete_to: Timestamp) -> Timestamp {
        match self.oldest_change.filter(|_| self.writers().next().is_some()) {
            Some(oldest) => complete_to.min(Timestamp(oldest.0.saturating_sub(1))),
            None => complete_to,
        }
    }

    /// A transaction that has only conditions left in the saved keyspaces changes none of their rows.
    fn writers(&self) -> impl Iterator<Item = (&String, &Found)> {
        self.by_id.iter().filter(|(_, found)| !found.written.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYSPACES: [u32; 4] = [16, 16, 17, EXCLUDED];
    const EXCLUDED: u32 = 18;

    /// Each lock is in a range of its own: the index of the key, and whether it is written.
    fn findings(locks: &[(u32, bool)]) -> Findings {
        let mut findings = Findings::default();
        for &(index, writes) in locks {
            let (id, keyspace_ids) = ("t".into(), KEYSPACES.into());
            let passed = PassedTransaction { id, keyspace_ids, locked: vec![index], writes };
            findings.add_passed(KEYSPACES[index as usize], passed);
        }
        findings
    }

    #[test]
    fn a_transaction_is_omitted_only_while_it_locks_all_its_saved_keys() {
        let omitted =
            |locks: &[(u32, bool)]| findings(locks).omitted(|keyspace| keyspace != EXCLUDED).ok();
        let whole = Undecided { id: "t".into(), keyspaces: vec![16] };
        assert_eq!(omitted(&[(0, true), (1, true), (2, false)]), Some(vec![whole]));
        assert_eq!(omitted(&[(0, true), (1, true)]), None);
        assert_eq!(omitted(&[(0, true), (0, true), (2, true)]), None);
        assert_eq!(omitted(&[(2, false)]), Some(vec![]));
    }

    #[test]
    fn a_save_of_all_keyspaces_omits_no_transaction() {
        let findings = findings(&[0, 1, 2, 3].map(|index| (index, true)));
        assert!(findings.omitted(|_| true).unwrap_err().message.contains("transaction t,"));
    }

    #[test]
    fn the_moment_precedes_a_write_that_may_be_from_a_passed_transaction() {
        for (writes, complete_to, moment) in [(true, 50, 19), (true, 10, 10), (false, 50, 50)] {
            let mut findings = findings(&[(0, writes)]);
            for changed in [30, 20, 60] {
                findings.add_change(Timestamp(changed));
            }
            assert_eq!(findings.moment(Timestamp(complete_to)), Timestamp(moment));
        }
    }
}
