//! The responses of `/healthz`, `/readyz` and `/metrics`.

use std::sync::Arc;

use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use latitude_types::Level;

use crate::api::metrics::format::Format;
use crate::api::readiness;
use crate::api::service::Services;
use crate::auth::access::Principal;
use crate::control::health;
use crate::host::Host;

pub(crate) fn healthz(host: &Host) -> Response {
    match host.tasks.failure() {
        None => "alive\n".into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

/// Whether the node can serve strict requests, or those of `level=`. `scope=cluster` also requires a healthy cluster.
pub(crate) async fn readyz(services: Arc<Services>, uri: Uri) -> Response {
    let parameter = |name: &str| {
        let mut pairs = uri.query()?.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find_map(|(key, value)| (key == name).then_some(value))
    };
    let name = parameter("level").unwrap_or(Level::Strict.name());
    let Some(level) = Level::ALL.into_iter().find(|level| level.name() == name) else {
        let levels = Level::ALL.map(Level::name).join(", ");
        return (StatusCode::BAD_REQUEST, format!("unknown level: the levels are {levels}\n"))
            .into_response();
    };
    let mut problems = readiness::node_problems(&services.replicas, level);
    match parameter("scope") {
        None | Some("node") => {}
        Some("cluster") => problems.extend(readiness::cluster_problems(&services).await),
        Some(_) => {
            return (StatusCode::BAD_REQUEST, "unknown scope: the scopes are node, cluster\n")
                .into_response();
        }
    }
    problems.dedup();
    if problems.is_empty() {
        return "ready\n".into_response();
    }
    let why = problems.join("\n");
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")).into_response()
}

pub(crate) async fn metrics(services: Arc<Services>, request: Parts) -> Response {
    let accept = request.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let format = Format::for_accept(accept.unwrap_or_default());
    let health = services.cluster_health(health::PROBE_AGE_MAX).await;
    let text =
        services.exporter.render(&services, request.extensions.get::<Principal>(), health.as_ref());
    ([(CONTENT_TYPE, format.content_type())], format.convert(text)).into_response()
}
