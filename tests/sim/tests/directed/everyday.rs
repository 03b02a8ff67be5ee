//! Touches and edits in regions that are cut off, and their retries.

use anyhow::{Result, bail};
use latitude_client::wire::command::Operation;
use latitude_client::{Edit, Level, Timestamp, wire};
use latitude_sim::Cluster;
use tokio::time::sleep;

use super::script::{SECOND, Script, command, get, play, put, regions, split_at};

fn touch(key: &'static str) -> Operation {
    Operation::Touch(wire::Touch { key: key.into(), ttl_ms: 30_000 })
}

fn exists(reply: wire::Reply) -> Result<bool> {
    match reply.result {
        Some(wire::reply::Result::Touch(touched)) => Ok(touched.exists),
        Some(wire::reply::Result::Get(got)) => Ok(got.version.is_some()),
        other => bail!("unexpected result: {other:?}"),
    }
}

/// A causal write that a test can send twice.
pub(super) fn with_id(script: &Script, operation: Operation) -> wire::Command {
    let birth = Timestamp::from_unix_ms(script.host.unix_ms()).0;
    let id =
        wire::OperationId { birth, client: vec![9; 16].into(), sequence: 1, answered_below: 1 };
    wire::Command { id: Some(id), ..command(Level::Causal, operation) }
}

#[test]
fn a_touch_in_a_cut_off_region_extends_a_login_but_does_not_undo_a_logout() {
    play(regions(1), split_at(&[]), async |script| {
        let [leader, _, cut_off] = script.nodes_of("stays").await?;
        for key in ["stays", "leaves", "idles"] {
            script.strict().with_ttl(7 * SECOND).put(key, "v").await?;
        }
        sleep(2 * SECOND).await;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        let logout = wire::Delete { key: "leaves".into(), ..Default::default() };
        script.send(leader, Level::Strict, Operation::Delete(logout)).await?;
        for (key, level) in [("stays", Level::Eventual), ("leaves", Level::Causal)] {
            assert!(exists(script.send(cut_off, level, touch(key)).await?)?, "{key}");
        }
        script.until("the keys expire", move |c| c.rows(leader).unwrap().values == 0).await?;
        sleep(SECOND).await;
        assert!(!exists(script.send(cut_off, Level::Causal, touch("idles")).await?)?);
        assert!(exists(script.send(cut_off, Level::Causal, get("stays")).await?)?);

        script.on(Cluster::heal).await;
        script.until("the touch is folded", move |c| c.rows(leader).unwrap().values > 0).await?;
        sleep(2 * SECOND).await;
        for key in ["stays", "leaves", "idles"] {
            assert_eq!(script.strict().get(key).await?.value.is_some(), key == "stays", "{key}");
        }
        script.until("it expires again", move |c| c.rows(leader).unwrap().values == 0).await?;
        script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await
    });
}

#[test]
fn the_retry_of_a_touch_leaves_a_later_put_alone() {
    play(regions(2), split_at(&[]), async |script| {
        script.send(1, Level::Causal, put("k", "first")).await?;
        sleep(SECOND).await;
        let touch = with_id(script, touch("k"));
        assert!(exists(script.host.send(1, touch.clone()).await?)?);
        sleep(3 * SECOND).await;
        assert!(script.strict().get_entry("k").await?.value.unwrap().expiry.is_some());
        script.send(1, Level::Causal, put("k", "second")).await?;
        assert!(exists(script.host.send(1, touch).await?)?);
        sleep(3 * SECOND).await;
        assert!(script.strict().get_entry("k").await?.value.unwrap().expiry.is_none());
        Ok(())
    });
}

#[test]
fn a_local_edit_reports_from_its_replica_and_its_retry_reports_nothing() {
    let sets = wire::CreateKeyspaceRequest { r#type: wire::ValueType::Set as i32, ..split_at(&[]) };
    play(regions(3), sets, async |script| {
        let [leader, _, cut_off] = script.nodes_of("k").await?;
        script.strict().edit("k", Edit::new().set_add("a").set_add("b")).await?;
        sleep(2 * SECOND).await;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        let (add, remove) = (vec!["d".into(), "c".into()], vec!["b".into()]);
        let edit = wire::Edit { key: "k".into(), add, remove, report: true, ..Default::default() };
        let edit = with_id(script, Operation::Edit(edit));
        let first = vec![false, false, true];
        for (node, existed) in [(cut_off, first.clone()), (cut_off, Vec::new()), (leader, first)] {
            let result = script.host.send(node, edit.clone()).await?.result;
            let Some(wire::reply::Result::Edit(edited)) = result else { bail!("{result:?}") };
            assert_eq!(edited.existed, existed);
        }
        let remove = wire::SetRemove { key: "k".into(), element: "d".into() };
        script.send(leader, Level::Causal, Operation::SetRemove(remove)).await?;
        script.on(Cluster::heal).await;
        sleep(5 * SECOND).await;
        assert_eq!(script.strict().members("k").await?.value, ["a", "c"]);
        script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await
    });
}
