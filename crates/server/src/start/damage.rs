//! Repairs a damaged table between two starts of the node in this process.
//!
//! ```text
//!   the store closes ─▶ the table is read again ─┬─ intact rows ──▶ it is rewritten
//!                                                └─ damaged rows ─▶ the peers consent ─▶ it is removed
//! ```
//!
//! After a removal the node starts without the replicas in the table, and the cluster rebuilds them.

pub(super) mod copies;
mod suspects;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_node::{Standby, TableRemoval};
use latitude_rpc::net::Net;
use latitude_storage::Kind;
use latitude_storage_rocksdb::{DamagedTable, blames_table, table_in};
use latitude_types::RangeId;
use tokio::time::{Instant, sleep};

use self::suspects::IntactTable;
pub(super) use self::suspects::Suspects;
use super::signals::Signals;
use super::{connections_max, network};
use crate::settings::StartOptions;

/// Threads of the stopped node may still hold its store open.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_PAUSE: Duration = Duration::from_millis(100);
/// How many ranges a message names. It must fit into the header of a gRPC error.
const NAMED_MAX: usize = 100;

/// Repairs the table that has stopped the node. Breaks if a signal arrives first.
///
/// # Errors
/// `failure`, if it blames no table or the table cannot be repaired.
pub(super) fn repair(
    options: &StartOptions,
    signals: &mut Signals,
    failure: anyhow::Error,
) -> Result<ControlFlow<()>> {
    let (cause, has_failed) = (format!("{failure:#}"), !failure.is::<IntactTable>());
    let Some(name) = table_in(&cause).filter(|_| !has_failed || blames_table(&cause)) else {
        return Err(failure);
    };
    tracing::warn!(cause, "reading a table again");
    // The repair blocks this thread, and the runtime's threads serve the port meanwhile.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let repaired: Result<_> = runtime.block_on(async {
        let tls = network::tls(&options.settings)?;
        let net = network::net(tls.as_ref());
        tokio::select! {
            biased;
            () = signals.stop_requested(tls.as_ref()) => Ok(ControlFlow::Break(())),
            repaired = rewrite_or_remove(options, &net, name, has_failed) => repaired.map(ControlFlow::Continue),
        }
    });
    repaired.or_else(|error| {
        tracing::error!(%error, "cannot repair the table {name}");
        if has_failed { Err(failure) } else { Ok(ControlFlow::Continue(())) }
    })
}

/// Only a store that `has_failed` loses a table.
async fn rewrite_or_remove(
    options: &StartOptions,
    net: &Arc<dyn Net>,
    name: &str,
    has_failed: bool,
) -> Result<()> {
    let settings = &options.settings;
    let reason = format!("the node is repairing the table {name} of its store");
    let standby =
        Standby::start(&**net, settings.listen.as_str(), connections_max(), reason).await?;
    let Some(table) = rewrite_once_closed(&settings.store, name).await? else {
        tracing::warn!(
            table = name,
            "rewrote a table without losing a row: check the disk. Starting again"
        );
        return Ok(());
    };
    let name = table.name().to_string();
    ensure!(has_failed, "the table {name} has damaged rows");
    let (column, span) = table.rows()?;
    let removal = table.read_store(|view| TableRemoval::plan(view, column, span))?;
    let is_kept = options.removable_tables.contains(&name)
        || await_consent(options, net, &standby, &removal, &name).await?;
    let ranges = removal.ranges();
    table.remove(&ranges, is_kept)?;
    tracing::error!(
        table = name,
        ranges = names(&ranges),
        "removed a damaged table: keep this store, but check its disk. Starting again"
    );
    Ok(())
}

async fn rewrite_once_closed(store: &Path, name: &str) -> Result<Option<DamagedTable>> {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    loop {
        sleep(CLOSE_PAUSE).await;
        match DamagedTable::rewrite_or_find(store, name) {
            Err(error) if error.kind == Kind::InUse && Instant::now() < deadline => {}
            result => return Ok(result?),
        }
    }
}

/// Returns whether the table may hold the last copy of a range.
async fn await_consent(
    options: &StartOptions,
    net: &Arc<dyn Net>,
    standby: &Standby,
    removal: &TableRemoval,
    name: &str,
) -> Result<bool> {
    let last_resort =
        format!("To give up its rows on this node, start with `--remove-damaged-table {name}`");
    ensure!(
        !options.recover && options.settings.rebalance && removal.can_rebuild(),
        "the table {name} is damaged, and no other node would rebuild {}. {last_resort}",
        names(&removal.ranges())
    );
    let on_wait = |unconfirmed: &[RangeId]| {
        let reason = format!(
            "the node keeps its damaged table {name} until other nodes confirm a healthy quorum of {} without it: \
             start or reconnect them. {last_resort}",
            names(unconfirmed)
        );
        if standby.set_reason(&reason) {
            tracing::warn!("{reason}");
        }
    };
    on_wait(&removal.ranges());
    let join: Vec<_> = options.settings.join.iter().map(ToString::to_string).collect();
    Ok(removal.await_consent(net, &join, on_wait).await)
}

fn names(ranges: &[RangeId]) -> String {
    let first: Vec<_> = ranges.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    match ranges.len() - first.len() {
        0 if first.is_empty() => "no range".into(),
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_names_a_bounded_number_of_ranges() {
        let ranges: Vec<_> = (1..=102).map(RangeId).collect();
        assert_eq!(names(&ranges[..2]), "r1, r2");
        assert!(names(&ranges).ends_with("r99, r100 and 2 more"));
    }
}
