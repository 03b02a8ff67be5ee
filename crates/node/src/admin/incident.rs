//! Collects the events, histories and diagnoses that nodes have in memory. None of this needs a quorum.

use std::collections::BTreeMap;

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_types::{Error, NodeId, Reason};
use tonic::transport::Channel;

use super::forward::{call_node, call_nodes, forwarded};
use super::invalid;
use crate::cluster::Cluster;
use crate::host::events::EventKind;
use crate::host::metrics::history::add_sample;

/// This many events fit in a message.
const EVENTS_MAX: usize = 10_000;

/// The events of this node and, unless the request was forwarded, of the others.
pub(crate) async fn events(
    cluster: &Cluster,
    request: &v1::ListEventsRequest,
    is_forwarded: bool,
) -> Result<v1::ListEventsReply, Error> {
    let mut events = own_events(cluster, request)?;
    let others = if is_forwarded { Vec::new() } else { cluster.other_nodes() };
    let (replies, missing) = call_nodes(cluster, &others, |mut admin| async move {
        admin.list_events(forwarded(request.clone())).await
    })
    .await;
    events.extend(replies.into_iter().flat_map(|reply| reply.events));
    events.sort_by_key(|event| (event.unix_ms, event.node));
    let limit =
        if request.limit == 0 { EVENTS_MAX } else { EVENTS_MAX.min(request.limit as usize) };
    events.drain(..events.len().saturating_sub(limit));
    Ok(v1::ListEventsReply { events, missing })
}

fn own_events(
    cluster: &Cluster,
    request: &v1::ListEventsRequest,
) -> Result<Vec<v1::ClusterEvent>, Error> {
    let names = EventKind::ALL.map(EventKind::name);
    if !request.kinds.iter().all(|kind| names.contains(&kind.as_str())) {
        return Err(invalid(format!("unknown kind of event: use {}", names.join(", "))));
    }
    let kinds = EventKind::ALL.into_iter().filter(|kind| match request.kinds.is_empty() {
        true => *kind != EventKind::Slow,
        false => request.kinds.iter().any(|wanted| wanted == kind.name()),
    });
    let since_ms = match request.age_max_ms {
        0 => 0,
        age_ms => cluster.host.unix_ms().saturating_sub(age_ms),
    };
    let node = cluster.node().unwrap_or_default().0;
    let events = kinds.flat_map(|kind| cluster.host.events.list(kind));
    let recent = events.filter(|event| event.unix_ms >= since_ms);
    Ok(recent.map(|event| v1::ClusterEvent { node, ..event }).collect())
}

/// The history of this node, with those of the others added unless the request was forwarded.
pub(crate) async fn history(
    cluster: &Cluster,
    request: v1::HistoryRequest,
    is_forwarded: bool,
) -> v1::HistoryReply {
    let host = &cluster.host;
    host.metrics.update_history(host.unix_ms());
    let mut samples = host.metrics.history.samples();
    if !request.latencies {
        samples.retain(|sample| !sample.errors.is_empty() || !sample.conflicts.is_empty());
        samples.iter_mut().for_each(|sample| sample.latencies.clear());
    }
    let others = if is_forwarded { Vec::new() } else { cluster.other_nodes() };
    let (replies, missing) =
        call_nodes(
            cluster,
            &others,
            |mut admin| async move { admin.history(forwarded(request)).await },
        )
        .await;
    let mut sums = BTreeMap::new();
    for sample in samples.into_iter().chain(replies.into_iter().flat_map(|reply| reply.samples)) {
        sums.entry(sample.from_unix_ms)
            .and_modify(|sum| add_sample(sum, &sample))
            .or_insert(sample);
    }
    v1::HistoryReply { samples: sums.into_values().collect(), missing, now_unix_ms: host.unix_ms() }
}

/// Fetches the diagnosis of another node, so that an operator needs to reach only one.
pub(crate) async fn diagnose_other(
    cluster: &Cluster,
    node: NodeId,
) -> Result<v1::DiagnoseReply, Error> {
    let reply = call_node(cluster, node, &|mut admin: AdminClient<Channel>| async move {
        admin.diagnose(v1::DiagnoseRequest { node: 0 }).await
    })
    .await;
    reply.map_err(|why| Error::new(Reason::Unreachable, format!("no reply from {node}: {why}")))
}
