//! A node with a slow disk replies by the deadline, even if only with an error.

use std::path::Path;
use std::time::Duration;

use latitude_jepsen::preload::library_beside;
use latitude_jepsen::raw::{Raw, command, put};
use latitude_rpc::pb::v1;
use latitude_testbed::{ClusterBuilder, EU};
use tokio::time::{Instant, sleep};

/// Longer than the clock reserve that the node persists, so that its clock stops between two syncs.
const SYNC_TIME: Duration = Duration::from_secs(20);
const DEADLINE: Duration = Duration::from_millis(500);

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the preload library of Linux")]
async fn a_write_is_answered_by_its_deadline_while_the_clock_waits_for_the_disk() {
    let latitude = Path::new(env!("CARGO_BIN_EXE_latitude-jepsen")).with_file_name("latitude");
    let library = library_beside(&latitude);
    for built in [&latitude, &library] {
        assert!(built.is_file(), "{} is missing: use `cargo xtask test`", built.display());
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = ClusterBuilder::new(latitude, dir.path().join("cluster"));
    let cluster = cluster.nodes_in(&[EU]).without_wan().preload(library).start().await.unwrap();
    let node = cluster.node(0);
    let raw = Raw::to(node.address()).unwrap();
    raw.execute(command("default", put("k", "v"))).await.unwrap();
    node.defects().unwrap().set_sync_time(SYNC_TIME).unwrap();
    for _ in 0..10 {
        let write = v1::Command {
            timeout_ms: DEADLINE.as_millis() as u32,
            ..command("default", put("k", "w"))
        };
        let began = Instant::now();
        let answer = raw.execute(write).await;
        let took = began.elapsed();
        // A request that waited for the disk would exceed this bound, which a busy machine does not reach.
        assert!(took < SYNC_TIME / 2, "after {took:?}: {answer:?}");
        sleep(DEADLINE).await;
    }
}
