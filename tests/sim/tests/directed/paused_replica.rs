//! A node without a replica avoids a paused node, although that is the nearest replica and the preferred leader.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, wire};
use latitude_sim::Layout;
use latitude_sim::workload::KEYSPACE;
use tokio::time::{sleep, timeout};

use super::script::{SECOND, layout, play, put, split_at};
use super::transactions::commit;

/// Less than the timeout of an attempt.
const PROMPTLY: Duration = Duration::from_millis(600);
const FARTHER: Duration = Duration::from_millis(20);

#[test]
fn every_kind_of_request_avoids_a_paused_node() {
    // One region with the timing of distant ones: a silent node is suspected after 1 s, but stays live for 4 s.
    let (regions, far) = (vec!["eu".into(); 2], (SECOND / 4, SECOND / 4));
    play(Layout { regions, far, ..layout(1, 4) }, split_at(&[]), async |script| {
        let replicas @ [paused, leader, follower] = script.nodes_of("k").await?;
        let gateway = (1..=4).find(|node| !replicas.contains(node)).context("no node is left")?;
        for node in [leader, follower] {
            script.on(move |cluster| cluster.set_latency(gateway, node, (FARTHER, FARTHER))).await;
        }
        // The gateway measures the new round trips.
        sleep(5 * SECOND).await;
        let range = script.range_of("k").await?.range_id;
        script.lead("k", leader).await?;
        script.on(move |cluster| cluster.pause(paused)).await;

        let get_many = || {
            let keys = wire::GetMany { keys: vec!["k".into(), "l".into()] };
            script.send(gateway, Level::Sequential, Operation::GetMany(keys))
        };
        let began = script.host.now();
        get_many().await.context("a read in flight must leave the node")?;
        let took = script.host.now() - began;
        assert!((PROMPTLY..2 * SECOND).contains(&took), "it waits for the suspicion: {took:?}");

        let watch = async {
            let request = wire::WatchRequest { keyspace: KEYSPACE.into(), ..Default::default() };
            let mut frames = script.host.watch(gateway, request).await?;
            while !frames.next().await.context("the watch has ended")??.caught_up {}
            anyhow::Ok(())
        };
        futures::try_join!(
            promptly("put", script.send(gateway, Level::Strict, put("k", "v"))),
            promptly("commit", script.host.send(gateway, commit(vec![put_item("l")]))),
            promptly("get_many", get_many()),
            promptly("watch", watch),
            promptly("admin call", script.host.transfer_leader(gateway, range, leader)),
        )?;
        Ok(())
    });
}

fn put_item(key: &'static str) -> wire::CommitWrite {
    let put = wire::Put { key: key.into(), ..Default::default() };
    let operation = Some(wire::transact_write::Operation::Put(put));
    wire::CommitWrite {
        write: Some(wire::TransactWrite { operation, ttl_ms: None }),
        ..Default::default()
    }
}

async fn promptly<T, E: Into<anyhow::Error>>(
    name: &'static str,
    request: impl Future<Output = Result<T, E>>,
) -> Result<()> {
    let reply = timeout(PROMPTLY, request).await.context(name)?;
    reply.map(drop).map_err(|error| error.into().context(name))
}
