//! Sessions whose dependencies are not on every node: which operations wait for them, which report that they
//! did not wait, and which are rejected.

use std::time::Duration;

use anyhow::{Context, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, Reason, ReceiptDetail, Session, wire};
use latitude_sim::Cluster;
use latitude_sim::workload::KEYSPACE;

use crate::common::run_near;
use crate::local::helpers::{
    KEYS, ONE_WAY, cluster, command, create, decoded, get_at, leader_of, new_id, others, put,
};

/// Pitfall 19, and rule 4 of the contract: a strict operation has its session's local writes folded first, or
/// fails. It never silently runs without them.
#[test]
fn a_strict_operation_fails_if_its_sessions_local_writes_cannot_be_folded() {
    let mut cluster = cluster(75);
    let key = KEYS[1];
    let leader = leader_of(&mut cluster, KEYSPACE, key);
    let [x, _] = others(leader);
    cluster.isolate(x);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let token = run_near(&mut cluster, x, move |host| async move {
        let session = Session::new();
        let near = host.client.keyspace(KEYSPACE).with_session(session.clone());
        near.with_level(Level::Causal).put(key, "unheard").await?;
        session.token().context("the session has no token")
    });
    let before = token.clone();
    run_near(&mut cluster, leader, move |host| {
        let token = before.clone();
        async move {
            let refused = get_at(&host, leader, Level::Strict, key, &decoded(&token).0).await;
            let refused = refused.map(drop).unwrap_err();
            ensure!(refused.reason == Reason::NotFolded, "{refused}");
            ensure!(refused.message.contains(&NodeId(x).to_string()), "{refused}");
            let put = command(KEYSPACE, Level::Strict, put(key, "refused"));
            let (id, of_session) = (Some(new_id(&host, 1)), decoded(&token).0.into());
            let put = wire::Command { id, token: of_session, ..put };
            let refused = host.send(leader, put).await.unwrap_err();
            ensure!(refused.reason == Reason::NotFolded, "{refused}");
            ensure!(!refused.may_have_applied(), "{refused}");
            ensure!(refused.message.contains(&NodeId(x).to_string()), "{refused}");
            // The SDK reports the same after all its attempts.
            let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
            let within = strict.clone().with_timeout(Duration::from_secs(4));
            let of_session = within.with_session(Session::from_token(&token)?);
            let refused = of_session.get(key).await.map(drop).unwrap_err();
            ensure!(refused.reason == Reason::NotFolded, "{refused}");
            let refused = of_session.put(key, "refused").await.map(drop).unwrap_err();
            ensure!(refused.reason == Reason::NotFolded, "{refused}");
            // Other clients are not affected, and the refused write had no effect.
            let got = strict.get(key).await?.value;
            ensure!(got.is_none(), "{got:?}");
            Ok(())
        }
    });
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for near in [leader, x] {
        let token = token.clone();
        run_near(&mut cluster, near, move |host| {
            let token = token.clone();
            async move {
                let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
                let of_session = strict.with_session(Session::from_token(&token)?);
                let got = of_session.get(key).await?.value.map(|value| value.bytes);
                let expected = if near == leader { "unheard" } else { "after" };
                ensure!(got.as_deref() == Some(expected.as_bytes()), "{got:?}");
                of_session.put(key, "after").await?;
                let got = of_session.get(key).await?.value.map(|value| value.bytes);
                ensure!(got.as_deref() == Some(b"after"), "{got:?}");
                Ok(())
            }
        });
    }
}

