//! The placement policy of a keyspace.

use std::fmt;
use std::str::FromStr;

use latitude_types::{Error, Reason};

/// The default number of replicas of a range.
pub const REPLICAS_DEFAULT: usize = 3;

/// The number of replicas of each range per region, written as `eu=1,us=1,ap=1`. Regions are distinct, and no
/// count is zero.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PerRegion(Vec<(String, u32)>);

impl PerRegion {
    /// Creates the list, keeping the order of the regions.
    ///
    /// # Errors
    /// Fails if a region is listed twice or has a count of zero.
    pub fn new(regions: Vec<(String, u32)>) -> Result<Self, Unsatisfiable> {
        for (at, (region, count)) in regions.iter().enumerate() {
            if *count == 0 {
                return Err(Unsatisfiable {
                    message: format!("region {region} must have at least one replica"),
                });
            }
            if regions[..at].iter().any(|(earlier, _)| earlier == region) {
                return Err(Unsatisfiable { message: format!("region {region} is listed twice") });
            }
        }
        Ok(Self(regions))
    }

    /// Iterates over the regions and their counts.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u32)> {
        self.0.iter().map(|(region, count)| (region.as_str(), *count))
    }
}

impl fmt::Display for PerRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let regions: Vec<_> = self.iter().map(|(region, n)| format!("{region}={n}")).collect();
        f.write_str(&regions.join(","))
    }
}

/// The placement policy for the voters of a keyspace's ranges.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Policy {
    /// [`REPLICAS_DEFAULT`] replicas, spread over regions, then over zones. A cluster with fewer nodes gets
    /// one replica. It never gets two, because both would have to be up.
    #[default]
    Spread,
    /// A fixed number of replicas in each region.
    PerRegion(PerRegion),
}

impl Policy {
    /// The preferred region for leaders: the first one in the list.
    pub fn leader_region(&self) -> Option<&str> {
        match self {
            Self::Spread => None,
            Self::PerRegion(regions) => regions.iter().next().map(|(region, _)| region),
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spread => f.write_str("spread"),
            Self::PerRegion(regions) => regions.fmt(f),
        }
    }
}

/// A policy was neither `spread` nor a list of regions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{policy:?} is not a valid placement: {problem}; use a list such as eu=1,us=1,ap=1, or spread"
)]
pub struct ParsePolicyError {
    policy: String,
    problem: String,
}

impl FromStr for Policy {
    type Err = ParsePolicyError;

    fn from_str(s: &str) -> Result<Self, ParsePolicyError> {
        match s {
            "spread" => Ok(Self::Spread),
            _ => Ok(Self::PerRegion(s.parse()?)),
        }
    }
}

impl FromStr for PerRegion {
    type Err = ParsePolicyError;

    fn from_str(s: &str) -> Result<Self, ParsePolicyError> {
        let wrong = |problem: String| ParsePolicyError { policy: s.to_string(), problem };
        let mut regions = Vec::new();
        for part in s.split(',') {
            let (region, count) = part
                .split_once('=')
                .filter(|(region, _)| !region.is_empty())
                .ok_or_else(|| wrong(format!("{part:?} is not region=replicas")))?;
            let count = count
                .parse()
                .map_err(|_| wrong(format!("{count:?} is not a number of replicas")))?;
            regions.push((region.to_string(), count));
        }
        Self::new(regions).map_err(|error| wrong(error.message))
    }
}

/// The available nodes cannot satisfy the request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Unsatisfiable {
    /// Describes the unmet requirement, and the region it applies to.
    pub message: String,
}

impl From<Unsatisfiable> for Error {
    fn from(unsatisfiable: Unsatisfiable) -> Self {
        Self::new(Reason::PlacementUnsatisfiable, unsatisfiable.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_policy_parses_back() {
        for policy in ["spread", "eu=1,us=1,ap=1", "eu=3"] {
            assert_eq!(policy.parse::<Policy>().unwrap().to_string(), policy);
        }
    }

    #[test]
    fn an_invalid_policy_reports_its_problem() {
        for (policy, problem) in [
            ("", "\"\" is not region=replicas"),
            ("eu", "\"eu\" is not region=replicas"),
            ("=1", "\"=1\" is not region=replicas"),
            ("eu=1,", "\"\" is not region=replicas"),
            ("eu=0", "region eu must have at least one replica"),
            ("eu=-1", "\"-1\" is not a number of replicas"),
            ("eu=1,us=1,eu=2", "region eu is listed twice"),
        ] {
            assert_eq!(policy.parse::<Policy>().unwrap_err().problem, problem);
        }
    }
}
