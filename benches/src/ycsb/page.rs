//! The results as one HTML page, which needs no other file, no script and no network.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use maud::{DOCTYPE, Html, html};

use super::about::About;
use super::chart::{Line, Scale, draw};
use super::outcome::{Moment, Outcome};
use super::table::{cells, remarks};

const STYLE: &str = include_str!("page.css");
/// The percentile axis ends at 99.999 %.
const NINES: i32 = 5;

/// The report file, which is created before the run and written after it.
#[derive(Debug)]
pub(crate) struct Page {
    path: PathBuf,
    file: File,
}

impl Page {
    /// Creates the file.
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let file = File::create(path);
        let file = file.with_context(|| format!("--report: cannot write {}", path.display()))?;
        Ok(Self { path: path.to_owned(), file })
    }

    pub(crate) fn write(mut self, about: &About, outcomes: &[Outcome]) -> Result<()> {
        let written = self.file.write_all(render(about, outcomes).as_bytes());
        written.with_context(|| format!("--report: cannot write {}", self.path.display()))
    }
}

fn render(about: &About, outcomes: &[Outcome]) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { "Latitude under YCSB" }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                h1 { "Latitude under YCSB" }
                @for (name, value) in about.fields() { p { (name) ": " (value) } }
                @if outcomes.len() > 1 { (summary(outcomes)) }
                @for outcome in outcomes { (section(outcome)) }
            }
        }
    };
    page.into_string()
}

fn summary(outcomes: &[Outcome]) -> Html {
    let header = ["LOAD", "OPS/S", "P50", "P99 ms", "SERVER us/op"];
    let rows = outcomes.iter().map(|outcome| {
        let [p50, _, p99, ..] = outcome.all.latency_ms;
        let server = outcome.cost.server_us;
        vec![
            outcome.title(),
            format!("{:.0}", outcome.all.per_second),
            format!("{p50:.2}"),
            format!("{p99:.2}"),
            server.map_or_else(|| "-".to_string(), |server| format!("{server:.0}")),
        ]
    });
    table(&header, rows)
}

fn section(outcome: &Outcome) -> Html {
    let (header, rows) = cells(outcome);
    html! {
        section {
            h2 { (outcome.title()) }
            (table(&header, rows.into_iter()))
            @for remark in remarks(outcome) { p { (remark) } }
            (throughput(&outcome.moments))
            (latencies(&outcome.moments))
            (percentiles(outcome))
        }
    }
}

fn throughput(moments: &[Moment]) -> Html {
    let line = |name: &str, figure: &dyn Fn(&Moment) -> f64| Line {
        name: name.to_string(),
        points: moments.iter().map(|moment| (moment.at, Some(figure(moment)))).collect(),
    };
    let mut lines = vec![line("succeeded", &|moment| moment.per_second)];
    if moments.iter().any(|moment| moment.errors > 0) {
        lines.push(line("failed", &|moment| moment.errors as f64));
    }
    let most = Scale::linear(values(&lines));
    let describe = |second: f64, rate: f64| format!("{rate:.0} operations/s at {second:.0} s");
    figure("Operations per second, over time in seconds", &lines, (time(moments), most), describe)
}

fn latencies(moments: &[Moment]) -> Html {
    let line = |(at, name): (usize, &str)| Line {
        name: name.to_string(),
        points: moments
            .iter()
            .map(|moment| (moment.at, moment.latency_ms.map(|latency| latency[at])))
            .collect(),
    };
    let lines: Vec<Line> = ["p50", "p99", "p99.9"].into_iter().enumerate().map(line).collect();
    let describe = |second: f64, ms: f64| format!("{ms:.2} ms at {second:.0} s");
    let scales = (time(moments), Scale::powers(values(&lines)));
    figure("Latency in milliseconds, over time in seconds", &lines, scales, describe)
}

fn percentiles(outcome: &Outcome) -> Html {
    let [by_level, by_region] = outcome.varied();
    let lines = outcome.rows.iter().filter_map(|row| {
        let (kind, level, region) = row.class.as_ref()?;
        let mut name = kind.name().to_string();
        if by_level {
            name = format!("{name}, {level}");
        }
        if by_region {
            name = format!("{name}, {region}");
        }
        let points = row.curve.iter().map(|(share, ms)| (*share, Some(*ms))).collect();
        Some(Line { name, points })
    });
    let lines: Vec<Line> = lines.collect();
    let scales = (Scale::Nines(NINES), Scale::powers(values(&lines)));
    let describe = |share: f64, ms: f64| format!("{:.5} % within {ms:.2} ms", share * 100.0);
    figure("Latency in milliseconds, by percentile", &lines, scales, describe)
}

fn time(moments: &[Moment]) -> Scale {
    Scale::linear(moments.iter().map(|moment| moment.at))
}

fn values(lines: &[Line]) -> impl Iterator<Item = f64> {
    lines.iter().flat_map(|line| &line.points).filter_map(|(_, value)| *value)
}

fn figure(
    caption: &str,
    lines: &[Line],
    scales: (Scale, Scale),
    describe: impl Fn(f64, f64) -> String,
) -> Html {
    html! {
        figure {
            figcaption {
                (caption)
                @if lines.len() > 1 {
                    @for (at, line) in lines.iter().enumerate() { span class={ "s" (at) } { (line.name) } }
                }
            }
            (draw(caption, lines, scales, describe))
        }
    }
}

fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Html {
    html! {
        table {
            thead { tr { @for name in header { th { (name) } } } }
            tbody { @for row in rows { tr { @for cell in row { td { (cell) } } } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::about::tests::about;
    use super::super::outcome::tests::outcome;
    use super::*;

    /// Panics unless each element is closed, in the right order.
    fn check(html: &str) {
        let mut open = Vec::new();
        for part in html.split('<').skip(1) {
            let (tag, text) = part.split_once('>').expect("each tag ends");
            assert!(
                !text.contains('>') || open.last() == Some(&"style"),
                "{text:?} is not escaped"
            );
            let name = tag.split([' ', '/']).find(|name| !name.is_empty()).unwrap();
            match tag {
                _ if tag.starts_with('!') || tag.ends_with('/') || name == "meta" => {}
                _ if tag.starts_with('/') => assert_eq!(open.pop(), Some(name), "{tag}"),
                _ => open.push(name),
            }
        }
        assert!(open.is_empty(), "{open:?} are not closed");
    }

    #[test]
    fn a_page_is_well_formed_self_contained_and_escapes_names() {
        let mut strange = outcome();
        strange.mix.name = "<b>&\"".to_string();
        if let Some((.., region)) = &mut strange.rows[0].class {
            *region = "</svg>".to_string();
        }
        let html = render(&about(), &[outcome(), strange]);
        for fact in ["2024-02-29", "Latitude 1.2.3", "bench ycsb", "records: 500", "all 10 fields"]
        {
            assert!(html.contains(fact), "{fact} is not in the page");
        }
        assert!(html.contains("<title>read, &lt;/svg&gt;: "), "a tooltip has the region as text");
        check(&html);
        for unexpected in ["http", "src=", "@import", "url(", "<script", "<b>", "NaN", "inf"] {
            assert!(!html.contains(unexpected), "{unexpected} is in the page");
        }
        assert_eq!(html.matches("<svg").count(), 6);
    }
}
