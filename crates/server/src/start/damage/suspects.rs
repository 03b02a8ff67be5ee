//! Checks the tables that a read or the scrub has blamed while the node keeps running.
//!
//! A rebuild needs a quorum of undamaged replicas. A table with intact rows is rewritten instead, which needs none.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use latitude_node::Node;
use latitude_storage::{Engine, Kind, Lane, offload};
use latitude_storage_rocksdb::{has_intact_rows, table_in};
use tokio::time::sleep;

use crate::settings::StartOptions;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a check that has failed, for example because a compaction deleted a neighbouring table.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// The reason for a restart of a node whose store has not failed.
#[derive(Debug, thiserror::Error)]
#[error("the table {0} has failed a read, but its rows are intact")]
pub(in crate::start) struct IntactTable(String);

/// It outlives the node, so that a rewrite that fails causes only one restart.
#[derive(Default)]
pub(in crate::start) struct Suspects {
    checked: BTreeSet<String>,
}

impl Suspects {
    /// Resolves once a blamed table turns out to have intact rows.
    pub(in crate::start) async fn next_intact(
        &mut self,
        options: &StartOptions,
        node: &Node,
        engine: &dyn Engine,
    ) -> IntactTable {
        // Closing the store waits for the check, so that must end when this future is dropped.
        let waiting = Arc::new(());
        loop {
            sleep(POLL_INTERVAL).await;
            if engine.removal().is_some() {
                // A restart would close the deleted files, and lose their rows.
                continue;
            }
            let reports = node.damage_reports();
            let blamed = reports.iter().filter_map(|report| table_in(report)).map(String::from);
            for name in &blamed.collect::<BTreeSet<_>>() - &self.checked {
                let (store, table, waiter) =
                    (options.settings.store.clone(), name.clone(), Arc::downgrade(&waiting));
                let check = move || has_intact_rows(&store, &table, &|| waiter.strong_count() > 0);
                match offload(engine, Lane::Background, check).await {
                    Err(error) if error.kind == Kind::Io => {
                        tracing::warn!(%error, "cannot read the table {name} again, and will retry");
                        sleep(RETRY_PAUSE).await;
                    }
                    is_intact => {
                        self.checked.insert(name.clone());
                        if is_intact == Ok(true) {
                            return IntactTable(name);
                        }
                    }
                }
            }
        }
    }
}
