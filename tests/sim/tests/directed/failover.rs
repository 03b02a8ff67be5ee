//! Early elections among voters whose logs differ.

use anyhow::ensure;
use latitude_client::Level;
use latitude_sim::cluster::Crash;
use tokio::time::sleep;

use super::script::{SECOND, play, put, regions, split_at};

#[test]
fn a_voter_that_missed_the_first_write_to_an_idle_range_does_not_delay_the_failover() {
    // The voter that is behind has the higher id in one run, and the lower id in the other.
    for place in [1, 2] {
        play(regions(1), split_at(&[]), async move |test| {
            let nodes = test.nodes_of("k").await?;
            let (leader, ahead, behind) = (nodes[0], nodes[place], nodes[3 - place]);
            // A full disk puts the voter last in line.
            test.on(move |cluster| cluster.set_free_space(ahead, 1 << 20)).await;
            // Longer than `WRITTEN_WITHIN_MS`.
            sleep(12 * SECOND).await;
            ensure!(test.range_of("k").await?.leader == leader);

            test.on(move |cluster| cluster.cut(leader, behind)).await;
            test.send(leader, Level::Strict, put("k", "v")).await?;
            test.on(move |cluster| cluster.crash(leader, Crash::Killed)).await;
            let killed = test.host.now();
            let value = test.strict().get("k").await?.value;
            let took = test.host.now() - killed;
            ensure!(value.is_some() && took < 2 * SECOND, "n{behind}: {value:?} after {took:?}");
            Ok(())
        });
    }
}
