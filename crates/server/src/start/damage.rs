//! Keeps a node running when RocksDB fails on a damaged table.
//!
//! ```text
//!   failure ─▶ the store closes ─▶ the table is removed ─▶ the node starts again, without the replicas in it
//!                                                      ─▶ the cluster rebuilds them ─▶ the store's copy is deleted
//! ```

use std::convert::Infallible;
use std::time::Duration;

use latitude_node::{can_rebuild, disable_replicas, has_disabled_replicas};
use latitude_storage::{Engine, Kind, Result};
use latitude_storage_rocksdb::{Copies, blames_table, excise_table};

use crate::settings::StartOptions;

/// Threads of the store may still hold it open. The removal waits for this many pauses.
const CLOSE_PAUSES: u32 = 300;
const CLOSE_PAUSE: Duration = Duration::from_millis(100);
const REBUILD_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Removes the table that has stopped the node, if other nodes can restore its rows. Returns whether it did.
#[expect(clippy::disallowed_methods, reason = "no runtime exists between two starts")]
pub(super) fn remove_table(options: &StartOptions, failure: &anyhow::Error) -> bool {
    let (store, cause) = (&options.settings.store, format!("{failure:#}"));
    if options.recover || !options.settings.rebalance || !blames_table(&cause) {
        return false;
    }
    let mut pauses = 0..CLOSE_PAUSES;
    loop {
        match excise_table(store, &cause, can_rebuild) {
            Err(error) if error.kind == Kind::InUse && pauses.next().is_some() => {
                std::thread::sleep(CLOSE_PAUSE)
            }
            Err(error) => {
                tracing::error!(%error, "cannot remove the damaged table");
                return false;
            }
            Ok(false) => return false,
            Ok(true) => {
                tracing::error!(
                    cause,
                    "removed a damaged table: keep this store, but check its disk. Starting again"
                );
                return true;
            }
        }
    }
}

/// Disables the replicas that had rows in removed tables. No node may start on the store before that.
pub(super) fn settle(options: &StartOptions, engine: &dyn Engine) -> Result<()> {
    let copies = Copies::of(&options.settings.store);
    if options.recover {
        // A recovery deletes disabled replicas even if no other node has their rows.
        copies.keep()?;
    }
    copies.settle(|column, span| {
        let replicas = disable_replicas(engine, column, span)?.len();
        let copy = copies.path().display();
        tracing::warn!(replicas, %copy, "a copy of the store stays until the replicas of the table are rebuilt");
        Ok(())
    })
}

/// Deletes the store's copies once every disabled replica is durably rebuilt or removed.
pub(super) async fn delete_copies(options: &StartOptions, engine: &dyn Engine) -> Infallible {
    let copies = Copies::of(&options.settings.store);
    while copies.are_temporary() {
        tokio::time::sleep(REBUILD_CHECK_INTERVAL).await;
        if has_disabled_replicas(engine) == Ok(false) {
            match engine.sync().and_then(|()| copies.delete()) {
                Ok(()) => tracing::info!("the replicas of the damaged table are rebuilt"),
                Err(error) => tracing::warn!(%error, "cannot delete the copy of the store"),
            }
            break;
        }
    }
    std::future::pending().await
}
