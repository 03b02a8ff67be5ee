//! Selects the next key.

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::zipf::Zipf;

pub(crate) const KEY_LEN: usize = 16;
/// Sorted as bytes.
const SYMBOLS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The distribution of requests over keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Distribution {
    /// Every key is equally likely.
    Uniform,
    /// The k-th most popular key with a frequency proportional to k^-0.99. Popular keys are spread over all keys.
    Zipfian,
}

impl Distribution {
    /// All distributions.
    pub const ALL: [Self; 2] = [Self::Uniform, Self::Zipfian];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Zipfian => "zipfian",
        }
    }
}

/// The keys of a run, 16 letters and digits each. They are spread evenly over the key space, so ranges of
/// equal width get equal shares.
#[derive(Debug)]
pub(crate) struct Keys(Vec<[u8; KEY_LEN]>);

impl Keys {
    /// The same count gives the same keys, so that a second run can read the data of the first.
    pub(crate) fn new(count: u64) -> Self {
        Self((0..count).map(key).collect())
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn get(&self, index: u64) -> &[u8] {
        &self.0[index as usize]
    }
}

/// The key of an index.
pub(crate) fn key(index: u64) -> [u8; KEY_LEN] {
    let mut key = [0; KEY_LEN];
    let mut bits = mix(index);
    for (at, symbol) in key.iter_mut().enumerate() {
        if at == KEY_LEN / 2 {
            bits = mix(bits ^ index);
        }
        *symbol = SYMBOLS[(bits % 62) as usize];
        bits /= 62;
    }
    key
}

/// The key of an index below `count`, such that keys sort like their indexes. They are spread evenly too.
pub(crate) fn ascending_key(index: u64, count: u64) -> [u8; KEY_LEN] {
    const DIGITS: usize = KEY_LEN / 2;
    let mut key = key(index);
    let mut position = index * (62_u64.pow(DIGITS as u32) / count);
    for symbol in key[..DIGITS].iter_mut().rev() {
        *symbol = SYMBOLS[(position % 62) as usize];
        position /= 62;
    }
    key
}

/// Draws indexes below a count.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Chooser {
    Uniform { count: u64 },
    Zipfian { count: u64, ranks: Zipf },
}

impl Chooser {
    /// Takes time proportional to `count`, which must not be 0.
    pub(crate) fn new(distribution: Distribution, count: u64) -> Self {
        assert!(count > 0, "there must be a key to choose");
        match distribution {
            Distribution::Uniform => Self::Uniform { count },
            Distribution::Zipfian => Self::Zipfian { count, ranks: Zipf::new(count) },
        }
    }

    pub(crate) fn next(&self, rng: &mut SmallRng) -> u64 {
        match *self {
            Self::Uniform { count } => rng.random_range(0..count),
            // Hash the rank, so that the most popular keys are not neighbours.
            Self::Zipfian { count, ranks } => mix(ranks.draw(rng)) % count,
        }
    }
}

/// The finalizer of SplitMix64: spreads neighbouring numbers (Steele, Lea, Flood: *Fast Splittable
/// Pseudorandom Number Generators*, OOPSLA 2014).
pub(crate) fn mix(number: u64) -> u64 {
    let mut bits = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn keys_are_distinct_and_begin_with_every_symbol() {
        let keys = Keys::new(10_000);
        let distinct: BTreeSet<&[u8]> = (0..keys.len()).map(|index| keys.get(index)).collect();
        assert_eq!(distinct.len(), 10_000);
        let first: BTreeSet<u8> = distinct.iter().map(|key| key[0]).collect();
        assert_eq!(first.len(), SYMBOLS.len());
    }

    #[test]
    fn a_uniform_chooser_chooses_every_key_and_no_other() {
        let (chooser, mut rng) =
            (Chooser::new(Distribution::Uniform, 10), SmallRng::seed_from_u64(1));
        let seen: BTreeSet<u64> = (0..1000).map(|_| chooser.next(&mut rng)).collect();
        assert_eq!(seen, (0..10).collect());
    }

    #[test]
    fn both_distributions_work_with_very_few_keys() {
        for distribution in Distribution::ALL {
            for count in 1..4 {
                let (chooser, mut rng) =
                    (Chooser::new(distribution, count), SmallRng::seed_from_u64(1));
                assert!((0..1000).all(|_| chooser.next(&mut rng) < count), "{distribution:?}");
            }
        }
    }
}
