//! Checks that a lock has one holder at a time, and that each holder has a higher fence than the one before.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::problem::{exercised, violation};

/// The time in which a client could rely on a guard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hold {
    /// The name of the lock.
    pub lock: String,
    /// The holder.
    pub client: u64,
    /// The guard's fencing token.
    pub fence: u64,
    /// When the client received the guard.
    pub from: Duration,
    /// When the client began to release the guard, or the end of its validity if that is earlier.
    pub until: Duration,
}

/// Checks the guards of any number of locks, in any order. Returns the number of hand-overs.
///
/// A guard that was already invalid when it arrived has held nothing, and its place among the others is unknown.
pub fn check(holds: &[Hold]) -> Result<usize, Problem> {
    let mut holds: Vec<&Hold> = holds.iter().filter(|hold| hold.from <= hold.until).collect();
    holds.sort_by_key(|hold| (&hold.lock, hold.from, hold.until, hold.fence));
    let mut handovers = 0;
    for pair in holds.windows(2).filter(|pair| pair[0].lock == pair[1].lock) {
        let (earlier, later) = (pair[0], pair[1]);
        if later.from < earlier.until {
            return violation("two guards of one lock overlap", &[earlier, later]);
        }
        if later.fence <= earlier.fence {
            return violation("the next holder's fence is not higher", &[earlier, later]);
        }
        handovers += usize::from(earlier.client != later.client);
    }
    exercised(handovers, "no lock passed from one client to another")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::rule_of;

    fn hold(lock: &str, client: u64, fence: u64, from: u64, until: u64) -> Hold {
        let (from, until) = (Duration::from_secs(from), Duration::from_secs(until));
        Hold { lock: lock.to_owned(), client, fence, from, until }
    }

    #[test]
    fn holders_may_follow_each_other_and_other_locks_are_independent() {
        let arrived_invalid = hold("a", 3, 1, 4, 0);
        let holds = [hold("a", 2, 8, 3, 5), hold("b", 2, 2, 2, 9), hold("a", 1, 7, 1, 3)];
        assert_eq!(check(&[&holds[..], &[arrived_invalid]].concat()), Ok(1));
    }

    #[test]
    fn overlapping_guards_are_cited() {
        let problem = check(&[hold("a", 1, 7, 1, 9), hold("a", 2, 8, 3, 5)]).unwrap_err();
        let expected = r#"two guards of one lock overlap
  Hold { lock: "a", client: 1, fence: 7, from: 1s, until: 9s }
  Hold { lock: "a", client: 2, fence: 8, from: 3s, until: 5s }"#;
        assert_eq!(problem.to_string(), expected);
    }

    #[test]
    fn an_equal_or_lower_fence_is_found() {
        for fence in [6, 7] {
            let holds = [hold("a", 1, 7, 1, 2), hold("a", 2, fence, 3, 5)];
            assert_eq!(rule_of(check(&holds)), "the next holder's fence is not higher");
        }
    }

    #[test]
    fn a_lock_with_only_one_client_proves_nothing() {
        assert_eq!(rule_of(check(&[])), "unexercised");
        assert_eq!(rule_of(check(&[hold("a", 1, 7, 1, 2), hold("a", 1, 8, 3, 4)])), "unexercised");
    }
}
