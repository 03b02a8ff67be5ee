//! Early elections among voters whose logs differ.

mod distant;

use anyhow::ensure;
use latitude_client::{Level, wire};
use latitude_rpc::pb::peer::Class;
use latitude_sim::cluster::Crash;
use tokio::time::sleep;

use super::script::{SECOND, layout, play, put, regions, split_at};

#[test]
fn a_voter_that_missed_the_first_write_to_an_idle_range_does_not_delay_the_failover() {
    // The voter that is behind has the higher id in one run, and the lower id in the other. It is outbid in both.
    for place in [1, 2] {
        play(regions(1), split_at(&[]), async move |test| {
            let nodes = test.nodes_of("k").await?;
            let (leader, ahead, behind) = (nodes[0], nodes[place], nodes[3 - place]);
            // A full disk puts the voter last in line.
            test.on(move |cluster| cluster.set_free_space(ahead, 1 << 20)).await;
            // Longer than `WRITTEN_WITHIN_MS`.
            sleep(12 * SECOND).await;
            let before = test.range_of("k").await?;
            ensure!(before.leader == leader);

            let lag = 20 * SECOND;
            test.on(move |cluster| cluster.delay_lane(leader, behind, Class::Raft, lag)).await;
            test.send(leader, Level::Strict, put("k", "v")).await?;
            // The last voter to suspect the leader is the first to know of a majority, and campaigns first.
            test.on(move |cluster| cluster.cut(leader, ahead)).await;
            sleep(SECOND * 2 / 5).await;
            test.on(move |cluster| cluster.crash(leader, Crash::Killed)).await;
            ensure!(test.strict().get("k").await?.value.is_some());

            // Two elections end with the full voter, and one more term transfers the range from it.
            sleep(4 * SECOND).await;
            let after = test.range_of("k").await?;
            let wasted_no_term = after.term == before.term + 3;
            ensure!(after.leader == behind && wasted_no_term, "{before:?} became {after:?}");
            Ok(())
        });
    }
}

#[test]
fn five_voters_fail_over_early_although_two_missed_the_first_write() {
    // The positions of the two among the followers, by id. Only the first follower skips the comparison of logs.
    for positions in [[0, 1], [0, 3], [2, 3]] {
        let place = vec![wire::RegionReplicas { region: "eu".into(), replicas: 5 }];
        let keyspace = wire::CreateKeyspaceRequest { place, ..split_at(&[]) };
        play(layout(1, 5), keyspace, async move |test| {
            // Longer than `WRITTEN_WITHIN_MS`.
            sleep(12 * SECOND).await;
            let leader = test.range_of("k").await?.leader;
            let followers = Vec::from_iter((1..=5).filter(|node| *node != leader));
            for behind in positions.map(|position| followers[position]) {
                let lag = 20 * SECOND;
                test.on(move |cluster| cluster.delay_lane(leader, behind, Class::Raft, lag)).await;
            }
            test.send(leader, Level::Strict, put("k", "v")).await?;
            test.on(move |cluster| cluster.crash(leader, Crash::Killed)).await;

            let killed = test.host.now();
            let value = test.strict().get("k").await?.value;
            let took = test.host.now() - killed;
            ensure!(value.is_some() && took < 2 * SECOND, "{positions:?}: {value:?} in {took:?}");
            Ok(())
        });
    }
}
