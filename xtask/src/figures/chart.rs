//! Draws the latency across regions as SVG: a panel for each region, and two bars for each operation.

use anyhow::Result;
use serde_json::json;

use super::tables::number;
use crate::rows::{REGIONS, Rows};

const OPERATIONS: [&str; 6] = [
    "strict put, 12 ranges",
    "strict get, 12 ranges",
    "commit within a range",
    "commit across two ranges",
    "strict scan of 12 ranges",
    "sequential scan of 64 idle ranges",
];
/// The name, figure and colour of each bar.
const SERIES: [(&str, &str, &str); 2] =
    [("Latitude", "/latitude", "#2f7ed8"), ("etcd", "/etcd", "#e8a33d")];

// All lengths are in pixels.
const LEFT: usize = 240;
const TOP: usize = 72;
const PANEL: usize = 220;
const LONGEST_BAR: f64 = 175.0;
const BAR: usize = 15;
const GROUP: usize = 44;
const WIDTH: usize = LEFT + PANEL * REGIONS.len();
const HEIGHT: usize = TOP + GROUP * OPERATIONS.len();

pub(super) fn draw(rows: &Rows) -> Result<String> {
    let costs = rows.select(json!({ "kind": "wide_area_cost", "unit": "ms" }))?;
    let latencies = costs.0.iter().flat_map(|row| [row["latitude"].as_f64(), row["etcd"].as_f64()]);
    let longest = latencies.flatten().fold(1.0, f64::max);
    let pixels = |ms: f64| (ms / longest * LONGEST_BAR).ceil() as usize;

    let mut svg = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="13">"#
        ),
        // The text must stay readable on a dark page.
        rectangle(0, 0, WIDTH, HEIGHT, "white"),
        legend(),
    ];
    for (column, region) in REGIONS.into_iter().enumerate() {
        svg.push(text(LEFT + column * PANEL, TOP - 24, &format!("client in {region}")));
    }
    for (group, operation) in OPERATIONS.into_iter().enumerate() {
        let top = TOP + group * GROUP;
        svg.push(text(12, top + BAR / 2, operation));
        for (column, region) in REGIONS.into_iter().enumerate() {
            let cost = costs.select(json!({ "operation": operation, "region": region }))?;
            let left = LEFT + column * PANEL;
            for (index, (_, pointer, colour)) in SERIES.into_iter().enumerate() {
                let (ms, y) = (cost.median(pointer)?, top + index * BAR);
                svg.push(rectangle(left, y, pixels(ms), BAR - 1, colour));
                svg.push(text(left + pixels(ms) + 5, y, &number(ms)));
            }
            let limit = left + pixels(cost.median("/limit")?);
            svg.push(rectangle(limit - 1, top - 3, 2, 2 * BAR + 5, "black"));
        }
    }
    Ok(svg.join("\n") + "\n</svg>\n")
}

fn legend() -> String {
    let (mut svg, mut x) = (text(12, 12, "Mean latency in ms"), LEFT);
    for (name, _, colour) in SERIES {
        svg.extend([rectangle(x, 12, BAR, BAR, colour), text(x + 20, 12, name)]);
        x += PANEL / 2;
    }
    let limit = "limit for a quorum: one round trip to the nearest other region";
    svg + &rectangle(x, 12, 2, BAR, "black") + &text(x + 8, 12, limit)
}

fn rectangle(x: usize, y: usize, width: usize, height: usize, colour: &str) -> String {
    format!(r#"<rect x="{x}" y="{y}" width="{width}" height="{height}" fill="{colour}"/>"#)
}

fn text(x: usize, top: usize, content: &str) -> String {
    format!(r#"<text x="{x}" y="{}">{content}</text>"#, top + 12)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_below_a_millisecond_is_not_labelled_zero() {
        let costs = OPERATIONS.into_iter().flat_map(|operation| {
            REGIONS.map(|region| {
                json!({
                    "kind": "wide_area_cost", "unit": "ms", "operation": operation, "region": region,
                    "latitude": 83.4, "etcd": 0.2, "limit": 80,
                })
            })
        });
        let svg = draw(&Rows(costs.collect())).unwrap();
        assert!(svg.contains(">83</text>") && svg.contains(">0.2</text>"), "{svg}");
    }
}
