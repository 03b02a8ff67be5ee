//! Chooses the record for each request, by one of YCSB's distributions.
//!
//! ```text
//!   zipfian   rank of 10,000,000,000 ─▶ hash ─▶ record     the same few records, spread over all
//!   latest    newest record - rank                         the newest records are read most
//!   uniform   any record
//! ```
//!
//! The generators follow YCSB, which draws zipfian ranks from ten billion items regardless of the record
//! count, and then hashes them. The most popular record therefore gets about 4 % of the requests.

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::keys::mix;
use crate::zipf::Zipf;

/// The items of the zipfian distribution, and the sum of their weights.
const ITEMS: u64 = 10_000_000_000;
const ITEMS_ZETA: f64 = 26.469_028_201_783_02;

/// A distribution of requests over records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Popularity {
    /// A few records, spread over the key space, get most requests.
    Zipfian,
    /// The newest records get most requests.
    Latest,
    /// Every record is equally likely.
    Uniform,
}

impl Popularity {
    /// All distributions.
    pub const ALL: [Self; 3] = [Self::Zipfian, Self::Latest, Self::Uniform];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Zipfian => "zipfian",
            Self::Latest => "latest",
            Self::Uniform => "uniform",
        }
    }
}

/// Chooses the records of one client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Chooser {
    /// `space` is the number of records that may exist at the end of the run. It is fixed, because changing
    /// it would make other records popular. A draw that hits a record that does not exist yet is repeated.
    Zipfian {
        ranks: Zipf,
        space: u64,
    },
    Latest(Zipf),
    Uniform,
}

impl Chooser {
    /// A chooser for `records` records now, and `expected` more during the run.
    pub(crate) fn new(popularity: Popularity, records: u64, expected: u64) -> Self {
        match popularity {
            Popularity::Zipfian => {
                let ranks = Zipf::with_zeta(ITEMS, ITEMS_ZETA);
                Self::Zipfian { ranks, space: records + expected }
            }
            Popularity::Latest => Self::Latest(Zipf::new(records)),
            Popularity::Uniform => Self::Uniform,
        }
    }

    /// Draws a record number below `records`, which must not be 0.
    pub(crate) fn choose(&mut self, records: u64, rng: &mut SmallRng) -> u64 {
        match self {
            Self::Zipfian { ranks, space } => loop {
                let record = mix(ranks.draw(rng)) % *space;
                if record < records {
                    return record;
                }
            },
            Self::Latest(ranks) => {
                ranks.grow(records);
                (records - 1).saturating_sub(ranks.draw(rng))
            }
            Self::Uniform => rng.random_range(0..records),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use rand::SeedableRng;

    use super::*;
    use crate::zipf::{SKEW, weights};

    const RECORDS: u64 = 1000;
    const DRAWS: u64 = 500_000;

    fn shares(mut chooser: Chooser, records: u64) -> HashMap<u64, f64> {
        let mut rng = SmallRng::seed_from_u64(7);
        let mut shares = HashMap::new();
        for _ in 0..DRAWS {
            *shares.entry(chooser.choose(records, &mut rng)).or_default() += 1.0 / DRAWS as f64;
        }
        shares
    }

    /// The probability of a rank, given the sum of all weights.
    fn published(rank: u64, items_zeta: f64) -> f64 {
        ((rank + 1) as f64).powf(-SKEW) / items_zeta
    }

    #[test]
    fn the_weights_of_all_items_are_the_published_constant() {
        // Use the Euler-Maclaurin approximation, because summing ten billion powers takes minutes.
        let exact = weights(0, 1000);
        let (first, last) = (1000.5_f64, ITEMS as f64 + 0.5);
        let rest = (last.powf(1.0 - SKEW) - first.powf(1.0 - SKEW)) / (1.0 - SKEW);
        assert!((exact + rest - ITEMS_ZETA).abs() < 1e-3, "{}", exact + rest);
    }

    #[test]
    fn zipfian_requests_go_to_a_few_records_that_are_spread() {
        let shares = shares(Chooser::new(Popularity::Zipfian, RECORDS, 0), RECORDS);
        assert!(shares.keys().all(|record| *record < RECORDS));
        // The other ranks hash to random records, which adds a little to each record's share.
        let rest = 1.0 / RECORDS as f64;
        for rank in [0, 1] {
            let got = shares[&(mix(rank) % RECORDS)];
            let expected = published(rank, ITEMS_ZETA);
            assert!((got - expected).abs() < 2.0 * rest, "{rank}: {got}, not {expected}");
        }
    }

    #[test]
    fn popular_records_stay_popular_during_inserts() {
        let chooser = Chooser::new(Popularity::Zipfian, RECORDS, RECORDS);
        let most = |records| {
            let shares = shares(chooser, records);
            assert!(shares.keys().all(|record| *record < records));
            let most = shares.iter().max_by(|one, other| one.1.total_cmp(other.1)).unwrap();
            *most.0
        };
        // At first the winner is the most popular item whose record exists. Later it is the most popular item
        // of all.
        let first = (0..).map(|rank| mix(rank) % (2 * RECORDS)).find(|one| *one < RECORDS);
        assert_eq!(Some(most(RECORDS)), first);
        assert_eq!(most(2 * RECORDS), mix(0) % (2 * RECORDS));
    }

    #[test]
    fn the_latest_record_is_read_most_even_after_inserts() {
        for (loaded, present) in [(RECORDS, RECORDS), (RECORDS / 2, RECORDS)] {
            let shares = shares(Chooser::new(Popularity::Latest, loaded, 0), present);
            let zeta = weights(0, present);
            for rank in [0, 1] {
                let got = shares[&(present - 1 - rank)];
                assert!((got / published(rank, zeta) - 1.0).abs() < 0.03, "{rank}: {got}");
            }
            let head: f64 = (0..100).map(|rank| shares[&(present - 1 - rank)]).sum();
            let expected = weights(0, 100) / zeta;
            assert!((head / expected - 1.0).abs() < 0.05, "{head}, not {expected}");
        }
    }

    #[test]
    fn uniform_requests_are_spread_evenly() {
        let shares = shares(Chooser::new(Popularity::Uniform, 10, 0), 10);
        assert_eq!(shares.len(), 10);
        assert!(shares.values().all(|share| (share - 0.1).abs() < 0.005), "{shares:?}");
    }

    #[test]
    fn every_distribution_works_with_one_record() {
        for popularity in Popularity::ALL {
            let mut rng = SmallRng::seed_from_u64(1);
            let mut chooser = Chooser::new(popularity, 1, 0);
            assert!((0..1000).all(|_| chooser.choose(1, &mut rng) == 0), "{popularity:?}");
        }
    }
}
