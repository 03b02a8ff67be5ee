//! Classifies the effect of a fault on a consistency level.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use super::figures::NodeGap;
use super::series::Rate;
use super::text::seconds;

/// The minimum time without a success that counts as an outage.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// A gap or slowdown counts only if at least this many operations would usually succeed in that time.
const MISSED_MIN: f64 = 10.0;
/// The minimum loss of throughput, in percent, that counts as a slowdown.
const LOST_MIN: u64 = 25;

/// The effect of a fault on one level. Variants are ordered by severity.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Effect {
    /// No significant effect.
    None,
    /// Fewer operations succeeded.
    Slower {
        /// How much of the usual rate was lost, in percent.
        lost: u64,
    },
    /// No operation succeeded at some nodes.
    StoppedAt(Outage),
    /// No operation succeeded at any node.
    Stopped {
        /// The length of the outage.
        gap: Duration,
        /// The nodes at which the outage lasted at least a second longer.
        longer: Option<Outage>,
    },
}

/// A time without a success at some nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Outage {
    /// The nodes, each with the longest time without a success there; the longest first.
    pub nodes: Vec<(Duration, String)>,
}

impl Effect {
    /// Classifies the figures of a fault. `usual` is the fault-free rate of successes per second.
    pub(super) fn new(usual: f64, during: Rate, gap: Duration, nodes: &[NodeGap]) -> Self {
        if is_outage(gap, usual) {
            return Self::Stopped { gap, longer: Outage::new(nodes, gap + OUTAGE_MIN) };
        }
        if let Some(outage) = Outage::new(nodes, OUTAGE_MIN) {
            return Self::StoppedAt(outage);
        }
        let expected = usual * during.time.as_secs_f64();
        let lost = 100.0 * (1.0 - during.ok as f64 / expected);
        if expected >= MISSED_MIN && lost >= LOST_MIN as f64 {
            return Self::Slower { lost: lost as u64 };
        }
        Self::None
    }
}

impl Outage {
    /// The outages that lasted at least `min`.
    fn new(nodes: &[NodeGap], min: Duration) -> Option<Self> {
        let stopped = nodes.iter().filter(|node| node.is_outage && node.gap >= min);
        let mut nodes: Vec<_> = stopped.map(|node| (node.gap, node.node.clone())).collect();
        nodes.sort_unstable_by_key(|(gap, node)| (Reverse(*gap), node.clone()));
        (!nodes.is_empty()).then_some(Self { nodes })
    }
}

/// Whether a time without a success is too long to be explained by chance.
pub(super) fn is_outage(gap: Duration, usual: f64) -> bool {
    gap >= OUTAGE_MIN && usual * gap.as_secs_f64() >= MISSED_MIN
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("kept going"),
            Self::Slower { lost } => write!(f, "{lost} % fewer operations"),
            Self::StoppedAt(outage) => write!(f, "stopped {outage}"),
            Self::Stopped { gap, longer } => {
                write!(f, "stopped everywhere for {}", seconds(*gap))?;
                longer.as_ref().map_or(Ok(()), |longer| write!(f, ", {longer}"))
            }
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = |(gap, node): &(Duration, String)| format!("at {node} for {}", seconds(*gap));
        f.write_str(&self.nodes.iter().map(node).collect::<Vec<_>>().join(", "))
    }
}
