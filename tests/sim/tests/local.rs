//! Causal and eventual operations in a cluster over three regions. A nearby node serves them, even while its
//! region is cut off, and each write is folded into the log once. Also tests sessions across all levels.

mod blind_folds;
mod clocks;
mod cuts_after_admissions;
mod fairness;
mod flow_control;
mod folds;
mod forwarding;
mod healing;
mod held_back;
mod helpers;
mod joined_retries;
mod laggards;
mod late_copies;
mod late_removes;
mod latency;
mod later_writes;
mod limits;
mod many_ranges;
mod new_origins;
mod no_quorum;
mod observed_removes;
mod origins;
mod ranges;
mod repeated_removes;
mod replies;
mod retries;
mod roaming_sets;
mod sessions;
mod slow_forwarding;
mod slow_links;
mod streams;
mod thresholds;
mod token_pruning;
mod value_size;
mod visibility;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use latitude_client::{Level, NodeId, ReceiptDetail, Session, wire};
use latitude_sim::Cluster;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;

use crate::common::{WITHIN, run_near};
use helpers::{KEYS, ONE_WAY, cluster};

#[test]
fn a_causal_write_is_visible_nearby_immediately_and_everywhere_soon() {
    let mut cluster = cluster(31);
    for node in 1..=3 {
        run_near(&mut cluster, node, move |host| async move {
            let near = host
                .client
                .keyspace(KEYSPACE)
                .with_level(Level::Causal)
                .with_receipt(ReceiptDetail::Full);
            near.get("k000").await?;
            for key in KEYS {
                let value = format!("{node}");
                let sent = host.now();
                let put = near.put(key, value.clone()).await?;
                let got = near.get(key).await?;
                let took = host.now() - sent;
                ensure!(took < ONE_WAY, "a nearby put and get took {took:?}");
                let receipt = put.receipt.context("the reply has no receipt")?;
                ensure!(receipt.node == NodeId(node), "{receipt}");
                ensure!(
                    got.value.is_some_and(|value| &value.bytes[..] == format!("{node}").as_bytes())
                );
            }
            Ok(())
        });
        cluster.run_for(Duration::from_secs(1)).unwrap();
        for (reader, level) in
            [(1, Level::Strict), (2, Level::Sequential), (3, Level::Causal), (2, Level::Eventual)]
        {
            run_near(&mut cluster, reader, move |host| async move {
                let keyspace = host.client.keyspace(KEYSPACE).with_level(level);
                for key in KEYS {
                    let value =
                        keyspace.get(key).await?.value.context("the written key is missing")?;
                    ensure!(
                        &value.bytes[..] == format!("{node}").as_bytes(),
                        "{level} at {reader}: {value:?}"
                    );
                }
                Ok(())
            });
        }
    }
}

/// Pitfall 18: no nearby read or write waits for an unreachable node.
#[test]
fn an_isolated_region_keeps_serving_and_its_writes_are_folded_after_healing() {
    let mut cluster = cluster(32);
    for other in [1, 2] {
        cluster.cut(3, other);
        cluster.cut(other, 3);
    }
    cluster.run_for(Duration::from_secs(3)).unwrap();
    run_near(&mut cluster, 3, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_session(Session::new());
        // The client discovers the nodes.
        near.clone().with_level(Level::Eventual).get(KEYS[0]).await?;
        for level in [Level::Causal, Level::Eventual] {
            for key in KEYS {
                let sent = host.now();
                near.clone().with_level(level).put(key, level.name()).await?;
                let got = near.clone().with_level(Level::Causal).get(key).await?;
                ensure!(host.now() - sent < ONE_WAY, "it took {:?}", host.now() - sent);
                ensure!(got.value.is_some_and(|value| &value.bytes[..] == level.name().as_bytes()));
            }
        }
        Ok(())
    });
    run_near(&mut cluster, 1, |host| async move {
        for key in KEYS {
            for level in [Level::Strict, Level::Causal] {
                let got = host.client.keyspace(KEYSPACE).with_level(level).get(key).await?;
                ensure!(got.value.is_none(), "{level}: no node here can know of it");
            }
        }
        Ok(())
    });
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, |host| async move {
            for key in KEYS {
                for level in Level::ALL {
                    let got = host.client.keyspace(KEYSPACE).with_level(level).get(key).await?;
                    let value = got.value.context("an acknowledged write is missing")?;
                    ensure!(&value.bytes[..] == b"eventual", "{level}: {value:?}");
                }
            }
            Ok(())
        });
    }
}

