//! Selects and summarizes the JSON lines of `latitude bench`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

pub(crate) const RATE: &str = "/operations_per_second";
pub(crate) const CPU: &str = "/server_cpu_us_per_operation";
pub(crate) const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// The kinds of lines that stand for a whole round. YCSB calls it a total.
const ROUNDS: [&str; 6] = ["round", "total", "transactions", "http", "watch", "locks"];

/// Lines in the order of their measurement. Each has the name of its part in `part`.
pub(crate) struct Rows(pub(crate) Vec<Value>);

/// The rounds of Latitude and of a peer on one workload.
pub(crate) struct Pair {
    pub(crate) latitude: Rows,
    pub(crate) peer: Rows,
}

/// The median of an even number of figures is the higher middle one, as in `latitude bench`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    pub(crate) min: f64,
    pub(crate) median: f64,
    pub(crate) max: f64,
}

pub(crate) fn file(dir: &Path, part: &str) -> PathBuf {
    dir.join(format!("{part}.jsonl"))
}

impl Rows {
    /// Reads those of the parts that have a file.
    pub(crate) fn load(dir: &Path, parts: &[&str]) -> Result<Self> {
        let mut rows = Vec::new();
        for part in parts.iter().filter(|part| file(dir, part).exists()) {
            let parsed = Self::parse(&fs::read_to_string(file(dir, part))?, part);
            rows.extend(parsed.with_context(|| format!("{part}.jsonl is damaged: remove it"))?.0);
        }
        Ok(Self(rows))
    }

    /// Returns `None` if a line is not a JSON object.
    pub(crate) fn parse(lines: &str, part: &str) -> Option<Self> {
        let rows = lines.lines().map(|line| {
            let mut row = serde_json::from_str(line).ok().filter(Value::is_object)?;
            row["part"] = json!(part);
            Some(row)
        });
        rows.collect::<Option<_>>().map(Self)
    }

    /// The rows that have all fields of the object `pattern`. Fails if there is none.
    pub(crate) fn select(&self, pattern: Value) -> Result<Self> {
        let fields = pattern.as_object().expect("a pattern is an object");
        let matches = |row: &&Value| fields.iter().all(|(name, value)| row[name] == *value);
        let rows: Vec<_> = self.0.iter().filter(matches).cloned().collect();
        ensure!(!rows.is_empty(), "no figures for {pattern}");
        Ok(Self(rows))
    }

    /// The rounds of one cluster; `ranges` is `None` for a peer. A failed operation makes them invalid.
    pub(crate) fn rounds(&self, part: &str, workload: &str, ranges: Option<u32>) -> Result<Self> {
        let Self(mut rows) =
            self.select(json!({ "part": part, "workload": workload, "ranges": ranges }))?;
        rows.retain(|row| ROUNDS.contains(&row["kind"].as_str().unwrap_or_default()));
        for errors in rows.iter().filter_map(|row| row["errors"].as_object()) {
            ensure!(errors.is_empty(), "operations failed in the part {part}: {}", json!(errors));
        }
        Ok(Self(rows))
    }

    pub(crate) fn pair(&self, part: &str, workload: &str, ranges: u32) -> Result<Pair> {
        let latitude = self.rounds(part, workload, Some(ranges))?;
        Ok(Pair { latitude, peer: self.rounds(part, workload, None)? })
    }

    pub(crate) fn median(&self, pointer: &str) -> Result<f64> {
        Ok(self.spread(pointer)?.median)
    }

    pub(crate) fn spread(&self, pointer: &str) -> Result<Spread> {
        Spread::of(self.figures(pointer)?)
    }

    /// Divides each figure by that of the same turn in `other`, because the machine's speed varies.
    pub(crate) fn ratio(&self, other: &Self, pointer: &str) -> Result<Spread> {
        let turns = self.figures(pointer)?.into_iter().zip(other.figures(pointer)?);
        let ratios: Vec<_> = turns.map(|(ours, theirs)| ours / theirs).collect();
        ensure!(ratios.iter().all(|ratio| ratio.is_normal()), "a round has 0 for {pointer}");
        Spread::of(ratios)
    }

    fn figures(&self, pointer: &str) -> Result<Vec<f64>> {
        let figures = self.0.iter().map(|row| row.pointer(pointer)?.as_f64());
        figures.collect::<Option<_>>().with_context(|| format!("a row has no {pointer}"))
    }
}

impl Pair {
    /// The medians of Latitude and of the peer.
    pub(crate) fn medians(&self, pointer: &str) -> Result<[f64; 2]> {
        Ok([self.latitude.median(pointer)?, self.peer.median(pointer)?])
    }

    /// Latitude's rate divided by the peer's, or the inverse for a time. Above 1, Latitude is better.
    pub(crate) fn advantage(&self, pointer: &str) -> Result<Spread> {
        let Self { latitude, peer } = self;
        if pointer == RATE { latitude.ratio(peer, pointer) } else { peer.ratio(latitude, pointer) }
    }
}

impl Spread {
    fn of(mut figures: Vec<f64>) -> Result<Self> {
        figures.sort_by(f64::total_cmp);
        let max = *figures.last().context("no round was completed")?;
        Ok(Self { min: figures[0], median: figures[figures.len() / 2], max })
    }
}
