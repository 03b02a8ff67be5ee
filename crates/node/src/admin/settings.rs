//! Changes the settings of running nodes. Nothing is stored, so this needs no quorum and ends at a restart.

use latitude_rpc::pb::v1::{self, RuntimeSettings};
use latitude_types::{Error, NodeId};

use super::forward::{call_nodes, forwarded, other_node};
use super::invalid;
use crate::host::events::EventKind;
use crate::replica::Replicas;

const DAY_MS: u64 = 86_400_000;
const LOG_LEVEL_LEN_MAX: usize = 1024;

/// Applies the request on the nodes that it names. A forwarded request is for this node only.
pub(crate) async fn configure(
    replicas: &Replicas,
    request: v1::ConfigureRequest,
    is_forwarded: bool,
) -> Result<v1::ConfigureReply, Error> {
    let (cluster, wanted) = (&replicas.cluster, request.settings.unwrap_or_default());
    check(&wanted)?;
    if let (Some(level), Some(process)) = (&wanted.log_level, &replicas.host.settings.process) {
        process.check_log_level(level).map_err(invalid)?;
    }
    let mut nodes = Vec::new();
    let others = match other_node(cluster, NodeId(request.node))? {
        Some(node) => vec![node],
        None => {
            apply(replicas, &wanted)?;
            let node = cluster.node().unwrap_or_default().0;
            nodes.push(v1::NodeSettings { node, settings: Some(current(replicas)) });
            if request.node == 0 && !is_forwarded { cluster.other_nodes() } else { Vec::new() }
        }
    };
    let request = &v1::ConfigureRequest { node: 0, settings: Some(wanted) };
    let (replies, missing) = call_nodes(cluster, &others, |mut admin| async move {
        admin.configure(forwarded(request.clone())).await
    })
    .await;
    nodes.extend(replies.into_iter().flat_map(|reply| reply.nodes));
    nodes.sort_by_key(|settings| settings.node);
    Ok(v1::ConfigureReply { nodes, missing })
}

/// This node's settings.
pub(crate) fn current(replicas: &Replicas) -> RuntimeSettings {
    let settings = &replicas.host.settings;
    RuntimeSettings {
        log_level: settings.process.as_ref().map(|process| process.log_level()),
        slow_request_ms: Some(settings.slow_request.ms()),
        snapshot_bytes_per_second: Some(replicas.snapshots.rate()),
        background_bytes_per_second: Some(replicas.shared.background().rate()),
        replace_after_ms: Some(settings.replace_after.ms()),
    }
}

fn check(wanted: &RuntimeSettings) -> Result<(), Error> {
    let within = |value: Option<u64>, min: u64, max: u64, rule: &str| match value {
        Some(value) if !(min..=max).contains(&value) => Err(invalid(rule.into())),
        _ => Ok(()),
    };
    within(wanted.slow_request_ms, 1, DAY_MS, "--slow-request must be from 1ms to 24h")?;
    within(wanted.replace_after_ms, 1000, DAY_MS, "--replace-after must be from 1s to 24h")?;
    let rule = "--snapshot-bytes-per-second must be from 64KiB to 1TiB";
    within(wanted.snapshot_bytes_per_second, 64 << 10, 1 << 40, rule)?;
    let rule = "--background-bytes-per-second must be from 1MiB to 2TiB";
    within(wanted.background_bytes_per_second, 1 << 20, 2 << 40, rule)?;
    if wanted.log_level().len() > LOG_LEVEL_LEN_MAX {
        return Err(invalid(format!("--log-level must have at most {LOG_LEVEL_LEN_MAX} bytes")));
    }
    Ok(())
}

fn apply(replicas: &Replicas, wanted: &RuntimeSettings) -> Result<(), Error> {
    let (host, mut changes) = (&replicas.host, Vec::new());
    // First, because only this step can fail.
    if let Some((level, process)) = wanted.log_level.as_ref().zip(host.settings.process.as_ref()) {
        process.set_log_level(level).map_err(invalid)?;
        changes.push(format!("--log-level {}", level.escape_debug()));
    }
    if let Some(ms) = wanted.slow_request_ms {
        host.settings.slow_request.set_ms(ms);
        changes.push(format!("--slow-request {ms}ms"));
    }
    if let Some(rate) = wanted.snapshot_bytes_per_second {
        replicas.snapshots.set_rate(rate);
        changes.push(format!("--snapshot-bytes-per-second {rate}"));
    }
    if let Some(rate) = wanted.background_bytes_per_second {
        replicas.shared.background().set_rate(rate);
        changes.push(format!("--background-bytes-per-second {rate}"));
    }
    if let Some(ms) = wanted.replace_after_ms {
        host.settings.replace_after.set_ms(ms);
        changes.push(format!("--replace-after {ms}ms"));
    }
    if !changes.is_empty() {
        let changes = changes.join(" ");
        tracing::info!(changes, "settings changed until the next start");
        host.record_event(EventKind::Setting, format!("set {changes}"));
    }
    Ok(())
}
