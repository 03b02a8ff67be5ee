//! Line charts as SVG, for a page that needs no script.

use maud::{Html, html};

const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 240.0;
/// Margins: room for the axis labels at the left and the bottom, and for half a label on the other sides.
const LEFT: f64 = 56.0;
const RIGHT: f64 = 32.0;
const TOP: f64 = 10.0;
const BOTTOM: f64 = 26.0;
/// The maximum number of steps on a linear axis.
const STEPS: f64 = 6.0;

/// A line and its name. Points without a value interrupt it.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) points: Vec<(f64, Option<f64>)>,
}

/// The scale of an axis.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Scale {
    /// From 0 to a value.
    Linear(f64),
    /// Logarithmic, between two powers of ten, given as exponents.
    Powers(i32, i32),
    /// Percentiles: 0, 90 %, 99 % and so on, up to this number of nines.
    Nines(i32),
}

impl Scale {
    /// A linear scale from 0 that covers the values.
    pub(crate) fn linear(values: impl Iterator<Item = f64>) -> Self {
        let most = values.fold(0.0, f64::max);
        let step = step(most);
        Self::Linear((most / step).ceil().max(1.0) * step)
    }

    /// A logarithmic scale that covers the positive values.
    pub(crate) fn powers(values: impl Iterator<Item = f64>) -> Self {
        let (least, most) = values
            .filter(|value| *value > 0.0)
            .fold((f64::INFINITY, 0.0_f64), |(least, most), value| {
                (least.min(value), most.max(value))
            });
        if most == 0.0 {
            return Self::Powers(0, 1);
        }
        let low = least.log10().floor() as i32;
        Self::Powers(low, (most.log10().ceil() as i32).max(low + 1))
    }

    /// The position of a value: 0 at the start of the axis, 1 at its end.
    fn place(self, value: f64) -> f64 {
        let place = match self {
            Self::Linear(most) => value / most,
            Self::Powers(low, high) => (value.log10() - f64::from(low)) / f64::from(high - low),
            Self::Nines(most) => -(1.0 - value).log10() / f64::from(most),
        };
        place.clamp(0.0, 1.0)
    }

    /// The values of the ticks, with their labels.
    fn ticks(self) -> Vec<(f64, String)> {
        match self {
            Self::Linear(most) => {
                let step = step(most);
                let count = (most / step).round() as u32;
                (0..=count).map(|tick| f64::from(tick) * step).map(|at| (at, short(at))).collect()
            }
            Self::Powers(low, high) => {
                (low..=high).map(|power| 10_f64.powi(power)).map(|at| (at, short(at))).collect()
            }
            Self::Nines(most) => (0..=most)
                .map(|nines| 1.0 - 10_f64.powi(-nines))
                .map(|share| (share, format!("{} %", round(share * 100.0))))
                .collect(),
        }
    }
}

/// The distance between ticks: 1, 2 or 5 times a power of ten, for at most [`STEPS`] steps.
fn step(most: f64) -> f64 {
    let rough = most.max(f64::MIN_POSITIVE) / STEPS;
    let power = 10_f64.powf(rough.log10().floor());
    let factor = [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power >= rough * 0.999);
    factor.unwrap_or(10.0) * power
}

/// Rounds to six decimals, to hide floating-point error.
fn round(value: f64) -> f64 {
    (value * 1e6).round() / 1e6
}

fn short(value: f64) -> String {
    match value {
        value if value >= 1e6 => format!("{}M", round(value / 1e6)),
        value if value >= 1e3 => format!("{}k", round(value / 1e3)),
        value => round(value).to_string(),
    }
}

/// Draws a line chart. `describe` returns the tooltip of a point.
pub(crate) fn draw(
    label: &str,
    lines: &[Line],
    (x, y): (Scale, Scale),
    describe: impl Fn(f64, f64) -> String,
) -> Html {
    let across = |value| format!("{:.1}", LEFT + x.place(value) * (WIDTH - LEFT - RIGHT));
    let down = |value| TOP + (1.0 - y.place(value)) * (HEIGHT - TOP - BOTTOM);
    let path = |line: &Line| {
        let (mut path, mut drawn) = (String::new(), false);
        for (at, value) in &line.points {
            if let Some(value) = value {
                let verb = if drawn { 'L' } else { 'M' };
                path += &format!("{verb}{} {:.1}", across(*at), down(*value));
            }
            drawn = value.is_some();
        }
        path
    };
    html! {
        svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" aria-label=(label) {
            @for (at, text) in y.ticks() {
                path.grid d=(format!("M{LEFT} {:.1}H{}", down(at), WIDTH - RIGHT)) {}
                text.end x=(LEFT - 8.0) y=(format!("{:.1}", down(at) + 4.0)) { (text) }
            }
            @for (at, text) in x.ticks() { text x=(across(at)) y=(HEIGHT - 6.0) { (text) } }
            @for (number, line) in lines.iter().enumerate() {
                path class={ "line s" (number) } d=(path(line)) {}
                @for (at, value) in line.points.iter().filter_map(|(at, value)| Some((*at, (*value)?))) {
                    circle class={ "s" (number) } cx=(across(at)) cy=(format!("{:.1}", down(value))) r="5" {
                        title { (line.name) ": " (describe(at, value)) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(scale: Scale) -> String {
        scale.ticks().into_iter().map(|(_, text)| text).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn axes_have_round_numbers_and_end_above_the_largest_value() {
        assert_eq!(labels(Scale::linear([3.0, 9_700.0].into_iter())), "0 2k 4k 6k 8k 10k");
        assert_eq!(labels(Scale::linear([0.3].into_iter())), "0 0.05 0.1 0.15 0.2 0.25 0.3");
        assert_eq!(labels(Scale::powers([0.2, 31.0].into_iter())), "0.1 1 10 100");
        assert_eq!(labels(Scale::Nines(3)), "0 % 90 % 99 % 99.9 %");
    }

    #[test]
    fn an_axis_is_valid_for_no_values_and_for_equal_values() {
        for scale in [
            Scale::linear(std::iter::empty()),
            Scale::powers(std::iter::empty()),
            Scale::powers([1.0, 1.0].into_iter()),
        ] {
            assert!(scale.ticks().len() > 1, "{scale:?}");
            assert!(scale.place(1.0).is_finite(), "{scale:?}");
        }
    }

    #[test]
    fn a_line_is_interrupted_where_nothing_was_measured() {
        let points = vec![(0.0, Some(1.0)), (1.0, None), (2.0, Some(1.0)), (3.0, Some(1.0))];
        let line = Line { name: "p50".to_string(), points };
        let scales = (Scale::Linear(3.0), Scale::Linear(1.0));
        let svg = draw("latency", &[line], scales, |_, _| String::new()).into_string();
        let path = svg.split("class=\"line s0\" d=\"").nth(1).unwrap().split('"').next().unwrap();
        assert_eq!((path.matches('M').count(), path.matches('L').count()), (2, 1));
    }
}
