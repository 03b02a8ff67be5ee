//! Handles the copies of the store that repairs have left, from the next start until their deletion.

use std::convert::Infallible;
use std::time::Duration;

use latitude_node::{Node, disable_replicas, disabled_ranges};
use latitude_storage::{Engine, Result};
use latitude_storage_rocksdb::{Copies, StoreCopy};

use super::names;
use crate::settings::StartOptions;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Disables the replicas that had rows in removed tables. No node may start on the store before that.
pub(in crate::start) fn settle(options: &StartOptions, engine: &dyn Engine) -> Result<()> {
    let copies = Copies::of(&options.settings.store);
    if options.recover {
        // A recovery deletes disabled replicas even if no other node has their rows.
        copies.keep()?;
    }
    copies.settle(|column, span, planned| {
        let replicas = disable_replicas(engine, column, span, planned)?.len();
        let copy = copies.path().display();
        tracing::warn!(replicas, %copy, "disabled the replicas of a removed table, and kept a copy of the store");
        Ok(())
    })
}

/// Names the copies in the node's status, and deletes each once its replicas are durably rebuilt or removed.
pub(in crate::start) async fn report_and_prune(
    options: &StartOptions,
    node: &Node,
    engine: &dyn Engine,
) -> Infallible {
    let (copies, mut has_warned) = (Copies::of(&options.settings.store), false);
    while copies.path().exists() {
        node.set_store_copies(copies.list().iter().map(describe).collect());
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Err(error) = copies.prune(|copy| is_obsolete(copy, engine))
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(%error, "cannot delete a copy of the store");
        }
    }
    node.set_store_copies(Vec::new());
    std::future::pending().await
}

fn is_obsolete(copy: &StoreCopy, engine: &dyn Engine) -> bool {
    let Ok(disabled) = disabled_ranges(engine) else { return false };
    let is_needed =
        disabled.iter().any(|range| copy.ranges.as_ref().is_none_or(|lost| lost.contains(range)));
    !is_needed && engine.sync().is_ok() && engine.removal().is_none()
}

fn describe(copy: &StoreCopy) -> String {
    let (path, ranges) =
        (copy.path.display(), copy.ranges.as_deref().map_or("its ranges".into(), names));
    match copy.is_kept {
        true => format!(
            "{path}, which may have the last rows of {ranges}: run `latitude salvage` on it, and keep it until \
             you have checked the restored rows"
        ),
        false => format!("{path}, until the rebuild of {ranges} ends"),
    }
}
