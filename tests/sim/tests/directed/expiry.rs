//! Keys with a TTL. The prefixes `v1` to `v8` are the numbers of pitfalls in `docs/internals/pitfalls.md`.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use latitude_client::{Level, wire};
use latitude_consensus::Step;
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use super::script::{
    POLL_INTERVAL, SECOND, Script, command, get, layout, play, put, regions, split_at,
};

/// The contract's bound on the delay of an expiry.
const LATE_MAX: Duration = Duration::from_secs(2);

/// Puts a key with a TTL. Returns a time just before its expiry.
async fn put_for(script: &Script, key: &str, ttl: Duration) -> Result<Duration> {
    let expiry = script.host.now() + ttl;
    script.strict().with_ttl(ttl).put(key, "v").await?;
    Ok(expiry)
}

/// Waits until no running node stores a value, and returns that time.
async fn gone(script: &Script) -> Result<Duration> {
    let is_empty = |cluster: &mut Cluster| {
        cluster
            .nodes()
            .into_iter()
            .filter_map(|node| cluster.rows(node))
            .all(|rows| rows.values == 0)
    };
    script.until("the keys expire", is_empty).await?;
    Ok(script.host.now())
}

async fn expires_on_time(script: &Script, expiry: Duration) -> Result<()> {
    ensure!(script.host.now() < expiry, "the test needs a longer TTL");
    let gone = gone(script).await?;
    ensure!((expiry..expiry + LATE_MAX).contains(&gone), "due at {expiry:?}, gone at {gone:?}");
    Ok(())
}

fn result_of(reply: &wire::Reply) -> Result<&wire::GetResult> {
    match &reply.result {
        Some(wire::reply::Result::Get(got)) => Ok(got),
        other => bail!("not the result of a get: {other:?}"),
    }
}

/// Whether a read at one node finds a register.
async fn finds(script: &Script, node: u32, level: Level, key: &'static str) -> Result<bool> {
    Ok(result_of(&script.send(node, level, get(key)).await?)?.value.is_some())
}

#[test]
fn v1_a_replica_does_not_expire_a_key_by_its_own_clock() {
    play(layout(1, 3), split_at(&[]), async |script| {
        let [_, _, follower] = script.nodes_of("k").await?;
        put_for(script, "k", 2 * SECOND).await?;
        script.until("the follower has it", move |c| c.rows(follower).unwrap().values == 1).await?;
        script.on(move |cluster| cluster.isolate(follower)).await;
        script.strict().put("k", "for ever").await?;
        sleep(5 * SECOND).await;
        assert!(finds(script, follower, Level::Sequential, "k").await?);
        script.on(Cluster::heal).await;
        script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await?;
        assert_eq!(script.strict().get("k").await?.value.unwrap().bytes, "for ever");
        Ok(())
    });
}

#[test]
fn a_key_of_a_quiet_range_expires_on_time() {
    play(layout(2, 3), split_at(&[]), async |script| {
        let expiry = put_for(script, "k", 20 * SECOND).await?;
        script.until_quiet().await?;
        expires_on_time(script, expiry).await?;
        script.until_quiet().await.map(drop)
    });
}

#[test]
fn a_key_expires_on_time_after_a_split_and_a_move_of_its_leader() {
    play(layout(3, 4), split_at(&[]), async |script| {
        let expiry = put_for(script, "x", 40 * SECOND).await?;
        script.split("m").await?;
        let [a, b, c] = script.nodes_of("x").await?;
        let spare = (1..=4).find(|node| ![a, b, c].contains(node)).unwrap();
        script.place("x", [spare, b, c]).await?;
        script.lead("x", spare).await?;
        script.until_quiet().await?;
        assert_eq!(script.nodes_of("x").await?[0], spare);
        expires_on_time(script, expiry).await
    });
}

