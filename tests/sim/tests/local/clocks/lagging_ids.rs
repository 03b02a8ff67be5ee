//! The SDK replaces an id that is behind a write which its node has acknowledged.

use anyhow::{Context, ensure};
use latitude_client::{Level, Operation, Timestamp, wire};
use latitude_sim::Layout;
use latitude_sim::workload::KEYSPACE;

use crate::common::run_near;
use crate::local::helpers::{KEYS, cluster_of, command, new_id, put};

#[test]
fn the_last_of_several_pipelined_puts_beats_an_earlier_write_with_a_younger_birth() {
    let mut cluster = cluster_of(Layout::coarse(1320));
    run_near(&mut cluster, 1, |host| async move {
        let keys = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        for (puts, key) in (1..).zip(KEYS) {
            let node = keys.get(key).await?.receipt.context("the reply has no receipt")?.node;
            let birth = Timestamp::from_unix_ms(host.unix_ms() + 150).0;
            let id = Some(wire::OperationId { birth, ..new_id(&host, puts) });
            let earlier =
                wire::Command { id, ..command(KEYSPACE, Level::Causal, put(key, "earlier")) };
            host.send(node.0, earlier).await?;

            let writes = (1..=puts).map(|number| Operation::put(key, number.to_string()));
            let answers: Result<Vec<_>, _> =
                keys.batch(writes.collect()).await.into_iter().collect();
            ensure!(
                answers?.iter().all(|answer| answer.attempts == 2),
                "{key}: the birth was not behind"
            );
            for level in [Level::Causal, Level::Strict] {
                let found = keys
                    .clone()
                    .with_level(level)
                    .get(key)
                    .await?
                    .value
                    .context("the key is missing")?;
                ensure!(found.bytes == puts.to_string(), "{key} at {level}: {found:?}");
            }
        }
        Ok(())
    });
}
