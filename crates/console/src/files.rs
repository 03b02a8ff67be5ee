//! The files of the page. They are public: only the routes for data need credentials.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;

/// The path and the content of files in `web/`.
macro_rules! embed {
    ($($name:literal),* $(,)?) => {
        &[$((concat!("/console/", $name), include_str!(concat!("../web/", $name)))),*]
    };
}

const INDEX: &str = include_str!("../web/index.html");
const FILES: &[(&str, &str)] = embed![
    "api.js",
    "charts.js",
    "console.css",
    "dom.js",
    "format.js",
    "history.js",
    "icon.svg",
    "incidents.js",
    "keys.js",
    "keyspaces.js",
    "login.js",
    "main.js",
    "map.js",
    "parts.js",
    "regions.js",
    "views/cluster.js",
    "views/data.js",
    "views/load.js",
    "views/local.js",
    "views/ranges.js",
];

pub(crate) fn routes() -> Router<Router> {
    FILES.iter().chain([&("/console/", INDEX)]).fold(Router::new(), |routes, &(path, text)| {
        let format = match path.rsplit('.').next() {
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/html; charset=utf-8",
        };
        routes.route(path, get(([(CONTENT_TYPE, format)], text)))
    })
}
