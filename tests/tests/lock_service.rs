//! The keyspace `locks` appears at the first lock, and holders keep their locks on a node in trouble.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Reason, wire as v1};
use latitude_rpc::error_from_status;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_rpc::pb::peer::{IdentifyReply, JoinRequest};
use latitude_tests::fixture::RunDir;
use latitude_tests::raw::{self, Raw};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};

use crate::calls::{LOCK_TTL_MS, ensure_refused, execute, lock, on_lock, renew, unlock};

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_first_locks_create_one_keyspace_and_keep_older_nodes_out() -> Result<()> {
    let fixture = Fixture::start("first-lock", |builder| builder.without_wan()).await?;
    fixture.live().await?;
    let mut nodes = Vec::new();
    for node in fixture.cluster().nodes() {
        nodes.push(Raw::to(node.address())?.client());
    }
    let attempts =
        nodes.iter().cycle().take(12).map(|node| on_lock(node, lock("job", LOCK_TTL_MS)));
    let results = try_join_all(attempts).await?;
    ensure!(results.iter().filter(|result| result.applied).count() == 1, "{results:?}");
    ensure!(results.iter().all(|result| result.fence == results[0].fence), "{results:?}");

    let keyspaces = fixture.client("eu").admin().keyspaces().await?;
    let locks = keyspaces.iter().find(|keyspace| keyspace.name == "locks").context("no `locks`")?;
    ensure!(locks.log_only && locks.ranges == 1 && keyspaces.len() == 2, "{keyspaces:?}");

    // Versions below feature level 5 send none.
    let who = IdentifyReply { store_id: vec![7; 16].into(), ..IdentifyReply::default() };
    let mut peer = PeerClient::new(Raw::to(fixture.cluster().node(0).address())?.channel());
    for feature_level in [0, 5, 6] {
        let joined = peer.join(JoinRequest { who: Some(who.clone()), feature_level }).await;
        let joined = joined.map_err(|status| error_from_status(&status));
        ensure_refused("the join of an older node", joined, Reason::NotEnabled)?;
    }
    ensure!(fixture.client("eu").admin().nodes().await?.len() == 3);
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_and_releases_pass_on_an_overloaded_node_and_on_a_full_disk() -> Result<()> {
    let dir = RunDir::new("renewals")?;
    let (store, address) = (dir.path().join("store"), Single::free_address()?);
    let node = Single::start(&store, address, &["--max-requests-in-flight", "1"])?;
    node.serves().await?;
    let mut client = Raw::to(address)?.client();
    let fence = on_lock(&client, lock("job", LOCK_TTL_MS)).await?.fence;

    // The first put is still in flight when the node admits the other commands.
    let operations = [raw::put("a", "v"), raw::put("b", "v"), renew("job", fence)];
    let commands = operations.map(|operation| raw::command("", operation)).into();
    let replies = client
        .batch(v1::BatchRequest { commands, ..Default::default() })
        .await?
        .into_inner()
        .replies;
    let results: Vec<_> = replies.into_iter().filter_map(|reply| reply.result).collect();
    let [_, v1::reply::Result::Error(put), v1::reply::Result::Lock(renewal)] = &results[..] else {
        anyhow::bail!("{results:?}");
    };
    ensure!(put.reason == Reason::TooManyRequests.name() && renewal.applied, "{results:?}");
    drop(client);
    node.stop().await?;

    let node = Single::start(&store, address, &["--free-space-floor", "100TiB"])?;
    node.serves().await?;
    let client = Raw::to(address)?.client();
    eventually("a new lock is refused", async || {
        let taken = execute(&client, "", lock("other", LOCK_TTL_MS)).await;
        ensure_refused("a lock on a full disk", taken, Reason::DiskFull)
    })
    .await?;
    ensure!(on_lock(&client, renew("job", fence)).await?.applied, "the renewal failed");
    ensure!(on_lock(&client, unlock("job", fence)).await?.applied, "the release failed");
    node.stop().await?;
    dir.discard();
    Ok(())
}
