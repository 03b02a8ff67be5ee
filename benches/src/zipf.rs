//! Draws zipfian ranks as YCSB does, after Gray, Sundaresan, Englert, Baclawski, Weinberger: *Quickly Generating
//! Billion-Record Synthetic Databases* (SIGMOD 1994).

use rand::RngExt;
use rand::rngs::SmallRng;

/// The skew of the ranks.
pub(crate) const SKEW: f64 = 0.99;

/// Draws ranks below a count that may grow; 0 is the most popular.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Zipf {
    items: u64,
    zeta: f64,
    eta: f64,
}

impl Zipf {
    pub(crate) fn with_zeta(items: u64, zeta: f64) -> Self {
        let two = 1.0 + 0.5_f64.powf(SKEW);
        let eta = (1.0 - (2.0 / items as f64).powf(1.0 - SKEW)) / (1.0 - two / zeta);
        Self { items, zeta, eta }
    }

    /// Takes time proportional to the number of items.
    pub(crate) fn new(items: u64) -> Self {
        Self::with_zeta(items, weights(0, items))
    }

    /// Extends the distribution to `items`. Takes time proportional to the number of new items.
    pub(crate) fn grow(&mut self, items: u64) {
        if items > self.items {
            *self = Self::with_zeta(items, self.zeta + weights(self.items, items));
        }
    }

    pub(crate) fn draw(&self, rng: &mut SmallRng) -> u64 {
        let uniform: f64 = rng.random();
        let scaled = uniform * self.zeta;
        if scaled < 1.0 {
            return 0;
        }
        let rank = if scaled < 1.0 + 0.5_f64.powf(SKEW) {
            1
        } else {
            let part = (self.eta * uniform - self.eta + 1.0).powf(1.0 / (1.0 - SKEW));
            (self.items as f64 * part) as u64
        };
        rank.min(self.items - 1)
    }
}

/// The sum of the weights of the ranks from `from` (included) to `to` (excluded).
pub(crate) fn weights(from: u64, to: u64) -> f64 {
    (from..to).map(|rank| ((rank + 1) as f64).powf(-SKEW)).sum()
}