#[test]
fn v8_a_key_expires_at_a_leader_that_lost_power_while_it_installed_a_snapshot() {
    for step in [Step::Mark, Step::Replace] {
        play(layout(4, 3), split_at(&[]), async move |script| {
            // The balancer returns the leadership to this node, but only 15 s after its second crash.
            let [late, ..] = script.nodes_of("k").await?;
            script.on(move |cluster| cluster.crash(late, Crash::Killed)).await;
            let expiry = put_for(script, "k", 40 * SECOND).await?;
            script.purge_log("filler").await?;
            script.on(move |cluster| (cluster.crash_at(step, 1), cluster.restart(late))).await;
            script.until("the node loses power", move |cluster| !cluster.is_up(late)).await?;
            script.on(move |cluster| cluster.restart(late)).await;
            script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await?;
            while script.lead("k", late).await.is_err() {
                sleep(SECOND).await;
            }
            sleep(expiry.saturating_sub(script.host.now() + SECOND)).await;
            assert_eq!(script.nodes_of("k").await?[0], late);
            expires_on_time(script, expiry).await
        });
    }
}

#[test]
fn nothing_expires_for_five_seconds_after_an_election() {
    play(layout(5, 3), split_at(&[]), async |script| {
        put_for(script, "k", 2 * SECOND).await?;
        script.on(|cluster| (1..=3).for_each(|node| cluster.crash(node, Crash::Killed))).await;
        sleep(3 * SECOND).await;
        script.on(|cluster| (1..=3).for_each(|node| cluster.restart(node))).await;
        let restarted = script.host.now();
        script.strict().delete("other").await?;
        let serving = script.host.now();
        let gone = gone(script).await?;
        assert!(gone >= restarted + 5 * SECOND, "restarted at {restarted:?}, gone at {gone:?}");
        assert!(gone < serving + 5 * SECOND + LATE_MAX, "serving at {serving:?}, gone at {gone:?}");
        Ok(())
    });
}

#[test]
fn a_strict_read_never_finds_a_key_that_is_due() {
    play(layout(6, 3), split_at(&[]), async |script| {
        for ttl_ms in [300, 450, 700] {
            let ttl = Duration::from_millis(ttl_ms);
            put_for(script, "k", ttl).await?;
            assert!(script.strict().get("k").await?.value.is_some());
            sleep(ttl + POLL_INTERVAL).await;
            assert_eq!(script.strict().get("k").await?.value, None);
        }
        Ok(())
    });
}

#[test]
fn local_reads_hide_an_expired_register_in_a_region_that_is_cut_off() {
    play(regions(7), split_at(&[]), async |script| {
        let [_, _, cut_off] = script.nodes_of("logged").await?;
        put_for(script, "logged", 3 * SECOND).await?;
        script.until("the node has it", move |c| c.rows(cut_off).unwrap().values == 1).await?;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        let local = command(Level::Causal, put("local", "v"));
        script.host.send(cut_off, wire::Command { ttl_ms: Some(3_000), ..local }).await?;
        for is_live in [true, false] {
            for level in [Level::Causal, Level::Eventual] {
                for key in ["logged", "local"] {
                    assert_eq!(
                        finds(script, cut_off, level, key).await?,
                        is_live,
                        "{key} at {level}"
                    );
                }
            }
            sleep(3 * SECOND + POLL_INTERVAL).await;
        }
        assert!(finds(script, cut_off, Level::Sequential, "logged").await?, "only the log decides");
        script.on(Cluster::heal).await;
        gone(script).await.map(drop)
    });
}

#[test]
fn status_warns_while_expiry_is_more_than_a_minute_late() {
    let counters =
        wire::CreateKeyspaceRequest { r#type: wire::ValueType::Counter as i32, ..split_at(&[]) };
    // Only the rules of release 0.6 let an unreachable origin delay an expiry.
    play(Layout { founding_level: Some(9), ..regions(9) }, counters, async |script| {
        let [leader, follower, cut_off] = script.nodes_of("k").await?;
        let warns = async |node: u32| {
            let status = script.host.client.status_of(&format!("node-{node}:7400")).await?;
            anyhow::Ok(status.warnings.concat().contains("expiry is"))
        };
        script.strict().with_ttl(3 * SECOND).add("k", 5).await?;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        for (wait, is_late) in [(55, false), (15, true)] {
            sleep(wait * SECOND).await;
            assert_eq!([warns(leader).await?, warns(follower).await?], [is_late; 2]);
        }
        script.on(Cluster::heal).await;
        gone(script).await?;
        sleep(3 * SECOND).await;
        assert_eq!([warns(leader).await?, warns(follower).await?], [false; 2]);
        Ok(())
    });
}
