//! Nodes that can connect in only one direction, as behind a firewall. The replies to their requests still arrive.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Level, wire};
use latitude_sim::Layout;
use tokio::time::sleep;

use super::script::{Script, play, put, regions, split_at};

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// The time to detect the firewalls, and to replace the leaders.
const SETTLED: Duration = Duration::from_secs(8);

/// Adds firewalls while n3 leads all ranges, first awake and then quiet ones. Each of `serving` must then accept every
/// strict write, and n3 must lead again once the firewalls are gone.
fn check(firewalls: &'static [(u32, u32)], serving: &'static [u32]) {
    for kept_awake in [16, 0] {
        let mut layout = Layout { rebalance: true, ..regions(1) };
        layout.limits.leaders_kept_awake = kept_awake;
        let prefer = layout.regions[2].clone();
        let keyspace = wire::CreateKeyspaceRequest { prefer, ..split_at(&KEYS[1..]) };
        play(layout, keyspace, async move |test| {
            is_led_by_n3(test).await?;
            if kept_awake == 0 {
                test.until_quiet().await?;
            }
            // In one step, or the redial of a reset connection could pass before the next firewall exists.
            test.on(move |cluster| {
                firewalls.iter().for_each(|(from, to)| cluster.add_firewall(*from, *to));
            })
            .await;
            sleep(SETTLED).await;

            // Several cooldowns of the balancer pass, so it could return a leadership to the preferred node.
            let until = test.host.now() + 2 * SETTLED;
            while test.host.now() < until {
                write_all(test, serving).await?;
            }
            test.on(|cluster| cluster.remove_firewalls()).await;
            sleep(SETTLED).await;
            is_led_by_n3(test).await?;
            write_all(test, &[1, 2, 3]).await
        });
    }
}

async fn is_led_by_n3(test: &Script) -> Result<()> {
    for key in KEYS {
        let range = test.range_of(key).await?;
        ensure!(range.leader == 3, "{range:?}");
    }
    Ok(())
}

async fn write_all(test: &Script, nodes: &[u32]) -> Result<()> {
    for node in nodes {
        for key in KEYS {
            let sent = test.host.now();
            let reply = test.send(*node, Level::Strict, put(key, "v")).await;
            reply.with_context(|| format!("{key} at n{node}, sent at {sent:?}"))?;
            let took = test.host.now() - sent;
            ensure!(took < Duration::from_secs(1), "{key} at n{node} took {took:?} from {sent:?}");
        }
    }
    Ok(())
}

#[test]
fn a_node_that_cannot_connect_loses_its_leaderships_and_gets_none_back() {
    check(&[(3, 1), (3, 2)], &[1, 2]);
}

#[test]
fn a_node_that_accepts_no_connections_hands_over_its_leaderships() {
    check(&[(1, 3), (2, 3)], &[1, 2, 3]);
}

#[test]
fn the_only_node_that_can_connect_keeps_its_leaderships() {
    check(&[(1, 2), (1, 3), (2, 1), (2, 3)], &[3]);
}
