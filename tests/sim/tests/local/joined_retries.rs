//! A retry that reaches the leader while its first attempt is in flight shares that attempt's log entry.

use anyhow::{Context, ensure};
use latitude_client::{Level, wire};
use latitude_sim::workload::KEYSPACE;
use latitude_types::Reason;

use crate::common::run_near;
use crate::local::helpers::{KEYS, ONE_WAY, cluster, command, leader_of, new_id, put};

#[test]
fn a_retry_joins_its_first_attempt_and_another_write_with_its_id_does_not() {
    let mut cluster = cluster(97);
    let leader = leader_of(&mut cluster, KEYSPACE, KEYS[0]);
    run_near(&mut cluster, leader, move |host| async move {
        let id = new_id(&host, 1);
        let send = async |turn: u32, value: &str| {
            tokio::time::sleep(ONE_WAY / 2 * turn).await;
            let command = command(KEYSPACE, Level::Strict, put(KEYS[0], value));
            host.send(leader, wire::Command { id: Some(id.clone()), ..command }).await
        };
        let (first, retry, other) = tokio::join!(send(0, "a"), send(1, "a"), send(2, "b"));

        let first = first?.receipt.context("the reply has no receipt")?;
        let retry = retry?.receipt.context("the reply has no receipt")?;
        ensure!(retry.log == first.log && retry.version == first.version, "{first:?}, {retry:?}");
        ensure!(first.duplicate() == wire::Duplicate::No, "{first:?}");
        ensure!(retry.duplicate() == wire::Duplicate::Yes, "{retry:?}");
        ensure!(other.as_ref().is_err_and(|error| error.reason == Reason::IdReused), "{other:?}");
        Ok(())
    });
}
