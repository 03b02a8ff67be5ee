//! Measures how long a split delays writes.
//!
//! One client for each level writes the last key in a closed loop, so every split moves that key to a new range. The
//! pause of a split is the longest write during it. A round without a split shows the machine's noise.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use latitude_client::{Client, Level};
use serde_json::json;
use tokio::time::sleep;

use crate::closed_loop;
use crate::latency::{histogram, percentiles};
use crate::report::{Column, Figures};

const COLUMNS: &[Column] = &[
    ("ROUNDS", "/rounds", 0),
    ("LEVEL", "/level", 0),
    ("P50", "/longest_write_ms/p50", 1),
    ("P99 ms", "/longest_write_ms/p99", 1),
];
const LEVELS: [Level; 2] = [Level::Strict, Level::Causal];
/// How long writes continue after a split, while clients learn the new route.
const AFTER: Duration = Duration::from_millis(100);

/// Returns the microseconds of the slowest write at each level, during a split if there is a key for it.
async fn longest_writes(client: &Client, split_key: Option<String>) -> Result<[u64; 2]> {
    let is_over = Cell::new(false);
    let write = async |level: Level| {
        let keyspace = client.keyspace("default").with_level(level);
        let put = |_, _| async { Ok(keyspace.put(format!("z-{level}"), "value").await.map(drop)?) };
        closed_loop::send(1, |_| !is_over.get(), put).await
    };
    let work = async {
        if let Some(key) = split_key {
            client.admin().split_range("default", key).await?;
        }
        sleep(AFTER).await;
        is_over.set(true);
        Ok(())
    };
    let (strict, causal, ()) = tokio::try_join!(write(LEVELS[0]), write(LEVELS[1]), work)?;
    Ok([strict.max(), causal.max()])
}

pub(super) async fn measure(client: &Client, splits: u32) -> Result<Figures> {
    longest_writes(client, None).await?;
    let (mut with, mut without, mut rows) = (Vec::new(), Vec::new(), Vec::new());
    for at in 0..splits {
        with.push(longest_writes(client, Some(format!("k{at:03}"))).await?);
        without.push(longest_writes(client, None).await?);
    }
    for (name, rounds) in [("with a split", with), ("without", without)] {
        for (at, level) in LEVELS.iter().enumerate() {
            let mut longest = histogram();
            rounds.iter().for_each(|round| longest.saturating_record(round[at]));
            rows.push(json!({
                "kind": "split", "rounds": name, "level": level.name(), "longest_write_ms": percentiles(&longest),
            }));
        }
    }
    Ok(Figures { columns: COLUMNS, rows })
}
