//! The limits of a node that relays connections between two others.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::channel::mpsc::{UnboundedSender, unbounded};
use latitude_client::{Client, Tls, wire};
use latitude_rpc::net::{self, Net, Tcp};
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_rpc::pb::peer::{Chunk, Greeting, IdentifyReply, IdentifyRequest};
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_testbed::{Certs, Node, RoundTrips};
use latitude_tests::fixture::{TIMEOUT, binary};
use latitude_tests::{Fixture, eventually, raw};
use latitude_types::NodeId;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

const FLAGS: [&str; 4] = ["--memory", "256MiB", "--detours", "any"];
/// The time limit for the relay to close a tunnel. The target itself closes a silent connection only later.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

fn peer(net: impl Net, node: &Node) -> PeerClient<Channel> {
    let channel = net::channel(Arc::new(net), &node.address().to_string(), TIMEOUT);
    PeerClient::new(channel.expect("a socket address is valid"))
}

async fn identify(net: impl Net, node: &Node) -> Result<IdentifyReply> {
    Ok(peer(net, node).identify(IdentifyRequest::default()).await?.into_inner())
}

/// A tunnel that the test opens in the name of a node.
struct Tunnel {
    requests: UnboundedSender<Chunk>,
    replies: Streaming<Chunk>,
}

impl Tunnel {
    async fn open(
        mut client: PeerClient<Channel>,
        from: &IdentifyReply,
        relay: u32,
        to_node: u32,
    ) -> Result<Self, Code> {
        let greeting = Greeting {
            cluster_id: from.cluster_id.clone(),
            cluster_incarnation: 1,
            node: from.node,
            store_id: from.store_id.clone(),
            to_node: relay,
            feature_level: 10,
            ..Greeting::default()
        };
        let (requests, unsent) = unbounded();
        let first = Chunk { greeting: Some(greeting), to_node, ..Chunk::default() };
        requests.unbounded_send(first).expect("the receiver is alive");
        let response = client.tunnel(unsent).await.map_err(|status| status.code())?;
        Ok(Self { requests, replies: response.into_inner() })
    }

