//! Checks reading functions: their progress, and their view of an index.
//!
//! Each transaction on the index gives an item's row and one entry the same new value, and deletes the item's other
//! entries. Or it deletes them all. So at every moment, the entries equal the rows.

use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::problem::{exercised, violation};

/// The end of one call of a reading function.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Call {
    /// It has returned a result.
    Served,
    /// It has failed with `CONFLICT`.
    Conflict,
    /// It has failed for another reason.
    Failed,
}

/// The values that one call has read, in any order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IndexRead {
    /// The values of all entries.
    pub entries: Vec<i64>,
    /// The values of all rows.
    pub rows: Vec<i64>,
}

/// Checks that no call has conflicted, and that at least a quarter were served.
/// On an overloaded machine, half of all requests can time out. Returns the number of those served.
pub fn check_calls(calls: &[Call]) -> Result<usize, Problem> {
    if let Some(index) = calls.iter().position(|call| *call == Call::Conflict) {
        return violation("a reading function has conflicted", &[&format_args!("call {index}")]);
    }
    let served = calls.iter().filter(|call| **call == Call::Served).count();
    if 4 * served < calls.len() {
        return Err(Problem::Unexercised("most reading functions have failed"));
    }
    exercised(served, "no reading function was served")
}

/// Checks reads of the index. Returns how often a read differed from the previous one.
pub fn check_index(reads: &[IndexRead]) -> Result<usize, Problem> {
    for read @ IndexRead { entries, rows } in reads {
        if !entries.iter().all(|entry| rows.contains(entry)) {
            return violation("an index entry lacks its row", &[read]);
        }
        if rows.iter().any(|row| entries.iter().filter(|entry| *entry == row).count() != 1) {
            return violation("a row does not have exactly one index entry", &[read]);
        }
    }
    let changes = reads.windows(2).filter(|pair| pair[0] != pair[1]).count();
    exercised(changes, "no read observed a change of the index")
}

#[cfg(test)]
mod tests {
    use super::Call::{Conflict, Failed, Served};
    use super::*;
    use crate::problem::rule_of;

    #[test]
    fn calls_never_conflict_and_a_quarter_are_served() {
        assert_eq!(check_calls(&[Failed, Failed, Failed, Served]), Ok(1));
        assert_eq!(rule_of(check_calls(&[Served, Conflict])), "a reading function has conflicted");
        assert_eq!(rule_of(check_calls(&[Served, Failed, Failed, Failed, Failed])), "unexercised");
        assert_eq!(rule_of(check_calls(&[])), "unexercised");
    }

    #[test]
    fn the_entries_of_an_index_equal_its_rows() {
        let check = |entries: &[i64], rows: &[i64]| {
            check_index(&[
                IndexRead::default(),
                IndexRead { entries: entries.into(), rows: rows.into() },
            ])
        };
        assert_eq!(check(&[2, 1], &[1, 2]), Ok(1));
        assert_eq!(rule_of(check(&[1], &[2])), "an index entry lacks its row");
        for entries in [&[][..], &[1, 1]] {
            assert_eq!(
                rule_of(check(entries, &[1])),
                "a row does not have exactly one index entry"
            );
        }
        assert_eq!(rule_of(check(&[], &[])), "unexercised");
    }
}
