//! The rules for clients, checked against nodes whose replies the test writes.

mod delete_prefix;
mod fallbacks;
mod home;
mod later_writes;
mod load;
mod moments;
mod not_closed;
mod pins;
mod recovery;
mod search;
mod sessions;
mod superseded;
mod transactions;
mod watches;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use futures::stream::BoxStream;
use latitude_consistency::Token;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::latitude_server::{Latitude, LatitudeServer};
use latitude_types::{ClusterId, ClusterIdentity, NodeId, Timestamp};
use serde_json::json;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Adapter, Sdk, has, url};

const REGIONS: [&str; 2] = ["far", "near"];
const CLOCK: u64 = 1 << 50;
const SECOND: u64 = 1_000 << 22;

/// A command that a node has received.
struct Sent {
    region: &'static str,
    /// The two ends of its TCP connection.
    connection: [Option<SocketAddr>; 2],
    command: v1::Command,
    replies: UnboundedSender<Result<v1::ReplyFrame, Status>>,
    /// Stops the progress reports of the command's stream.
    is_paused: Arc<AtomicBool>,
}

impl Sent {
    fn reply(&self, clock: u64, token: impl Into<bytes::Bytes>, result: v1::reply::Result) {
        let (tag, token, result) = (self.command.tag, token.into(), Some(result));
        let reply = v1::Reply { tag, clock, token, result, receipt: None, moment: None };
        drop(self.replies.send(Ok(v1::ReplyFrame { replies: vec![reply], ..Default::default() })));
    }

    fn succeed(&self, token: &'static str) {
        let result = match self.command.operation {
            Some(Operation::Join(_)) => v1::reply::Result::Join(v1::JoinResult {}),
            _ => v1::reply::Result::Write(written()),
        };
        self.reply(CLOCK, token, result);
    }

    fn fail(&self, code: Code, reason: &str, outcome: v1::Outcome) {
        let (code, reason, outcome) = (code as i32, reason.into(), outcome as i32);
        let error = v1::Error { code, reason, outcome, ..Default::default() };
        self.reply(CLOCK, "", v1::reply::Result::Error(error));
    }

    fn id(&self) -> Result<v1::OperationId> {
        self.command.id.clone().context("a write has an id")
    }

    /// The part of the id that identifies the write.
    fn write(&self) -> Result<v1::OperationId> {
        Ok(v1::OperationId { answered_below: 0, ..self.id()? })
    }
}

fn written() -> v1::WriteResult {
    v1::WriteResult { version: Some(version()) }
}

fn version() -> v1::Version {
    v1::Version { time: CLOCK, writer: Some(v1::version::Writer::Node(1)), sequence: 0 }
}

fn new_token() -> Token {
    Token::new(ClusterIdentity { id: ClusterId([7; 16]), incarnation: 0 })
}

fn with_token(mut frame: v1::ReplyFrame, default: &bytes::Bytes) -> v1::ReplyFrame {
    for reply in &mut frame.replies {
        if reply.token.is_empty() && !matches!(reply.result, Some(v1::reply::Result::Error(_))) {
            reply.token = default.clone();
        }
    }
    frame
}

struct Node {
    /// It replaces an empty token in a success. The Rust SDK decodes tokens, and a real node always sends it one.
    default_token: bytes::Bytes,
    place: v1::NodeLocation,
    region: &'static str,
    all: Vec<v1::NodeLocation>,
    sent: UnboundedSender<Sent>,
    remote_delay: watch::Receiver<Duration>,
}

#[tonic::async_trait]
impl Latitude for Node {
    type StreamStream = BoxStream<'static, Result<v1::ReplyFrame, Status>>;
    type WatchStream = BoxStream<'static, Result<v1::WatchFrame, Status>>;

