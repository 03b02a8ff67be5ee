//! The core workloads A to F: their operation mixes and request distributions.
//!
//! The proportions and distributions come from YCSB's property files `workloada` to `workloadf`.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::popularity::Popularity;

/// A core workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Core {
    /// Half reads, half updates.
    A,
    /// 95 % reads, 5 % updates.
    B,
    /// Reads only.
    C,
    /// 95 % reads of the latest records, 5 % inserts.
    D,
    /// 95 % short scans, 5 % inserts.
    E,
    /// Half reads, half read-modify-writes.
    F,
}

/// The kind of an operation on a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// Reads a record.
    Read,
    /// Writes a record that exists.
    Update,
    /// Writes a record that does not exist yet.
    Insert,
    /// Reads records in the order of their keys.
    Scan,
    /// Reads a record, then updates it unconditionally. The two requests count as one operation.
    ReadModifyWrite,
}

/// A mix of operations, in percent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mix {
    /// The name in reports.
    pub name: String,
    /// The kinds with their shares, which add up to 100.
    pub shares: Vec<(Kind, u32)>,
    /// How records are chosen.
    pub popularity: Popularity,
}

impl Core {
    /// All core workloads.
    pub const ALL: [Self; 6] = [Self::A, Self::B, Self::C, Self::D, Self::E, Self::F];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::B => "b",
            Self::C => "c",
            Self::D => "d",
            Self::E => "e",
            Self::F => "f",
        }
    }

    /// Returns the workload's definition.
    pub fn mix(self) -> Mix {
        let (shares, popularity) = match self {
            Self::A => (vec![(Kind::Read, 50), (Kind::Update, 50)], Popularity::Zipfian),
            Self::B => (vec![(Kind::Read, 95), (Kind::Update, 5)], Popularity::Zipfian),
            Self::C => (vec![(Kind::Read, 100)], Popularity::Zipfian),
            Self::D => (vec![(Kind::Read, 95), (Kind::Insert, 5)], Popularity::Latest),
            Self::E => (vec![(Kind::Scan, 95), (Kind::Insert, 5)], Popularity::Zipfian),
            Self::F => (vec![(Kind::Read, 50), (Kind::ReadModifyWrite, 50)], Popularity::Zipfian),
        };
        Mix { name: self.name().to_string(), shares, popularity }
    }
}

impl Kind {
    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Update => "update",
            Self::Insert => "insert",
            Self::Scan => "scan",
            Self::ReadModifyWrite => "read-modify-write",
        }
    }
}

impl Mix {
    /// Draws the kind of the next operation.
    pub(crate) fn draw(&self, rng: &mut SmallRng) -> Kind {
        let mut left = rng.random_range(0..100);
        for (kind, share) in &self.shares {
            if left < *share {
                return *kind;
            }
            left -= share;
        }
        unreachable!("the shares of a mix add up to 100")
    }

    /// The share of inserts, from 0 to 1.
    pub(crate) fn inserts(&self) -> f64 {
        let inserts = self.shares.iter().filter(|(kind, _)| *kind == Kind::Insert);
        inserts.map(|(_, share)| f64::from(*share)).sum::<f64>() / 100.0
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn each_workload_draws_the_published_shares() {
        const DRAWS: usize = 100_000;
        for (core, published) in [
            (Core::A, [0.5, 0.5, 0.0, 0.0, 0.0]),
            (Core::B, [0.95, 0.05, 0.0, 0.0, 0.0]),
            (Core::C, [1.0, 0.0, 0.0, 0.0, 0.0]),
            (Core::D, [0.95, 0.0, 0.05, 0.0, 0.0]),
            (Core::E, [0.0, 0.0, 0.05, 0.95, 0.0]),
            (Core::F, [0.5, 0.0, 0.0, 0.0, 0.5]),
        ] {
            let (mix, mut rng) = (core.mix(), SmallRng::seed_from_u64(1));
            let drawn: Vec<Kind> = (0..DRAWS).map(|_| mix.draw(&mut rng)).collect();
            let kinds = [Kind::Read, Kind::Update, Kind::Insert, Kind::Scan, Kind::ReadModifyWrite];
            for (kind, share) in kinds.into_iter().zip(published) {
                let got = drawn.iter().filter(|one| **one == kind).count() as f64 / DRAWS as f64;
                assert!((got - share).abs() < 0.005, "{core:?}: {kind:?} {got}");
            }
        }
    }
}
