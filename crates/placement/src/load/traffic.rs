//! The operations of a range in a second, by the region of their clients.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::ops::Add;

/// Operations, by the replicas that work for them. The order is that of reports between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The leader orders it, and every replica applies it.
    LogWrite,
    /// The leader serves it.
    StrictRead,
    /// The nearest replica accepts it, and every replica applies it.
    LocalWrite,
    /// The nearest replica serves it.
    LocalRead,
}

impl Kind {
    /// Every kind.
    pub const ALL: &[Self] = &[Self::LogWrite, Self::StrictRead, Self::LocalWrite, Self::LocalRead];
    /// What needs the leader.
    pub const LED: &[Self] = &[Self::LogWrite, Self::StrictRead];
    /// What every replica applies.
    pub const WRITES: &[Self] = &[Self::LogWrite, Self::LocalWrite];
    /// What another replica would take over.
    pub const LOCAL_READS: &[Self] = &[Self::LocalRead];
}

/// Operations a second, as two exponential means. The rates of several replicas add up, also over a change of leader.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Rate {
    /// Its time constant is a sixth of the window.
    pub recent: f64,
    /// Its time constant is five windows.
    pub mean: f64,
}

impl Rate {
    /// A rate that has not changed for a long time.
    pub fn constant(rate: f64) -> Self {
        Self { recent: rate, mean: rate }
    }

    /// The load that has lasted and is still there. Only that is worth a move.
    pub fn steady(self) -> f64 {
        self.recent.min(self.mean)
    }

    /// The load that is there now, or was until lately.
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

/// Rates by region. The empty name stands for clients of an unknown region.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Traffic(BTreeMap<String, Rates>);

impl Traffic {
    /// Adds to what a region sends.
    pub fn add(&mut self, region: &str, kind: Kind, rate: Rate) {
        let sum = &mut self.0.entry(region.into()).or_default()[kind as usize];
        *sum = *sum + rate;
    }

    /// The regions that send something.
    pub fn regions(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// What a region sends of these kinds.
    pub fn sent_by(&self, region: &str, kinds: &[Kind]) -> Rate {
        self.0.get(region).map(|rates| sum(rates, kinds)).unwrap_or_default()
    }

    /// What all regions send of these kinds.
    pub fn total(&self, kinds: &[Kind]) -> Rate {
        self.0.values().map(|rates| sum(rates, kinds)).sum()
    }

    /// The region that sends 60 % of what needs the leader, both lately and in the mean, and once a second at least.
    pub fn dominant(&self) -> Option<&str> {
        let all = self.total(Kind::LED);
        self.regions().filter(|region| !region.is_empty()).find(|region| {
            let own = self.sent_by(region, Kind::LED);
            own.steady() >= 1.0 && own.recent >= 0.6 * all.recent && own.mean >= 0.6 * all.mean
        })
    }
}

fn sum(rates: &Rates, kinds: &[Kind]) -> Rate {
    kinds.iter().map(|kind| rates[*kind as usize]).sum()
}
