//! The bytes that a put costs between nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, wire};
use latitude_sim::workload::KEYSPACE;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use serde_json::json;
use tokio::time::sleep;

use super::script::{SECOND, Script, command, get, layout, play, regions, split_at};

const PUTS: u32 = 200;
const PAUSE: Duration = Duration::from_millis(10);

/// At least 1,000 bytes of JSON with random ids and numbers.
fn order(seed: u32) -> Vec<u8> {
    let (mut random, mut items) = (SmallRng::seed_from_u64(seed.into()), Vec::new());
    loop {
        let status = ["open", "packed", "shipped", "returned"][random.random_range(0..4_usize)];
        items.push(json!({
            "product": format!("{:08x}", random.next_u32()),
            "quantity": random.random_range(1..20_u32),
            "price": random.random_range(100..100_000_u32),
            "status": status,
        }));
        let order = json!({ "id": format!("{:032x}", random.random::<u128>()), "items": items })
            .to_string();
        if order.len() >= 1_000 {
            return order.into_bytes();
        }
    }
}

fn put(level: Level, key: &str, value: Vec<u8>) -> wire::Command {
    let (key, value) = (key.to_owned().into(), value.into());
    command(level, Operation::Put(wire::Put { key, value, ..wire::Put::default() }))
}

/// All bytes between nodes during some work and its folds.
async fn bytes_of<T>(
    script: &Script,
    work: impl Future<Output = latitude_client::Result<T>>,
) -> Result<u64> {
    let before = script.on(|cluster| cluster.bytes_between_nodes()).await;
    work.await?;
    sleep(SECOND / 2).await;
    Ok(script.on(|cluster| cluster.bytes_between_nodes()).await - before)
}

async fn bytes_per_put(script: &Script, node: u32, level: Level) -> Result<u64> {
    let send = &script.host.connect(node)?;
    let puts = (0..PUTS).map(|number| async move {
        sleep(PAUSE * number).await;
        send(put(level, &format!("orders/{number}"), order(number))).await
    });
    Ok(bytes_of(script, try_join_all(puts)).await? / u64::from(PUTS))
}

#[test]
fn a_put_of_1_kb_of_json_costs_under_2_kb_unless_its_keyspace_is_uncompressed() {
    play(regions(1), split_at(&[]), async |script| {
        let [leader, follower, _] = script.nodes_of("orders").await?;
        for compress in [true, false] {
            let request = wire::AlterKeyspaceRequest {
                name: KEYSPACE.into(),
                compress: Some(compress),
                ..Default::default()
            };
            let status = script.host.client.admin().alter_keyspace(request).await?;
            ensure!(status.compress == Some(compress));
            sleep(SECOND).await;
            let mut costs = Vec::new();
            for level in [Level::Strict, Level::Causal] {
                for node in [leader, follower] {
                    costs.push(bytes_per_put(script, node, level).await?);
                }
            }
            println!("compress {compress}: {costs:?}");
            ensure!(costs.iter().all(|bytes| (*bytes < 2_000) == compress), "{costs:?}");
        }
        Ok(())
    });
}

#[test]
fn links_within_a_region_are_not_compressed() {
    play(layout(2, 3), split_at(&[]), async |script| {
        let write = script.host.send(1, put(Level::Strict, "k", vec![7; 100_000]));
        let bytes = bytes_of(script, write).await?;
        ensure!(bytes > 200_000, "{bytes}");
        Ok(())
    });
}

#[test]
fn large_forwarded_commands_and_replies_are_compressed() {
    let place = vec![wire::RegionReplicas { region: "eu".into(), replicas: 1 }];
    play(regions(3), wire::CreateKeyspaceRequest { place, ..split_at(&[]) }, async |script| {
        let value = vec![7; 500_000];
        let write_and_read = async {
            script.host.send(1, put(Level::Strict, "k", value.clone())).await?;
            let result = script.send(1, Level::Strict, get("k")).await?.result;
            let Some(wire::reply::Result::Get(got)) = result else { panic!("{result:?}") };
            assert!(got.value.is_some_and(|got| got == value));
            Ok(())
        };
        let bytes = bytes_of(script, write_and_read).await?;
        ensure!(bytes < 100_000, "{bytes}");
        Ok(())
    });
}

/// The puts of the two keyspaces share frames and stretches.
#[test]
fn a_right_guess_of_a_value_in_another_keyspace_costs_as_much_as_a_wrong_one() {
    play(regions(4), split_at(&[]), async |script| {
        let leader = script.host.client.admin().ranges("default").await?[0].leader;
        script.lead("k", leader).await?;
        let send = script.host.connect(leader)?;
        let mut random = SmallRng::seed_from_u64(4);
        // Six random bits in a byte shrink enough to keep the compression from pausing.
        let mut noise = || (0..8_000).map(|_| random.random_range(0..64_u8)).collect::<Vec<u8>>();
        for level in [Level::Strict, Level::Causal] {
            let mut costs = Vec::new();
            for is_right in [false, true] {
                let writes = async {
                    for _ in 0..10 {
                        let secret = noise();
                        let guess = if is_right { secret.clone() } else { noise() };
                        let guess =
                            wire::Command { keyspace: "default".into(), ..put(level, "k", guess) };
                        try_join_all([send(put(level, "k", secret)), send(guess)]).await?;
                        sleep(SECOND / 5).await;
                    }
                    Ok(())
                };
                costs.push(bytes_of(script, writes).await?);
            }
            ensure!(costs[1] > costs[0] * 9 / 10, "{level}: {costs:?}");
        }
        Ok(())
    });
}