/// Rule 4 of the contract: a session sees its own writes at every level.
#[test]
fn a_session_sees_its_own_writes_at_every_level() {
    let mut cluster = cluster(33);
    for (turn, node) in [(0, 3), (1, 2), (2, 1)] {
        run_near(&mut cluster, node, move |host| async move {
            let keyspace = host.client.keyspace(KEYSPACE).with_session(Session::new());
            for (at, writes) in Level::ALL.into_iter().enumerate() {
                for (after, reads) in
                    Level::ALL.into_iter().enumerate().filter(|(_, l)| *l != Level::Eventual)
                {
                    let key = KEYS[(at + after) % KEYS.len()];
                    let value = format!("{turn} {writes} {reads}");
                    keyspace.clone().with_level(writes).put(key, value.clone()).await?;
                    let got = keyspace.clone().with_level(reads).get(key).await?;
                    let got = got.value.map(|value| value.bytes);
                    ensure!(
                        got.as_deref() == Some(value.as_bytes()),
                        "{writes}, then {reads}: {got:?}"
                    );
                }
            }
            Ok(())
        });
    }
}

/// Rule 3 of the contract: an acknowledged write may lose to a later one. The receipt reports that, so the
/// client need not read it back.
#[test]
fn a_put_that_loses_to_a_later_one_is_reported_as_superseded() {
    let mut cluster = cluster(36);
    let late = cluster.start_client(WITHIN, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        let near = near.with_receipt(ReceiptDetail::Full);
        near.get(KEYS[0]).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut superseded = Vec::new();
        for key in &KEYS[..2] {
            let put = near.put(*key, "born early").await?;
            superseded.push(put.receipt.context("the reply has no receipt")?.superseded);
        }
        anyhow::Ok(superseded)
    });
    cluster.run_for(Duration::from_millis(900)).unwrap();
    // Another put overtakes its first one.
    let (client, nodes) = (late.host().clone(), cluster.nodes());
    let hosts: Vec<Arc<str>> = nodes.iter().map(|node| format!("node-{node}").into()).collect();
    hosts.iter().for_each(|node| cluster.cut_hosts(&client, node));
    cluster.run_for(Duration::from_secs(1)).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        host.client.keyspace(KEYSPACE).with_level(Level::Causal).put(KEYS[0], "born late").await?;
        Ok(())
    });
    cluster.run_for(Duration::from_secs(1)).unwrap();
    hosts.iter().for_each(|node| cluster.heal_hosts(&client, node));
    cluster.run_for(Duration::from_secs(30)).unwrap();
    assert_eq!(late.take().unwrap().unwrap(), [true, false], "only it wrote the second key");
    run_near(&mut cluster, 2, |host| async move {
        let got = host.client.keyspace(KEYSPACE).with_level(Level::Strict).get(KEYS[0]).await?;
        let got = got.value.context("the written key is missing")?;
        ensure!(&got.bytes[..] == b"born late", "{got:?}");
        Ok(())
    });
}