/// Rule 4 of the contract: an eventual remove has no dependencies, but removes its own session's earlier
/// adds, at any level and any node. A replica that lacks the add rejects the remove. An eventual add is
/// accepted immediately, and its receipt reports that the session is not covered.
#[test]
fn an_eventual_remove_removes_its_sessions_adds_at_other_nodes() {
    const SETS: &str = "sets";
    let mut cluster = cluster(78);
    create(&mut cluster, SETS, wire::ValueType::Set);
    let leader = leader_of(&mut cluster, SETS, "k");
    let [x, y] = others(leader);
    // Neither the leader's log nor the other node's stream reaches x.
    cluster.isolate(x);
    cluster.run_for(Duration::from_secs(1)).unwrap();
    let added = |cluster: &mut Cluster, near: u32, level: Level, element: &'static str| {
        run_near(cluster, near, move |host| async move {
            let session = Session::new();
            let sets = host.client.keyspace(SETS).with_level(level).with_session(session.clone());
            sets.set_add("k", element).await?;
            session.token().context("the session has no token")
        })
    };
    let by_log = added(&mut cluster, leader, Level::Strict, "by log");
    let by_stream = added(&mut cluster, y, Level::Causal, "by stream");
    for (token, element) in [(by_log.clone(), "by log"), (by_stream.clone(), "by stream")] {
        run_near(&mut cluster, x, move |host| {
            let token = token.clone();
            async move {
                let (key, element) = (b"k".to_vec().into(), element.as_bytes().to_vec().into());
                let remove = wire::SetRemove { key, element };
                let add = wire::SetAdd { key: remove.key.clone(), element: b"x".to_vec().into() };
                let at_x = |operation, sequence| wire::Command {
                    id: Some(new_id(&host, sequence)),
                    token: decoded(&token).0.into(),
                    ..command(SETS, Level::Eventual, operation)
                };
                let remove = Operation::SetRemove(remove);
                let refused = host.send(x, at_x(remove, 1)).await.unwrap_err();
                ensure!(refused.reason == Reason::ReplicaBehind, "{refused}");
                ensure!(!refused.may_have_applied(), "{refused}");
                let taken = host.send(x, at_x(Operation::SetAdd(add), 2)).await?;
                let receipt = taken.receipt.context("the reply has no receipt")?;
                ensure!(!receipt.covers_session, "{receipt:?}");
                Ok(())
            }
        });
    }
    for (token, element) in [(by_log, "by log"), (by_stream, "by stream")] {
        // From the region of x: the SDK retries at another node.
        run_near(&mut cluster, x, move |host| {
            let token = token.clone();
            async move {
                let sets = host.client.keyspace(SETS).with_level(Level::Eventual);
                let sets = sets.with_session(Session::from_token(&token)?);
                sets.set_remove("k", element).await?;
                Ok(())
            }
        });
    }
    cluster.heal();
    cluster.run_for(Duration::from_secs(6)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, |host| async move {
            for level in Level::ALL {
                let got = host.client.keyspace(SETS).with_level(level).members("k").await?;
                ensure!(got.value == ["x"], "{level}: {:?}", got.value);
            }
            Ok(())
        });
    }
}

/// Pitfall 24: an eventual read returns the node's current state immediately. It reports that this does not
/// cover its session, and adds no dependency to the session.
#[test]
fn an_eventual_read_reports_whether_it_covers_its_session_and_adds_no_dependency() {
    let mut cluster = cluster(76);
    let (x, y) = (3, 1);
    cluster.isolate(x);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let token = run_near(&mut cluster, x, move |host| async move {
        let session = Session::new();
        let near = host.client.keyspace(KEYSPACE).with_session(session.clone());
        near.with_level(Level::Causal).put(KEYS[0], "unheard").await?;
        session.token().context("the session has no token")
    });
    let before = token.clone();
    run_near(&mut cluster, y, move |host| {
        let token = before.clone();
        async move {
            let near = host.client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Full);
            let eventual = near.clone().with_level(Level::Eventual);
            let causal = near.with_level(Level::Causal);
            // A write of another client, accepted here.
            causal.put(KEYS[1], "theirs").await?;
            let session = Session::from_token(&token)?;
            let of_session = eventual.with_session(session.clone());
            for (key, expected) in [(KEYS[0], None), (KEYS[1], Some(&b"theirs"[..]))] {
                let sent = host.now();
                let got = of_session.get(key).await?;
                ensure!(host.now() - sent < ONE_WAY, "it took {:?}", host.now() - sent);
                let receipt = got.receipt.context("the reply has no receipt")?;
                ensure!(receipt.node == NodeId(y), "{receipt}");
                ensure!(!receipt.covers_session, "{key}: {receipt}");
                let got = got.value.map(|value| value.bytes);
                ensure!(got.as_deref() == expected, "{key}: {got:?}");
            }
            let after = session.token().context("the session has no token")?;
            let (before, after) = (decoded(&token).1, decoded(&after).1);
            ensure!(after.deps().seen == before.deps().seen, "{after:?}");
            // It may list fewer log entries, because every replica has them.
            let mut log = after.deps().log.iter();
            ensure!(log.all(|entry| before.deps().log.contains(entry)), "{after:?}");
            ensure!(after.own() == before.own(), "{after:?}");
            // A causal read would have added a dependency.
            let session = Session::new();
            causal.with_session(session.clone()).get(KEYS[1]).await?;
            let after = decoded(&session.token().context("the session has no token")?).1;
            ensure!(after.deps().seen.of(NodeId(y)) > before.deps().seen.of(NodeId(y)));
            // It would also wait for the missing write.
            let refused = get_at(&host, y, Level::Causal, KEYS[0], &decoded(&token).0).await;
            let refused = refused.map(drop).unwrap_err();
            ensure!(refused.reason == Reason::ReplicaBehind, "{refused}");
            Ok(())
        }
    });
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    run_near(&mut cluster, y, move |host| {
        let token = token.clone();
        async move {
            for level in Level::ALL {
                let session = Session::from_token(&token)?;
                let keyspace = host.client.keyspace(KEYSPACE).with_session(session);
                let keyspace = keyspace.with_level(level).with_receipt(ReceiptDetail::Full);
                let got = keyspace.get(KEYS[0]).await?;
                let receipt = got.receipt.context("the reply has no receipt")?;
                ensure!(receipt.covers_session, "{level}: {receipt}");
                ensure!(got.value.is_some_and(|value| &value.bytes[..] == b"unheard"), "{level}");
                let put = keyspace.put(KEYS[2], "next").await?;
                let receipt = put.receipt.context("the reply has no receipt")?;
                ensure!(receipt.covers_session, "{level}: {receipt}");
            }
            Ok(())
        }
    });
}

