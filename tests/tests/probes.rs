//! The endpoints for probes and dashboards: liveness, readiness, and metrics.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Level, NodeId, RangeId, wire as v1};
use latitude_testbed::{EU, Node};
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::raw::{self, Raw, http};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// The files that name metrics.
const NAMING: [(&str, &str); 5] = [
    ("docs/operating/incidents.md", include_str!("../../docs/operating/incidents.md")),
    ("deploy/monitoring/grafana.json", include_str!("../../deploy/monitoring/grafana.json")),
    ("deploy/monitoring/alerts.yml", include_str!("../../deploy/monitoring/alerts.yml")),
    ("docs/operating/monitoring.md", include_str!("../../docs/operating/monitoring.md")),
    ("docs/reference/metrics.md", include_str!("../../docs/reference/metrics.md")),
];

/// The status of a service, from the standard health service.
async fn health(node: &Raw, service: &str) -> Result<ServingStatus, Code> {
    let request = HealthCheckRequest { service: service.to_owned() };
    let checked = HealthClient::new(node.channel()).check(request).await;
    checked.map(|reply| reply.into_inner().status()).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reports_liveness_readiness_and_documented_metrics() -> Result<()> {
    let dir = RunDir::new("probes")?;
    let start = |name: &str, flags: &[&str]| {
        Single::start(&dir.path().join(name), Single::free_address()?, flags)
    };
    let unused = Single::free_address()?.to_string();
    let outside = start("outside", &["--join", &unused])?;
    let mut node = Single::found(&dir.path().join("store"), Single::free_address()?, &[]).await?;
    node.serves().await?;
    it_is_ready(&node).await?;
    unknown_paths_are_refused(&node).await?;
    a_node_in_no_cluster_lives_and_is_not_ready(&outside).await?;
    outside.stop().await?;
    add_a_backup_and_a_consumer(&node).await?;
    let (name, max_size_bytes) = ("default".into(), Some(1 << 30));
    let limit =
        latitude_client::wire::AlterKeyspaceRequest { name, max_size_bytes, ..Default::default() };
    node.client().admin().alter_keyspace(limit).await?;
    let peer = start("peer", &["--join", &node.address().to_string()])?;
    documented_metrics_are_exported(&node).await?;
    metrics_come_in_the_accepted_format(&node).await?;
    peer.stop().await?;
    it_is_ready_in_a_cluster_that_is_not_healthy(&node).await?;
    it_stops_serving_at_sigterm(&mut node).await?;
    dir.discard();
    Ok(())
}

/// The value of a series without labels on each of these nodes.
async fn scrape(nodes: &[Node], series: &str) -> Result<Vec<u64>> {
    let value = async |node: &Node| {
        let (_, text) = http(node.address(), "/metrics").await?;
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
        value.with_context(|| format!("{} lacks {series}", node.name()))
    };
    try_join_all(nodes.iter().map(value)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrapes_of_17_nodes_share_one_survey_and_outlast_its_node() -> Result<()> {
    let fixture =
        Fixture::start("surveys", |builder| builder.nodes_in(&[EU; 17]).without_wan()).await?;
    let mut nodes = Vec::new();
    for (index, node) in fixture.cluster().nodes().iter().enumerate() {
        nodes.push((fixture.number(index).await?, node));
    }
    let all = fixture.cluster().nodes();
    let surveys = async || scrape(all, "latitude_health_surveys_total").await;
    eventually("only one node surveys", async || {
        let before = surveys().await?;
        // Longer than a node keeps a result for itself.
        sleep(Duration::from_millis(1_100)).await;
        ensure!(scrape(all, "latitude_healthy").await? == [1; 17]);
        let added = surveys().await?.iter().sum::<u64>() - before.iter().sum::<u64>();
        ensure!(added <= 1, "{added} surveys");
        Ok(())
    })
    .await?;

    nodes.sort_by_key(|(number, _)| *number);
    nodes[0].1.kill9().await?;
    eventually("the last node reports the failure", async || {
        ensure!(scrape(std::slice::from_ref(nodes[16].1), "latitude_healthy").await? == [0]);
        Ok(())
    })
    .await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_accepts_no_local_writes_is_not_ready_for_them() -> Result<()> {
    let dir = RunDir::new("probes-writes")?;
    for (why, floor) in [("disk", "100TiB"), ("sealed", "0")] {
        let flags = ["--free-space-floor", floor];
        let node = Single::start(&dir.path().join(why), Single::free_address()?, &flags)?;
        node.serves().await?;
        if why == "sealed" {
            let client = node.client();
            client.keyspace("default").with_level(Level::Causal).put("k", "v").await?;
            client.admin().seal(RangeId(2), NodeId(1), TIMEOUT).await?;
        }
        for path in ["/readyz?level=causal", "/readyz?level=eventual"] {
            let (status, body) = http(node.address(), path).await?;
            ensure!(status == 503 && body.contains(why), "{path}: {status}, {body}");
        }
        for (query, expected) in [("", 200), ("level=causal&writes=false", 200), ("writes=no", 400)]
        {
            let (status, body) = http(node.address(), &format!("/readyz?{query}")).await?;
            ensure!(status == expected, "{query}: {status}, {body}");
        }
        node.stop().await?;
    }
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrape_by_a_foreign_name_gets_all_metrics_but_no_key() -> Result<()> {
    let dir = RunDir::new("probes-names")?;
    let flags = ["--hot-rate", "10", "--load-window", "4s"];
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &flags)?;
    node.serves().await?;
    let keys = node.client().keyspace("default");
    let foreign = eventually("both scrapes have a hot key", async || {
        for _ in 0..40 {
            keys.get("s3cret").await?;
        }
        let own = http_by_name(&node, "localhost", "GET /metrics", "accept: */*").await?;
        let foreign = http_by_name(&node, "other.example", "GET /metrics", "accept: */*").await?;
        ensure!(own.contains("s3cret") && foreign.contains("hot_key_rate{keyspace=\"default\""));
        Ok(foreign)
    })
    .await?;
    ensure!(!foreign.contains("s3cret"), "the key is shown");
    ensure!(foreign.contains("\nlatitude_ready 1\n"), "{foreign}");
    node.stop().await?;
    dir.discard();
    Ok(())
}

/// Sends a request by HTTP/1.1, and returns the whole response.
async fn http_1_1(node: &Single, request: &str, header: &str) -> Result<String> {
    http_by_name(node, "a", request, header).await
}

async fn http_by_name(node: &Single, host: &str, request: &str, header: &str) -> Result<String> {
    let mut stream = tokio::net::TcpStream::connect(node.address()).await?;
    let head =
        format!("{request} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{header}\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

async fn metrics_come_in_the_accepted_format(node: &Single) -> Result<()> {
    let text = http_1_1(node, "GET /metrics", "accept: text/plain").await?;
    ensure!(text.contains("content-type: text/plain; version=0.0.4"), "{text}");
    ensure!(
        text.contains("# TYPE latitude_syncs_total counter") && !text.contains("# EOF"),
        "{text}"
    );
    Ok(())
}

async fn it_is_ready_in_a_cluster_that_is_not_healthy(node: &Single) -> Result<()> {
    let (at, raw) = (node.address(), Raw::to(node.address())?);
    eventually("the probe of the cluster fails", async || {
        let (status, body) = http(at, "/readyz?scope=cluster").await?;
        ensure!(status == 503 && body.contains("n2 is unreachable"), "{status}, {body}");
        Ok(())
    })
    .await?;
    ensure!(health(&raw, "cluster").await == Ok(ServingStatus::NotServing));
    ensure!(http(at, "/metrics").await?.1.contains("\nlatitude_healthy 0\n"));
    ensure!(http(at, "/readyz").await?.0 == 200);
    Ok(())
}

async fn it_stops_serving_at_sigterm(node: &mut Single) -> Result<()> {
    let mut client = HealthClient::new(Raw::to(node.address())?.channel());
    let mut changes = client.watch(HealthCheckRequest::default()).await?.into_inner();
    let mut next = async || anyhow::Ok(changes.message().await?.map(|change| change.status()));
    ensure!(next().await? == Some(ServingStatus::Serving));
    node.process().terminate()?;
    ensure!(next().await? == Some(ServingStatus::NotServing));
    ensure!(node.process().wait().await?.success());
    Ok(())
}

async fn it_is_ready(node: &Single) -> Result<()> {
    let (at, raw) = (node.address(), Raw::to(node.address())?);
    for path in ["/healthz", "/readyz", "/readyz?level=causal", "/readyz?scope=cluster"] {
        let (status, body) = http(at, path).await?;
        ensure!(status == 200, "{path}: {status}, {body}");
    }
    let (status, body) = http(at, "/readyz?level=absolute").await?;
    ensure!(status == 400 && body.contains("eventual"), "{status}, {body}");
    for service in ["", "latitude.v1.Latitude", "cluster"] {
        let health = health(&raw, service).await;
        ensure!(health == Ok(ServingStatus::Serving), "{service:?}: {health:?}");
    }
    let health = health(&raw, "latitude.v1.Longitude").await;
    ensure!(health == Err(Code::NotFound), "{health:?}");
    Ok(())
}

async fn unknown_paths_are_refused(node: &Single) -> Result<()> {
    for path in ["/", "/health", "/metrics/", "/latitude.v1.Latitude/Execute"] {
        let (status, body) = http(node.address(), path).await?;
        ensure!(status == 404 && body.contains("/readyz"), "{path}: {status}, {body}");
    }
    let call = "POST /latitude.v1.Admin/Status";
    let response = http_1_1(node, call, "content-type: application/grpc").await?;
    ensure!(response.starts_with("HTTP/1.1 505"), "{response}");
    let mut grpc = tonic::client::Grpc::new(Raw::to(node.address())?.channel());
    grpc.ready().await?;
    let path = "/latitude.v1.Longitude/Execute".parse()?;
    let codec = tonic_prost::ProstCodec::<v1::HelloRequest, v1::HelloReply>::default();
    let called = grpc.unary(tonic::Request::new(v1::HelloRequest::default()), path, codec).await;
    let code = called.map(drop).map_err(|status| status.code());
    ensure!(code == Err(Code::Unimplemented), "{code:?}");
    Ok(())
}

async fn a_node_in_no_cluster_lives_and_is_not_ready(node: &Single) -> Result<()> {
    let (status, body) =
        eventually("it listens", async || http(node.address(), "/healthz").await).await?;
    ensure!(status == 200, "{status}, {body}");
    // A node listens before it has opened its store and tried its join list.
    let (status, body) = eventually("it has looked for a cluster", async || {
        let (status, body) = http(node.address(), "/readyz").await?;
        ensure!(!body.contains("the node is starting"), "{status}, {body}");
        Ok((status, body))
    })
    .await?;
    ensure!(status == 503 && body.contains("belongs to no cluster"), "{status}, {body}");
    let health = health(&Raw::to(node.address())?, "").await;
    ensure!(health == Ok(ServingStatus::NotServing), "{health:?}");
    Ok(())
}

/// Their metrics exist only while they do.
async fn add_a_backup_and_a_consumer(node: &Single) -> Result<()> {
    let admin = node.client().admin();
    let keyspace_ids =
        admin.export_keyspaces().await?.iter().map(|keyspace| keyspace.keyspace_id).collect();
    admin
        .record_backup(v1::RecordBackupRequest {
            place: "b".into(),
            keyspace_ids,
            ..Default::default()
        })
        .await?;
    let consumer = node.client().keyspace("default").consumer("mail", "").until_idle();
    Box::pin(consumer.run(|_| async { Ok(()) }, std::future::pending())).await?;
    Ok(())
}

async fn documented_metrics_are_exported(node: &Single) -> Result<()> {
    let raw = Raw::to(node.address())?;
    raw.execute(raw::command("default", raw::put("k", "v"))).await?;
    let local = v1::Command {
        level: v1::Level::Causal as i32,
        ..raw::command("default", raw::put("k", "w"))
    };
    raw.execute(local).await?;
    let unnamed = v1::Command { level: 0, ..raw::command("default", raw::get("")) };
    raw.execute(unnamed).await.err().context("an empty key was accepted")?;
    let admin = node.client().admin();
    let range = admin.ranges("default").await?.pop().context("the keyspace has no range")?;
    admin.audit(RangeId(range.range_id), None).await?;
    let counted = eventually("it has measured its peer", async || {
        let (_, counted) = http(node.address(), "/metrics").await?;
        ensure!(counted.contains("latitude_round_trip_seconds{"), "{counted}");
        ensure!(counted.contains("latitude_consumer_lag_seconds{consumer=\"mail\"}"), "{counted}");
        Ok(counted)
    })
    .await?;
    let series: BTreeSet<_> = counted
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();
    let missing = |names: &str| -> Vec<String> {
        let names = names.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names =
            names.filter(|name| name.starts_with("latitude_") || name.starts_with("process_"));
        // A node without TLS has no certificates: tests/encryption.rs checks that metric.
        let names = names.filter(|name| !name.starts_with("latitude_certificate_"));
        // The metrics of the process exist only on Linux.
        let names = names.filter(|name| cfg!(target_os = "linux") || !name.starts_with("process_"));
        names.filter(|name| !series.contains(name)).map(str::to_owned).collect()
    };
    for (file, text) in NAMING {
        ensure!(text.contains("latitude_"), "{file} names no metric");
        let missing = missing(text);
        ensure!(
            missing.is_empty(),
            "{file} names metrics that the node does not export: {missing:?}"
        );
    }
    for duplicate in ["latitude_requests_total", "latitude_store_syncs"] {
        ensure!(!series.contains(duplicate), "{duplicate} repeats another metric");
    }
    for line in [
        "latitude_operations_total{operation=\"put\",level=\"strict\",result=\"ok\"} 1",
        "latitude_operations_total{operation=\"put\",level=\"causal\",result=\"ok\"} 1",
        "latitude_operation_seconds_count{operation=\"put\",level=\"causal\"} 1",
        "# TYPE latitude_syncs counter",
        "latitude_ready 1",
    ] {
        ensure!(counted.lines().any(|counted| counted == line), "{line} is not in {counted}");
    }
    Ok(())
}
