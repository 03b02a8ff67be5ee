//! An `Idempotency-Key` neither doubles nor drops a write.

use anyhow::{Result, ensure};
use latitude_client::wire::{self, ValueType, command::Operation};
use latitude_testbed::EU;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::raw::{self, Raw};
use latitude_tests::{Fixture, eventually};
use serde_json::json;

use super::{Api, single};

#[tokio::test(flavor = "multi_thread")]
async fn another_node_refuses_a_changed_batch_and_confirms_the_whole_one() -> Result<()> {
    let fixture = Fixture::start("http-retries", |builder| builder.without_wan()).await?;
    for name in ["orders", "balance"] {
        fixture.keyspace_of(name, 1, ValueType::Counter).await?;
    }
    let (first, second) = (Api::new(&fixture, 0, None)?, Api::new(&fixture, 1, None)?);
    for level in ["strict", "causal"] {
        let add = |keyspace: &str| json!({ "keyspace": keyspace, "key": level, "add": 1 });
        let (whole, key) = (["orders", "balance", "balance"].map(add), first.new_key().await?);
        let complete_at = async |api: &Api| {
            ensure!(api.batch(level, &whole, &key).await? == [200; 3]);
            for (keyspace, sum) in [("orders", 1), ("balance", 2)] {
                let entry =
                    second.json(&format!("GET /kv/{keyspace}/{level}?level={level}")).await?;
                ensure!(entry["value"] == sum, "{entry}");
            }
            Ok(())
        };
        eventually("the batch is complete", async || complete_at(&first).await).await?;
        // A local write is a retry if the request has the same writes to its row.
        let of_whole_rows = if level == "causal" { 200 } else { 422 };
        let reordered = ["balance", "balance", "orders"].map(add);
        for (changed, status) in
            [(&whole[1..], of_whole_rows), (&whole[2..], 422), (&reordered[..], of_whole_rows)]
        {
            let statuses = second.batch(level, changed, &key).await?;
            ensure!(statuses == vec![status; changed.len()], "{changed:?}: {statuses:?}");
        }
        complete_at(&second).await?;
    }
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_from_before_the_last_write_of_its_session_is_refused_in_that_row() -> Result<()> {
    let dir = RunDir::new("http-early")?;
    let (node, api) = single(&dir, &[]).await?;
    for level in ["causal", "eventual"] {
        for (keyspace, first, second, status) in [
            ("default", r#"{"put":"old"}"#, r#"{"put":"new"}"#, 422),
            ("default", r#"{"put":"old"}"#, r#"{"delete":true}"#, 422),
            ("set", r#"{"delete":true}"#, r#"{"insert":["milk"]}"#, 422),
            ("counter", r#"{"add":1}"#, r#"{"add":2}"#, 200),
        ] {
            let write = async |status, row: &str, body: &str, key: &str, session: &str| {
                let line = format!("POST /kv/{keyspace}/{level}-{row}?level={level} {body}");
                let headers = [("idempotency-key", key), ("latitude-session", session)];
                api.expect(status, &line, &headers[..2 - usize::from(session.is_empty())]).await
            };
            let early = [api.new_key().await?, api.new_key().await?];
            // The clock counts milliseconds.
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            let key = api.new_key().await?;
            let reply = write(200, "k", first, &key, "").await?;
            let session = reply.header("latitude-session");
            let refused = write(status, "k", second, &early[0], session).await?;
            ensure!(status == 200 || refused.json()["reason"] == "ID_BEHIND", "{refused:?}");
            write(200, &early[1], second, &early[1], session).await?;
            // A retry is older than the session too.
            write(200, "k", first, &key, session).await?;
            write(200, "k", second, &api.new_key().await?, session).await?;
        }
    }
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_more_writes_than_slots_completes() -> Result<()> {
    let dir = RunDir::new("http-shed")?;
    let (node, api) = single(&dir, &["--max-requests-in-flight", "64"]).await?;
    let adds = vec![json!({ "keyspace": "counter", "key": "k", "add": 1 }); 1024];
    let key = api.new_key().await?;
    for _ in 0..2 {
        ensure!(api.batch("strict", &adds, &key).await? == [200; 1024]);
        ensure!(api.json("GET /kv/counter/k").await?["value"] == 1024);
    }
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_resends_only_the_failed_writes_of_a_row_counts_each_once() -> Result<()> {
    let dir = RunDir::new("http-divided")?;
    let (node, api) = single(&dir, &["--max-requests-in-flight", "64"]).await?;
    let adds = vec![json!({ "keyspace": "counter", "key": "k", "add": 1 }); 1024];
    let key = api.new_key().await?;
    // The time is enough for some waves of the shed writes, but not for all.
    let line = format!("POST /batch?level=causal&timeout=100ms {}", json!({ "operations": adds }));
    let body = api.expect(200, &line, &[("idempotency-key", &key)]).await?.json();
    let results = body["results"].as_array().into_iter().flatten();
    let failed = results.filter(|result| result["status"] != 200).count();
    ensure!(failed == 0 || failed == 1024, "{failed} writes are to be resent");
    ensure!(api.batch("causal", &adds, &key).await? == [200; 1024]);
    ensure!(api.json("GET /kv/counter/k?level=eventual").await?["value"] == 1024);
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_put_wins_through_a_node_whose_clock_is_behind_the_replica() -> Result<()> {
    let fixture = Fixture::start("http-behind", |builder| builder.without_wan()).await?;
    fixture.cluster().node(0).restart_with(&["--clock-skew-ms", "150"], TIMEOUT).await?;
    fixture.live().await?;
    let request = wire::CreateKeyspaceRequest {
        name: "near".into(),
        place: vec![wire::RegionReplicas { region: EU.into(), replicas: 1 }],
        ..Default::default()
    };
    fixture.client(EU).admin().create_keyspace(request).await?;
    let (replica, gateway) = (Api::new(&fixture, 0, None)?, Api::new(&fixture, 1, None)?);
    let later_put_wins = async |row: &str, first: &Api, has_key: bool| {
        let line = |value| format!("PUT /kv/near/{row}?level=causal {value}");
        // In this time, the replica's clock passes all that it has told the gateway.
        tokio::time::sleep(std::time::Duration::from_millis(40)).await;
        first.json(&line("old")).await?;
        let key = gateway.new_key().await?;
        let headers = [("idempotency-key", key.as_str())];
        gateway.expect(200, &line("new"), &headers[..usize::from(has_key)]).await?;
        let read = replica.expect(200, &format!("GET /kv/near/{row}?level=eventual"), &[]).await?;
        ensure!(read.body == "new", "{row}: {read:?}");
        Ok(())
    };
    eventually("the gateway has measured the replica's clock", async || {
        let address = fixture.cluster().node(1).address().to_string();
        let status = fixture.client(EU).status_of(&address).await?;
        ensure!(status.nodes.iter().any(|peer| peer.clock_offset_ms >= 148), "{:?}", status.nodes);
        gateway.json("PUT /kv/near/first?level=causal v").await
    })
    .await?;
    for round in 0..5 {
        for (name, first) in [("replica", &replica), ("gateway", &gateway)] {
            for has_key in [true, false] {
                later_put_wins(&format!("{name}-{has_key}-{round}"), first, has_key).await?;
            }
        }
    }
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_write_with_a_used_key_is_refused_before_and_after_the_fold() -> Result<()> {
    let dir = RunDir::new("http-reused")?;
    let (node, api) = single(&dir, &[]).await?;
    for (keyspace, write, other) in [
        ("default", r#"{"put":"bike"}"#, r#"{"put":"tent"}"#),
        ("counter", r#"{"add":1}"#, r#"{"add":2}"#),
        ("set", r#"{"insert":["a"]}"#, r#"{"remove":["a"]}"#),
    ] {
        let key = api.new_key().await?;
        for _ in 0..2 {
            for (status, body) in [(200, write), (422, other)] {
                let line = format!("POST /kv/{keyspace}/k?level=causal {body}");
                api.expect(status, &line, &[("idempotency-key", &key)]).await?;
            }
            let read = format!("GET /kv/{keyspace}/k?level=strict");
            eventually("the write is folded", async || api.json(&read).await).await?;
        }
    }

    // An id without a tag, as from gRPC.
    let mut client = Raw::to(node.address())?.client();
    let birth = client.hello(wire::HelloRequest::default()).await?.into_inner().clock;
    let id =
        wire::OperationId { birth, client: vec![7; 16].into(), sequence: 1, answered_below: 1 };
    let insert = |element: &'static str| {
        Operation::Edit(wire::Edit {
            key: "raw".into(),
            add: vec!["x".into(), element.into()],
            ..Default::default()
        })
    };
    for (keyspace, write, other) in
        [("default", raw::put("raw", "a"), raw::put("raw", "b")), ("set", insert("a"), insert("b"))]
    {
        let command = |operation| wire::Command {
            id: Some(id.clone()),
            level: wire::Level::Causal as i32,
            ..raw::command(keyspace, operation)
        };
        client.execute(command(write.clone())).await?;
        let read = format!("GET /kv/{keyspace}/raw?level=strict");
        eventually("the write is folded", async || api.json(&read).await).await?;
        client.execute(command(write)).await?;
        let reused = client.execute(command(other)).await;
        ensure!(
            reused.is_err_and(|status| status.message().contains("has used its id")),
            "{keyspace}"
        );
    }
    node.stop().await?;
    dir.discard();
    Ok(())
}
