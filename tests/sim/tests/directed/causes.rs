//! A causal get of a value that has several writes.

use anyhow::{bail, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, wire};

use super::script::{SECOND, command, get, layout, play};

#[test]
fn a_set_shows_no_element_from_the_log_without_its_unfolded_cause() {
    let value_type = wire::ValueType::Set.into();
    let sets = wire::CreateKeyspaceRequest { r#type: value_type, ..Default::default() };
    play(layout(1, 3), sets, async |script| {
        let add = |element: &'static str| {
            Operation::SetAdd(wire::SetAdd { key: "k".into(), element: element.into() })
        };
        let [leader, origin, _] = script.nodes_of("k").await?;
        script.on(move |cluster| cluster.delay(origin, leader, 2 * SECOND / 5)).await;
        script.send(origin, Level::Causal, add("cause")).await?;
        let token = script.send(origin, Level::Causal, get("k")).await?.token;
        let effect = wire::Command { token, ..command(Level::Strict, add("effect")) };
        script.host.send(leader, effect).await?;
        let elements = async |level, receipt: wire::ReceiptDetail| {
            let read = wire::Command { receipt: receipt.into(), ..command(level, get("k")) };
            let reply = script.host.send(leader, read).await?;
            let Some(wire::reply::Result::Get(got)) = reply.result else { bail!("{reply:?}") };
            match got.typed.and_then(|typed| typed.value) {
                Some(wire::typed_value::Value::Set(set)) => Ok(set.elements),
                other => bail!("{other:?}"),
            }
        };
        let early = elements(Level::Eventual, wire::ReceiptDetail::None).await?;
        ensure!(early == ["effect"], "the cause is not late: {early:?}");
        let (with_token, without_token) = tokio::try_join!(
            elements(Level::Causal, wire::ReceiptDetail::Short),
            elements(Level::Causal, wire::ReceiptDetail::None),
        )?;
        assert_eq!([with_token, without_token], [["cause", "effect"]; 2]);
        Ok(())
    });
}