    /// Waits until the relay has closed the tunnel. A target that closes it causes no error.
    async fn closed(mut self) -> Result<()> {
        let next = timeout(CLOSE_TIMEOUT, self.replies.message()).await?;
        ensure!(next.is_err(), "{next:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_serves_only_members_within_its_budget_and_their_placements() -> Result<()> {
    let fixture = Fixture::start("relay-limits", |builder| {
        builder.nodes_in(&["eu", "us", "ap", "ap"]).without_wan().flags(FLAGS)
    })
    .await?;
    let nodes = fixture.cluster().nodes();
    let (eu, us) = (identify(Tcp, &nodes[0]).await?, identify(Tcp, &nodes[1]).await?);
    let (ap, relay) = (identify(Tcp, &nodes[2]).await?, identify(Tcp, &nodes[3]).await?);
    let open = async |from: &IdentifyReply, to: u32| {
        Tunnel::open(peer(Tcp, &nodes[3]), from, relay.node, to).await
    };
    let opened = async |from: &IdentifyReply, to: u32| {
        eventually("the tunnel opens", async || open(from, to).await.map_err(anyhow::Error::msg))
            .await
    };
    let refused = async |from: &IdentifyReply, to: u32, code: Code| {
        eventually("the tunnel is refused", async || {
            let refusal = open(from, to).await.err();
            ensure!(refusal == Some(code), "n{} to n{to}: {refusal:?}, not {code:?}", from.node);
            Ok(())
        })
        .await
    };

    let forth = opened(&eu, us.node).await?;
    for to in [99, relay.node, eu.node] {
        refused(&eu, to, Code::NotFound).await?;
    }
    refused(&IdentifyReply { node: 99, ..eu.clone() }, us.node, Code::Unavailable).await?;
    refused(&IdentifyReply { node: ap.node, ..eu.clone() }, us.node, Code::PermissionDenied)
        .await?;

    // A full relay still completes its directions. A caller that leaves frees one.
    let (back, third) = (opened(&us, eu.node).await?, opened(&eu, ap.node).await?);
    let fourth = opened(&us, ap.node).await?;
    refused(&ap, eu.node, Code::ResourceExhausted).await?;
    let greedy = opened(&eu, us.node).await?;
    drop((third, fourth));
    opened(&ap, eu.node).await?;

    greedy.requests.unbounded_send(Chunk { data: vec![0; 65_537].into(), ..Chunk::default() })?;
    greedy.closed().await.context("beyond the window")?;

    let admin = fixture.client("eu").admin();
    let voter_in = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    let west = wire::CreateKeyspaceRequest {
        name: "west".into(),
        place: vec![voter_in("eu")],
        learners: vec![voter_in("us")],
        ..Default::default()
    };
    admin.create_keyspace(west).await?;
    tokio::try_join!(forth.closed(), back.closed()).context("after a placement")?;
    refused(&eu, us.node, Code::FailedPrecondition).await?;

    let orphan = opened(&ap, eu.node).await?;
    nodes[2].kill9().await?;
    eventually("the node is forgotten", async || {
        Ok(admin.set_node(NodeId(ap.node), wire::NodeState::Gone).await?)
    })
    .await?;
    orphan.closed().await.context("after its caller has left the cluster")?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_relay_carries_megabytes_inside_tls_but_nothing_for_a_client() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let certs = Certs::make(&binary()?, dir.path(), &[]).await?;
    let fixture = Fixture::start("relay-tls", |builder| {
        builder.wan(RoundTrips::default()).certs(&certs).flags(FLAGS)
    })
    .await?;
    let nodes = fixture.cluster().nodes();
    let root = Tls::client(certs.authority(), Some(certs.client("root")))?;
    let seeds = [nodes[0].address().to_string()];
    let client = Client::builder()
        .seeds(seeds)
        .region("eu")
        .timeout(TIMEOUT)
        .net(Arc::new(root.clone()))
        .build();
    let far = wire::CreateKeyspaceRequest {
        name: "far".into(),
        place: vec![wire::RegionReplicas { region: "us".into(), replicas: 1 }],
        value_len_max: 4 << 20,
        ..Default::default()
    };
    client.admin().create_keyspace(far).await?;

    // The only replica is behind the cut. The value exceeds the largest window, and does not compress.
    fixture.cluster().wan().context("no WAN")?.partition(&["eu"], &["us"]);
    let hash = |index: u32| xxhash_rust::xxh3::xxh3_128(&index.to_le_bytes()).to_le_bytes();
    let value: Vec<u8> = (0..3 << 16).flat_map(hash).collect();
    let channel = net::channel(Arc::new(root.clone()), &nodes[0].address().to_string(), TIMEOUT)?;
    let execute = async |command: wire::Command| {
        eventually("eu forwards the command", async || {
            Ok(LatitudeClient::new(channel.clone()).execute(command.clone()).await?.into_inner())
        })
        .await
    };
    execute(raw::command("far", raw::put("key", value.clone()))).await?;
    let read = execute(raw::command("far", raw::get("key"))).await?;
    let Some(wire::reply::Result::Get(found)) = read.result else { anyhow::bail!("{read:?}") };
    ensure!(found.value.as_deref() == Some(&value[..]), "the value has changed");

    let own = (certs.dir().join("node.crt"), certs.dir().join("node.key"));
    let member = Tls::client(certs.authority(), Some(own))?;
    let eu = identify(member.clone(), &nodes[0]).await?;
    let us = identify(member.clone(), &nodes[1]).await?.node;
    let relay = identify(member.clone(), &nodes[2]).await?.node;
    let open = async |tls: &Tls| Tunnel::open(peer(tls.clone(), &nodes[2]), &eu, relay, us).await;
    assert_eq!(open(&root).await.err(), Some(Code::PermissionDenied));

    let tunnel =
        eventually("the tunnel opens", async || open(&member).await.map_err(anyhow::Error::msg))
            .await?;
    tokio::select! {
        closed = tunnel.closed() => closed.context("at a stopping relay")?,
        Err(error) = nodes[2].terminate(TIMEOUT) => return Err(error),
    }
    fixture.passed();
    Ok(())
}
