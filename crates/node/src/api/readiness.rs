//! Readiness checks, shared by the HTTP probes and the standard gRPC health service.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use latitude_range::{Origin, OriginState};
use latitude_rpc::pb::v1::latitude_server::SERVICE_NAME;
use latitude_types::{Level, NodeId};
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::api::service::Services;
use crate::cluster::HAS_LEFT;
use crate::control::health;
use crate::kv::Kv;
use crate::replica::Replicas;

/// How often a `Watch` call checks the status.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The service that stands for the whole cluster in gRPC health checks.
const CLUSTER: &str = "cluster";

/// The problems that prevent the node from serving requests at `level`. Empty if it is ready.
pub(crate) fn node_problems(replicas: &Replicas, level: Level) -> Vec<String> {
    let mut found: Vec<String> = replicas.host.tasks.failure().into_iter().collect();
    if replicas.host.stopping.is_cancelled() {
        found.push("the node is stopping".into());
    }
    if let Some(why) = replicas.cluster.quarantine() {
        found.push(format!("the store is quarantined: {why}"));
    }
    if replicas.cluster.membership().is_none() {
        found.push(replicas.cluster.not_joined().message);
        return found;
    }
    if replicas.cluster.has_left() {
        found.push(HAS_LEFT.into());
        return found;
    }
    if replicas.cluster.peers.is_unsynced() {
        found.push("the node's clock differs from those of most nodes".into());
    }
    if found.is_empty() {
        found.extend(range_problem(replicas, level));
    }
    found
}

/// The reason why this node accepts local writes in none of its ranges, if that is so.
pub(crate) fn local_write_problem(kv: &Kv) -> Option<String> {
    let problem = |why: &str| Some(format!("the node accepts no causal or eventual writes: {why}"));
    if kv.host.is_disk_full() {
        return problem(kv.host.disk_problem());
    }
    let (own, directory) = (kv.cluster.node().ok()?, kv.cluster.catalog.current());
    let is_own = |origin: &Origin| origin.node == own && origin.state == OriginState::Active;
    // A write to a new range waits for the admission of the first origins.
    let admits = |origins: &[Origin]| origins.is_empty() || origins.iter().any(is_own);
    let mut why = None;
    for record in
        directory.ranges().filter(|record| !record.log_only && record.replica_on(own).is_some())
    {
        why = Some(match kv.replicas.get(record.id) {
            None => "its replicas are quarantined or not open yet",
            Some(replica) if !admits(&replica.group.origins().borrow()) => {
                "it is sealed or not admitted yet"
            }
            Some(_) if kv.streams.is_at_quota(record.id) => {
                "its unfolded writes have reached their quota"
            }
            Some(_) => return None,
        });
    }
    problem(why?)
}

/// The problems of the cluster, as `admin status` lists them. Empty: it is healthy.
pub(crate) async fn cluster_problems(services: &Services) -> Vec<String> {
    match services.cluster_health(health::PROBE_AGE_MAX).await {
        Some(health) => health.problems,
        None => vec![
            services.cluster.not_serving().unwrap_or_else(|| services.cluster.not_joined().message),
        ],
    }
}

/// The reason why this node can serve no range, if that is so. A single range without a leader does not
/// count, because no other node could serve it either.
fn range_problem(replicas: &Replicas, level: Level) -> Option<String> {
    let own = replicas.cluster.node().ok()?;
    let directory = replicas.cluster.catalog.current();
    let ranges = replicas.all();
    if ranges.is_empty() {
        if directory.replicas_on(own).next().is_some() {
            return Some("the node has not opened its replicas yet".into());
        }
        // A node without replicas forwards every request.
        let others = |node: &NodeId| *node != own && replicas.cluster.is_live(*node);
        return match directory.nodes().map(|node| node.id).any(|node| others(&node)) {
            true => None,
            false => Some("the node has no replicas, and all other nodes are unreachable".into()),
        };
    }
    let is_local = matches!(level, Level::Causal | Level::Eventual);
    if is_local || ranges.iter().any(|handle| handle.has_live_leader(&replicas.cluster)) {
        return None;
    }
    let nodes =
        directory.nodes().map(|node| node.id).filter(|node| !replicas.cluster.is_live(*node));
    let silent: Vec<_> = nodes.map(|node| node.to_string()).collect();
    let silent = match &silent[..] {
        [] => "an election is in progress".to_string(),
        silent => format!("it cannot reach {}", silent.join(", ")),
    };
    Some(format!("none of the node's {} replicas knows a leader: {silent}", ranges.len()))
}

/// The standard health service.
pub(crate) fn service(services: &Arc<Services>) -> HealthServer<impl Health> {
    HealthServer::new(Checks { services: Arc::clone(services) })
}

struct Checks {
    services: Arc<Services>,
}

/// The status of a service. The node as a whole (no name) and its data service have the same one.
async fn serving(services: &Services, service: &str) -> ServingStatus {
    let problems = match service {
        "" | SERVICE_NAME => node_problems(&services.replicas, Level::Strict),
        CLUSTER => cluster_problems(services).await,
        _ => return ServingStatus::ServiceUnknown,
    };
    if problems.is_empty() { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status as i32 }
}

#[tonic::async_trait]
impl Health for Checks {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        match serving(&self.services, &service).await {
            ServingStatus::ServiceUnknown => {
                Err(Status::not_found(format!("unknown service {service:?}")))
            }
            status => Ok(Response::new(response(status))),
        }
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    /// Sends the status immediately, and again after each change.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let start = (Arc::clone(&self.services), request.into_inner().service, None);
        let changes = stream::unfold(start, |(services, service, last_sent)| async move {
            loop {
                let was_stopping = services.host.stopping.is_cancelled();
                let now = serving(&services, &service).await;
                if last_sent != Some(now) {
                    return Some((Ok(response(now)), (services, service, Some(now))));
                }
                tokio::select! {
                    biased;
                    () = services.host.stopping.cancelled(), if !was_stopping => {}
                    () = services.host.tasks.stopped() => return None,
                    () = sleep(POLL_INTERVAL) => {}
                }
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}
