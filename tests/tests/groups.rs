//! The options of a keyspace, and groups of keys that no split divides.

use anyhow::{Context, Result, ensure};
use latitude_client::wire::{self as v1, Heat};
use latitude_client::{Admin, Level, RangeId};
use latitude_tests::eventually;
use latitude_tests::fixture::RunDir;
use latitude_tests::raw::{self, Raw};
use latitude_tests::single::Single;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::calls::{execute, transact};

const FLAGS: &str = "--memory 128MiB --split-size 1MiB --hot-rate 10 --load-window 2s";
const HOUR_MS: u64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_keeps_its_options_and_splits_only_between_groups() -> Result<()> {
    let dir = RunDir::new("groups")?;
    let flags: Vec<_> = FLAGS.split(' ').collect();
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &flags)?;
    node.serves().await?;
    options_are_listed_changed_and_dropped(&node).await?;
    initial_and_manual_splits_move_to_the_start_of_the_group(&node).await?;
    a_hot_group_is_named(&node).await?;
    a_large_range_splits_into_its_groups(&node).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

fn grouped(name: &str) -> v1::CreateKeyspaceRequest {
    v1::CreateKeyspaceRequest {
        name: name.into(),
        group_separator: "/".into(),
        ..Default::default()
    }
}

/// The first key of each range, in order.
async fn starts(admin: &Admin, keyspace: &str) -> Result<Vec<String>> {
    let ranges = admin.ranges(keyspace).await?;
    let mut starts: Vec<_> = ranges.iter().map(|of| of.start.escape_ascii().to_string()).collect();
    starts.sort();
    Ok(starts)
}

async fn options_are_listed_changed_and_dropped(node: &Single) -> Result<()> {
    let (admin, client) = (node.client().admin(), Raw::to(node.address())?.client());
    let options =
        |of: &v1::KeyspaceStatus| (of.default_ttl_ms, of.group_separator.len(), of.keep_deletes_ms);
    let listed = async || {
        let keyspaces = admin.keyspaces().await?;
        keyspaces.iter().find(|of| of.name == "carts").map(options).context("it is not listed")
    };
    let a_put_expires = async || {
        execute(&client, "carts", raw::put("k", "v")).await?;
        match execute(&client, "carts", raw::get("k")).await?.result {
            Some(v1::reply::Result::Get(got)) => Ok(got.expiry.is_some()),
            other => anyhow::bail!("{other:?}"),
        }
    };
    let create = v1::CreateKeyspaceRequest {
        default_ttl_ms: HOUR_MS,
        keep_deletes_ms: 2 * HOUR_MS,
        ..grouped("carts")
    };
    ensure!(options(&admin.create_keyspace(create).await?) == (HOUR_MS, 1, 2 * HOUR_MS));
    ensure!(listed().await? == (HOUR_MS, 1, 2 * HOUR_MS) && a_put_expires().await?);

    let name = "carts".to_owned();
    let alter = v1::AlterKeyspaceRequest { name, default_ttl_ms: Some(0), ..Default::default() };
    ensure!(options(&admin.alter_keyspace(alter).await?) == (0, 1, 2 * HOUR_MS));
    ensure!(listed().await? == (0, 1, 2 * HOUR_MS) && !a_put_expires().await?);

    admin.drop_keyspace("carts").await?;
    let plain = v1::CreateKeyspaceRequest { name: "carts".into(), ..Default::default() };
    eventually("the name is free", async || Ok(admin.create_keyspace(plain.clone()).await?))
        .await?;
    ensure!(listed().await? == (0, 0, 0));
    Ok(())
}

async fn initial_and_manual_splits_move_to_the_start_of_the_group(node: &Single) -> Result<()> {
    let (admin, client) = (node.client().admin(), Raw::to(node.address())?.client());
    let split_at = ["3/a", "3/m", "5"].map(Into::into).into();
    admin.create_keyspace(v1::CreateKeyspaceRequest { split_at, ..grouped("seats") }).await?;
    ensure!(starts(&admin, "seats").await? == ["", "3/", "5"]);
    ensure!(admin.split_range("seats", "7/m").await?.created);
    ensure!(!admin.split_range("seats", "7/n").await?.created, "the group starts a range already");
    ensure!(starts(&admin, "seats").await? == ["", "3/", "5", "7/"]);
    for keys in [["3/", "3/z"], ["7/a", "7/z"]] {
        let reply = execute(&client, "seats", transact(&keys, &keys)).await?;
        let applied = matches!(&reply.result, Some(v1::reply::Result::Transact(of)) if of.applied);
        ensure!(applied, "{reply:?}");
    }
    Ok(())
}

async fn a_hot_group_is_named(node: &Single) -> Result<()> {
    let admin = node.client().admin();
    let seats = node.client().keyspace("seats").with_level(Level::Eventual);
    let range = eventually("the group is hot, although none of its keys is", async || {
        for seat in 0..100 {
            seats.get(format!("7/{seat}")).await?;
        }
        let load = admin.load("seats", 1).await?;
        let is_named = load.keys.first().is_some_and(|hot| hot.key == Some("7/".into()));
        ensure!(is_named && load.ranges[0].heat() == Heat::OneKey, "{load:?}");
        Ok(RangeId(load.ranges[0].range_id))
    });
    let advice = admin.explain_range(range.await?).await?.improvements.concat();
    ensure!(advice.contains("One group has most of its load"), "{advice}");
    Ok(())
}

async fn a_large_range_splits_into_its_groups(node: &Single) -> Result<()> {
    let admin = node.client().admin();
    admin.create_keyspace(grouped("large")).await?;
    let large = node.client().keyspace("large");
    // Sizes are measured on disk, so write more than a write buffer of incompressible bytes.
    let mut value = vec![0; 256 << 10];
    for row in 0..72 {
        SmallRng::seed_from_u64(row).fill_bytes(&mut value);
        large.put(format!("{}/{row}", row % 3), value.clone()).await?;
    }
    let starts = eventually("each group has a range", async || {
        let starts = starts(&admin, "large").await?;
        ensure!(["1/", "2/"].iter().all(|group| starts.iter().any(|at| at == group)), "{starts:?}");
        Ok(starts)
    });
    let starts = starts.await?;
    ensure!(starts[1..].iter().all(|start| start.ends_with('/')), "{starts:?}");
    Ok(())
}
