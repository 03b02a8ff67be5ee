//! Only the node knows that a write needs the log because of its keyspace's type, as an add to a register does.

use anyhow::{Result, ensure};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::Outcome::NotApplied;
use serde_json::json;
use tonic::Code;

use super::REGIONS;
use super::load::side_by_side;

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_cannot_fall_back_waits_for_the_quorum_at_its_own_level() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&REGIONS, async |mut scene| {
        let call =
            json!({"op": "put", "args": ["k", "v"], "level": "sequential", "accept": ["causal"]});
        let call = scene.adapter.call(call);
        for (level, code, reason) in [
            (v1::Level::Sequential, Code::Unavailable, "NO_QUORUM"),
            (v1::Level::Causal, Code::InvalidArgument, "LEVEL_NOT_FOR_CONDITION"),
            (v1::Level::Sequential, Code::Unavailable, "NO_QUORUM"),
        ] {
            let sent = scene.next_write().await?;
            ensure!(sent.command.level() == level, "{:?} is not {level:?}", sent.command);
            sent.fail(code, reason, NotApplied);
        }
        let last = scene.next_write().await?;
        ensure!(last.command.level() == v1::Level::Sequential, "{:?}", last.command);
        last.succeed("");
        ensure!(call.await?["applied"] == true);
        Ok(())
    })
    .await
}
