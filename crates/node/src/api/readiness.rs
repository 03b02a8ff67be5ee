//! Whether the node lives, and whether it is ready to serve: for probes, by HTTP and by gRPC's standard health service,
//! which ask the same question here.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use latitude_rpc::pb::v1::latitude_server::SERVICE_NAME;
use latitude_types::{Level, NodeId};
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::cluster::HAS_LEFT;
use crate::cluster::liveness::is_live;
use crate::control::health;
use crate::replica::handle::is_led;
use crate::shared::Shared;

/// How often it is looked for who watches.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The service that stands for the whole cluster in gRPC health checks.
const CLUSTER: &str = "cluster";

/// Why the node does not live any more, if it does not.
pub(crate) fn ails(shared: &Shared) -> Option<String> {
    shared.fatal.borrow().clone()
}

/// What keeps the node from serving requests of a level; nothing: it is ready.
pub(crate) fn obstacles(shared: &Shared, level: Level) -> Vec<String> {
    let mut found: Vec<String> = ails(shared).into_iter().collect();
    if shared.stopping.is_cancelled() {
        found.push("the node is stopping".into());
    }
    if let Some(why) = shared.quarantine() {
        found.push(format!("the store is quarantined: {why}"));
    }
    if shared.joined.borrow().is_none() {
        found.push(shared.not_joined().message);
        return found;
    }
    if shared.has_left() {
        found.push(HAS_LEFT.into());
        return found;
    }
    if shared.peers().is_unsynced() {
        found.push("the node's clock differs from those of most nodes".into());
    }
    if found.is_empty() {
        found.extend(unled(shared, level));
    }
    found
}

/// The problems of the cluster, as `admin status` lists them. Empty: it is healthy.
pub(crate) async fn cluster_problems(shared: &Shared) -> Vec<String> {
    match health::of_cluster(shared, health::FOR_PROBES).await {
        Some(health) => health.problems,
        None => vec![shared.not_serving().unwrap_or_else(|| shared.not_joined().message)],
    }
}

/// Why no range can be served here, if none can. One that has no leader for a moment is no reason: the node is as
/// good as any other.
fn unled(shared: &Shared, level: Level) -> Option<String> {
    let own = shared.node().ok()?;
    let directory = shared.catalog.current();
    let ranges = shared.all_ranges();
    if ranges.is_empty() {
        if directory.replicas_on(own).next().is_some() {
            return Some("the node has not opened its replicas yet".into());
        }
        // It passes everything on.
        let others = |node: &NodeId| *node != own && is_live(shared, *node);
        return match directory.nodes().map(|node| node.id).any(|node| others(&node)) {
            true => None,
            false => Some("the node has no replicas, and hears no other node".into()),
        };
    }
    let is_local = matches!(level, Level::Causal | Level::Eventual);
    if is_local || ranges.iter().any(|handle| is_led(shared, handle)) {
        return None;
    }
    let nodes = directory.nodes().map(|node| node.id).filter(|node| !is_live(shared, *node));
    let silent: Vec<_> = nodes.map(|node| node.to_string()).collect();
    let silent = match &silent[..] {
        [] => "an election is under way".to_string(),
        silent => format!("it does not hear {}", silent.join(", ")),
    };
    Some(format!("none of the node's {} replicas knows a leader: {silent}", ranges.len()))
}

/// The standard health service.
pub(crate) fn service(shared: &Arc<Shared>) -> HealthServer<impl Health> {
    HealthServer::new(Checks { shared: Arc::clone(shared) })
}

struct Checks {
    shared: Arc<Shared>,
}

/// The status of a service. The node as a whole (no name) and its data service have the same one.
async fn serving(shared: &Shared, service: &str) -> ServingStatus {
    let problems = match service {
        "" | SERVICE_NAME => obstacles(shared, Level::Strict),
        CLUSTER => cluster_problems(shared).await,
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
        match serving(&self.shared, &service).await {
            ServingStatus::ServiceUnknown => {
                Err(Status::not_found(format!("there is no service {service:?} here")))
            }
            status => Ok(Response::new(response(status))),
        }
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    /// Says it at once, and whenever it changes.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let start = (Arc::clone(&self.shared), request.into_inner().service, None);
        let changes = stream::unfold(start, |(shared, service, told)| async move {
            loop {
                let was_stopping = shared.stopping.is_cancelled();
                let now = serving(&shared, &service).await;
                if told != Some(now) {
                    return Some((Ok(response(now)), (shared, service, Some(now))));
                }
                tokio::select! {
                    biased;
                    () = shared.stopping.cancelled(), if !was_stopping => {}
                    () = shared.stop.cancelled() => return None,
                    () = sleep(LOOK_EVERY) => {}
                }
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}
