//! A node that knows that a range has no quorum rejects requests or falls back immediately. Other nodes do
//! not.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, RangeId, Reason, wire};
use latitude_node::Limits;
use latitude_rpc::ToWire;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{ClientHost, Cluster, Layout};
use tokio::time::sleep;

use crate::common::{WITHIN, run_near};
use crate::local::helpers::{KEYS, cluster, cluster_of, command, leader_of, others, put};

const AT_ONCE: Duration = Duration::from_millis(100);
/// Long enough to detect an unreachable node.
const DETECTED: Duration = Duration::from_millis(2500);
const DEFAULT: &str = "default";

/// Three near nodes with Raft timeouts for a wide area. Raft alone notices a lost quorum only after 3.5 s.
fn layout(seed: u64) -> Layout {
    let (near, far) = (Duration::from_millis(1), Duration::from_millis(125));
    let regions = vec!["eu".into(); 2];
    Layout { regions, near: (near, near), far: (far, far), ..Layout::small(seed) }
}

fn founded(layout: Layout) -> Cluster {
    let mut cluster = Cluster::new(layout);
    cluster.init().unwrap();
    cluster.run_for(Duration::from_secs(8)).unwrap();
    cluster
}

fn get(key: &'static str) -> Operation {
    Operation::Get(wire::Get { key: key.into() })
}

/// Sends a command, and fails if its reply takes longer than [`AT_ONCE`].
async fn send_timed(
    host: &ClientHost,
    node: u32,
    command: wire::Command,
) -> Result<latitude_client::Result<wire::Reply>> {
    let sent = host.now();
    let reply = host.send(node, command.clone()).await;
    let took = host.now() - sent;
    ensure!(took <= AT_ONCE, "n{node} took {took:?} for {command:?}: {reply:?}");
    Ok(reply)
}

fn level_given(reply: &wire::Reply) -> Option<wire::Level> {
    reply.receipt.as_ref().map(wire::Receipt::level_given)
}

/// Sends each kind of request to a node without a quorum.
async fn check_answers(host: &ClientHost, node: u32, no_forward: bool) -> Result<()> {
    let at = |level, operation| wire::Command { no_forward, ..command(DEFAULT, level, operation) };
    let or_causal = |command| {
        let accept = vec![Level::Causal.to_wire()];
        wire::Command { accept, ..command }
    };
    for operation in [put("refused", "v"), get("k")] {
        let reply = send_timed(host, node, at(Level::Strict, operation)).await?;
        let error = reply.err().context("served without a quorum")?;
        ensure!(error.reason == Reason::NoQuorum && !error.may_have_applied(), "{error:?}");
        ensure!(error.missing_quorum.is_some(), "{error:?}");
    }
    let written = send_timed(host, node, or_causal(at(Level::Strict, put("k", "v")))).await??;
    ensure!(level_given(&written) == Some(wire::Level::Causal), "{written:?}");

    // Without a session the result may be stale.
    let read = send_timed(host, node, at(Level::Sequential, get("k"))).await??;
    ensure!(level_given(&read) == Some(wire::Level::Sequential), "{read:?}");

    // The session must see its write, which cannot be folded.
    for level in [Level::Strict, Level::Sequential] {
        let in_session = wire::Command { token: written.token.clone(), ..at(level, get("k")) };
        let refused = send_timed(host, node, in_session.clone()).await?;
        ensure!(refused.is_err(), "{level}: {refused:?}");
        let read = send_timed(host, node, or_causal(in_session)).await??;
        ensure!(level_given(&read) == Some(wire::Level::Causal), "{read:?}");
        let Some(wire::reply::Result::Get(got)) = read.result else { anyhow::bail!("not a get") };
        ensure!(got.value.is_some_and(|value| value == "v"));
    }

    let bounded = wire::Command { max_staleness_ms: Some(20), ..at(Level::Causal, get("k")) };
    let reply = send_timed(host, node, wire::Command { no_forward: true, ..bounded }).await?;
    let error = reply.err().context("nothing proves the bound")?;
    ensure!(error.reason == Reason::StalenessUnproved, "{error:?}");
    Ok(())
}

#[test]
fn a_former_leader_and_a_follower_refuse_and_fall_back_at_once() {
    let mut cluster = founded(layout(71));
    (1..=3).for_each(|node| cluster.isolate(node));
    // Before the leader's lease ends, and after.
    for _ in 0..2 {
        cluster.run_for(DETECTED).unwrap();
        run_near(&mut cluster, 1, |host| async move {
            for node in 1..=3 {
                check_answers(&host, node, true).await?;
                check_answers(&host, node, false).await?;
            }
            Ok(())
        });
    }
    cluster.heal();
    cluster.run_for(Duration::from_secs(15)).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        let strict = host.client.keyspace(DEFAULT).with_level(Level::Strict);
        ensure!(strict.get("refused").await?.value.is_none(), "a refused put was applied");
        ensure!(strict.get("k").await?.value.is_some(), "the causal put is folded");
        Ok(())
    });
}

