//! A node shows a client on a slow link that bytes are moving.

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use latitude_rpc::pb::v1;
use latitude_testbed::{Bandwidth, Link, LinkOptions};
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::raw::{self, Raw};
use latitude_tests::single::Single;
use tonic_prost::prost::Message;

use crate::calls::{Node, Watch, span};

/// It fits into one HTTP/2 frame, so only the socket shows the progress of its upload.
const VALUE_LEN: usize = 200_000;
const PART_LEN: usize = 32 << 10;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reports_a_slow_upload_and_sends_large_frames_in_parts_on_request() -> Result<()> {
    let dir = RunDir::new("progress")?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let link = Link::open(LinkOptions::to(node.address())).await?;
    link.forth().set_bandwidth(Bandwidth::kilobits(500));
    let client = Raw::to(link.address())?.client();

    let frames = exchange(&client, true, raw::put("k", vec![7; VALUE_LEN])).await?;
    ensure!(frames.iter().filter(|frame| frame.frames_read == 1).count() > 2, "{frames:?}");
    replies_come_in_parts(&client).await?;
    events_come_in_parts(&client).await?;
    drop((client, link));
    node.stop().await?;
    dir.discard();
    Ok(())
}

/// All frames of a stream with one command, which is sent once the node has opened the stream.
async fn exchange(
    client: &Node,
    report_progress: bool,
    operation: v1::command::Operation,
) -> Result<Vec<v1::ReplyFrame>> {
    let first = v1::CommandFrame { report_progress, ..Default::default() };
    let timeout_ms = TIMEOUT.as_millis() as u32;
    let command = v1::Command { timeout_ms, ..raw::command("default", operation) };
    let (sender, later) = futures::channel::mpsc::unbounded();
    let frames = client.clone().stream(stream::iter([first]).chain(later)).await?.into_inner();
    sender.unbounded_send(vec![command].into())?;
    drop(sender);
    Ok(frames.try_collect().await?)
}

async fn replies_come_in_parts(client: &Node) -> Result<()> {
    let whole = exchange(client, false, raw::get("k")).await?;
    ensure!(whole.len() == 1 && whole[0].frames_read == 0 && whole[0].encoded_len() > VALUE_LEN);

    let frames = exchange(client, true, raw::get("k")).await?;
    ensure!(frames.iter().all(|frame| frame.part.len() <= PART_LEN && frame.replies.is_empty()));
    ensure!(frames.iter().position(|frame| frame.last_part) == Some(frames.len() - 1));
    let joined: Vec<u8> = frames.into_iter().flat_map(|frame| frame.part).collect();
    ensure!(v1::ReplyFrame::decode(&joined[..])?.replies[0].result == whole[0].replies[0].result);
    Ok(())
}

async fn events_come_in_parts(client: &Node) -> Result<()> {
    let request = v1::WatchRequest { initial: true, report_progress: true, ..span("k", "l") };
    let mut watch = Watch::open(client, request).await?;
    let mut frame = watch.until(|frame| !frame.part.is_empty()).await?;
    let mut joined = frame.part.to_vec();
    while !frame.last_part {
        frame = watch.next().await?;
        ensure!((1..=PART_LEN).contains(&frame.part.len()));
        joined.extend(&frame.part);
    }
    let events = v1::WatchFrame::decode(&joined[..])?.events;
    ensure!(events.iter().any(|event| event.encoded_len() > VALUE_LEN));
    watch.until(|frame| frame.caught_up).await.context("the watch does not go on")?;
    Ok(())
}
