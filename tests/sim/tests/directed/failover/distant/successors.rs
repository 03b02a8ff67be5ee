//! Which voter succeeds a leader that stops or dies.

use std::time::Duration;

use anyhow::ensure;
use futures::future::{join, join_all, try_join};
use latitude_client::{Level, wire};
use latitude_sim::Layout;
use latitude_sim::workload::KEYSPACE;
use tokio::time::sleep;

use super::{AP, EU, MS, US, distant, kill, outage, play_distant, play_placed};
use crate::directed::script::{SECOND, layout, play, put, split_at};

/// The second region is ap, although eu is nearer to us and has the lower id.
const AP_SECOND: [&str; 3] = ["us", "ap", "eu"];

#[test]
fn each_range_of_a_stopped_leader_moves_once_to_the_next_region() {
    play_placed(distant(), AP_SECOND, 12, async |test| {
        let admin = test.host.client_of(EU).admin();
        let before = admin.ranges(KEYSPACE).await?;
        ensure!(before.iter().all(|range| range.leader == US), "{before:?}");
        // In the range that these puts keep busy, eu has the longest log.
        let write = async {
            for _ in 0..20 {
                test.send(US, Level::Strict, put("k", "v")).await.ok();
            }
            anyhow::Ok(())
        };
        let stop = async {
            sleep(SECOND / 2).await;
            test.on(|cluster| cluster.terminate(US)).await;
            test.until("us has stopped", |cluster| !cluster.is_up(US)).await
        };
        try_join(write, stop).await?;
        // The balancer has several turns.
        sleep(5 * SECOND).await;
        for (old, new) in before.iter().zip(admin.ranges(KEYSPACE).await?) {
            ensure!((new.leader, new.term) == (AP, old.term + 1), "{old:?} became {new:?}");
        }
        Ok(())
    });
}

#[test]
fn neither_the_transfer_nor_the_exit_of_a_stopped_leader_costs_half_a_second() {
    play_distant(distant(), async |test| {
        let write = async |number: u32| {
            sleep(number * 50 * MS).await;
            test.send(EU, Level::Strict, put("k", "v")).await.ok().map(|_| test.host.now())
        };
        let stop = async {
            sleep(SECOND).await;
            test.on(|cluster| cluster.terminate(US)).await;
        };
        let (successes, ()) = join(join_all((0..80).map(write)), stop).await;
        ensure!(!test.on(|cluster| cluster.is_up(US)).await);
        ensure!(successes.last().is_some_and(Option::is_some), "{successes:?}");
        let mut successes = Vec::from_iter(successes.into_iter().flatten());
        successes.sort();
        let longest = successes.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max();
        println!("{longest:?}");
        ensure!(longest.is_some_and(|gap| gap < 500 * MS), "{longest:?}");
        Ok(())
    });
}

#[test]
fn equal_voters_share_the_ranges_of_a_stopped_leader() {
    let keyspace = wire::CreateKeyspaceRequest { ranges: 18, ..split_at(&[]) };
    play(layout(1, 3), keyspace, async |test| {
        let admin = test.host.client_of(1).admin();
        let before = admin.ranges(KEYSPACE).await?;
        test.on(|cluster| cluster.terminate(3)).await;
        sleep(5 * SECOND).await;
        for (old, new) in before.iter().zip(admin.ranges(KEYSPACE).await?) {
            let moves = u64::from(old.leader == 3);
            ensure!(new.leader != 3 && new.term == old.term + moves, "{old:?} became {new:?}");
        }
        Ok(())
    });
}

#[test]
fn the_next_region_wins_an_election_unless_it_is_unfit() {
    for (free_bytes, successor) in [(1 << 40, AP), (1 << 20, EU)] {
        play_placed(distant(), AP_SECOND, 1, async move |test| {
            test.on(move |cluster| cluster.set_free_space(AP, free_bytes)).await;
            // The other nodes poll for the free space.
            sleep(4 * SECOND).await;
            let before = test.range_of("k").await?;
            outage(test, "v", kill).await?;
            let after = test.host.client_of(EU).admin().ranges(KEYSPACE).await?.remove(0);
            let expected = (successor, before.term + 1);
            ensure!((after.leader, after.term) == expected, "{free_bytes}: {after:?}");
            Ok(())
        });
    }
}

#[test]
fn a_leader_and_its_successor_stop_in_a_row_and_leave_a_leader() {
    // The successor stops before the leader polls it, before it has won its election, and after the leader's end.
    for (delay, moves) in [(Duration::ZERO, 1), (50 * MS, 2), (SECOND, 2)] {
        // Nodes 2 and 5 are in us.
        let layout = Layout { regions: distant().regions, ..layout(1, 5) };
        let place = [("us", 2), ("eu", 2), ("ap", 1)]
            .map(|(region, replicas)| wire::RegionReplicas { region: region.into(), replicas });
        let keyspace = wire::CreateKeyspaceRequest { place: place.into(), ..split_at(&[]) };
        play(layout, keyspace, async move |test| {
            let client = test.host.name().clone();
            test.on(move |cluster| cluster.place_near_all_nodes(&client)).await;
            let before = test.range_of("k").await?;
            let (leader, successor) = (before.leader, 2 + 5 - before.leader);
            test.on(move |cluster| cluster.terminate(leader)).await;
            sleep(delay).await;
            test.on(move |cluster| cluster.terminate(successor)).await;
            test.until("both have stopped", |cluster| !cluster.is_up(2) && !cluster.is_up(5))
                .await?;

            // The put needs one round trip of 80 ms. An election would add at least three.
            let sent = test.host.now();
            test.send(EU, Level::Strict, put("k", "v")).await?;
            let took = test.host.now() - sent;
            ensure!(took < 250 * MS, "{delay:?}: {took:?}");
            let after = test.host.client_of(EU).admin().ranges(KEYSPACE).await?.remove(0);
            let is_in_eu = [1, 4].contains(&after.leader);
            ensure!(is_in_eu && after.term == before.term + moves, "{delay:?}: {after:?}");
            Ok(())
        });
    }
}
