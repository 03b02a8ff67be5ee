//! Forwards a command to another node.

use std::time::Duration;

use latitude_probe::Mark;
use latitude_rpc::pb::{peer, v1};
use latitude_rpc::{FromWire, error_from_status};
use latitude_types::{Error, Kind, NodeId, Reason};
use prost::Message;
use tokio::time::{Instant, timeout_at};

use crate::cluster::Cluster;
use crate::kv::meters;

/// Forwards a command to `target`, and turns an error reply into an error.
pub(super) async fn forward(
    cluster: &Cluster,
    target: NodeId,
    command: &v1::Command,
    deadline: Instant,
    attempt_timeout: Duration,
) -> Result<v1::Reply, Error> {
    let sent = send_command(cluster, target, command, deadline, attempt_timeout).await;
    let reply = sent.inspect_err(|error| {
        Mark::ForwardUnanswered.hit();
        tracing::debug!(%target, %error, "cannot forward a command");
    })?;
    match reply.result {
        Some(v1::reply::Result::Error(wire)) => {
            let error = Error::from_wire(wire)?;
            if error.kind() == Kind::Redirect {
                cluster.catalog.request_refresh();
            }
            Err(error)
        }
        _ => {
            Mark::Forwarded.hit();
            cluster.host.metrics.observe_forwarded();
            Ok(reply)
        }
    }
}

/// Sends a command and returns the reply. An error means that no valid reply arrived.
pub(super) async fn send_command(
    cluster: &Cluster,
    target: NodeId,
    command: &v1::Command,
    deadline: Instant,
    attempt_timeout: Duration,
) -> Result<v1::Reply, Error> {
    let now = Instant::now();
    let left = deadline.saturating_duration_since(now);
    let command = v1::Command {
        no_forward: true,
        region: meters::region_of(&cluster.host, &command.region, command.no_forward).into(),
        timeout_ms: (left.as_millis() as u32).max(1),
        ..command.clone()
    };
    let mut client = cluster
        .peers
        .client(target)
        .map_err(|error| Error::new(Reason::Unreachable, error.to_string()))?;
    let call = client.forward(peer::ForwardRequest {
        command: command.encode_to_vec().into(),
        cluster_incarnation: cluster.incarnation(),
    });
    let reply = match timeout_at(deadline.min(now + attempt_timeout), call).await {
        Ok(Ok(reply)) => reply.into_inner().reply,
        Ok(Err(status)) => {
            let error = error_from_status(&status);
            let message = format!("{target}: {}", error.message);
            return Err(Error { reason: Reason::Unreachable, message, ..error });
        }
        Err(_) => {
            let message = format!("{target} is unreachable: the forwarded command timed out");
            return Err(Error::unknown(Reason::Unreachable, message));
        }
    };
    v1::Reply::decode(reply)
        .map_err(|error| Error::unknown(Reason::Unreachable, format!("{target}: {error}")))
}
