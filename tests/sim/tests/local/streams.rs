//! Streams of local writes: relays while an origin is unreachable, acknowledgement by several replicas,
//! staleness bounds, and tokens that omit writes which are visible everywhere.

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use latitude_client::{Level, NodeId, Reason, ReceiptDetail, Session, wire};
use latitude_consistency::Token;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};

use crate::common::run_near;
use crate::local::helpers::{KEYS, cluster, cluster_of, command, get_at, leader_of, new_id, put};

/// The round trip between two regions.
const ROUND_TRIP: Duration = Duration::from_millis(80);
/// The number of writes in a delayed stream, and its delay.
const WRITES: u64 = 200;
const LATE: Duration = Duration::from_millis(500);

/// Pitfall 26: the leaders of some ranges cannot reach the writer or the reader. Only the third node can
/// relay the writes.
#[test]
fn a_third_node_relays_writes_between_two_partitioned_nodes() {
    let mut cluster = cluster(41);
    cluster.partition(1, 3);
    cluster.run_for(Duration::from_secs(2)).unwrap();
    for (writer, reader) in [(1, 3), (3, 1)] {
        run_near(&mut cluster, writer, move |host| async move {
            let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
            for key in KEYS {
                near.put(key, format!("of {writer}")).await?;
            }
            Ok(())
        });
        cluster.run_for(Duration::from_secs(3)).unwrap();
        run_near(&mut cluster, reader, move |host| async move {
            let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
            for key in KEYS {
                let got = near.clone().with_receipt(ReceiptDetail::Full).get(key).await?;
                let receipt = got.receipt.context("the reply has no receipt")?;
                ensure!(receipt.node == NodeId(reader), "{receipt}");
                let value = got.value.map(|value| value.bytes);
                let expected = format!("of {writer}");
                ensure!(value.as_deref() == Some(expected.as_bytes()), "{key}: {value:?}");
            }
            Ok(())
        });
    }
}

