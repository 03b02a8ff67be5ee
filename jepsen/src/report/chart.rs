//! Faults, throughput, latency and failures on one time axis.
//!
//! ```text
//!             ┌ partition n3 ┐      lanes
//!   strict    ▇▇▇▇▁ ▁▇▇▇▇▇▇▇▇▇      a strip for each level: successes per second
//!   causal    ▇▇▇▇▇▇▇▇▇▇▇▇▇▇▇▇
//!   strict    ──╱‾‾‾╲─────────      a strip for each level: latency
//!   causal    ────────────────
//!             ▁▁▇▇▁▁                failed and unknown, over all levels
//!             0   10   20   30 s
//! ```

use latitude_checker::Level;
use latitude_checker::history::Event;
use maud::{Html, html};

use super::buckets::{Bucket, Buckets};
use super::figures::Figures;
use super::plot::{
    LEFT, LogScale, RIGHT, TimeAxis, WIDTH, path, px, round_up, text, tick, tooltip,
};
use super::samples::Samples;
use super::text::{level, rate};

const LANE: f64 = 22.0;
const LANES_MAX: usize = 8;
/// A generous estimate of the width of one character in a label.
const LETTER: f64 = 7.0;
const THROUGHPUT: f64 = 46.0;
const LATENCY: f64 = 62.0;
const SPACE: f64 = 16.0;
const HEADING: f64 = 44.0;

/// Returns an SVG element.
pub(super) fn draw(figures: &Figures, events: &[Event]) -> Html {
    let samples = Samples::new(events);
    let buckets = Buckets::new(&samples);
    let time = TimeAxis { length: samples.length };
    let (lanes, top) = lanes(figures, time);
    let mut chart = Chart { svg: Vec::new(), y: top, time, buckets };
    chart.throughput();
    chart.latency();
    chart.failures();
    let Chart { svg, y: bottom, .. } = chart;
    let (ticks, unit) = time.ticks();
    let label = "Faults, throughput, latency and failures over time";
    html! {
        svg viewBox=(format!("0 0 {WIDTH} {:.0}", bottom + 38.0)) role="img" aria-label=(label) {
            @for (from, to) in figures.faults.iter().map(|measured| time.span(&measured.fault)) {
                rect.band x=(px(from)) y=(top) width=(px((to - from).max(1.5))) height=(px(bottom - top)) {}
            }
            @for (x, label) in ticks {
                (path("grid", &format!("M{x:.1} {top}V{bottom:.1}")))
                (text("tick middle", x, bottom + 16.0, &label))
            }
            (text("tick end", RIGHT, bottom + 33.0, &format!("{unit} since the start")))
            @for element in lanes.iter().chain(&svg) { (element) }
        }
    }
}

/// Draws the faults and their labels, in stacked lanes where they would overlap. Also returns the bottom edge.
fn lanes(figures: &Figures, time: TimeAxis) -> (Vec<Html>, f64) {
    let mut svg = Vec::new();
    let mut taken: Vec<f64> = Vec::new();
    for measured in &figures.faults {
        let fault = &measured.fault;
        let label = fault.label();
        let (from, to) = time.span(fault);
        let needed = LETTER * label.chars().count() as f64 + 8.0;
        // Put the label inside the fault's bar if it fits, otherwise after it, otherwise before it.
        let (left, right, x, style) = if needed <= to - from {
            (from, to, from + 5.0, "")
        } else if to + needed <= RIGHT {
            (from, to + needed, to + 4.0, "")
        } else {
            (from - needed, to, from - 4.0, "end")
        };
        let free = taken.iter().position(|end| *end <= left);
        let lane = free.unwrap_or_else(|| taken.len().min(LANES_MAX - 1));
        let is_readable = free.is_some() || taken.len() < LANES_MAX;
        if lane == taken.len() {
            taken.push(right);
        } else {
            taken[lane] = taken[lane].max(right);
        }
        let y = lane as f64 * LANE;
        svg.push(html! {
            g {
                rect.fault x=(px(from)) y=(y) width=(px((to - from).max(3.0))) height=(LANE - 4.0) rx="2" {}
                (tooltip(&label, fault.start, fault.end))
                @if is_readable { (text(&format!("label {style}"), x, y + 13.0, &label)) }
            }
        });
    }
    let mut bottom = taken.len() as f64 * LANE;
    if !figures.notes.is_empty() {
        svg.push(text("tick end", LEFT - 7.0, bottom + 11.0, "notes"));
        for note in &figures.notes {
            let (x, y) = (time.x_of(note.at), bottom + 2.0);
            let tooltip = tooltip(&note.text, note.at, None);
            svg.push(html! { path.note d=(format!("M{x:.1} {y}l4 5-4 5-4-5z")) { (tooltip) } });
        }
        bottom += LANE - 6.0;
    }
    (svg, bottom)
}

struct Chart {
    svg: Vec<Html>,
    /// The bottom edge of the elements drawn so far.
    y: f64,
    time: TimeAxis,
    buckets: Buckets,
}

impl Chart {
    fn heading(&mut self, title: &str, legend: Html) {
        self.y += HEADING;
        let y = px(self.y - 13.0);
        self.svg.push(html! { text.heading x="0" y=(y) { (title) " " tspan.legend { (legend) } } });
    }

