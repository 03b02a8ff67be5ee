//! Checks reads of several keys at one moment.
//!
//! In a *bank*, transactions move money between accounts. A transaction stays in one group, and so in one
//! range. A *chain* shows whether a read over several ranges has one moment too: one session writes 1 to each of
//! its keys in order, then 2, and so on.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::problem::{exercised, violation};
use crate::{Level, Problem};

/// One read of all keys of a bank or a chain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Read {
    /// The name of the bank or the chain.
    pub name: String,
    /// The level of the read: strict or sequential.
    pub level: Level,
    /// When the reply arrived. Only violations show it.
    pub at: Duration,
    /// The values, in the order of the keys. An absent key counts as 0.
    pub values: Vec<i64>,
}

/// Checks reads of banks that each hold `total`. Returns how often a bank differed from its previous read.
pub fn check(reads: &[Read], total: i64) -> Result<usize, Problem> {
    for read in reads {
        if read.values.iter().any(|balance| *balance < 0) {
            return violation("a balance is negative", &[read]);
        }
        let sum: i128 = read.values.iter().copied().map(i128::from).sum();
        if sum != i128::from(total) {
            let sums = format_args!("the sum is {sum}, not {total}");
            return violation("the sum of a bank has changed", &[read, &sums]);
        }
    }
    exercised(changes(reads), "no read observed a transfer")
}

/// Checks reads of chains. Returns how often a chain differed from its previous read.
pub fn check_chains(reads: &[Read]) -> Result<usize, Problem> {
    for read in reads {
        let descends = read.values.is_sorted_by(|earlier, later| earlier >= later);
        let ends = read.values.first().zip(read.values.last());
        if !descends || ends.is_some_and(|(first, last)| first.abs_diff(*last) > 1) {
            return violation("a read has a write without an earlier one of its session", &[read]);
        }
    }
    exercised(changes(reads), "no read observed a write to a chain")
}

fn changes(reads: &[Read]) -> usize {
    let mut reads: Vec<&Read> = reads.iter().collect();
    reads.sort_by_key(|read| &read.name);
    let differs =
        |pair: &&[&Read]| pair[0].name == pair[1].name && pair[0].values != pair[1].values;
    reads.windows(2).filter(differs).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::rule_of;

    fn reads(values: &[[i64; 3]]) -> Vec<Read> {
        let read = |values: &[i64; 3]| Read {
            name: "b".to_owned(),
            level: Level::Strict,
            at: Duration::ZERO,
            values: values.to_vec(),
        };
        values.iter().map(read).collect()
    }

    #[test]
    fn a_bank_keeps_its_sum_and_has_no_debts() {
        assert_eq!(check(&reads(&[[9, 0, 0], [4, 5, 0], [4, 2, 3]]), 9), Ok(2));
        let torn = check(&reads(&[[9, 0, 0], [9, 5, 0]]), 9).unwrap_err().to_string();
        assert!(torn.contains("[9, 5, 0]") && torn.ends_with("the sum is 14, not 9"), "{torn}");
        assert_eq!(rule_of(check(&reads(&[[4, 0, 0]]), 9)), "the sum of a bank has changed");
        assert_eq!(rule_of(check(&reads(&[[10, -1, 0]]), 9)), "a balance is negative");
    }

    #[test]
    fn a_chain_is_read_between_two_of_its_writes() {
        assert_eq!(check_chains(&reads(&[[1, 0, 0], [4, 4, 4], [5, 5, 4]])), Ok(2));
        for torn in [[4, 5, 4], [4, 4, 5], [6, 5, 4]] {
            let rule = rule_of(check_chains(&reads(&[torn])));
            assert_eq!(rule, "a read has a write without an earlier one of its session");
        }
    }

    #[test]
    fn reads_that_never_differ_prove_nothing() {
        assert_eq!(rule_of(check(&[], 9)), "unexercised");
        assert_eq!(rule_of(check(&reads(&[[3, 3, 3], [3, 3, 3]]), 9)), "unexercised");
        assert_eq!(rule_of(check_chains(&reads(&[[3, 3, 3], [3, 3, 3]]))), "unexercised");
    }
}
