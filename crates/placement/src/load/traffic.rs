//! The operations per second of a range, by client region.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::ops::Add;

/// The kinds of operation, by which replicas do the work. Reports between nodes depend on the order of the
/// variants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A write that the leader orders and every replica applies.
    LogWrite,
    /// A read that the leader serves.
    StrictRead,
    /// A write that the nearest replica accepts and every replica applies.
    LocalWrite,
    /// A read that the nearest replica serves.
    LocalRead,
}

impl Kind {
    /// Every kind.
    pub const ALL: &[Self] = &[Self::LogWrite, Self::StrictRead, Self::LocalWrite, Self::LocalRead];
    /// The operations that need the leader.
    pub const LEADER_OPS: &[Self] = &[Self::LogWrite, Self::StrictRead];
    /// The operations that every replica applies.
    pub const WRITES: &[Self] = &[Self::LogWrite, Self::LocalWrite];
    /// The operations that another replica could serve instead.
    pub const LOCAL_READS: &[Self] = &[Self::LocalRead];
}

/// Operations per second, as two exponential moving averages. The rates of several replicas can be added,
/// even across a leader change.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Rate {
    /// The fast average. Its time constant is a sixth of the window.
    pub recent: f64,
    /// The slow average. Its time constant is five windows.
    pub mean: f64,
}

impl Rate {
    /// A rate that has not changed for a long time.
    pub fn constant(rate: f64) -> Self {
        Self { recent: rate, mean: rate }
    }

    /// The sustained load: the lower of the two averages. Only sustained load justifies a move.
    pub fn steady(self) -> f64 {
        self.recent.min(self.mean)
    }

    /// The current or recent load: the higher of the two averages.
    pub fn peak(self) -> f64 {
        self.recent.max(self.mean)
    }
}

impl Add for Rate {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { recent: self.recent + other.recent, mean: self.mean + other.mean }
    }
}

impl Sum for Rate {
    fn sum<I: Iterator<Item = Self>>(rates: I) -> Self {
        rates.fold(Self::default(), Add::add)
    }
}

/// A rate for each [`Kind`].
pub type Rates = [Rate; Kind::ALL.len()];

/// Rates by region. The empty name represents clients in an unknown region.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Traffic(BTreeMap<String, Rates>);

impl Traffic {
    /// Adds to the rate of a region.
    pub fn add(&mut self, region: &str, kind: Kind, rate: Rate) {
        let sum = &mut self.0.entry(region.into()).or_default()[kind as usize];
        *sum = *sum + rate;
    }

    /// The regions that have traffic.
    pub fn regions(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The rate of these kinds of operation from one region.
    pub fn sent_by(&self, region: &str, kinds: &[Kind]) -> Rate {
        self.0.get(region).map(|rates| sum(rates, kinds)).unwrap_or_default()
    }

    /// The rate of these kinds of operation from all regions.
    pub fn total(&self, kinds: &[Kind]) -> Rate {
        self.0.values().map(|rates| sum(rates, kinds)).sum()
    }

    /// The region that sends at least 60 % of the operations that need the leader, by both averages, and at
    /// least one per second.
    pub fn dominant(&self) -> Option<&str> {
        let all = self.total(Kind::LEADER_OPS);
        self.regions().filter(|region| !region.is_empty()).find(|region| {
            let own = self.sent_by(region, Kind::LEADER_OPS);
            own.steady() >= 1.0 && own.recent >= 0.6 * all.recent && own.mean >= 0.6 * all.mean
        })
    }
}

fn sum(rates: &Rates, kinds: &[Kind]) -> Rate {
    kinds.iter().map(|kind| rates[*kind as usize]).sum()
}
