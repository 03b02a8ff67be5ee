//! The gRPC services of a node, and the server that runs them beside the HTTP paths.

mod batch;
mod data;
mod exchange;
mod forwarded;
mod http_api;
mod limits;
mod middleware;
mod operators;
mod parts;
mod peers;
mod server;
mod slots;
pub(crate) mod standby;
mod stream;
mod tunnel;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use axum::middleware::{from_fn_with_state, map_response, map_response_with_state};
use latitude_rpc::net::Incoming;
use latitude_rpc::pb::peer::peer_server::PeerServer;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_server::AdminServer;
use latitude_rpc::pb::v1::latitude_server::LatitudeServer;
use latitude_rpc::pb::v1::limiter_server::LimiterServer;
use latitude_rpc::{FILE_DESCRIPTOR_SET, MESSAGE_LEN_MAX, status_from_error};
use latitude_types::Error;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::api::backpressure::{Held, Unsent};
use crate::api::connections::{Connection, Connections, STUCK_INTERVAL};
use crate::api::gateway::Gateway;
use crate::api::metrics::Exporter;
use crate::api::{console, http, readiness};
use crate::auth::Auth;
use crate::auth::access::Principal;
use crate::cluster::Cluster;
use crate::cluster::startup::AfterJoin;
use crate::control::bootstrap::Bootstrap;
use crate::control::recovery::Recovery;
use crate::control::{Control, health};
use crate::host::Host;
use crate::host::ports::Console;
use crate::host::tasks::spawn_detached;
use crate::replica::Replicas;

/// The layers that the handlers call.
pub(crate) struct Services {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) recovery: Recovery,
    pub(crate) control: AfterJoin<Control>,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) exporter: Exporter,
}

impl Services {
    /// Starts the layer's tasks. Returns that of the server, which ends when the node has stopped and the last
    /// connection has closed.
    pub(crate) fn start(
        self: &Arc<Self>,
        incoming: Incoming,
        console: Option<Console>,
    ) -> Result<JoinHandle<()>, tonic_reflection::server::Error> {
        let (host, connections) = (Arc::clone(&self.host), Arc::clone(&self.connections));
        host.tasks.every("stuck connections", STUCK_INTERVAL, move || connections.close_stuck());
        let (stopped, watches) = (host.tasks.stopped(), Arc::clone(&self.connections.watches));
        let stopped = async move {
            stopped.await;
            watches.close_before_stop();
        };
        let routes = self.routes(console)?;
        Ok(spawn_detached(
            "server",
            server::serve(self.connections.accept(incoming), routes, stopped),
        ))
    }

    /// The health of the cluster, from reports that are at most `age_max` old. `None` if this node cannot judge it.
    pub(crate) async fn cluster_health(&self, age_max: Duration) -> Option<v1::ClusterHealth> {
        health::of_cluster(self.control.get().ok()?, age_max).await
    }

    /// The layers of a node that has joined. Waits briefly if the node is still starting.
    async fn joined(&self) -> Result<&Arc<Control>, Status> {
        self.control.wait_briefly().await;
        self.control.get().map_err(status)
    }

    fn routes(
        self: &Arc<Self>,
        console: Option<Console>,
    ) -> Result<axum::Router, tonic_reflection::server::Error> {
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let latitude = LatitudeServer::from_arc(Arc::clone(self))
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX);
        let peer = PeerServer::from_arc(Arc::clone(self))
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX);
        let grpc = Routes::new(latitude)
            .add_service(LimiterServer::from_arc(Arc::clone(self)))
            .add_service(AdminServer::from_arc(Arc::clone(self)))
            .add_service(peer)
            .add_service(reflection().build_v1()?)
            // Many tools still use the older version of reflection.
            .add_service(reflection().build_v1alpha()?)
            .add_service(readiness::service(self));
        let grpc = grpc.into_axum_router().layer(map_response(middleware::map_decode_error));
        let guarded = |routes: axum::Router| {
            routes
                .layer(map_response_with_state(self.host.clock.clone(), middleware::add_date))
                .layer(from_fn_with_state(Arc::clone(self), middleware::guard))
        };
        let mut routes = http::routes(grpc, self);
        if let Some(build) = console {
            routes = console::add(routes.clone(), build(guarded(routes)), &self.host);
        }
        Ok(guarded(http_api::add(routes, self)))
    }
}

fn status(error: Error) -> Status {
    status_from_error(&error)
}

/// A response that keeps its reservation until its encoded bytes are accounted for.
fn holding<T>(message: T, held: Held) -> Response<T> {
    let mut response = Response::new(message);
    response.extensions_mut().insert(Arc::new(held));
    response
}

/// The connection of a request.
fn connection<T>(request: &Request<T>) -> Result<&Connection, Status> {
    request.extensions().get().ok_or_else(|| Status::internal("no connection"))
}

/// The unsent replies of a request's connection.
fn unsent<T>(request: &Request<T>) -> Result<Arc<Unsent>, Status> {
    Ok(Arc::clone(connection(request)?.unsent()))
}

/// The sender of a request.
fn principal<T>(request: &Request<T>) -> Result<Principal, Status> {
    request
        .extensions()
        .get::<Principal>()
        .cloned()
        .ok_or_else(|| Status::internal("no connection"))
}