/// The follower still reaches the leader, which reports the nodes that are unreachable.
#[test]
fn two_of_five_voters_refuse_and_fall_back_at_once() {
    let mut cluster = cluster_of(Layout { nodes: 5, ..Layout::three_regions(72) });
    let leader = leader_of(&mut cluster, KEYSPACE, KEYS[0]);
    let minority = [leader, leader % 5 + 1];
    (1..=5).filter(|node| !minority.contains(node)).for_each(|node| cluster.isolate(node));
    cluster.run_for(DETECTED).unwrap();
    for node in minority {
        run_near(&mut cluster, node, |host| async move {
            let strict = command(KEYSPACE, Level::Strict, put(KEYS[0], "v"));
            let error = send_timed(&host, node, strict).await?.err().context("it was served")?;
            ensure!(error.reason == Reason::NoQuorum && !error.may_have_applied(), "{error:?}");
            Ok(())
        });
    }
}

#[test]
fn the_sdk_falls_back_at_once_near_a_former_leader_and_near_a_follower() {
    for (near_leader, crash) in [(true, Crash::Killed), (false, Crash::PowerLost)] {
        let mut cluster = cluster(73);
        let leader = leader_of(&mut cluster, KEYSPACE, KEYS[0]);
        let near = if near_leader { leader } else { others(leader)[0] };
        others(near).into_iter().for_each(|node| cluster.crash(node, crash));
        cluster.run_for(DETECTED).unwrap();
        run_near(&mut cluster, near, |mut host| async move {
            host.restart_client(Some(near - 1));
            let keyspace = host.client.keyspace(KEYSPACE);
            // Connects, and locates the range.
            keyspace.clone().with_level(Level::Eventual).get(KEYS[0]).await?;
            let strict = keyspace.with_level(Level::Strict).with_accept([Level::Causal]);
            let began = host.now();
            let put = strict.put(KEYS[0], "v").await?.receipt;
            let written = host.now();
            let get = strict.get(KEYS[0]).await?.receipt;
            for (receipt, took) in [(put, written - began), (get, host.now() - written)] {
                let receipt = receipt.context("the reply has no receipt")?;
                ensure!(receipt.level_given == Some(Level::Causal), "{receipt}");
                ensure!(receipt.fallback.as_deref() == Some("NO_QUORUM"), "{receipt}");
                ensure!(took <= AT_ONCE, "it took {took:?}: {receipt}");
            }
            Ok(())
        });
    }
}

#[test]
fn a_quiet_range_a_transfer_an_election_and_a_restart_are_no_lost_quorum() {
    let limits = Limits { leaders_kept_awake: 0, kept_log_percent: 0, ..Limits::default() };
    let mut cluster = founded(Layout { limits, ..layout(74) });
    let first = leader_of(&mut cluster, DEFAULT, "k");
    // The range becomes quiet, for longer than a lease.
    cluster.run_for(Duration::from_secs(12)).unwrap();

    let is_over = Rc::new(Cell::new(false));
    let clients = [1, 2, 3].map(|node| {
        let is_over = Rc::clone(&is_over);
        cluster.start_client(WITHIN, move |host| async move {
            let accepting = host.client.keyspace(DEFAULT).with_level(Level::Strict);
            let accepting = accepting.with_accept([Level::Causal]);
            let mut served = 0;
            while !is_over.get() {
                for operation in [put("k", "v"), get("k")] {
                    let strict = command(DEFAULT, Level::Strict, operation);
                    let strict = wire::Command { no_forward: false, timeout_ms: 20_000, ..strict };
                    match host.send(node, strict).await {
                        Ok(_) => served += 1,
                        // Only the node that is killed may fail.
                        Err(error) => {
                            ensure!(node == first && error.reason != Reason::NoQuorum, "{error}");
                        }
                    }
                }
                let receipt =
                    accepting.put("k", "v").await?.receipt.context("the reply has no receipt")?;
                ensure!(receipt.level_given == Some(Level::Strict), "{receipt}");
                sleep(Duration::from_millis(50)).await;
            }
            anyhow::Ok(served)
        })
    });
    for to in [others(first)[0], first] {
        cluster.run_for(Duration::from_secs(2)).unwrap();
        run_near(&mut cluster, 1, |host| async move {
            let admin = host.client.admin();
            let range = admin.ranges(DEFAULT).await?[0].range_id;
            Ok(admin.transfer_leader(RangeId(range), NodeId(to)).await?)
        });
    }
    cluster.run_for(Duration::from_secs(1)).unwrap();
    cluster.crash(first, Crash::Killed);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    cluster.restart(first);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    is_over.set(true);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for client in clients {
        let served = client.take().expect("the client has finished").unwrap();
        assert!(served > 50, "{served}");
    }
}

/// The request for the origin's watermark is lost with the connection, and must be sent again.
#[test]
fn a_read_with_a_staleness_bound_does_not_wait_for_a_lost_message() {
    let mut cluster = founded(layout(75));
    let reader = others(leader_of(&mut cluster, DEFAULT, "k"))[0];
    for origin in others(reader) {
        let [at, peer]: [Arc<str>; 2] = [reader, origin].map(|node| format!("node-{node}").into());
        cluster.reset_hosts(&at, &peer);
        run_near(&mut cluster, 1, |host| async move {
            let causal = command(DEFAULT, Level::Causal, get("k"));
            let sent = host.now();
            host.send(reader, wire::Command { max_staleness_ms: Some(20), ..causal }).await?;
            let took = host.now() - sent;
            ensure!(took < Duration::from_millis(250), "it took {took:?}");
            Ok(())
        });
        cluster.run_for(Duration::from_secs(2)).unwrap();
    }
}
