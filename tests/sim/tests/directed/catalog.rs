//! A node that does not know a keyspace looks it up at other nodes, and tries more than one.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use latitude_client::{Level, wire};
use latitude_consistency::Token;
use latitude_rpc::ToWire;
use latitude_sim::cluster::Crash;
use latitude_sim::{ClientHost, Cluster, Layout};
use latitude_types::{NodeId, RangeId, Reason};
use tokio::time::sleep;

const WITHIN: Duration = Duration::from_secs(60);
/// Shorter than the timeout of a lookup, and longer than a retry at the next node takes.
const KNOWN_WITHIN: Duration = Duration::from_millis(800);
/// The node without a replica of the meta range: of four nodes, the first three have one.
const ELSEWHERE: u32 = 4;

/// Four nodes in four regions. The last has no replica of the meta range.
fn cluster() -> Cluster {
    let regions = ["ap", "eu", "us", "sa"].map(String::from).to_vec();
    let mut cluster = Cluster::new(Layout { nodes: ELSEWHERE, regions, ..Layout::small(1) });
    cluster.init().unwrap();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    cluster
}

/// Creates keyspaces, and immediately reads each through the node that does not know it yet.
fn each_is_known_at_once(cluster: &mut Cluster) {
    let program = cluster.run_client(WITHIN, |mut host| async move {
        // The node that creates them learns of the others.
        host.restart_client(Some(1));
        let in_eu = |name: &str| wire::CreateKeyspaceRequest {
            name: name.into(),
            // Nodes that get a replica are notified immediately.
            place: vec![wire::RegionReplicas { region: "eu".into(), replicas: 1 }],
            ..wire::CreateKeyspaceRequest::default()
        };
        // With one more range to lead, the node in eu hands over the meta range. Another test covers lookups
        // during a transfer.
        host.client.admin().create_keyspace(in_eu("first")).await?;
        sleep(Duration::from_secs(5)).await;
        for at in 0..6 {
            let name = format!("new-{at}");
            host.client.admin().create_keyspace(in_eu(&name)).await?;
            let get = wire::Get { key: b"k".to_vec().into() };
            let command = wire::Command {
                keyspace: name.clone(),
                level: Level::Strict.to_wire(),
                timeout_ms: 5_000,
                operation: Some(wire::command::Operation::Get(get)),
                ..wire::Command::default()
            };
            let sent = host.now();
            host.send(ELSEWHERE, command).await.context(name)?;
            let took = host.now() - sent;
            ensure!(took < KNOWN_WITHIN, "it took {took:?}");
        }
        anyhow::Ok(())
    });
    program.unwrap().unwrap();
}

/// A lookup at only the first node of the meta range would time out after a second, and report that the
/// keyspace does not exist.
#[test]
fn a_keyspace_just_created_is_known_though_the_first_node_of_the_meta_range_is_down() {
    let mut cluster = cluster();
    cluster.crash(1, Crash::Killed);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    each_is_known_at_once(&mut cluster);
}

/// The first node replies, but does not know the keyspace either. Only a reply that is proved current counts.
#[test]
fn a_keyspace_just_created_is_known_though_the_first_node_of_the_meta_range_is_stale() {
    let mut cluster = cluster();
    for other in [2, 3] {
        cluster.partition(1, other);
    }
    cluster.run_for(Duration::from_secs(10)).unwrap();
    each_is_known_at_once(&mut cluster);
}

