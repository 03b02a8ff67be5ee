//! A watch at one node, without the SDK's retries.

use anyhow::{Context, Result};
use futures::StreamExt;
use futures::stream::BoxStream;
use latitude_client::{Level, wire};
use latitude_rpc::ToWire;
use latitude_sim::workload::KEYSPACE;
use tokio::time::timeout;

use crate::common::WITHIN;
use crate::directed::script::Script;

/// A watch of the whole keyspace.
pub(crate) struct Watcher {
    frames: BoxStream<'static, latitude_client::Result<wire::WatchFrame>>,
    /// The request that resumes after the last frame.
    request: wire::WatchRequest,
    /// The events that were not taken yet, such as `k=v`, `k deleted`, `k expired`, `reset` or `k=v merged`.
    events: Vec<String>,
    pub(crate) caught_up: bool,
    pub(crate) is_stalled: bool,
    pub(crate) stalled: Vec<wire::Span>,
}

impl Watcher {
    /// Opens a watch, and waits until it reports later writes.
    pub(crate) async fn open(script: &Script, node: u32, level: Level) -> Result<Self> {
        let (keyspace, level) = (KEYSPACE.into(), level.to_wire());
        let request = wire::WatchRequest { keyspace, level, ..wire::WatchRequest::default() };
        let mut watcher = Self::resume(script, node, request).await?;
        watcher.until(|watcher| watcher.caught_up).await?;
        Ok(watcher)
    }

    pub(crate) async fn resume(
        script: &Script,
        node: u32,
        request: wire::WatchRequest,
    ) -> Result<Self> {
        let frames = script.host.watch(node, request.clone()).await?;
        let (events, stalled) = Default::default();
        Ok(Self { frames, request, events, caught_up: false, is_stalled: false, stalled })
    }

    /// The request that resumes the watch after its last frame.
    pub(crate) fn position(&self) -> wire::WatchRequest {
        self.request.clone()
    }

    /// Ends the watch. Returns the request that resumes it.
    pub(crate) fn close(self) -> wire::WatchRequest {
        self.request
    }

    /// Waits for one frame, which may be a heartbeat.
    pub(crate) async fn read_frame(&mut self) -> Result<()> {
        let frame = self.frames.next().await.context("the watch has ended")??;
        self.events.extend(frame.events.iter().map(describe));
        self.request.position = match frame.position_continues {
            true => [&self.request.position[..], &frame.position[..]].concat().into(),
            false => frame.position,
        };
        if !frame.token.is_empty() {
            self.request.token = frame.token;
        }
        (self.caught_up, self.is_stalled) = (frame.caught_up, !frame.stalled.is_empty());
        self.stalled = frame.stalled;
        Ok(())
    }

    /// Reads frames until the condition holds. Returns their events, after those of earlier frames.
    pub(crate) async fn until(&mut self, holds: impl Fn(&Self) -> bool) -> Result<Vec<String>> {
        let read = async {
            while !holds(self) {
                self.read_frame().await?;
            }
            anyhow::Ok(())
        };
        let read = timeout(WITHIN, read).await;
        read.with_context(|| format!("the watch timed out after {:?}", self.events))??;
        Ok(std::mem::take(&mut self.events))
    }

    /// Returns the events up to the frame with an event that begins with this text.
    pub(crate) async fn up_to(&mut self, last: &str) -> Result<Vec<String>> {
        self.until(|watcher| watcher.events.iter().any(|event| event.starts_with(last))).await
    }
}

fn describe(event: &wire::Event) -> String {
    let (key, merged) = (event.key.escape_ascii(), if event.merged { " merged" } else { "" });
    match event.kind() {
        wire::EventKind::Put => match event.typed.as_ref().and_then(|typed| typed.value.as_ref()) {
            Some(wire::typed_value::Value::Counter(sum)) => format!("{key}={sum}{merged}"),
            _ => format!("{key}={}{merged}", event.value.escape_ascii()),
        },
        wire::EventKind::Delete => format!("{key} deleted{merged}"),
        wire::EventKind::Expire => format!("{key} expired"),
        wire::EventKind::Reset => "reset".into(),
        wire::EventKind::Unspecified => panic!("an event without a kind: {event:?}"),
    }
}
