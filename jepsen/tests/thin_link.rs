//! The faults `thin-link` and `lag`, with the proxy between regions.

use std::path::Path;
use std::process::Command;

use latitude_checker::availability::Relays;
use latitude_jepsen::bed::{Bed, ClusterSpec};
use latitude_jepsen::nemesis::Fault;
use latitude_testbed::{AP, Bandwidth, EU, US};
use rand::SeedableRng;
use rand::rngs::SmallRng;

const HARNESS: &str = env!("CARGO_BIN_EXE_latitude-jepsen");

#[tokio::test]
async fn all_links_are_thin_or_one_lags_until_the_fault_ends() {
    let dir = tempfile::tempdir().unwrap();
    let spec = ClusterSpec {
        binary: Path::new(HARNESS).with_file_name("latitude"),
        old: None,
        dir: dir.path().join("cluster"),
        nodes: 3,
        regions: 3,
        hosts: None,
        has_disks: false,
        has_tls: false,
        preload: None,
        skips_syncs: false,
        detours: Relays::Off,
        flags: Vec::new(),
    };
    let mut bed = Box::pin(Bed::start(spec)).await.unwrap();
    let wan = bed.cluster.wan().unwrap().clone();
    let bandwidths = || [(EU, US), (US, AP), (AP, EU)].map(|(from, to)| wan.bandwidth(from, to));
    let mut random = SmallRng::seed_from_u64(0);
    let nodes = Box::pin(Fault::ThinLink.begin(&mut bed, &mut random)).await.unwrap();
    assert_eq!(bandwidths(), [Bandwidth::kilobits(256); 3]);
    Box::pin(Fault::ThinLink.end(&mut bed, &nodes)).await.unwrap();
    assert_eq!(bandwidths(), [Bandwidth::UNLIMITED; 3]);

    let latencies = || {
        [(EU, US), (US, AP), (AP, EU)]
            .map(|(from, to)| wan.links_between(from, to)[0].forth().latency())
    };
    let usual = latencies();
    let nodes = Box::pin(Fault::Lag.begin(&mut bed, &mut random)).await.unwrap();
    let lagging = latencies().into_iter().zip(usual).filter(|(now, usual)| now > usual);
    assert_eq!((lagging.count(), nodes.len()), (1, 2));
    Box::pin(Fault::Lag.end(&mut bed, &nodes)).await.unwrap();
    assert_eq!(latencies(), usual);
}

#[test]
fn a_history_over_thin_links_is_linearizable() {
    // A busy machine may recover slowly, and this test is not about recovery time.
    let flags = "--loopback --workload=register --nemesis=thin-link --nodes=3 --time=9 --fault-time=4 \
                 --quiet-time=1 --served-within=60 --overtime=300 --detours=off";
    let ran = Command::new(HARNESS).args(flags.split(' ')).output().unwrap();
    let output = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success() && output.contains("thin-link: n1, n2, n3"), "{ran:?}");
}
