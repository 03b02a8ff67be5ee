//! Derives the floors of `cargo xtask compare --check` from a run.

use anyhow::Result;

use crate::rows::{CPU, RATE, Rows};

/// A floor is this share of the median ratio, which leaves room for the noise between runs.
const SHARE: f64 = 0.7;

/// The section of each derived floor, with its part, workload and number of ranges.
const SECTIONS: [(&str, &str, &str, u32); 7] = [
    ("[strict-put]", "strict", "put", 1),
    ("[strict-put-64]", "strict", "put", 64),
    ("[causal-put]", "causal", "put", 1),
    ("[causal-put-64]", "causal", "put", 64),
    ("[single-put]", "single", "put", 1),
    ("[strict-get]", "strict", "get", 1),
    ("[strict-get-64]", "strict", "get", 64),
];

/// Replaces the floors of [`SECTIONS`] in `text`. Goals, comments and other sections stay.
pub(super) fn derive(text: &str, rows: &Rows) -> Result<String> {
    let (mut derived, mut floors) = (String::new(), Vec::<(&str, f64)>::new());
    for line in text.lines() {
        if !floors.iter().any(|(key, _)| line.starts_with(key)) {
            derived += &format!("{line}\n");
        }
        if line.starts_with('[') {
            floors = floors_of(line, rows)?;
            derived.extend(floors.iter().map(|(key, floor)| format!("{key} = {floor:.2}\n")));
        }
    }
    Ok(derived)
}

fn floors_of(section: &str, rows: &Rows) -> Result<Vec<(&'static str, f64)>> {
    let found = SECTIONS.into_iter().find(|(name, ..)| *name == section);
    let Some((_, part, workload, ranges)) = found else { return Ok(Vec::new()) };
    let pair = rows.pair(part, workload, ranges)?;
    let mut ratios = vec![("throughput", pair.advantage(RATE)?), ("cpu", pair.advantage(CPU)?)];
    if part == "single" {
        ratios.push(("p50", pair.advantage("/latency_us/p50")?));
    }
    Ok(ratios.into_iter().map(|(key, ratio)| (key, ratio.median * SHARE)).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn floors_follow_the_median_ratio_of_turns_without_failures() {
        let round = |ranges: Option<u32>, rate: u32, cpu: u32| {
            json!({
                "part": "strict", "kind": "round", "workload": "put", "ranges": ranges,
                "operations_per_second": rate, "server_cpu_us_per_operation": cpu,
            })
        };
        let turns = [(10, 10), (90, 45), (40, 5)].map(|(ours, theirs)| {
            [round(Some(1), ours, 10), round(Some(64), 1, 1), round(None, theirs, 30)]
        });
        let mut rows = Rows(turns.concat());
        let text = "[strict-put]\ncpu = 9\ngoal = 3\n\n# Redis\n[local-get]\ncpu = 1\n";
        let expected = text.replace("cpu = 9", "throughput = 1.40\ncpu = 2.10");
        assert_eq!(derive(text, &rows).unwrap(), expected);

        derive("[strict-get]\n", &rows).unwrap_err();
        rows.0[0]["errors"] = json!({ "NO_QUORUM": 1 });
        derive(text, &rows).unwrap_err();
    }
}
