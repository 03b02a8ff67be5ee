//! Compares the CPU time of a case with that of another cluster in the same run.
//!
//! The machine's speed drifts, so each ratio is of two rounds with the same number, which ran close together.

use serde_json::{Value as Json, json};

use super::{Case, Round};

/// The cluster that a case is compared with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Baseline {
    /// The same binary, with the first number of ranges.
    FirstRanges,
    /// The first binary, with the same number of ranges. A peer has no ranges, and matches any number.
    FirstBinary,
}

impl Baseline {
    fn matches(self, case: &Case, other: &Case) -> bool {
        let load = |case: &Case| (case.workload, case.request_options, case.clients);
        let cluster = match self {
            Self::FirstRanges => case.label == other.label,
            Self::FirstBinary => {
                case.ranges.zip(other.ranges).is_none_or(|(one, other)| one == other)
            }
        };
        cluster && load(case) == load(other)
    }
}

/// The geometric mean of the ratios of CPU time per operation.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Relative {
    ratio: f64,
    /// The standard error, as a share of the ratio; `None` for a single round.
    error: Option<f64>,
}

impl Relative {
    /// Returns `None` if the case is its own baseline, or if no round has the CPU time of both.
    pub(super) fn of(rounds: &[Round], case: &Case, baseline: Baseline) -> Option<Self> {
        let first = &rounds.iter().find(|round| baseline.matches(case, &round.case))?.case;
        if first == case {
            return None;
        }
        let cpu = |round: &Round| round.server_us.filter(|us| *us > 0.0);
        let log_ratio = |round: &Round| {
            let base =
                rounds.iter().find(|base| base.round == round.round && base.case == *first)?;
            Some((cpu(round)? / cpu(base)?).ln())
        };
        let logs: Vec<f64> =
            rounds.iter().filter(|round| round.case == *case).filter_map(log_ratio).collect();
        let count = logs.len() as f64;
        let mean = logs.iter().sum::<f64>() / count;
        let squares: f64 = logs.iter().map(|log| (log - mean).powi(2)).sum();
        let error = (logs.len() > 1).then(|| (squares / (count - 1.0) / count).sqrt());
        (!logs.is_empty()).then(|| Self { ratio: mean.exp(), error })
    }

    /// Formats it as `2.31 ±4%`.
    pub(super) fn text(self) -> String {
        let error = self.error.map(|error| format!(" ±{:.0}%", error * 100.0));
        format!("{:.2}{}", self.ratio, error.unwrap_or_default())
    }

    pub(super) fn json(self) -> Json {
        json!({ "ratio": self.ratio, "relative_standard_error": self.error })
    }
}