/// Pitfall 4: a log write depends on its session's earlier writes and reads. A session that reads it at a
/// node that lacks these dependencies makes no further read without them.
#[test]
fn a_session_that_reads_a_log_write_inherits_its_dependencies() {
    let mut cluster = cluster(77);
    let led: Vec<_> =
        KEYS.into_iter().map(|key| (key, leader_of(&mut cluster, KEYSPACE, key))).collect();
    // The log with the cause comes from X, the one with the effect from another leader.
    let (cause, x) = led[0];
    let (effect, leader) = led.into_iter().find(|(_, of)| *of != x).unwrap();
    let z = 6 - x - leader;
    cluster.partition(x, z);
    run_near(&mut cluster, x, move |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_session(Session::new());
        keyspace.clone().with_level(Level::Causal).put(cause, "a").await?;
        keyspace.with_level(Level::Strict).put(effect, "b").await?;
        Ok(())
    });
    run_near(&mut cluster, z, move |host| async move {
        // A client without dependencies sees the effect without the cause.
        let mut at = None;
        while at.is_none() {
            (at, _) = get_at(&host, z, Level::Eventual, effect, &[]).await?;
        }
        let (got, _) = get_at(&host, z, Level::Eventual, cause, &[]).await?;
        ensure!(got.is_none(), "the cause arrived too early for this test: {got:?}");
        // A causal read would itself wait for the cause.
        let (got, reply) = get_at(&host, z, Level::Sequential, effect, &[]).await?;
        ensure!(got.as_deref() == Some("b"), "{got:?}");
        // The same through a session's token, as another client would use it.
        let keyspace = host.client.keyspace(KEYSPACE).with_session(Session::new());
        let causal = keyspace.with_level(Level::Causal).with_receipt(ReceiptDetail::Full);
        let got = causal.clone().with_level(Level::Sequential).get(effect).await?;
        ensure!(got.receipt.is_some_and(|receipt| receipt.node == NodeId(z)));
        let there = get_at(&host, z, Level::Causal, cause, &reply.token);
        let (there, moved_on) = tokio::join!(there, causal.get(cause));
        match there {
            Ok((got, _)) => ensure!(got.as_deref() == Some("a"), "{got:?}"),
            Err(error) => ensure!(error.reason == Reason::ReplicaBehind, "{error}"),
        }
        let moved_on = moved_on?;
        let got = moved_on.value.map(|value| value.bytes);
        ensure!(got.as_deref() == Some(b"a"), "{got:?}, {:?}", moved_on.receipt);
        Ok(())
    });
}