/// If the log is faster than the writer's stream, the relay receives the fold first. It still stores the
/// writes when the stream delivers them, and relays them.
#[test]
fn a_relay_continues_while_the_log_is_ahead_of_the_stream() {
    let mut layout = Layout::three_regions(46);
    layout.nodes = 5;
    let mut cluster = cluster_of(layout);
    let leader = leader_of(&mut cluster, KEYSPACE, KEYS[0]);
    let others: Vec<u32> = (1..=5).filter(|node| *node != leader).collect();
    let [writer, relay, reader, fourth] = others[..] else { unreachable!("four are left") };
    for unreachable in [leader, writer, fourth] {
        cluster.partition(reader, unreachable);
    }
    cluster.delay(writer, relay, LATE);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    run_near(&mut cluster, writer, move |host| async move {
        for write in 1..=WRITES {
            let put = put(KEYS[0], &write.to_string());
            let put = command(KEYSPACE, Level::Eventual, put);
            let id = Some(new_id(&host, write));
            host.send(writer, wire::Command { id, ..put }).await?;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    });
    run_near(&mut cluster, reader, move |host| async move {
        let began = host.now();
        loop {
            let got = get_at(&host, reader, Level::Eventual, KEYS[0], &[]).await?.0;
            if got.as_ref().is_some_and(|got| *got == WRITES.to_string()) {
                return Ok(());
            }
            ensure!(host.now() - began < 4 * LATE, "{got:?} of {WRITES}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}

/// Two neighbouring nodes cannot reach a third. Each is the other's nearest relay, but neither has the
/// missing writes.
#[test]
fn two_nodes_that_relay_for_each_other_switch_to_one_that_reaches_the_writer() {
    let mut layout = Layout::three_regions(47);
    layout.nodes = 5;
    let mut cluster = cluster_of(layout);
    // Nodes 2 and 5 are in one region.
    let led: Vec<u32> = KEYS.map(|key| leader_of(&mut cluster, KEYSPACE, key)).into();
    let writer = led.iter().copied().find(|node| [1, 3, 4].contains(node));
    let writer = writer.expect("not all leaders are of one region");
    for apart in [2, 5] {
        cluster.partition(writer, apart);
    }
    cluster.run_for(Duration::from_secs(4)).unwrap();
    run_near(&mut cluster, writer, move |host| async move {
        // Only at this node: its region may have another one.
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Eventual);
        for turn in 0..100 {
            for key in KEYS {
                let put = near.clone().with_receipt(ReceiptDetail::Short);
                let put = put.put(format!("{key}/{turn}"), "relayed").await?;
                let receipt = put.receipt.context("the reply has no receipt")?;
                ensure!([writer, 1, 4].contains(&receipt.node.0), "{receipt}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    });
    run_near(&mut cluster, 2, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Eventual);
        for key in KEYS {
            let began = host.now();
            while near.get(format!("{key}/99")).await?.value.is_none() {
                ensure!(host.now() - began < Duration::from_secs(4), "{key} does not arrive");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    });
}

/// Pitfall 30: a write that is on fewer disks than requested has happened, and its error does not deny that.
#[test]
fn a_write_is_acknowledged_once_as_many_replicas_hold_it_as_its_client_wants() {
    let mut cluster = cluster(42);
    run_near(&mut cluster, 3, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Full);
        keyspace.clone().with_level(Level::Causal).get(KEYS[0]).await?;
        for level in [Level::Causal, Level::Eventual, Level::Strict] {
            for replicas in [2, 3] {
                let sent = host.now();
                let put = keyspace.clone().with_level(level).with_ack_replicas(replicas);
                let put = put.put(KEYS[0], "held").await?;
                ensure!(host.now() - sent > ROUND_TRIP / 2, "no other node can have it by then");
                let on = put.receipt.context("the reply has no receipt")?.durable_on;
                ensure!(on.len() >= replicas as usize, "{level}: on {on:?}");
            }
        }
        let too_many = keyspace.with_level(Level::Causal).with_ack_replicas(4);
        let error = too_many.put(KEYS[0], "held").await.map(drop).unwrap_err();
        ensure!(error.reason == Reason::ArgumentInvalid, "{error}");
        Ok(())
    });
    for node in 1..=3 {
        cluster.isolate(node);
    }
    run_near(&mut cluster, 3, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        let error = near
            .clone()
            .with_timeout(Duration::from_secs(2))
            .with_ack_replicas(2)
            .put(KEYS[1], "on one")
            .await
            .map(drop)
            .unwrap_err();
        ensure!(error.may_have_applied(), "it has happened: {error}");
        let got = near.get(KEYS[1]).await?.value.map(|value| value.bytes);
        ensure!(got.as_deref() == Some(b"on one"), "{got:?}");
        Ok(())
    });
}

#[test]
fn a_bound_of_staleness_is_kept_at_every_level_or_refused() {
    let mut cluster = cluster(43);
    let bound = Duration::from_millis(500);
    let read = move |level, may: bool| {
        move |host: latitude_sim::cluster::ClientHost| async move {
            let keyspace = host.client.keyspace(KEYSPACE).with_level(level);
            let keyspace = keyspace.with_max_staleness(bound).with_timeout(Duration::from_secs(5));
            let got = keyspace.with_receipt(ReceiptDetail::Full).get(KEYS[0]).await;
            match got {
                Ok(answer) => {
                    let receipt = answer.receipt.context("the reply has no receipt")?;
                    ensure!(may, "no node can prove it: {receipt}");
                    let staleness = receipt.staleness.context("the receipt has no staleness")?;
                    ensure!(staleness <= bound, "{level}: {staleness:?}");
                    let value = answer.value.map(|value| value.bytes);
                    ensure!(value.as_deref() == Some(b"fresh"), "{level}: {value:?}");
                }
                Err(error) => ensure!(!may, "{error}"),
            }
            Ok(())
        }
    };
    run_near(&mut cluster, 1, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        keyspace.put(KEYS[0], "fresh").await?;
        Ok(())
    });
    cluster.run_for(bound).unwrap();
    for level in [Level::Causal, Level::Eventual] {
        for node in 1..=3 {
            run_near(&mut cluster, node, read(level, true));
        }
    }
    // From here on, no other node can know which writes node 1 accepts.
    cluster.isolate(1);
    cluster.run_for(Duration::from_secs(1)).unwrap();
    for level in [Level::Causal, Level::Eventual] {
        run_near(&mut cluster, 3, read(level, false));
    }
}

/// Pitfall 30: a write falls back to another level only once it has certainly not happened.
#[test]
fn a_write_without_a_quorum_falls_back_to_a_level_its_client_accepts() {
    let mut cluster = cluster(44);
    for node in 1..=3 {
        cluster.isolate(node);
    }
    cluster.run_for(Duration::from_secs(5)).unwrap();
    run_near(&mut cluster, 2, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        let keyspace = keyspace.with_timeout(Duration::from_secs(8));
        let refused = keyspace.put(KEYS[2], "strict").await.map(drop).unwrap_err();
        ensure!(!refused.may_have_applied(), "{refused}");
        let accepting = keyspace.with_accept([Level::Sequential, Level::Causal]);
        let receipt =
            accepting.put(KEYS[2], "causal").await?.receipt.context("the reply has no receipt")?;
        ensure!(receipt.level_asked == Some(Level::Strict), "{receipt}");
        ensure!(receipt.level_given == Some(Level::Causal), "{receipt}");
        ensure!(receipt.fallback.is_some(), "{receipt}");
        Ok(())
    });
    cluster.heal();
    cluster.run_for(Duration::from_secs(8)).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        let got = strict.get(KEYS[2]).await?.value.map(|value| value.bytes);
        ensure!(got.as_deref() == Some(b"causal"), "{got:?}");
        Ok(())
    });
}

/// The same for reads, at the servers. A client that accepts no weaker level gets `NO_QUORUM`.
#[test]
fn a_read_without_a_quorum_falls_back_to_a_level_its_client_accepts() {
    let mut cluster = cluster_of(Layout::coarse(47));
    run_near(&mut cluster, 3, |host| async move {
        host.client.keyspace(KEYSPACE).with_level(Level::Strict).put(KEYS[0], "before").await?;
        Ok(())
    });
    cluster.run_for(Duration::from_secs(2)).unwrap();
    for node in 1..=3 {
        cluster.isolate(node);
    }
    cluster.run_for(Duration::from_secs(5)).unwrap();
    run_near(&mut cluster, 3, |host| async move {
        // Use a session: otherwise any node may serve the read, and the others do not have this write.
        let keyspace = host.client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Full);
        let keyspace = keyspace.with_session(Session::new());
        keyspace.clone().with_level(Level::Causal).put(KEYS[1], "near").await?;
        let strict = keyspace.with_level(Level::Strict).with_timeout(Duration::from_secs(8));
        for (key, value) in [(KEYS[0], &b"before"[..]), (KEYS[1], &b"near"[..])] {
            let refused = strict.get(key).await.map(drop).unwrap_err();
            ensure!(refused.reason == Reason::NoQuorum, "{refused}");
            let got = strict.clone().with_accept([Level::Causal]).get(key).await?;
            let receipt = got.receipt.context("the reply has no receipt")?;
            ensure!(receipt.level_asked == Some(Level::Strict), "{receipt}");
            ensure!(receipt.level_given == Some(Level::Causal), "{receipt}");
            ensure!(receipt.fallback.is_some(), "{receipt}");
            let got = got.value.map(|value| value.bytes);
            ensure!(got.as_deref() == Some(value), "{got:?}, {receipt}");
        }
        Ok(())
    });
    cluster.heal();
    cluster.run_for(Duration::from_secs(8)).unwrap();
    run_near(&mut cluster, 3, |host| async move {
        let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        let got = strict.with_accept([Level::Causal]).get(KEYS[1]).await?;
        let receipt = got.receipt.context("the reply has no receipt")?;
        ensure!(receipt.level_given == Some(Level::Strict), "{receipt}");
        ensure!(receipt.fallback.is_none(), "{receipt}");
        Ok(())
    });
}

/// Pitfalls 23 and B2: tokens omit writes that are visible everywhere. After a restart a node must restore
/// that visibility from its own checkpoint, even in ranges without new writes.
#[test]
fn a_node_that_restarts_while_cut_off_serves_the_sessions_it_served_before() {
    let mut cluster = cluster(46);
    run_near(&mut cluster, 1, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        near.put(KEYS[0], "before").await?;
        Ok(())
    });
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let read_all = |cluster: &mut Cluster, token: Option<String>| {
        run_near(cluster, 3, move |host| {
            let token = token.clone();
            async move {
                let session = match token {
                    Some(token) => Session::from_token(&token)?,
                    None => Session::new(),
                };
                let keyspace = host.client.keyspace(KEYSPACE).with_session(session.clone());
                let keyspace = keyspace.with_level(Level::Causal);
                for (at, key) in KEYS.into_iter().enumerate() {
                    let got = keyspace.clone().with_receipt(ReceiptDetail::Full).get(key).await?;
                    let receipt = got.receipt.context("the reply has no receipt")?;
                    ensure!(
                        receipt.node == NodeId(3),
                        "{key}: {receipt}, at {:?}, attempts {}",
                        host.now(),
                        got.attempts
                    );
                    ensure!(got.value.is_some() == (at == 0), "{key}: {:?}", got.value);
                }
                session.token().context("the session has no token")
            }
        })
    };
    let token = read_all(&mut cluster, None);
    cluster.crash(1, Crash::Killed);
    cluster.crash(2, Crash::Killed);
    cluster.crash(3, Crash::Killed);
    cluster.run_for(Duration::from_secs(1)).unwrap();
    cluster.restart(3);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    read_all(&mut cluster, Some(token));
}

#[test]
fn a_token_omits_writes_that_are_visible_everywhere() {
    let mut cluster = cluster(45);
    let mut token = None;
    for node in 1..=3 {
        let before: Option<String> = token.take();
        token = Some(run_near(&mut cluster, node, move |host| {
            let before = before.clone();
            async move {
                let session = match before {
                    Some(token) => Session::from_token(&token)?,
                    None => Session::new(),
                };
                let keyspace = host.client.keyspace(KEYSPACE).with_session(session.clone());
                keyspace.with_level(Level::Causal).put(KEYS[0], "seen").await?;
                session.token().context("the session has no token")
            }
        }));
    }
    let before = token.unwrap();
    assert_eq!(seen(&before).len(), 3, "{before}");
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let after = run_near(&mut cluster, 2, move |host| {
        let before = before.clone();
        async move {
            let session = Session::from_token(&before)?;
            let keyspace = host.client.keyspace(KEYSPACE).with_session(session.clone());
            keyspace.with_level(Level::Causal).get(KEYS[0]).await?;
            session.token().context("the session has no token")
        }
    });
    assert_eq!(seen(&after), [], "all writes are visible everywhere: {after}");
    assert_eq!(log_deps(&after), 0, "every replica has applied it: {after}");
    // The token lists entries that one replica lacks.
    cluster.isolate(3);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let after = run_near(&mut cluster, 1, move |host| {
        let after = after.clone();
        async move {
            let session = Session::from_token(&after)?;
            let keyspace = host.client.keyspace(KEYSPACE).with_session(session.clone());
            keyspace.clone().with_level(Level::Strict).put(KEYS[0], "not at n3").await?;
            tokio::time::sleep(Duration::from_secs(4)).await;
            keyspace.with_level(Level::Causal).get(KEYS[0]).await?;
            session.token().context("the session has no token")
        }
    });
    assert_eq!(log_deps(&after), 1, "{after}");
}

/// The number of log entries in a token.
fn log_deps(token: &str) -> usize {
    let token = Token::decode(&BASE64.decode(token).unwrap()).unwrap();
    token.deps().log.len()
}

/// The local writes that a token depends on.
fn seen(token: &str) -> Vec<(NodeId, latitude_types::Timestamp)> {
    let token = Token::decode(&BASE64.decode(token).unwrap()).unwrap();
    token.deps().seen.by_node.clone()
}