/// The node must not report that the keyspace does not exist, nor reply after the request's deadline.
#[test]
fn a_node_that_is_cut_off_denies_no_keyspace_and_answers_in_time() {
    let mut cluster = cluster();
    cluster.isolate(ELSEWHERE);
    let program = cluster.run_client(WITHIN, |mut host| async move {
        host.restart_client(Some(1));
        let request = wire::CreateKeyspaceRequest { name: "new".into(), ..Default::default() };
        host.client.admin().create_keyspace(request).await?;
        let get = wire::Get { key: b"k".to_vec().into() };
        let command = wire::Command {
            keyspace: "new".into(),
            timeout_ms: 300,
            operation: Some(wire::command::Operation::Get(get)),
            ..wire::Command::default()
        };
        let sent = host.now();
        let error = host.send(ELSEWHERE, command).await.err().context("it was served")?;
        let took = host.now() - sent;
        ensure!(error.reason == Reason::NoQuorum, "{error:?}");
        ensure!(error.message.contains("check whether it exists"), "{error:?}");
        // The deadline, and two round trips for the connection and the request.
        ensure!(took <= Duration::from_millis(300 + 2 * 80), "it took {took:?}");
        anyhow::Ok(())
    });
    program.unwrap().unwrap();
}

#[test]
fn only_a_node_with_a_quorum_reports_a_keyspace_as_unknown() {
    let mut cluster = Cluster::new(Layout::small(1));
    cluster.init().unwrap();
    cluster.isolate(3);
    cluster.run_for(Duration::from_secs(10)).unwrap();
    let program = cluster.run_client(WITHIN, |mut host| async move {
        host.restart_client(Some(1));
        let nodes = host.client.admin().nodes().await?;
        ensure!(nodes.len() == 3, "{nodes:?}");
        for node in nodes {
            let listed = host.client.origins_at(&node.address, "nowhere").await;
            let error = listed.err().context("it was listed")?;
            let reason = if node.node == 3 { Reason::NoQuorum } else { Reason::KeyspaceUnknown };
            ensure!(error.reason == reason, "n{}: {error:?}", node.node);
        }
        anyhow::Ok(())
    });
    program.unwrap().unwrap();
}

/// Sends a token with a node that is not in the cluster. Only the latest directory can prove that.
async fn a_made_up_node_is_refused(host: &ClientHost, at: u32) -> anyhow::Result<()> {
    let get = wire::Get { key: b"k".to_vec().into() };
    let command = wire::Command {
        level: Level::Sequential.to_wire(),
        timeout_ms: 5_000,
        operation: Some(wire::command::Operation::Get(get)),
        ..wire::Command::default()
    };
    let mut token = Token::decode(&host.send(at, command.clone()).await?.token)?;
    // The read of an absent key leaves the clock at zero, which would name no write.
    token.observe_own_write(NodeId(9), token.clock().next());
    let command = wire::Command { token: token.encode().into(), ..command };
    let error = host.send(at, command).await.err().context("the token was accepted")?;
    ensure!(error.reason == Reason::TokenInvalid, "{error:?}");
    Ok(())
}

#[test]
fn the_newest_directory_is_learnt_from_a_far_leader() {
    let far = Duration::from_millis(250);
    let mut cluster = Cluster::new(Layout { far: (far, far), ..Layout::three_regions(2) });
    cluster.init().unwrap();
    cluster.run_for(Duration::from_secs(10)).unwrap();
    let program = cluster.run_client(WITHIN, |host| async move {
        try_join_all([1, 2, 3].map(|node| a_made_up_node_is_refused(&host, node))).await
    });
    program.unwrap().unwrap();
}

#[test]
fn the_newest_directory_is_learnt_while_the_meta_range_changes_its_leader() {
    let mut cluster = Cluster::new(Layout::three_regions(3));
    cluster.init().unwrap();
    cluster.run_for(Duration::from_secs(10)).unwrap();
    let program = cluster.run_client(WITHIN, |host| async move {
        let transfers = async {
            for to in [2, 1, 3, 1] {
                sleep(Duration::from_secs(1)).await;
                host.client.admin().transfer_leader(RangeId::META, NodeId(to)).await?;
            }
            anyhow::Ok(())
        };
        let host = &host;
        let questions = (0..100).map(|at| async move {
            sleep(Duration::from_millis(50) * at).await;
            a_made_up_node_is_refused(host, 1).await
        });
        futures::try_join!(transfers, try_join_all(questions)).map(drop)
    });
    program.unwrap().unwrap();
}
