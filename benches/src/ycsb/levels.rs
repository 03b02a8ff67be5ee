//! The consistency level of requests: a single level, or a weighted mix.

use std::fmt;
use std::str::FromStr;

use latitude_client::Level;
use rand::RngExt;
use rand::rngs::SmallRng;

/// Levels with their weights: `causal`, or `strict=10,causal=90`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Levels(Vec<(Level, u32)>);

impl Levels {
    /// Draws the level of the next request.
    pub(crate) fn draw(&self, rng: &mut SmallRng) -> Level {
        if let [(level, _)] = self.0[..] {
            return level;
        }
        let mut left = rng.random_range(0..self.0.iter().map(|(_, weight)| *weight).sum());
        for (level, weight) in &self.0 {
            if left < *weight {
                return *level;
            }
            left -= weight;
        }
        unreachable!("the draw is below the sum of the weights")
    }
}

impl From<Level> for Levels {
    fn from(level: Level) -> Self {
        Self(vec![(level, 1)])
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [(level, _)] = self.0[..] {
            return write!(f, "{level}");
        }
        let shares = self.0.iter().map(|(level, weight)| format!("{level}={weight}"));
        f.write_str(&shares.collect::<Vec<_>>().join(","))
    }
}

impl FromStr for Levels {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let level = |name: &str| {
            name.parse::<Level>().map_err(|_| {
                let names = Level::ALL.map(Level::name).join(", ");
                format!("{name:?} is not a level; the levels are {names}")
            })
        };
        if !text.contains([',', '=']) {
            return Ok(level(text)?.into());
        }
        let mut levels: Vec<(Level, u32)> = Vec::new();
        for part in text.split(',') {
            let Some((name, share)) = part.split_once('=') else {
                return Err("several levels need a share each, such as strict=10,causal=90".into());
            };
            let level = level(name.trim())?;
            let share = share.trim().parse().ok().filter(|share| (1..=1000).contains(share));
            let share = share
                .ok_or_else(|| format!("the share of {level} must be a number from 1 to 1000"))?;
            if levels.iter().any(|(other, _)| *other == level) {
                return Err(format!("{level} is listed twice"));
            }
            levels.push((level, share));
        }
        Ok(Self(levels))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn display_and_parse_round_trip() {
        for text in ["causal", "strict=10,causal=90", "eventual=1,sequential=1,strict=3"] {
            assert_eq!(text.parse::<Levels>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_levels_are_rejected_with_a_hint() {
        for (text, hint) in [
            ("weak", "strict, sequential, causal, eventual"),
            ("strict,causal", "strict=10,causal=90"),
            ("strict=0", "from 1 to 1000"),
            ("strict=-1", "from 1 to 1000"),
            ("strict=5,strict=5", "twice"),
            ("", "is not a level"),
            ("causal=50,", "a share each"),
        ] {
            let error = text.parse::<Levels>().unwrap_err();
            assert!(error.contains(hint), "{text}: {error}");
        }
    }

    #[test]
    fn requests_get_their_share_of_each_level() {
        let levels: Levels = "strict=10,causal=90".parse().unwrap();
        let mut rng = SmallRng::seed_from_u64(1);
        let strict = (0..100_000).filter(|_| levels.draw(&mut rng) == Level::Strict).count();
        assert!((9_500..10_500).contains(&strict), "{strict}");
    }
}
