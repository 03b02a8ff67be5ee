//! Packs all accounts of a bank into one number, because a compare-and-set changes only one key.
//!
//! ```text
//!   4711 20 70 09      a serial number that makes the value unique, then three balances of two digits
//! ```

use rand::{Rng, RngExt};

/// The total balance of a bank.
pub(crate) const TOTAL: i64 = 99;
/// The decimal place value of each account.
const ACCOUNTS: [i64; 3] = [1, 100, 10_000];
/// The place value of the serial number.
const SERIAL: i64 = 1_000_000;

/// Returns a bank with all money in one account.
pub(crate) fn open(serial: i64) -> i64 {
    serial * SERIAL + TOTAL
}

/// Returns the bank after a random transfer that overdraws no account.
pub(crate) fn transfer(bank: i64, serial: i64, random: &mut impl Rng) -> i64 {
    let at = random.random_range(0..ACCOUNTS.len());
    let (from, to) = (ACCOUNTS[at], ACCOUNTS[(at + 1) % ACCOUNTS.len()]);
    let amount = random.random_range(0..=balance(bank, from));
    serial * SERIAL + bank % SERIAL + amount * (to - from)
}

/// The sum of all balances.
pub(crate) fn total(bank: i64) -> i64 {
    ACCOUNTS.iter().map(|account| balance(bank, *account)).sum()
}

fn balance(bank: i64, account: i64) -> i64 {
    (bank / account).rem_euclid(100)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    #[test]
    fn transfers_move_money_and_keep_the_total() {
        let (mut bank, mut random) = (open(1), SmallRng::seed_from_u64(1));
        for serial in 2..1000 {
            bank = transfer(bank, serial, &mut random);
            assert_eq!((bank / SERIAL, total(bank)), (serial, TOTAL));
        }
        assert_ne!(bank, open(999));
    }
}
