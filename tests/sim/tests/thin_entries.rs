//! Thin entries: a fold refers to the deltas that a follower already has, instead of carrying them.
//!
//! The test has its own process, because marks are counted for the whole process.

use std::time::Duration;

use futures::future::try_join_all;
use latitude_client::{Level, wire};
use latitude_probe::Mark;
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};

use crate::common::run_near;
use crate::own_process;

const KEYSPACE: &str = "busy";
const WRITES: u64 = 400;

/// Makes causal writes at a node for [`WRITES`] milliseconds.
fn write(cluster: &mut Cluster, node: u32, prefix: &'static str, per_ms: u64) {
    run_near(cluster, node, move |host| async move {
        let near = &host.client.without_session().keyspace(KEYSPACE).with_level(Level::Causal);
        near.get("route").await?;
        let put = |at| async move {
            tokio::time::sleep(Duration::from_millis(at / per_ms)).await;
            near.put(format!("{prefix}{at}"), "value").await
        };
        Ok(try_join_all((0..WRITES * per_ms).map(put)).await.map(drop)?)
    });
}

#[test]
fn folds_carry_only_the_deltas_that_a_follower_lacks() {
    own_process::run(module_path!(), count_folds);
}

fn count_folds() {
    let mut cluster = Cluster::new(Layout::three_regions(91));
    cluster.init().unwrap();
    let leader = run_near(&mut cluster, 1, |host| async move {
        let request = wire::CreateKeyspaceRequest { name: KEYSPACE.into(), ..Default::default() };
        host.client.admin().create_keyspace(request).await?;
        tokio::time::sleep(Duration::from_secs(5)).await;
        Ok(host.client.admin().ranges(KEYSPACE).await?[0].leader)
    });
    let (origin, follower) = (leader % 3 + 1, (leader + 1) % 3 + 1);

    // One fold in 20 ms to each of two followers. Neither is the origin, so the folds have waited for the stream.
    write(&mut cluster, leader, "a", 1);
    cluster.run_for(Duration::from_secs(1)).unwrap();
    let restored = Mark::FoldRestored.count();
    assert!((WRITES / 20..WRITES / 8).contains(&restored), "{restored}");
    assert_eq!(Mark::FoldRefused.count(), 0);

    // Under a heavy load one fold in 60 ms. The streams also batch longer, and still arrive first.
    write(&mut cluster, leader, "heavy", 8);
    cluster.run_for(Duration::from_secs(1)).unwrap();
    let restored = Mark::FoldRestored.count() - restored;
    assert!((WRITES / 60..WRITES / 16).contains(&restored), "{restored}");
    assert_eq!(Mark::FoldRefused.count(), 0);

    cluster.partition(origin, follower);
    write(&mut cluster, origin, "b", 1);
    cluster.run_for(Duration::from_millis(300)).unwrap();
    let refused = Mark::FoldRefused.count();
    assert!((1..=4).contains(&refused), "{refused}: only the folds that were in flight");

    // The origin's reports now leave out the follower, so they prove nothing about it.
    write(&mut cluster, origin, "c", 1);
    cluster.run_for(Duration::from_millis(300)).unwrap();
    assert_eq!(Mark::FoldRefused.count(), refused);

    // The follower is now needed for a quorum, and it received the deltas only through the log.
    cluster.crash(origin, Crash::Killed);
    run_near(&mut cluster, leader, |host| async move {
        let strict = &host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        strict.put("after", "value").await?;
        let keys = (0..WRITES).flat_map(|at| [format!("a{at}"), format!("b{at}")]);
        let found = try_join_all(keys.map(|key| async move { strict.get(key).await })).await?;
        assert!(found.iter().all(|got| got.value.is_some()));
        Ok(())
    });

    cluster.heal();
    cluster.restart(origin);
    cluster.run_for(Duration::from_secs(20)).unwrap();
    assert!(cluster.replicas_differ().is_none());
    assert_eq!(cluster.stream_rows(follower, leader), Some([].into()));
}
