//! The flag of a remove that has left a younger add.

use anyhow::{Result, ensure};
use latitude_rpc::pb::v1;
use serde_json::json;

use super::not_closed::reply_with;
use super::{Scene, version};

pub(super) async fn the_flag_reaches_the_caller(scene: &mut Scene) -> Result<()> {
    for superseded in [false, true] {
        let remove =
            scene.adapter.call(json!({"op": "set_remove", "args": ["k", "a"], "level": "causal"}));
        let written = v1::reply::Result::Write(v1::WriteResult { version: Some(version()) });
        let level_given = v1::Level::Causal.into();
        let receipt = v1::Receipt { level_given, superseded, ..Default::default() };
        reply_with(&scene.next().await?, written, receipt);
        let result = remove.await?;
        ensure!(result["receipt"]["superseded"] == superseded, "{result}");
    }
    Ok(())
}
