//! Scales and shapes of a chart. All panels share one time axis.

use std::time::Duration;

use maud::{Html, html};

use super::faults::Fault;
use super::text::seconds;

/// The chart's dimensions in SVG units; the browser scales it to the page.
pub(super) const WIDTH: f64 = 1120.0;
pub(super) const LEFT: f64 = 132.0;
pub(super) const RIGHT: f64 = 1108.0;

const SECOND: u64 = 1_000_000_000;

/// The time axis.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeAxis {
    pub(super) length: u64,
}

impl TimeAxis {
    pub(super) fn x(self, nanos: u64) -> f64 {
        let share = nanos.min(self.length) as f64 / self.length.max(1) as f64;
        LEFT + (RIGHT - LEFT) * share
    }

    pub(super) fn x_of(self, time: Duration) -> f64 {
        self.x(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
    }

    /// The left and right edge of a fault.
    pub(super) fn span(self, fault: &Fault) -> (f64, f64) {
        (self.x_of(fault.start), fault.end.map_or(RIGHT, |end| self.x_of(end)))
    }

    /// The ticks of the axis, and its unit.
    pub(super) fn ticks(self) -> (Vec<(f64, String)>, &'static str) {
        let steps = [1, 2, 5, 10, 20, 50, 100, 300, 600, 1_200, 3_000, 6_000, 18_000, 36_000];
        let steps = steps.into_iter().map(|step| step * SECOND / 10);
        let step = steps.into_iter().find(|step| self.length / step <= 13);
        let step = step.unwrap_or(self.length / 13 + 1);
        let (unit, name) =
            if step < 60 * SECOND { (SECOND, "seconds") } else { (60 * SECOND, "minutes") };
        let label = |at: u64| match at as f64 / unit as f64 {
            value if step.is_multiple_of(unit) => format!("{value:.0}"),
            value => format!("{value:.1}"),
        };
        let ticks = (0..=self.length / step).map(|at| at * step);
        (ticks.map(|at| (self.x(at), label(at))).collect(), name)
    }
}

/// A logarithmic axis of latencies. Its bounds are base-10 logarithms of nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogScale {
    low: f64,
    high: f64,
}

impl LogScale {
    /// Covers latencies from `low` to `high` nanoseconds.
    pub(super) fn new(low: u64, high: u64) -> Self {
        let [low, high] = [low, high].map(|nanos| (nanos.max(1_000) as f64).log10());
        let (low, high) = (low - 0.1, high + 0.1);
        if high.floor() - low.ceil() >= 1.0 {
            return Self { low, high };
        }
        // Widen the axis, because a scale needs two ticks to be readable.
        Self { low: low.floor(), high: high.ceil() }
    }

    /// The position of a latency on the axis, from 0 to 1.
    pub(super) fn share(self, nanos: f64) -> f64 {
        ((nanos.max(1.0).log10() - self.low) / (self.high - self.low)).clamp(0.0, 1.0)
    }

    /// The powers of ten, or every second one if there are many.
    pub(super) fn ticks(self) -> Vec<(f64, String)> {
        let (low, high) = (self.low.ceil() as i32, self.high.floor() as i32);
        let step = if self.high - self.low > 4.5 { 2 } else { 1 };
        let label = |nanos: f64| match nanos {
            ..1e6 => format!("{:.0} µs", nanos / 1e3),
            ..1e9 => format!("{:.0} ms", nanos / 1e6),
            _ => format!("{:.0} s", nanos / 1e9),
        };
        let powers = (low..=high).step_by(step).map(|power| 10f64.powi(power));
        powers.map(|nanos| (self.share(nanos), label(nanos))).collect()
    }
}

/// Rounds up to a round number for the end of an axis.
pub(super) fn round_up(number: f64) -> f64 {
    let power = 10f64.powf(number.max(1.0).log10().floor());
    let rounds = [1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0];
    let round = rounds.into_iter().map(|round| round * power).find(|round| *round >= number);
    round.unwrap_or(number)
}

/// Formats a coordinate with one decimal.
pub(super) fn px(coordinate: f64) -> String {
    format!("{coordinate:.1}")
}

/// A text element. `style` is a list of CSS classes.
pub(super) fn text(style: &str, x: f64, y: f64, text: &str) -> Html {
    html! { text class=(style) x=(px(x)) y=(px(y)) { (text) } }
}

pub(super) fn path(style: &str, commands: &str) -> Html {
    html! { path class=(style) d=(commands) {} }
}

/// A horizontal grid line, with its label on the left.
pub(super) fn tick(y: f64, label: &str) -> Html {
    html! {
        (path("grid", &format!("M{LEFT} {y:.1}H{RIGHT}")))
        (text("tick end", LEFT - 7.0, y + 3.5, label))
    }
}

/// The tooltip of a shape.
pub(super) fn tooltip(label: &str, from: Duration, to: Option<Duration>) -> Html {
    html! { title { (label) ": " (seconds(from)) @if let Some(to) = to { " to " (seconds(to)) } } }
}
