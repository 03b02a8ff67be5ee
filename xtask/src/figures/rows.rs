//! Selects and summarizes the JSON lines of `latitude bench`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

pub(super) const RATE: &str = "/operations_per_second";
pub(super) const CPU: &str = "/server_cpu_us_per_operation";
pub(super) const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// The kinds of lines that stand for a whole round. YCSB calls it a total.
const ROUNDS: [&str; 6] = ["round", "total", "transactions", "http", "watch", "locks"];

/// Lines in the order of their measurement. Each has the name of its part in `part`.
pub(super) struct Rows(pub(super) Vec<Value>);

/// The rounds of Latitude and of etcd on one workload.
pub(super) struct Pair {
    pub(super) latitude: Rows,
    pub(super) etcd: Rows,
}

/// The median of an even number of figures is the higher middle one, as in `latitude bench`.
pub(super) struct Spread {
    pub(super) min: f64,
    pub(super) median: f64,
    pub(super) max: f64,
}

pub(super) fn file(dir: &Path, part: &str) -> PathBuf {
    dir.join(format!("{part}.jsonl"))
}

impl Rows {
    /// Reads those of the parts that have a file.
    pub(super) fn load(dir: &Path, parts: &[&str]) -> Result<Self> {
        let mut rows = Vec::new();
        for part in parts.iter().filter(|part| file(dir, part).exists()) {
            for line in fs::read_to_string(file(dir, part))?.lines() {
                let row = serde_json::from_str(line).ok().filter(Value::is_object);
                let mut row = row.with_context(|| format!("{part}.jsonl is damaged: remove it"))?;
                row["part"] = json!(part);
                rows.push(row);
            }
        }
        Ok(Self(rows))
    }

    /// The rows that have all fields of the object `pattern`. Fails if there is none.
    pub(super) fn select(&self, pattern: Value) -> Result<Self> {
        let fields = pattern.as_object().expect("a pattern is an object");
        let matches = |row: &&Value| fields.iter().all(|(name, value)| row[name] == *value);
        let rows: Vec<_> = self.0.iter().filter(matches).cloned().collect();
        ensure!(!rows.is_empty(), "no figures for {pattern}");
        Ok(Self(rows))
    }

    /// The rounds of one cluster; `ranges` is `None` for etcd. A failed operation makes them invalid.
    pub(super) fn rounds(&self, part: &str, workload: &str, ranges: Option<u32>) -> Result<Self> {
        let Self(mut rows) =
            self.select(json!({ "part": part, "workload": workload, "ranges": ranges }))?;
        rows.retain(|row| ROUNDS.contains(&row["kind"].as_str().unwrap_or_default()));
        for errors in rows.iter().filter_map(|row| row["errors"].as_object()) {
            ensure!(errors.is_empty(), "operations failed in the part {part}: {}", json!(errors));
        }
        Ok(Self(rows))
    }

    pub(super) fn pair(&self, part: &str, workload: &str, ranges: u32) -> Result<Pair> {
        let latitude = self.rounds(part, workload, Some(ranges))?;
        Ok(Pair { latitude, etcd: self.rounds(part, workload, None)? })
    }

    pub(super) fn median(&self, pointer: &str) -> Result<f64> {
        Ok(Spread::of(self.figures(pointer)?)?.median)
    }

    /// Divides each figure by that of the same turn in `other`, because the machine's speed varies.
    pub(super) fn ratio(&self, other: &Self, pointer: &str) -> Result<Spread> {
        let turns = self.figures(pointer)?.into_iter().zip(other.figures(pointer)?);
        Spread::of(turns.map(|(ours, theirs)| ours / theirs).collect())
    }

    fn figures(&self, pointer: &str) -> Result<Vec<f64>> {
        let figures = self.0.iter().map(|row| row.pointer(pointer)?.as_f64());
        figures.collect::<Option<_>>().with_context(|| format!("a row has no {pointer}"))
    }
}

impl Spread {
    fn of(mut figures: Vec<f64>) -> Result<Self> {
        figures.sort_by(f64::total_cmp);
        let max = *figures.last().context("no round was completed")?;
        Ok(Self { min: figures[0], median: figures[figures.len() / 2], max })
    }
}
