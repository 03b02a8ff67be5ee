//! The times of the successful operations of one level, either overall or at one node.

use std::time::Duration;

use latitude_checker::history::Outcome;

use super::samples::Sample;

/// The successful operations in a period.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rate {
    /// The number of operations.
    pub ok: u64,
    /// The length of the period.
    pub time: Duration,
}

impl Rate {
    /// Operations per second; `None` if the period is empty.
    pub fn per_second(self) -> Option<f64> {
        (!self.time.is_zero()).then(|| self.ok as f64 / self.time.as_secs_f64())
    }
}

/// Times are nanoseconds since the first event.
#[derive(Clone, Debug)]
pub(super) struct Series {
    ok: Vec<u64>,
    /// The successes and the failed conditions. Both prove that the level is served.
    served: Vec<u64>,
    /// The load ran from `first` until `last`. Final reads come after the load, so the idle time
    /// before them is not an outage.
    first: u64,
    last: u64,
    /// The time of the last invocation, including final reads.
    last_invoked: u64,
}

impl Series {
    /// `samples` need not be sorted by completion time.
    pub(super) fn new<'a>(samples: impl Iterator<Item = &'a Sample<'a>>) -> Self {
        let mut series =
            Self { ok: Vec::new(), served: Vec::new(), first: u64::MAX, last: 0, last_invoked: 0 };
        for sample in samples {
            if sample.outcome == Outcome::Ok {
                series.ok.push(sample.end);
            }
            if matches!(sample.outcome, Outcome::Ok | Outcome::Mismatch) {
                series.served.push(sample.end);
            }
            if !sample.is_final {
                series.first = series.first.min(sample.start);
                series.last = series.last.max(sample.end);
            }
            series.last_invoked = series.last_invoked.max(sample.start);
        }
        series.ok.sort_unstable();
        series.served.sort_unstable();
        series
    }

    /// Counts the successes in `from..to`.
    pub(super) fn rate(&self, (from, to): (u64, u64)) -> Rate {
        let before = |time| self.ok.partition_point(|ok| *ok < time);
        let ok = before(to).saturating_sub(before(from)) as u64;
        Rate { ok, time: Duration::from_nanos(to.saturating_sub(from)) }
    }

    /// The longest time without a success that began between `from` and `to`; a time that began earlier
    /// counts from `from` on.
    pub(super) fn gap(&self, (from, to): (u64, u64)) -> Duration {
        let mut last = from.max(self.first);
        let mut longest = 0;
        let next = self.ok.partition_point(|ok| *ok <= last);
        for ok in self.ok[next..].iter().copied().chain([u64::MAX]) {
            if last > to || last >= self.last {
                break;
            }
            longest = longest.max(ok.min(self.last) - last);
            last = ok;
        }
        Duration::from_nanos(longest)
    }

    /// Returns the delay from `time` to the next served request. `Err`: there was none, although a client sent one.
    /// `Ok(None)`: nothing had succeeded before `time`, or no client sent a request after it.
    pub(super) fn recovery(&self, time: u64) -> Result<Option<Duration>, ()> {
        let next = self.served.partition_point(|served| *served < time);
        match self.served.get(next) {
            _ if next == 0 => Ok(None),
            Some(served) => Ok(Some(Duration::from_nanos(served - time))),
            None if self.last_invoked >= time => Err(()),
            None => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_condition_ends_an_outage_but_an_error_does_not() {
        let replies =
            [(1, Outcome::Ok), (11, Outcome::Fail), (12, Outcome::Mismatch), (40, Outcome::Ok)];
        let samples = replies.map(|(end, outcome)| Sample {
            level: None,
            node: "n1",
            start: end,
            end,
            outcome,
            is_final: false,
        });
        assert_eq!(Series::new(samples.iter()).recovery(10), Ok(Some(Duration::from_nanos(2))));
    }
}
