//! Measures how long a split delays writes.
//!
//! One client for each level writes the last key in a closed loop, so every split moves that key to a new range. The
//! pause of a split is the longest write during it. A round without a split shows the machine's noise.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use latitude_client::{Client, Level};
use tokio::time::{Instant, sleep};

const SPLITS: usize = 100;
const LEVELS: [Level; 2] = [Level::Strict, Level::Causal];
/// How long writes continue after a split, while clients learn the new route.
const AFTER: Duration = Duration::from_millis(100);

/// Returns the slowest write at each level while `work` runs.
async fn longest_writes(
    client: &Client,
    work: impl Future<Output = Result<()>>,
) -> Result<[Duration; 2]> {
    let is_over = Cell::new(false);
    let write = async |level: Level| {
        let keyspace = client.keyspace("default").with_level(level);
        let mut longest = Duration::ZERO;
        while !is_over.get() {
            let began = Instant::now();
            keyspace.put(format!("z-{level}"), "value").await?;
            longest = longest.max(began.elapsed());
        }
        anyhow::Ok(longest)
    };
    let work = async {
        work.await?;
        sleep(AFTER).await;
        is_over.set(true);
        Ok(())
    };
    let (strict, causal, ()) = tokio::try_join!(write(LEVELS[0]), write(LEVELS[1]), work)?;
    Ok([strict, causal])
}

pub(crate) async fn measure(client: Client) -> Result<()> {
    longest_writes(&client, async { Ok(()) }).await?;
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for at in 0..SPLITS {
        let split = async {
            Ok(client.admin().split_range("default", format!("k{at:03}")).await.map(drop)?)
        };
        with.push(Box::pin(longest_writes(&client, split)).await?);
        without.push(longest_writes(&client, async { Ok(()) }).await?);
    }
    for (name, rounds) in [("with a split", with), ("without", without)] {
        for (at, level) in LEVELS.iter().enumerate() {
            let mut longest: Vec<_> = rounds.iter().map(|round| round[at]).collect();
            longest.sort_unstable();
            let [p50, p99] = [50, 99].map(|percent| longest[SPLITS * percent / 100 - 1]);
            println!("longest {level} write {name}: p50 {p50:.1?}, p99 {p99:.1?}");
        }
    }
    Ok(())
}
