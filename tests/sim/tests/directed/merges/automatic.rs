//! Ranges that the planner merges, or leaves apart.

use latitude_node::Thresholds;

use super::*;

const WINDOW: Duration = Duration::from_secs(1);
const SPLIT_BYTES: usize = 16 << 10;

fn planned(seed: u64, nodes: u32) -> Layout {
    let thresholds =
        Thresholds { bytes: SPLIT_BYTES as u64, grows: false, hot: 40.0, window: WINDOW };
    Layout {
        rebalance: true,
        thresholds,
        snapshots: Layout::small(seed).snapshots,
        ..layout(seed, nodes)
    }
}

impl Script {
    /// Writes rows until their range has split for its size.
    async fn fill(&self, prefix: &str) -> Result<()> {
        let before = self.range_count().await?;
        for number in 0..6 {
            self.strict().put(format!("{prefix}{number}"), vec![b'v'; SPLIT_BYTES / 4]).await?;
        }
        self.until_count(|count| count > before).await
    }

    /// Makes the rows of [`Self::fill`] small.
    async fn empty(&self, prefix: &str) -> Result<()> {
        for number in 0..6 {
            self.strict().delete(format!("{prefix}{number}")).await?;
        }
        Ok(())
    }

    async fn until_count(&self, is_wanted: impl Fn(usize) -> bool) -> Result<()> {
        let deadline = Instant::now() + 90 * SECOND;
        while !is_wanted(self.range_count().await?) {
            ensure!(Instant::now() < deadline, "{}", self.explanation("").await?);
            sleep(WINDOW).await;
        }
        Ok(())
    }

    async fn explanation(&self, key: &str) -> Result<String> {
        let range = RangeId(self.range_of(key).await?.range_id);
        Ok(self.host.client.admin().explain_range(range).await?.reasons.join(" "))
    }

    /// Waits for twice the time that a merge needs, and checks that the first range stays for this reason.
    async fn stays_apart(&self, reason: &str) -> Result<()> {
        let count = self.range_count().await?;
        sleep(20 * WINDOW).await;
        let explanation = self.explanation("").await?;
        ensure!(
            self.range_count().await? == count && explanation.contains(reason),
            "{explanation}"
        );
        Ok(())
    }
}

#[test]
fn emptied_ranges_merge_and_requested_bounds_stay() {
    play(planned(50, 3), split_at(&["m"]), async |script| {
        script.split("t").await?;
        script.fill("a").await?;
        script.stays_apart("together they have at least").await?;
        script.empty("a").await?;
        script.until_count(|count| count == 3).await?;
        script.stays_apart("their bound comes from a manual split or from the creation").await
    });
}

#[test]
fn busy_ranges_and_those_of_a_paused_rebalancer_stay_apart() {
    play(planned(51, 3), split_at(&[]), async |script| {
        script.fill("a").await?;
        let done = Cell::new(false);
        let reads = async || {
            repeat(&done, async |key| Ok(script.at(Level::Eventual).get(key).await.map(drop)?))
                .await
        };
        let observed = async {
            sleep(3 * WINDOW).await;
            script.empty("a").await?;
            script.stays_apart("requests a second").await?;
            done.set(true);
            Ok(())
        };
        try_join!(Box::pin(reads()), Box::pin(observed))?;
        script.host.client.admin().pause_rebalancer(true).await?;
        script.stays_apart("the rebalancer is off or paused").await?;
        script.host.client.admin().pause_rebalancer(false).await?;
        script.until_count(|count| count == 1).await
    });
}

#[test]
fn neighbours_on_different_nodes_move_together_and_merge() {
    play(planned(52, 5), split_at(&[]), async |script| {
        script.fill("a").await?;
        script.place("a0", [1, 2, 3]).await?;
        script.place("a5", [3, 4, 5]).await?;
        script.empty("a").await?;
        script.until_count(|count| count == 1).await
    });
}