    async fn hello(
        &self,
        _: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloReply>, Status> {
        if self.region == "remote" {
            let delay = *self.remote_delay.borrow();
            sleep(delay).await;
        }
        Ok(Response::new(v1::HelloReply {
            cluster_id: vec![7; 16].into(),
            region: self.region.into(),
            clock: CLOCK,
            session_slots: 1023,
            feature_level: if self.region == "old" { 8 } else { 9 },
            node: self.place.node,
            ..Default::default()
        }))
    }

    async fn stream(
        &self,
        request: Request<Streaming<v1::CommandFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let connection = [request.local_addr(), request.remote_addr()];
        let (mut incoming, (replies, mut scripted)) =
            (request.into_inner(), unbounded_channel::<Result<_, Status>>());
        let (outgoing, mut ready) = unbounded_channel();
        let (region, sent) = (self.region, self.sent.clone());
        let (is_paused, token) = (Arc::new(AtomicBool::new(false)), self.default_token.clone());
        tokio::spawn(async move {
            // The count stays 0 until the client requests progress reports.
            let (mut frames_read, mut reports) = (0_u64, interval(Duration::from_millis(100)));
            loop {
                let reply: Result<v1::ReplyFrame, Status> = tokio::select! {
                    frame = incoming.message() => {
                        let Ok(Some(frame)) = frame else { return };
                        frames_read += u64::from(frame.report_progress || frames_read > 0);
                        for command in frame.commands {
                            let (replies, is_paused) = (replies.clone(), is_paused.clone());
                            drop(sent.send(Sent { region, connection, command, replies, is_paused }));
                        }
                        continue;
                    }
                    Some(reply) = scripted.recv() => reply.map(|frame| with_token(frame, &token)),
                    _ = reports.tick(), if frames_read > 0 && !is_paused.load(Ordering::Relaxed) => {
                        Ok(v1::ReplyFrame::default())
                    }
                };
                drop(outgoing.send(reply.map(|frame| v1::ReplyFrame { frames_read, ..frame })));
            }
        });
        Ok(Response::new(futures::stream::poll_fn(move |cx| ready.poll_recv(cx)).boxed()))
    }

    async fn execute(&self, _: Request<v1::Command>) -> Result<Response<v1::Reply>, Status> {
        Err(Status::unimplemented("clients use the stream"))
    }

    async fn batch(
        &self,
        _: Request<v1::BatchRequest>,
    ) -> Result<Response<v1::BatchReply>, Status> {
        Err(Status::unimplemented("clients use the stream"))
    }

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(watches::frames(&request.get_ref().keyspace)))
    }

    async fn locate(
        &self,
        _: Request<v1::LocateRequest>,
    ) -> Result<Response<v1::LocateReply>, Status> {
        let range = v1::RangeLocation {
            range_id: 2,
            epoch: 1,
            nodes: self.all.iter().rev().map(|place| place.node).collect(),
            leader: self.all.len() as u32,
            ..Default::default()
        };
        let (ranges, nodes) = (vec![range], self.all.clone());
        Ok(Response::new(v1::LocateReply { keyspace_id: 1, ranges, nodes, ..Default::default() }))
    }
}

/// A client, and the commands that its nodes receive.
struct Scene {
    sdk: Sdk,
    adapter: Adapter,
    sent: UnboundedReceiver<Sent>,
    /// How long a node in the region `remote` delays its reply to `Hello`.
    remote_delay: watch::Sender<Duration>,
    _nodes: JoinSet<Result<(), tonic::transport::Error>>,
}

impl Scene {
    async fn start(sdk: Sdk, fault: Option<&str>) -> Result<Self> {
        Self::with_nodes(sdk, fault, &REGIONS).await
    }

