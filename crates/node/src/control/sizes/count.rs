//! Counts the bytes of the existing keys and their visible values in a span, at a pace that leaves the node to its clients.

use std::sync::Arc;
use std::time::Duration;

use latitude_range::{ValueRow, ValueType, counted_bytes};
use latitude_storage::key::base::{self, RowKind};
use latitude_storage::{Column, Engine, Lane, Result, Scan, Tier, offload};
use latitude_types::{KeySpan, KeyspaceId};
use tokio::time::{Instant, sleep};

use crate::control::Control;

/// The stored bytes that one step reads.
const STEP_BYTES: usize = 1 << 20;
/// The pause after a step, as a multiple of its duration. Counts take 5% of one thread.
const PAUSE_FACTOR: u32 = 19;
/// The same for a full keyspace, whose writers wait for the result: 25%.
const URGENT_PAUSE_FACTOR: u32 = 3;
/// A step may have been slow only because it waited for a thread.
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) async fn live_bytes(
    control: &Control,
    keyspace: KeyspaceId,
    value_type: ValueType,
    keys: &KeySpan,
) -> Result<u64> {
    let (mut sum, mut next) = (0, Some(Scan::from(base::value_span(keyspace, keys))));
    while let Some(rows) = next {
        let _stepping = control.counts.stepping.lock().await;
        let (began, engine) = (Instant::now(), Arc::clone(&control.host.engine));
        let (bytes, rest) = offload(&*control.host.engine, Lane::Background, move || {
            step(&*engine, value_type, rows)
        })
        .await?;
        (sum, next) = (sum + bytes, rest);
        let is_urgent = control.replicas.sizes.was_full(keyspace);
        let factor = if is_urgent { URGENT_PAUSE_FACTOR } else { PAUSE_FACTOR };
        sleep(PAUSE_MAX.min(began.elapsed() * factor)).await;
    }
    Ok(sum)
}

/// Counts the first rows, and returns the others.
fn step(engine: &dyn Engine, value_type: ValueType, rows: Scan) -> Result<(u64, Option<Scan>)> {
    let (view, mut read, mut live) = (engine.snapshot_in(Tier::Bulk), 0, 0);
    for row in view.scan(Column::Base, rows.clone()) {
        let (name, stored) = row?;
        if read >= STEP_BYTES {
            return Ok((live, Some(Scan { start: name.to_vec(), ..rows })));
        }
        read += name.len() + stored.len();
        if let Some(base::Row { key, kind: RowKind::Value, .. }) = base::decode(&name)
            && let Ok(value) = ValueRow::decode(&stored)
        {
            live += counted_bytes(value_type, &key, &value.content);
        }
    }
    Ok((live, None))
}
