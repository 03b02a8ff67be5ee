//! Session slots and `Join`, on a real node.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, stream};
use latitude_consistency::Token;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_tests::fixture::RunDir;
use latitude_tests::single::Single;
use tonic::transport::Channel;

fn put(tag: u64, session_slot: u32) -> v1::Command {
    let put = v1::Put { key: tag.to_string().into(), ..Default::default() };
    let level = if tag.is_multiple_of(2) { v1::Level::Strict } else { v1::Level::Causal } as i32;
    let operation = Some(Operation::Put(put));
    v1::Command { tag, session_slot, level, operation, ..Default::default() }
}

fn join(tokens: Vec<Bytes>) -> v1::Command {
    v1::Command { operation: Some(Operation::Join(v1::Join { tokens })), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_merges_the_tokens_of_a_slot_and_of_a_join() -> Result<()> {
    let dir = RunDir::new("sdk-slots")?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let channel = Channel::from_shared(format!("http://{}", node.address()))?.connect().await?;
    let mut client = LatitudeClient::new(channel);
    let first = async || Ok(client.clone().execute(put(1, 0)).await?.into_inner().token);
    let local = latitude_tests::eventually("the node accepts local writes", first).await?;
    let logged = client.execute(put(2, 0)).await?.into_inner().token;

    let joined = client.execute(join(vec![local.clone(), logged.clone()])).await?.into_inner();
    let (local, logged, both) =
        (Token::decode(&local)?, Token::decode(&logged)?, Token::decode(&joined.token)?);
    ensure!(both.own() == local.own() && both.session_ts() == logged.session_ts());
    ensure!(both.own() != logged.own() && joined.clock >= both.clock().0);
    for (tokens, message) in [(vec![joined.token; 17], "more than 16"), (vec!["x".into()], "token")]
    {
        let status = client.execute(join(tokens)).await.err().context("the join is refused")?;
        ensure!(status.message().contains(message), "{status}");
    }

    let commands = (1..=100).map(|tag| put(tag, 5)).chain([put(101, 1024)]).collect();
    let frames = stream::iter([v1::CommandFrame { commands, report_progress: false }])
        .chain(stream::pending());
    let (mut incoming, mut replies) = (client.stream(frames).await?.into_inner(), Vec::new());
    while replies.len() < 101 {
        replies.extend(incoming.message().await?.context("the stream is open")?.replies);
    }
    let (refused, served): (Vec<_>, Vec<_>) = replies.iter().partition(|reply| reply.tag == 101);
    ensure!(
        matches!(&refused[0].result, Some(v1::reply::Result::Error(of)) if of.reason == "ARGUMENT_INVALID")
    );
    for pair in served.windows(2) {
        let (mut merged, later) = (Token::decode(&pair[0].token)?, Token::decode(&pair[1].token)?);
        merged.join(&later)?;
        ensure!(merged.own() == later.own() && merged.session_ts() == later.session_ts());
    }
    drop(incoming);
    node.stop().await?;
    dir.discard();
    Ok(())
}
