//! The responses of `/healthz`, `/readyz` and `/metrics`.

use std::sync::Arc;

use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use latitude_types::Level;

use crate::api::host_names::HostNames;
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
/// At the local levels it must accept writes itself, unless `writes=false`.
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
    let Ok(needs_writes) = parameter("writes").map_or(Ok(true), str::parse::<bool>) else {
        return (StatusCode::BAD_REQUEST, "`writes` must be true or false\n").into_response();
    };
    if needs_writes
        && !level.writes_through_log()
        && let Ok(control) = services.control.get()
    {
        problems.extend(readiness::local_write_problem(&control.kv));
    }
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
    let health = match services.control.get() {
        Ok(control) => health::shared::for_scrape(control).await,
        Err(_) => None,
    };
    // A scrape may use any name for the node. Without a principal, it gets everything except the hot keys.
    let may_see_keys = HostNames::new(&services.host).allow(&request);
    let principal = request.extensions.get::<Principal>().filter(|_| may_see_keys);
    let text = services.exporter.render(&services, principal, health.as_ref());
    ([(CONTENT_TYPE, format.content_type())], format.convert(text)).into_response()
}