    async fn with_nodes(sdk: Sdk, fault: Option<&str>, regions: &[&'static str]) -> Result<Self> {
        let mut scene = Self::unconnected(sdk, fault, regions).await?;
        let connected = scene.adapter.call(json!({"op": "connect", "timeout": 60}));
        if sdk != Sdk::Rust {
            scene.next().await?.succeed("");
        }
        ensure!(connected.await?.is_null());
        Ok(scene)
    }

    /// Starts a node in each region. The last one is the leader. A node in the region `old` greets like 0.5.0.
    async fn unconnected(sdk: Sdk, fault: Option<&str>, regions: &[&'static str]) -> Result<Self> {
        let ((sender, sent), mut nodes) = (unbounded_channel(), JoinSet::new());
        let remote_delay = watch::Sender::new(Duration::from_millis(100));
        let (mut listeners, mut addresses, mut all) = (Vec::new(), Vec::new(), Vec::new());
        for (node, &region) in (1..).zip(regions) {
            let listener = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?;
            let address = listener.local_addr()?;
            listeners.push(listener);
            addresses.push(address);
            all.push(v1::NodeLocation {
                node,
                address: address.to_string(),
                region: region.into(),
                zone: String::new(),
            });
        }
        for ((incoming, &region), place) in listeners.into_iter().zip(regions).zip(all.clone()) {
            let node = LatitudeServer::new(Node {
                default_token: if sdk == Sdk::Rust {
                    new_token().encode().into()
                } else {
                    bytes::Bytes::new()
                },
                place,
                region,
                all: all.clone(),
                sent: sender.clone(),
                remote_delay: remote_delay.subscribe(),
            });
            nodes.spawn(Server::builder().add_service(node).serve_with_incoming(incoming));
        }
        let adapter = sdk.start(&format!("{}?region=near", url(&addresses)), fault).await?;
        Ok(Self { sdk, adapter, sent, remote_delay, _nodes: nodes })
    }

    async fn next(&mut self) -> Result<Sent> {
        let next = timeout(Duration::from_secs(30), self.sent.recv()).await;
        next.ok().flatten().context("the client sends a command")
    }

    fn put(
        &self,
        session: Option<&str>,
    ) -> impl Future<Output = Result<serde_json::Value>> + use<> {
        self.adapter.call(json!({"op": "put", "args": ["k", "v"], "session": session}))
    }
}

async fn a_write_keeps_its_id_at_every_node(mut scene: Scene) -> Result<()> {
    let put = scene.put(None);
    let first = scene.next().await?;
    ensure!(first.region == "near", "the client prefers its region");
    match scene.sdk {
        // It gives a node the whole remaining time, so that node's deadline is its own.
        Sdk::Rust => first.fail(Code::Unavailable, "UNREACHABLE", v1::Outcome::Unknown),
        _ => first.fail(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", v1::Outcome::Unknown),
    }
    let mut last = scene.next().await?;
    for failure in ["broken", "silent", "stopping"] {
        ensure!(last.write()? == first.write()?, "a retry has a new id");
        match failure {
            "broken" => drop(last.replies.send(Err(Status::unavailable("broken")))),
            "silent" => last.is_paused.store(true, Ordering::Relaxed),
            _ => last.fail(Code::Unavailable, "SHUTTING_DOWN", v1::Outcome::NotApplied),
        }
        let mut next = scene.next().await?;
        // A client that has just come may ask a node again.
        while failure == "stopping" && next.region == last.region {
            next.fail(Code::Unavailable, "SHUTTING_DOWN", v1::Outcome::NotApplied);
            next = scene.next().await?;
        }
        ensure!(next.region != last.region, "the client stays with a {failure} node");
        if failure == "silent" {
            // The Rust SDK would otherwise wait for this attempt when it returns to the node.
            drop(last.replies.send(Err(Status::unavailable("broken"))));
        }
        last = next;
    }
    ensure!(last.write()? == first.write()?, "a retry has a new id");
    last.fail(Code::PermissionDenied, "PERMISSION_DENIED", v1::Outcome::NotApplied);
    ensure!(put.await? == json!({"error": "PERMISSION_DENIED", "unknown": true}));
    Ok(())
}

async fn a_level_is_weakened_only_if_listed_and_known_not_applied(mut scene: Scene) -> Result<()> {
    let call = json!({"op": "put", "args": ["k", "v"], "level": "strict", "accept": ["causal"]});
    for (outcome, level) in
        [(v1::Outcome::NotApplied, v1::Level::Causal), (v1::Outcome::Unknown, v1::Level::Strict)]
    {
        let put = scene.adapter.call(call.clone());
        let first = scene.next().await?;
        first.fail(Code::Unavailable, "NO_QUORUM", outcome);
        let second = scene.next().await?;
        ensure!(second.command.level() == level);
        ensure!((second.write()? == first.write()?) == (level == v1::Level::Strict));
        second.succeed("");
        ensure!(has(&put.await?, &json!({"applied": true})));
    }
    Ok(())
}

async fn a_session_carries_its_token_and_its_clock(mut scene: Scene) -> Result<()> {
    let first_put = scene.put(None);
    let first = scene.next().await?;
    let second_put = scene.put(None);
    let second = scene.next().await?;
    let slots = [&first, &second].map(|of| (of.command.session_slot, of.command.slot_reset));
    ensure!(slots[0].0 > 0 && slots == [(slots[0].0, true), (slots[0].0, false)], "{slots:?}");
    ensure!(second.id()?.answered_below == first.id()?.sequence);
    second.reply(CLOCK + 3_600 * SECOND, "b", v1::reply::Result::Write(Default::default()));
    second_put.await?;
    first.succeed("ba");
    first_put.await?;
    let put = scene.adapter.call(json!({"op": "put", "args": ["k", "v"], "traceparent": "00-ab"}));
    let third = scene.next().await?;
    ensure!(third.command.token == "ba", "the token is dropped");
    ensure!(third.command.traceparent == "00-ab", "the traceparent is dropped");
    ensure!(
        third.id()?.birth > CLOCK + 3_600 * SECOND
            && third.id()?.answered_below == third.id()?.sequence
    );

    third.succeed("c");
    put.await?;

    // A session from a cookie first reads the clock, and never begins again.
    scene.adapter.call(json!({"op": "session", "session": "s", "args": ["Y29va2ll"]})).await?;
    let put = scene.put(Some("s"));
    let join = scene.next().await?;
    ensure!(
        matches!(join.command.operation, Some(Operation::Join(_)))
            && join.command.token == "cookie"
    );
    join.reply(CLOCK + 7_200 * SECOND, "joined", v1::reply::Result::Join(v1::JoinResult {}));
    let write = scene.next().await?;
    ensure!(write.command.token == "joined" && write.id()?.birth > CLOCK + 7_200 * SECOND);
    write.fail(Code::InvalidArgument, "TOKEN_FOREIGN", v1::Outcome::NotApplied);
    ensure!(put.await? == json!({"error": "TOKEN_FOREIGN", "unknown": false}));
    Ok(())
}

async fn the_rust_sdk_merges_tokens_itself(mut scene: Scene) -> Result<()> {
    let mut merged = new_token();
    let (empty, mut in_flight) = (merged.clone(), Vec::new());
    for node in [1, 2] {
        in_flight.push((node, scene.put(None), scene.next().await?));
    }
    for (node, put, sent) in in_flight {
        let mut token = empty.clone();
        token.observe_own_write(NodeId(node), Timestamp(CLOCK + u64::from(node)));
        merged.join(&token)?;
        sent.reply(CLOCK + 2, token.encode(), v1::reply::Result::Write(written()));
        put.await?;
    }
    let _put = scene.put(None);
    let third = scene.next().await?;
    ensure!(third.command.token == merged.encode(), "the token is dropped");
    ensure!(third.id()?.birth > CLOCK + 2 && third.id()?.answered_below == third.id()?.sequence);
    Ok(())
}

async fn a_forked_process_has_its_own_ids(mut scene: Scene) -> Result<()> {
    let mut clients = Vec::new();
    let add = json!({"op": "add", "args": ["k", 1]});
    let fork = |from_c: bool| json!({"op": "fork", "args": ["k", 1], "from_c": from_c});
    for call in [add.clone(), fork(false), fork(true), add] {
        let result = scene.adapter.call(call);
        let add = scene.next().await?;
        clients.push(add.id()?.client);
        add.succeed("");
        let result = result.await?;
        ensure!(result == 0 || result["applied"] == true, "{result}");
    }
    ensure!(
        clients[0] == clients[3] && !clients[1..3].contains(&clients[0]),
        "the processes share an id"
    );
    Ok(())
}

async fn large_messages_pass(mut scene: Scene) -> Result<()> {
    let put = scene.adapter.call(json!({"op": "put", "args": ["k", "v".repeat(100_000)]}));
    let sent = scene.next().await?;
    ensure!(
        matches!(&sent.command.operation, Some(Operation::Put(put)) if put.value.len() == 100_000)
    );
    sent.succeed("");
    put.await?;
    let get = scene.adapter.call(json!({"op": "get", "args": ["k"]}));
    let (value, version) = (Some(vec![b'v'; 5 << 20].into()), Some(version()));
    let found = v1::GetResult { value, version, ..Default::default() };
    scene.next().await?.reply(CLOCK, "", v1::reply::Result::Get(found));
    ensure!(get.await?["value"].as_str().map(str::len) == Some(5 << 20));
    Ok(())
}

async fn check(sdk: Sdk, fault: Option<&str>) -> Result<()> {
    if sdk.forks() {
        a_forked_process_has_its_own_ids(Scene::start(sdk, fault).await?).await?;
    }
    match Scene::start(sdk, fault).await? {
        scene if sdk == Sdk::Rust => the_rust_sdk_merges_tokens_itself(scene).await?,
        scene => a_session_carries_its_token_and_its_clock(scene).await?,
    }
    a_write_keeps_its_id_at_every_node(Scene::start(sdk, fault).await?).await?;
    a_level_is_weakened_only_if_listed_and_known_not_applied(Scene::start(sdk, fault).await?)
        .await?;
    let mut scene = Scene::start(sdk, fault).await?;
    not_closed::the_flag_reaches_the_caller(&mut scene).await?;
    pins::an_aggregate_keeps_its_pin(&mut scene).await?;
    superseded::the_flag_reaches_the_caller(&mut scene).await?;
    large_messages_pass(scene).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sdk_follows_the_rules() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for sdk in Sdk::ALL {
        check(sdk, None).await.with_context(|| format!("{sdk:?}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suite_finds_planted_faults() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let faults = [
        ("shared-id", "share an id"),
        ("drop-token", "token is dropped"),
        ("new-id", "has a new id"),
    ];
    for (fault, finding) in faults {
        let error = check(Sdk::PythonBlocking, Some(fault)).await.err().context(fault)?;
        ensure!(error.to_string().contains(finding), "{fault}: {error:#}");
    }
    Ok(())
}
