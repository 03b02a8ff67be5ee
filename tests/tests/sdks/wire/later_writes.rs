//! A local write offers to replace its id, and gets a younger one if its node holds a write that would defeat it.

use anyhow::{Result, ensure};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::Outcome::{NotApplied, Unknown};
use serde_json::{Value, json};
use tonic::Code;

use super::load::side_by_side;
use super::{REGIONS, SECOND, Scene, Sent, has};

impl Sent {
    /// Refuses a write at a clock that is ahead of the client's estimate, and returns that clock.
    fn overtake(&self) -> Result<u64> {
        ensure!(self.command.id_replaceable, "{:?} lacks the flag", self.command);
        let clock = self.id()?.birth + SECOND / 2;
        let error = v1::Error {
            code: Code::FailedPrecondition as i32,
            reason: "ID_BEHIND".into(),
            outcome: NotApplied as i32,
            ..Default::default()
        };
        self.reply(clock, "", v1::reply::Result::Error(error));
        Ok(clock)
    }
}

impl Scene {
    async fn next_write_above(&mut self, clock: u64) -> Result<Sent> {
        let sent = self.next_write().await?;
        ensure!(sent.id()?.birth > clock, "the birth is still behind");
        ensure!(!sent.command.id_replaceable, "a busy key could refuse the write forever");
        Ok(sent)
    }
}

fn put(level: Option<&str>) -> Value {
    match level {
        Some(level) => json!({"op": "put", "args": ["k", "v"], "level": level}),
        None => json!({"op": "put", "args": ["k", "v"]}),
    }
}

async fn a_refused_write_gets_a_younger_id(scene: &mut Scene) -> Result<()> {
    for level in [Some("causal"), Some("eventual"), None] {
        let call = scene.adapter.call(put(level));
        let first = scene.next_write().await?;
        let second = scene.next_write_above(first.overtake()?).await?;
        ensure!(second.id()?.answered_below > first.id()?.sequence, "the first id stays open");
        second.succeed("");
        ensure!(call.await?["applied"] == true, "{level:?}");
    }
    Ok(())
}

async fn only_a_write_without_an_unknown_attempt_has_the_flag(scene: &mut Scene) -> Result<()> {
    let call = scene.adapter.call(put(Some("causal")));
    let first = scene.next_write().await?;
    first.fail(Code::Unavailable, "REPLICA_BEHIND", NotApplied);
    let second = scene.next_write().await?;
    ensure!(second.command.id_replaceable, "a rejected attempt has ended the offer");
    second.fail(Code::Unavailable, "UNREACHABLE", Unknown);
    let third = scene.next_write().await?;
    ensure!(
        third.write()? == first.write()? && !third.command.id_replaceable,
        "{:?}",
        third.command
    );
    third.succeed("");
    ensure!(call.await?["applied"] == true);
    Ok(())
}

async fn a_fallback_to_a_local_level_has_the_flag(scene: &mut Scene) -> Result<()> {
    let call = json!({"op": "put", "args": ["k", "v"], "level": "strict", "accept": ["causal"]});
    let call = scene.adapter.call(call);
    let strict = scene.next_write().await?;
    ensure!(!strict.command.id_replaceable, "a strict write has the flag");
    strict.fail(Code::Unavailable, "NO_QUORUM", NotApplied);
    let clock = scene.next_write().await?.overtake()?;
    let causal = scene.next_write_above(clock).await?;
    ensure!(causal.command.level() == v1::Level::Causal);
    causal.succeed("");
    ensure!(call.await?["applied"] == true);
    Ok(())
}

/// The first write has no reply until the others have been sent again.
async fn the_refused_writes_of_a_batch_share_one_round_trip(scene: &mut Scene) -> Result<()> {
    const WRITES: usize = 8;
    let puts: Vec<_> = (0..WRITES).map(|key| json!(["put", key.to_string(), "v"])).collect();
    let call = scene.adapter.call(json!({"op": "batch", "args": [puts], "level": "causal"}));
    let mut in_flight = Vec::new();
    for _ in 0..WRITES {
        in_flight.push(scene.next_write().await?);
    }
    let clocks: Result<Vec<_>> = in_flight.drain(1..).map(|sent| sent.overtake()).collect();
    let lowest = clocks?.into_iter().min().unwrap_or_default();
    while in_flight.len() < WRITES {
        in_flight.push(scene.next_write_above(lowest).await?);
    }
    for sent in in_flight {
        sent.succeed("");
    }
    let results = call.await?;
    ensure!(has(&results, &vec![json!({"applied": true}); WRITES].into()), "{results}");
    Ok(())
}

async fn another_node_gets_the_offer_again(scene: &mut Scene) -> Result<()> {
    let call = scene.adapter.call(put(Some("causal")));
    let first = scene.next_write().await?;
    let second = scene.next_write_above(first.overtake()?).await?;
    second.fail(Code::ResourceExhausted, "DISK_FULL", NotApplied);
    let moved = scene.next_write().await?;
    ensure!(moved.region != first.region && moved.command.id_replaceable, "{:?}", moved.command);
    moved.succeed("");
    ensure!(call.await?["applied"] == true);
    Ok(())
}

/// Each check has new nodes, because their clocks stand still while a refusal advances the client's.
#[tokio::test(flavor = "multi_thread")]
async fn an_id_is_replaced_only_while_no_attempt_can_take_effect() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&REGIONS, async |mut scene| {
        let sdk = scene.sdk;
        let start = || Scene::start(sdk, None);
        a_refused_write_gets_a_younger_id(&mut scene).await?;
        only_a_write_without_an_unknown_attempt_has_the_flag(&mut start().await?).await?;
        a_fallback_to_a_local_level_has_the_flag(&mut start().await?).await?;
        the_refused_writes_of_a_batch_share_one_round_trip(&mut start().await?).await?;
        another_node_gets_the_offer_again(&mut start().await?).await
    })
    .await
}