    /// The left and right edge of a bucket.
    fn ends(&self, at: usize) -> (f64, f64) {
        let start = at as u64 * self.buckets.width;
        (self.time.x(start), self.time.x(start + self.buckets.width))
    }

    fn levels(&self) -> Vec<(Option<Level>, Vec<Bucket>)> {
        self.buckets.levels.iter().rev().map(|(of, buckets)| (*of, buckets.clone())).collect()
    }

    fn throughput(&mut self) {
        let legend = html! { tspan.failed { "■" } " no successes" };
        self.heading("Successful operations per second", legend);
        let levels = self.levels();
        let most = levels.iter().flat_map(|(_, buckets)| buckets).map(|bucket| bucket.ok).max();
        let most = round_up(self.buckets.per_second(most.unwrap_or(0)));
        for (of, buckets) in levels {
            let (name, base) = (level(of), self.y + THROUGHPUT);
            self.svg.push(tick(self.y, &rate(Some(most))));
            self.svg.push(tick(base, "0"));
            self.svg.push(text("name", 0.0, self.y + THROUGHPUT / 2.0 + 4.0, &name));
            let mut area = format!("M{LEFT} {base:.1}");
            let mut none = String::new();
            let (first, last) = self.buckets.load.get(&of).copied().unwrap_or_default();
            for (at, bucket) in buckets.iter().enumerate() {
                let (from, to) = self.ends(at);
                let height = THROUGHPUT * self.buckets.per_second(bucket.ok) / most;
                area += &format!("V{:.1}H{to:.1}", base - height);
                let start = at as u64 * self.buckets.width;
                if bucket.ok == 0 && first <= start && start + self.buckets.width <= last {
                    none += &format!("M{from:.1} {base:.1}H{to:.1}");
                }
            }
            area += &format!("V{base:.1}");
            self.svg.push(path(&format!("area {}", style(of)), &area));
            self.svg.push(path("none", &none));
            self.y = base + SPACE;
        }
        self.y -= SPACE;
    }

    fn latency(&mut self) {
        let legend = html! { "line: median (p50); area: up to p99; dots: slowest" };
        self.heading("Latency of successful operations", legend);
        let levels = self.levels();
        let measured = || levels.iter().flat_map(|(_, buckets)| buckets).filter(|of| of.ok > 0);
        let low = measured().map(|bucket| bucket.median).min().unwrap_or(0);
        let high = measured().map(|bucket| bucket.max).max().unwrap_or(0);
        let scale = LogScale::new(low, high);
        for (of, buckets) in &levels {
            let base = self.y + LATENCY;
            for (share, label) in scale.ticks() {
                self.svg.push(tick(base - LATENCY * share, &label));
            }
            self.svg.push(text("name", 0.0, self.y + LATENCY / 2.0 + 4.0, &level(*of)));
            let (mut area, mut line, mut dots) = (String::new(), String::new(), String::new());
            let mut follows = false;
            for (at, bucket) in buckets.iter().enumerate() {
                if bucket.ok > 0 {
                    let (from, to) = self.ends(at);
                    let y = |nanos| base - LATENCY * scale.share(nanos as f64);
                    let (median, p99, max) = (y(bucket.median), y(bucket.p99), y(bucket.max));
                    area += &format!("M{from:.1} {median:.1}V{p99:.1}H{to:.1}V{median:.1}z");
                    let join = if follows { "V".to_owned() } else { format!("M{from:.1} ") };
                    line += &format!("{join}{median:.1}H{to:.1}");
                    dots += &format!("M{:.1} {max:.1}h0", f64::midpoint(from, to));
                }
                follows = bucket.ok > 0;
            }
            let style = style(*of);
            self.svg.push(path(&format!("spread {style}"), &area));
            self.svg.push(path(&format!("median {style}"), &line));
            self.svg.push(path(&format!("slowest {style}"), &dots));
            self.y = base + SPACE;
        }
        self.y -= SPACE;
    }

    fn failures(&mut self) {
        let legend = html! {
            tspan.failed { "■" } " failed, without effect  "
            tspan.doubt { "■" } " outcome unknown"
        };
        self.heading("Failed and unknown operations per second, all levels", legend);
        let totals = self.buckets.failures.iter().map(|[failed, unknown]| failed + unknown);
        let most = round_up(self.buckets.per_second(totals.max().unwrap_or(0)));
        let base = self.y + THROUGHPUT;
        self.svg.push(tick(self.y, &rate(Some(most))));
        self.svg.push(tick(base, "0"));
        let (mut failed, mut unknown) = (String::new(), String::new());
        for (at, counts) in self.buckets.failures.iter().enumerate() {
            let (from, to) = self.ends(at);
            let [low, high] =
                counts.map(|count| THROUGHPUT * self.buckets.per_second(count) / most);
            let bar = |path: &mut String, from_y: f64, height: f64| {
                if height > 0.0 {
                    *path += &format!("M{from:.1} {from_y:.1}v-{height:.1}H{to:.1}v{height:.1}z");
                }
            };
            bar(&mut failed, base, low);
            bar(&mut unknown, base - low, high);
        }
        self.svg.push(path("failed", &failed));
        self.svg.push(path("doubt", &unknown));
        self.y = base;
    }
}

/// The CSS class for a level's colour.
fn style(level: Option<Level>) -> String {
    level.map_or_else(|| "other".to_owned(), |level| level.to_string())
}
