//! An aggregate carries the pin of its first page, and begins again if the nodes lose it.

use anyhow::{Result, bail, ensure};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_types::{Aggregate, Error, Reason};
use serde_json::json;

use super::not_closed::reply_with;
use super::{Scene, Sent};

pub(super) async fn an_aggregate_keeps_its_pin(scene: &mut Scene) -> Result<()> {
    let aggregate = json!({"op": "aggregate", "args": [""], "level": "strict"});
    let call = scene.adapter.call(aggregate.clone());
    for pin in ["first", "second"] {
        count_one(&next_page(scene, "", Some("")).await?, Some("m"), pin);
        lose(&next_page(scene, "m", Some(pin)).await?);
    }
    count_one(&next_page(scene, "", Some("")).await?, Some("m"), "third");
    count_one(&next_page(scene, "m", Some("third")).await?, None, "third");
    let result = call.await?;
    ensure!(result["count"] == 2 && result["snapshot"] == true, "{result}");

    // A node of 0.6.0 returns no pin.
    let call = scene.adapter.call(aggregate.clone());
    count_one(&next_page(scene, "", Some("")).await?, Some("m"), "");
    count_one(&next_page(scene, "m", None).await?, None, "");
    let result = call.await?;
    ensure!(result["count"] == 2 && result["snapshot"] == false, "{result}");

    let call = scene.adapter.call(aggregate);
    for _ in 0..3 {
        lose(&next_page(scene, "", Some("")).await?);
    }
    let result = call.await?;
    ensure!(result["error"] == Reason::PinLost.name(), "{result}");
    Ok(())
}

async fn next_page(scene: &mut Scene, start: &str, pin: Option<&str>) -> Result<Sent> {
    let sent = scene.next().await?;
    let Some(Operation::Query(v1::Query { scan: Some(scan), .. })) = &sent.command.operation else {
        bail!("{:?} is no query", sent.command);
    };
    let is_expected = scan.start == start && scan.pin.as_deref() == pin.map(str::as_bytes);
    ensure!(is_expected, "{scan:?} should start at {start:?} with the pin {pin:?}");
    Ok(sent)
}

fn count_one(sent: &Sent, resume: Option<&'static str>, pin: &'static str) {
    let mut aggregate = Aggregate::default();
    aggregate.count = 1;
    let page = v1::ScanResult {
        aggregate: Some(aggregate.to_wire()),
        resume: resume.map(Into::into),
        pin: pin.into(),
        snapshot: true,
        ..Default::default()
    };
    reply_with(sent, v1::reply::Result::Scan(page), v1::Receipt::default());
}

fn lose(sent: &Sent) {
    let error = latitude_rpc::error_to_pb(&Error::new(Reason::PinLost, "the nodes have restarted"));
    reply_with(sent, v1::reply::Result::Error(error), v1::Receipt::default());
}
