//! The watches that real nodes cannot produce quickly.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::stream::{self, BoxStream, StreamExt};
use latitude_rpc::pb::v1;
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::Status;

use super::{Scene, Sdk, version};

const LARGE_SUM: u64 = u64::MAX;

/// In the keyspace `sums`, each frame has a counter beyond 64 bits. Any other watch is stalled.
pub(super) fn frames(keyspace: &str) -> BoxStream<'static, Result<v1::WatchFrame, Status>> {
    let mut frame = v1::WatchFrame { caught_up: true, ..Default::default() };
    if keyspace == "sums" {
        let value = Some(v1::typed_value::Value::Counter(i64::MAX));
        frame.events.push(v1::Event {
            kind: v1::EventKind::Put.into(),
            key: "k".into(),
            typed: Some(v1::TypedValue { value, exact_counter: LARGE_SUM.to_string() }),
            version: Some(version()),
            ..Default::default()
        });
    } else {
        frame.stalled.push(v1::Span::default());
    }
    let paced = async |frame| {
        sleep(Duration::from_millis(200)).await;
        Ok(frame)
    };
    stream::repeat(frame).then(paced).boxed()
}

impl Scene {
    pub(super) async fn open_watch(&mut self, keyspace: &str) -> Result<()> {
        let watch = self.adapter.call(json!({"op": "watch", "name": "w", "keyspace": keyspace}));
        let result = self.answer_until(watch, |join| join.succeed("")).await?;
        ensure!(result.is_null(), "{result}");
        Ok(())
    }

    pub(super) async fn next_event(&mut self) -> Result<Value> {
        let next = self.adapter.call(json!({"op": "next", "name": "w", "timeout": 30}));
        self.answer_until(next, |join| join.succeed("")).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_has_the_exact_sum_of_a_counter_beyond_64_bits() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for sdk in Sdk::THIN {
        let mut scene = Scene::start(sdk, None).await?;
        scene.open_watch("sums").await?;
        let event = scene.next_event().await?;
        ensure!(event["counter"] == LARGE_SUM, "{sdk:?}: {event}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_every_change_rejects_an_event_without_detail() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for sdk in Sdk::THIN {
        let mut scene = Scene::start(sdk, None).await?;
        let call = json!({"op": "watch", "name": "w", "keyspace": "sums", "every_change": true});
        let watch = scene.adapter.call(call);
        let result = scene.answer_until(watch, |join| join.succeed("")).await?;
        ensure!(result["error"] == "NOT_ENABLED", "{sdk:?}: {result}");
    }
    Ok(())
}
