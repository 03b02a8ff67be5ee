//! Unfolded writes have a quota. Writes are throttled from half of it on, are rejected when it is full, and
//! are accepted again once the earlier ones are folded.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use latitude_client::{Level, NodeId, Reason, ReceiptDetail, Scan, wire};
use latitude_sim::Layout;
use latitude_sim::workload::KEYSPACE;

use crate::common::{metric, run_near};
use crate::local::helpers::{
    KEYS, ONE_WAY, cluster_of, command, get_at, new_id, others, put, reconnect,
};

/// The quota for each range at each node.
const QUOTA: usize = 16 << 10;
const VALUE_LEN: usize = 500;
/// The latency of a nearby write that is not throttled.
const AT_ONCE: Duration = Duration::from_millis(30);
/// How long the client retries a rejected write.
const TIMEOUT: Duration = Duration::from_secs(3);

fn key(at: usize) -> String {
    format!("{}/{at:03}", KEYS[0])
}

fn value(at: usize) -> String {
    format!("{at:0width$}", width = VALUE_LEN)
}

/// Pitfall 29: the overlay of a node that cannot reach its leaders would grow for as long as that lasts.
#[test]
fn local_writes_that_are_not_folded_slow_down_then_are_refused_and_go_on_after_healing() {
    let mut layout = Layout::three_regions(71);
    layout.limits.unfolded_bytes_max = QUOTA;
    let mut cluster = cluster_of(layout);
    cluster.isolate(3);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let took = run_near(&mut cluster, 3, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Full);
        let near = keyspace.with_level(Level::Causal).with_timeout(TIMEOUT);
        // The client discovers the nodes.
        near.get(key(0)).await?;
        let mut took = Vec::new();
        let refused = loop {
            let at = took.len();
            ensure!(at < 10 * QUOTA / VALUE_LEN, "the quota never fills");
            let sent = host.now();
            match near.put(key(at), value(at)).await {
                Ok(_) => took.push(host.now() - sent),
                Err(error) => break error,
            }
        };
        ensure!(refused.reason == Reason::UnfoldedQuota, "{refused}");
        ensure!(!refused.may_have_applied(), "{refused}");
        ensure!(refused.retry_after.is_some(), "{refused}");
        // At both levels a single command is refused at once.
        for (level, sequence) in [(Level::Causal, 1), (Level::Eventual, 2)] {
            let (key, sent) = (key(900 + sequence as usize), host.now());
            let id = Some(new_id(&host, sequence));
            let command = command(KEYSPACE, level, put(&key, &value(0)));
            let refused = host.send(3, wire::Command { id, ..command }).await.unwrap_err();
            ensure!(host.now() - sent < 2 * AT_ONCE + SLOWED_MAX, "{level}: {refused}");
            ensure!(refused.reason == Reason::UnfoldedQuota, "{level}: {refused}");
            ensure!(!refused.may_have_applied(), "{level}: {refused}");
            ensure!(refused.retry_after.is_some(), "{level}: {refused}");
        }
        // Reads still work, and so do other ranges.
        for level in [Level::Causal, Level::Eventual] {
            for at in [0, took.len() / 2, took.len() - 1] {
                let sent = host.now();
                let got = near.clone().with_level(level).get(key(at)).await?;
                ensure!(host.now() - sent < ONE_WAY, "{level}: it took {:?}", host.now() - sent);
                let receipt = got.receipt.context("the reply has no receipt")?;
                ensure!(receipt.node == NodeId(3), "{level}: {receipt}");
                let got = got.value.map(|value| value.bytes);
                ensure!(got.as_deref() == Some(value(at).as_bytes()), "{level}: {got:?}");
            }
            let got = near.clone().with_level(level).get(key(took.len())).await?;
            ensure!(got.value.is_none(), "{level}: it was refused");
        }
        let sent = host.now();
        near.put(KEYS[1], "elsewhere").await?;
        ensure!(host.now() - sent < AT_ONCE, "it took {:?}", host.now() - sent);
        Ok(took)
    });
    let mean = |part: &[Duration]| part.iter().sum::<Duration>() / part.len() as u32;
    let quarters: Vec<_> = took.chunks(took.len().div_ceil(4)).map(mean).collect();
    println!("{} writes: {quarters:?} each, {:?} the last", took.len(), took.last());
    assert!(quarters[0] < AT_ONCE && quarters[1] < AT_ONCE, "{took:?}");
    assert!(quarters[1] + ms(10) < quarters[2] && quarters[2] + ms(20) < quarters[3], "{took:?}");
    assert!(took.last() > Some(&ms(70)), "{took:?}");

    // The log accepts its writes again before all nodes are connected.
    reconnect(&mut cluster, 3, others(3)[0]);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let [folds, quota] = ["folds", "quota"].map(|cause| {
        let series = format!("latitude_local_write_delay_seconds_total{{cause=\"{cause}\"}}");
        Duration::from_secs_f64(metric(&mut cluster, 3, &series))
    });
    let total: Duration = took.iter().sum();
    assert!(
        folds.is_zero() && (total / 2..total).contains(&quota),
        "{folds:?} and {quota:?} of {total:?}"
    );
    let count = took.len();
    run_near(&mut cluster, 3, move |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        near.get(key(0)).await?;
        for at in count..2 * count {
            let sent = host.now();
            near.put(key(at), value(at)).await?;
            // Some writes are not folded yet, so this one may be throttled.
            let took = host.now() - sent;
            ensure!(took < SLOWED_MAX + 2 * AT_ONCE, "it took {took:?}");
        }
        Ok(())
    });
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, move |host| async move {
            for level in Level::ALL {
                let keyspace = host.client.keyspace(KEYSPACE).with_level(level);
                let page = keyspace.scan(Scan::prefix(format!("{}/", KEYS[0]))).await?.value;
                let found: BTreeSet<_> =
                    page.rows.iter().map(|row| (row.key.to_vec(), row.value.to_vec())).collect();
                let expected: BTreeSet<_> = (0..2 * count)
                    .map(|at| (key(at).into_bytes(), value(at).into_bytes()))
                    .collect();
                ensure!(found == expected, "{level} at {node}: {} of {}", found.len(), 2 * count);
                let (got, _) = get_at(&host, node, Level::Causal, KEYS[1], &[]).await?;
                ensure!(got.as_deref() == Some("elsewhere"), "{got:?}");
            }
            Ok(())
        });
    }
    assert_eq!(cluster.replicas_differ(), None);
}

/// The maximum delay of a throttled write.
const SLOWED_MAX: Duration = Duration::from_millis(100);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// The node has lost its peers, but its clients have not.
#[test]
fn a_client_writes_at_another_replica_once_the_nearest_has_reached_its_quota() {
    let mut layout = Layout::three_regions(73);
    layout.limits.unfolded_bytes_max = QUOTA;
    let mut cluster = cluster_of(layout);
    cluster.isolate(3);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let nodes = run_near(&mut cluster, 3, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Eventual).with_timeout(TIMEOUT);
        let mut nodes = Vec::new();
        for at in 0..=QUOTA / VALUE_LEN {
            nodes.push(near.put(key(at), value(at)).await?.receipt.context("no receipt")?.node);
        }
        Ok(nodes)
    });
    assert!(nodes.contains(&NodeId(3)) && nodes.last() != Some(&NodeId(3)), "{nodes:?}");
}
