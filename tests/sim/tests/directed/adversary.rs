//! With `--adversary`, nodes reply late, with stale values, or not at all, and every level keeps its
//! guarantees.

use std::time::Duration;

use anyhow::Result;
use latitude_client::Level;
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{Cluster, Layout};

use crate::common::run_near;

fn adversary(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(Layout { adversary: true, ..Layout::three_regions(seed) });
    cluster.init().unwrap();
    Workload::default().prepare(&mut cluster).unwrap();
    // Wait for the nodes to apply their admission as origins.
    cluster.run_for(Duration::from_secs(5)).unwrap();
    cluster
}

#[test]
fn every_level_holds_although_answers_are_late_and_some_are_missing() {
    let mut cluster = adversary(91);
    let workload = Workload { clients: 6, strict: 3, local: 5, ..Workload::default() };
    let running = workload.start(&mut cluster);
    cluster.run_for(Duration::from_secs(15)).unwrap();
    let summary = running.finish(&mut cluster, Duration::ZERO).unwrap().judge().unwrap();
    let [answered, _, unknown] = summary.outcomes;
    // The SDK retries each write whose reply was dropped.
    assert!(answered > 50 && unknown == 0, "{summary:?}");
    cluster.run_for(Duration::from_secs(5)).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
}

/// Applications must not assume that a read without the writer's session sees an acknowledged write.
#[test]
fn only_a_session_or_a_strict_read_is_sure_to_show_an_acknowledged_write() {
    let mut cluster = adversary(92);
    let found = run_near(&mut cluster, 1, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        // The client learns which node is near.
        keyspace.get("other").await?;
        while keyspace.put("cart", "book").await.is_err() {}
        let token = host.client.session().and_then(|session| session.token());
        Ok(token)
    });
    let read = |cluster: &mut Cluster, level, token: Option<String>| {
        run_near(cluster, 2, move |host| {
            let token = token.clone();
            async move {
                let keyspace = host.client.keyspace(KEYSPACE).with_level(level);
                keyspace.get("other").await?;
                let keyspace = match token {
                    Some(token) => keyspace.with_session(token.parse()?),
                    None => keyspace,
                };
                let got: Result<_> = Ok(keyspace.get("cart").await?.value.map(|value| value.bytes));
                got
            }
        })
    };
    assert_eq!(read(&mut cluster, Level::Causal, None), None);
    assert_eq!(read(&mut cluster, Level::Causal, found).as_deref(), Some(&b"book"[..]));
}
