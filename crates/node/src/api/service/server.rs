//! Serves HTTP/1 and HTTP/2 on the accepted connections. The gRPC library's own server closes an idle HTTP/1
//! connection after 30 s, and has no setting for that.

use std::convert::Infallible;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::HttpBody;
use axum::http::{Request, Version};
use axum::response::Response;
use axum::routing::future::RouteFuture;
use axum::{BoxError, Router};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use latitude_rpc::net;
use tokio::sync::watch;
use tonic::codegen::Service;

use crate::api::connections::{Connection, GatheringIo, GuardedIo};
use crate::api::watches::CONNECTION_WATCHES_MAX;

/// The concurrent calls of one connection, in addition to its watches.
const CALLS_MAX: usize = 1024;
/// The time for the next request's headers in HTTP/1. Most proxies close an idle connection after 60 s. If the node
/// closed it first, a request that the proxy sends at that moment would fail.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// Accepts connections until `stopped`, and then waits until all have finished their requests.
pub(super) async fn serve(
    mut accepted: BoxStream<'static, GuardedIo>,
    routes: Router,
    stopped: impl Future<Output = ()>,
) {
    // Builds the handlers once, and not for each request.
    let routes: Router = routes.with_state(());
    let (stop, mut stopped) = (watch::Sender::new(()), pin!(stopped));
    loop {
        let next = tokio::select! {
            () = &mut stopped => None,
            next = accepted.next() => next,
        };
        let Some(io) = next else { break };
        tokio::spawn(serve_connection(io, routes.clone(), stop.subscribe()));
    }
    // Closes the port, so that new clients try another node.
    drop(accepted);
    stop.send_replace(());
    stop.closed().await;
}

async fn serve_connection(io: GuardedIo, routes: Router, mut stop: watch::Receiver<()>) {
    let handler = TowerToHyperService::new(Handler { routes, connection: io.connection().clone() });
    let protocols = protocols();
    let mut serving = pin!(protocols.serve_connection(TokioIo::new(GatheringIo::new(io)), handler));
    loop {
        tokio::select! {
            ended = &mut serving => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a connection failed");
                }
                return;
            }
            Ok(()) = stop.changed() => serving.as_mut().graceful_shutdown(),
        }
    }
}

fn protocols() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams((CALLS_MAX + CONNECTION_WATCHES_MAX) as u32)
        // A log entry arrives in one frame, and so leaves with one system call.
        .max_frame_size(256 << 10)
        .initial_stream_window_size(16 << 20)
        .initial_connection_window_size(32 << 20)
        // Above the limit of the HTTP API, which explains its refusal.
        .max_header_list_size(2 * latitude_http::HEAD_LEN_MAX as u32)
        .max_pending_accept_reset_streams(64)
        // The default counts over the whole life of a connection, which can last for months.
        .max_local_error_reset_streams(None)
        .keep_alive_interval(net::KEEPALIVE_INTERVAL)
        .keep_alive_timeout(net::KEEPALIVE_TIMEOUT);
    builder
}

/// Passes each request of one connection to the routes, together with that connection.
#[derive(Clone)]
struct Handler {
    routes: Router,
    connection: Connection,
}

impl<B> Service<Request<B>> for Handler
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = RouteFuture<Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if request.version() < Version::HTTP_2 {
            self.connection.expect_no_pings();
        }
        request.extensions_mut().insert(self.connection.clone());
        self.routes.call(request.map(tonic::body::Body::new))
    }
}

#[cfg(test)]
mod tests;
