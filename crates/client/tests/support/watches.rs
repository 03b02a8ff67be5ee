//! Watch calls in the fake cluster. The test writes their frames.

use std::time::Duration;

use latitude_client::Error;
use latitude_rpc::pb::v1;
use latitude_rpc::status_from_error;
use tokio::sync::mpsc;
use tonic::Status;

/// A watch call that a node has accepted. Dropping it ends the stream.
pub(crate) struct WatchCall {
    pub(crate) node: u32,
    pub(crate) request: v1::WatchRequest,
    pub(super) frames: mpsc::Sender<Result<v1::WatchFrame, Status>>,
}

impl WatchCall {
    /// Returns false if the client has closed the call.
    pub(crate) async fn send(&self, frame: v1::WatchFrame) -> bool {
        self.frames.send(Ok(frame)).await.is_ok()
    }

    pub(crate) async fn fail(self, error: Error) {
        self.frames.send(Err(status_from_error(&error))).await.unwrap();
    }

    /// Sends this frame now and then once a second, until the client closes the call.
    pub(crate) fn repeat(&self, frame: v1::WatchFrame) {
        let frames = self.frames.clone();
        tokio::spawn(async move {
            while frames.send(Ok(frame.clone())).await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
    }

    /// Waits until the client has closed the call.
    pub(crate) async fn closed(&self) {
        self.frames.closed().await;
    }
}

/// A frame of a watch that has caught up. It appends `marks` to the position.
pub(crate) fn frame(marks: &'static str, events: Vec<v1::Event>) -> v1::WatchFrame {
    v1::WatchFrame {
        events,
        position: marks.into(),
        position_continues: true,
        caught_up: true,
        ..Default::default()
    }
}

pub(crate) fn heartbeat() -> v1::WatchFrame {
    frame("", vec![])
}

/// An event whose version has the time `time`.
pub(crate) fn event(kind: v1::EventKind, key: &'static str, time: u64) -> v1::Event {
    let version = v1::Version { time, writer: Some(v1::version::Writer::Node(1)), sequence: 0 };
    v1::Event {
        kind: kind as i32,
        key: key.into(),
        version: Some(version),
        changed: time,
        ..Default::default()
    }
}

pub(crate) fn put(key: &'static str, time: u64) -> v1::Event {
    v1::Event { value: "v".into(), ..event(v1::EventKind::Put, key, time) }
}
