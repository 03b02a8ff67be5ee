//! Serves the port of a node whose store is closed for a repair. The node is alive but not ready, so that a supervisor
//! does not kill it. Every request fails with the reason.

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use latitude_rpc::net::Net;
use latitude_rpc::status_from_error;
use latitude_types::{Error, Reason};
use tokio::sync::watch;

use super::server;
use crate::api::connections::Connections;
use crate::host::config::Limits;
use crate::host::tasks::spawn_detached;

/// The server. It stops when this is dropped.
pub struct Standby {
    reason: watch::Sender<String>,
}

impl Standby {
    /// Listens on the node's address.
    pub async fn start(
        net: &dyn Net,
        address: &str,
        connections_max: usize,
        reason: String,
    ) -> io::Result<Self> {
        let (_, incoming) = net.listen(address).await?;
        let (reason, current) = watch::channel(reason);
        let mut changes = current.clone();
        let dropped = async move { while changes.changed().await.is_ok() {} };
        let refuse =
            move |headers: HeaderMap| std::future::ready(refusal(&headers, &current.borrow()));
        let routes = Router::new().route("/healthz", get(|| async { "alive\n" })).fallback(refuse);
        let connections =
            Arc::new(Connections::new(connections_max, Limits::default().unsent_bytes_max));
        spawn_detached("standby", server::serve(connections.accept(incoming), routes, dropped));
        Ok(Self { reason })
    }

    /// Replaces the reason. Returns whether it has changed.
    pub fn set_reason(&self, reason: &str) -> bool {
        self.reason.send_replace(reason.into()) != reason
    }
}

fn refusal(headers: &HeaderMap, reason: &str) -> Response {
    match headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
    {
        true => status_from_error(&Error::new(Reason::Unreachable, reason).with_remedy())
            .into_http::<Body>(),
        false => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")).into_response()
        }
    }
}