/// An origin drops folded writes after a while, and a restarted node has remote streams only as far as its
/// bases have folded them. So it subscribes from below the dropped part. If the origin rejected that for the
/// whole stream, later writes in ranges with nothing dropped would be acknowledged, but never be folded or
/// visible.
#[test]
fn a_stream_goes_on_after_a_restart_in_ranges_of_which_nothing_was_dropped() {
    let mut cluster = cluster(34);
    let put = |cluster: &mut Cluster, keys: &'static [&'static str], value: &'static str| {
        run_near(cluster, 3, move |host| async move {
            let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
            for key in keys {
                near.put(*key, value).await?;
            }
            Ok(())
        });
    };
    put(&mut cluster, &KEYS[..1], "early");
    // Longer than folded writes are retained for other nodes.
    cluster.run_for(Duration::from_secs(70)).unwrap();
    for node in [1, 2] {
        cluster.crash(node, Crash::PowerLost);
    }
    cluster.run_for(Duration::from_secs(1)).unwrap();
    for node in [1, 2] {
        cluster.restart(node);
    }
    cluster.run_for(Duration::from_secs(10)).unwrap();
    put(&mut cluster, &KEYS, "late");
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, |host| async move {
            for key in KEYS {
                for level in Level::ALL {
                    let got = host.client.keyspace(KEYSPACE).with_level(level).get(key).await?;
                    let value = got.value.with_context(|| format!("{level}: {key} is missing"))?;
                    ensure!(&value.bytes[..] == b"late", "{level}: {key} holds {value:?}");
                }
            }
            Ok(())
        });
    }
}

/// An eventual read may return writes that causal reads hide because their dependencies are missing. An
/// eventual remove removes every add that eventual reads return.
#[test]
fn an_eventual_remove_removes_the_adds_that_an_eventual_read_returned() {
    let mut cluster = cluster(35);
    run_near(&mut cluster, 1, |host| async move {
        let sets = wire::ValueType::Set as i32;
        let request = wire::CreateKeyspaceRequest {
            name: "sets".into(),
            r#type: sets,
            ..wire::CreateKeyspaceRequest::default()
        };
        host.client.admin().create_keyspace(request).await?;
        Ok(())
    });
    cluster.run_for(Duration::from_secs(5)).unwrap();
    // The last of the three nodes gets nothing from the leader, and no other node forwards its log.
    let leader = run_near(&mut cluster, 1, |host| async move {
        let sets = host.client.keyspace("sets").with_level(Level::Strict);
        let got = sets.with_receipt(ReceiptDetail::Full).members("k").await?;
        Ok(got.receipt.context("the reply has no receipt")?.node.0)
    });
    let (near, cut_off) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.partition(leader, cut_off);
    let token = run_near(&mut cluster, leader, |host| async move {
        let session = Session::new();
        let sets = host.client.keyspace("sets").with_level(Level::Strict);
        sets.with_session(session.clone()).set_add("k", "cause").await?;
        session.token().context("the session has no token")
    });
    run_near(&mut cluster, near, |host| {
        let token = token.clone();
        async move {
            let sets = host.client.keyspace("sets").with_level(Level::Causal);
            sets.with_session(Session::from_token(&token)?).set_add("k", "effect").await?;
            Ok(())
        }
    });
    cluster.run_for(Duration::from_secs(1)).unwrap();
    run_near(&mut cluster, cut_off, |host| async move {
        let sets = |level| host.client.keyspace("sets").with_level(level);
        let (causal, eventual) = (sets(Level::Causal), sets(Level::Eventual));
        ensure!(causal.members("k").await?.value.is_empty(), "its cause is not here");
        ensure!(eventual.members("k").await?.value == ["effect"]);
        eventual.set_remove("k", "effect").await?;
        ensure!(
            eventual.members("k").await?.value.is_empty(),
            "the removed element is still visible"
        );
        Ok(())
    });
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, |host| async move {
            for level in Level::ALL {
                let got = host.client.keyspace("sets").with_level(level).members("k").await?;
                ensure!(got.value == ["cause"], "{level}: {:?}", got.value);
            }
            Ok(())
        });
    }
}
