//! A node without the meta range receives only the changes of the directory.

use anyhow::Context;
use latitude_client::wire;
use latitude_sim::{ClientHost, Cluster};

use super::script::{SECOND, layout};
use crate::common::{WITHIN, metric};

/// The only node without a replica of the meta range.
const ELSEWHERE: u32 = 4;
/// Less than the whole directory, and more than the rows of a split from three nodes.
const FEW_BYTES: f64 = 1_200.0;

/// A cluster with the keyspace `many`, whose leaders prefer `eu`.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new(layout(1, ELSEWHERE));
    cluster.init().unwrap();
    let keyspace = wire::CreateKeyspaceRequest {
        name: "many".into(),
        ranges: 40,
        prefer: "eu".into(),
        ..Default::default()
    };
    at(&mut cluster, 1, async |host| Ok(host.client.admin().create_keyspace(keyspace).await?));
    cluster.run_for(3 * SECOND).unwrap();
    cluster
}

fn at<T: 'static>(
    cluster: &mut Cluster,
    node: u32,
    program: impl AsyncFnOnce(ClientHost) -> anyhow::Result<T> + 'static,
) -> T {
    let result = cluster.run_client(WITHIN, move |mut host| async move {
        host.restart_client(Some(node - 1));
        program(host).await
    });
    result.unwrap().unwrap()
}

/// The bytes of the directory that are sent during a change, and for a while after it.
fn sent_for(cluster: &mut Cluster, change: impl FnOnce(&mut Cluster)) -> f64 {
    let sent = |cluster: &mut Cluster| -> f64 {
        (1..ELSEWHERE)
            .map(|node| metric(cluster, node, "latitude_directory_sent_bytes_total"))
            .sum()
    };
    let before = sent(cluster);
    change(cluster);
    cluster.run_for(5 * SECOND).unwrap();
    sent(cluster) - before
}

fn known_elsewhere(cluster: &mut Cluster) -> (u32, String) {
    at(cluster, ELSEWHERE, async |host| {
        let keyspaces = host.client.admin().keyspaces().await?;
        let many = keyspaces
            .into_iter()
            .find(|keyspace| keyspace.name == "many")
            .context("no keyspace")?;
        Ok((many.ranges, many.prefer))
    })
}

/// Deletes a row of the directory.
fn remove_preference(cluster: &mut Cluster) {
    let request = wire::AlterKeyspaceRequest {
        name: "many".into(),
        prefer: "none".into(),
        ..Default::default()
    };
    at(cluster, 1, async |host| Ok(host.client.admin().alter_keyspace(request).await?));
}

#[test]
fn a_split_and_a_deletion_send_only_their_rows() {
    let mut cluster = cluster();
    let sent = sent_for(&mut cluster, |cluster| {
        at(cluster, 1, async |host| Ok(host.client.admin().split_range("many", "key").await?));
    });
    assert!((1.0..FEW_BYTES).contains(&sent), "{sent}");
    assert_eq!(known_elsewhere(&mut cluster), (41, "eu".into()));

    let sent = sent_for(&mut cluster, remove_preference);
    assert!((1.0..FEW_BYTES).contains(&sent), "{sent}");
    assert_eq!(known_elsewhere(&mut cluster), (41, String::new()));
}

#[test]
fn a_node_that_has_missed_a_swept_deletion_gets_all_rows() {
    let mut cluster = cluster();
    cluster.isolate(ELSEWHERE);
    cluster.run_for(3 * SECOND).unwrap();
    remove_preference(&mut cluster);
    // The sweeper drops the tombstone.
    for _ in 0..8 {
        cluster.skip(180 * SECOND);
        cluster.run_for(3 * SECOND).unwrap();
    }
    assert_eq!(known_elsewhere(&mut cluster), (40, "eu".into()));
    let sent = sent_for(&mut cluster, Cluster::heal);
    assert_eq!(known_elsewhere(&mut cluster), (40, String::new()));
    assert!(sent > FEW_BYTES, "{sent}");
}
