//! The cost of watches to a node: their number, clients that never read, and a shutdown.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Reason, wire as v1};
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::raw::{self, Raw};
use latitude_tests::single::Single;
use tokio::time::timeout;
use tonic::transport::Endpoint;

use crate::calls::{Node, Watch, ensure_refused, execute, metric, span};

const ROWS: usize = 16;

#[tokio::test(flavor = "multi_thread")]
async fn watches_are_limited_in_number_and_memory_and_end_when_the_node_stops() -> Result<()> {
    let dir = RunDir::new("watchers")?;
    // Unread replies get 16 MiB of it.
    let flags = ["--memory", "128MiB"];
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &flags)?;
    node.serves().await?;
    let client = Raw::to(node.address())?.client();
    a_connection_with_its_limit_of_watches_still_serves_commands(&node, &client).await?;
    a_slow_watch_leaves_the_shared_polls_and_loses_no_event(&node, &client).await?;
    clients_that_never_read_delay_no_other(&node, &client).await?;

    let watch = Watch::established(&client, span("a", "b")).await?;
    let (ended, stopped) = tokio::join!(watch.end(), node.stop());
    let ended = ended?;
    ensure!(ended.reason == Reason::ShuttingDown, "{ended:?}");
    stopped?;
    dir.discard();
    Ok(())
}

async fn a_connection_with_its_limit_of_watches_still_serves_commands(
    node: &Single,
    client: &Node,
) -> Result<()> {
    let mut watches =
        try_join_all((0..1024).map(|_| Watch::established(client, span("a", "b")))).await?;
    let one_more = Watch::open(client, span("a", "b")).await;
    ensure_refused("one more watch", one_more, Reason::TooManyRequests)?;
    ensure!(metric(node, "latitude_watches").await? == 1024);
    ensure!(metric(node, "latitude_requests_in_flight").await? == 0);

    execute(client, "default", raw::put("a", "v")).await?;
    for watch in &mut watches {
        watch.until(|frame| frame.events.iter().any(|event| event.key == "a")).await?;
    }
    let sent = async |merged: bool| {
        metric(node, &format!("latitude_watch_events_total{{merged=\"{merged}\"}}")).await
    };
    ensure!(sent(false).await? + sent(true).await? == 1024);
    drop(watches);
    eventually("the watches are closed", async || {
        ensure!(metric(node, "latitude_watches").await? == 0, "some are open");
        Ok(())
    })
    .await
}

/// Small windows leave the unread bytes in the node.
fn with_small_windows(node: &Single) -> Result<Endpoint> {
    Ok(Endpoint::from_shared(format!("http://{}", node.address()))?
        .initial_stream_window_size(1 << 10)
        .initial_connection_window_size(1 << 20))
}

async fn a_slow_watch_leaves_the_shared_polls_and_loses_no_event(
    node: &Single,
    client: &Node,
) -> Result<()> {
    let narrow = Node::new(with_small_windows(node)?.connect_lazy());
    let _first = Watch::established(client, span("s", "t")).await?;
    let mut slow = Watch::established(&narrow, span("s", "t")).await?;
    let mut fast = Watch::established(client, span("s", "t")).await?;
    let shared_before = metric(node, "latitude_watch_shared_events_total").await?;
    // Three watches keep 24 KiB of events.
    let keys: Vec<_> = (0..30).map(|number| format!("s{number}")).collect();
    for key in &keys {
        execute(client, "default", raw::put(key, vec![7; 2 << 10])).await?;
        fast.until(|frame| frame.events.iter().any(|event| event.key == *key)).await?;
    }
    ensure!(metric(node, "latitude_watch_shared_events_total").await? > shared_before);
    let mut received: Vec<String> = Vec::new();
    while received.last().is_none_or(|key| key != "s29") {
        received.extend(
            slow.next().await?.events.iter().map(|event| event.key.escape_ascii().to_string()),
        );
    }
    ensure!(received == keys, "{received:?}");
    Ok(())
}

async fn clients_that_never_read_delay_no_other(node: &Single, client: &Node) -> Result<()> {
    for row in 0..ROWS {
        execute(client, "default", raw::put(&format!("k{row}"), vec![7; 64 << 10])).await?;
    }
    let everything = v1::WatchRequest { initial: true, ..span("k", "l") };
    let endpoint = with_small_windows(node)?;
    let connections: Vec<_> = (0..4).map(|_| Node::new(endpoint.connect_lazy())).collect();
    let unread = connections.iter().cycle().take(1000).map(|connection| {
        eventually("a watch opens", async || Ok(Watch::open(connection, everything.clone()).await?))
    });
    let _unread = try_join_all(unread).await?;

    // One frame for each of them would take 250 MiB.
    let is_bounded = async {
        while !node.output()?.contains("closed connections that do not read their watches") {
            let unsent = metric(node, "latitude_unsent_bytes").await?;
            ensure!(unsent < 12 << 20, "{unsent} bytes are unsent");
            execute(client, "default", raw::get("k0")).await?;
        }
        Ok(())
    };
    timeout(TIMEOUT, is_bounded).await.context("no connection is closed")??;

    let (mut request, mut keys) = (everything.clone(), BTreeSet::new());
    eventually("a client that reads gets the content", async || {
        let mut watch = Watch::open(client, request.clone()).await?;
        while keys.len() < ROWS {
            keys.extend(watch.next().await?.events.into_iter().map(|event| event.key));
            request.position = watch.position.clone().into();
        }
        Ok(())
    })
    .await
}
